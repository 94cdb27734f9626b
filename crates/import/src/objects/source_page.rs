//! Parses one page of the source's ListObjectVersions or ListObjectsV2.

use super::version::{NULL_ID, Version, parse_date, unquote_etag};
use bulkhead_model::api::import::ObjectDetails;
use bulkhead_s3_client::responses::decode_key;
use serde::{Deserialize, de::IgnoredAny};
use std::collections::BTreeMap;

/// One page of a listing of either side.
#[derive(Debug, Default)]
pub struct Page {
    /// Ordered by key, and then from newest to oldest.
    pub entries: Vec<(String, Version)>,
    /// The key and version id after which the next page starts.
    pub next: Option<(String, String)>,
}

/// The elements are kept in document order, because versions and delete markers are interleaved.
#[derive(Deserialize)]
pub struct Document {
    #[serde(rename = "$value", default)]
    elements: Vec<Element>,
}

#[derive(Deserialize)]
enum Element {
    Contents(Entry),
    Version(Entry),
    DeleteMarker(Entry),
    IsTruncated(bool),
    NextKeyMarker(String),
    NextVersionIdMarker(String),
    EncodingType(String),
    #[serde(other)]
    Other,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
struct Entry {
    key: String,
    version_id: String,
    last_modified: String,
    e_tag: String,
    size: u64,
    user_metadata: Option<BTreeMap<String, String>>,
    user_tags: String,
    /// Present in the listings of those releases of MinIO that also list tags.
    internal: Option<IgnoredAny>,
}

impl Document {
    /// # Errors
    /// Returns the reason why the page cannot be trusted.
    pub fn into_page(self) -> Result<Page, &'static str> {
        let mut entries = Vec::new();
        let mut is_truncated = None;
        let mut is_encoded = false;
        let mut next_key = None;
        let mut next_id = String::new();
        for element in self.elements {
            match element {
                Element::Contents(entry) | Element::Version(entry) => entries.push(entry.convert(false)?),
                Element::DeleteMarker(entry) => entries.push(entry.convert(true)?),
                Element::IsTruncated(value) => is_truncated = Some(value),
                Element::NextKeyMarker(key) => next_key = decode_key(&key).filter(|key| !key.is_empty()),
                Element::NextVersionIdMarker(id) => next_id = id,
                Element::EncodingType(encoding) => is_encoded = encoding == "url",
                Element::Other => {}
            }
        }

        if !is_encoded && !entries.is_empty() {
            return Err("the server ignores encoding-type=url");
        }
        if !is_truncated.ok_or("IsTruncated is missing")? {
            return Ok(Page { entries, next: None });
        }

        let last_entry = || entries.last().map(|(key, version)| (key.clone(), version.id.clone()));
        let next = next_key.map(|key| (key, next_id)).or_else(last_entry).ok_or("the next page has no marker")?;
        Ok(Page { entries, next: Some(next) })
    }
}

impl Entry {
    fn convert(self, is_marker: bool) -> Result<(String, Version), &'static str> {
        let key = decode_key(&self.key).filter(|key| !key.is_empty()).ok_or("a key is empty or is not UTF-8")?;
        let id = if self.version_id.is_empty() { NULL_ID.into() } else { self.version_id };
        let modified_at = parse_date(&self.last_modified).ok_or("a date is invalid")?;

        let tags = form_urlencoded::parse(self.user_tags.as_bytes()).into_owned().collect();
        let object = ObjectDetails { size: self.size, etag: unquote_etag(&self.e_tag), tags, ..Default::default() };
        let mut version = Version::new(id, modified_at, (!is_marker).then_some(object));

        // MinIO replaces the bytes that XML cannot contain.
        let is_intact = |metadata: &BTreeMap<String, String>| !metadata.values().any(|text| text.contains('\u{fffd}'));
        if let Some(metadata) = self.user_metadata.filter(is_intact).filter(|_| self.internal.is_some()) {
            version.set_headers(metadata.iter().map(|(name, value)| (name.as_str(), value.as_bytes())));
            version.has_details = true;
        }

        Ok((key, version))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_s3_client::responses::parse_xml;

    fn parse(elements: &str) -> Result<Page, &'static str> {
        let document = format!("<ListVersionsResult><EncodingType>url</EncodingType>{elements}</ListVersionsResult>");
        parse_xml::<Document>(document.as_bytes()).expect("well formed").into_page()
    }

    #[test]
    fn listing_of_minio_has_headers_and_tags() {
        let page = parse(
            "<IsTruncated>true</IsTruncated><Version><Key>a+b%2B</Key><LastModified>2027-01-04T04:52:52.376Z\
             </LastModified><UserMetadata><X-Amz-Meta-A>b &lt; c</X-Amz-Meta-A></UserMetadata>\
             <UserTags>d=e%20f&amp;g=</UserTags><Internal><K>1</K></Internal></Version>",
        );

        let page = page.expect("valid");
        let object = page.entries[0].1.object.as_ref().expect("an object");
        assert_eq!(page.next, Some(("a b+".into(), NULL_ID.into())));
        assert_eq!(object.headers["x-amz-meta-a"], "b < c");
        assert_eq!(object.tags, [("d".into(), "e f".into()), ("g".into(), String::new())].into());
    }

    #[test]
    fn page_without_a_clear_end_is_refused() {
        assert!(parse("").is_err());
        assert!(parse("<IsTruncated>true</IsTruncated>").is_err());
        assert!(parse("<IsTruncated>false</IsTruncated>").is_ok());
    }
}
