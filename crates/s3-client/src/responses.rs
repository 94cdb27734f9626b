//! Parses the responses of an S3 server. Does no I/O.

use bytes::Bytes;
use http::{Response, StatusCode};
use percent_encoding::percent_decode_str;
use quick_xml::{Reader, events::Event};
use serde::{Deserialize, de::DeserializeOwned};

/// A response to ListObjectsV2, ListObjectVersions, ListMultipartUploads or ListParts.
#[derive(Default)]
pub struct Listing {
    /// Objects, versions and delete markers, uploads, or parts.
    pub entries: Vec<ListingEntry>,
    pub prefixes: Vec<String>,
    pub is_truncated: bool,
    pub next_continuation_token: Option<String>,
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ListingEntry {
    pub key: String,
    pub version_id: String,
    pub e_tag: String,
    pub size: u64,
    pub last_modified: String,
    pub upload_id: String,
    pub part_number: u32,
    prefix: String,
}

/// The child elements of a listing in document order, because versions and delete markers are interleaved.
#[derive(Deserialize)]
struct ListingElements {
    #[serde(rename = "$value", default)]
    elements: Vec<ListingElement>,
}

#[derive(Deserialize)]
enum ListingElement {
    #[serde(alias = "Upload", alias = "Part")]
    Contents(ListingEntry),
    Version(ListingEntry),
    DeleteMarker(ListingEntry),
    CommonPrefixes(ListingEntry),
    IsTruncated(bool),
    NextContinuationToken(String),
    #[serde(other)]
    Other,
}

impl Listing {
    /// Parses a listing. Returns `None` for any other document, such as the error page of a proxy, which must not be
    /// mistaken for an empty listing.
    pub fn parse(document: &[u8]) -> Option<Self> {
        root_element_name(document).filter(|root| root.starts_with("List") && root.ends_with("Result"))?;
        let mut listing = Self::default();
        for child in parse_xml::<ListingElements>(document)?.elements {
            match child {
                ListingElement::Contents(entry)
                | ListingElement::Version(entry)
                | ListingElement::DeleteMarker(entry) => listing.entries.push(entry),
                ListingElement::CommonPrefixes(entry) => listing.prefixes.push(entry.prefix),
                ListingElement::IsTruncated(is_truncated) => listing.is_truncated = is_truncated,
                ListingElement::NextContinuationToken(token) => {
                    listing.next_continuation_token = Some(token).filter(|token| !token.is_empty())
                }
                ListingElement::Other => {}
            }
        }

        Some(listing)
    }
}

/// Decodes a key of a listing with `encoding-type=url`. `None` if the key is not UTF-8.
pub fn decode_key(key: &str) -> Option<String> {
    Some(percent_decode_str(&key.replace('+', " ")).decode_utf8().ok()?.into_owned())
}

/// The names in a response to ListBuckets. `None` for any other document.
pub fn bucket_names(document: &[u8]) -> Option<Vec<String>> {
    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Document {
        buckets: Buckets,
    }

    #[derive(Deserialize)]
    struct Buckets {
        #[serde(rename = "Bucket", default)]
        entries: Vec<Bucket>,
    }

    #[derive(Deserialize)]
    #[serde(rename_all = "PascalCase")]
    struct Bucket {
        name: String,
    }

    root_element_name(document).filter(|root| root == "ListAllMyBucketsResult")?;
    Some(parse_xml::<Document>(document)?.buckets.entries.into_iter().map(|bucket| bucket.name).collect())
}

#[derive(Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct S3Error {
    pub code: String,
    pub message: String,
    pub key: String,
    region: Option<String>,
    endpoint: Option<String>,
}

/// Parses an S3 error document. The fields are empty if the document is not an S3 error.
pub fn parse_error(document: &[u8]) -> S3Error {
    parse_xml(document).unwrap_or_default()
}

/// Returns advice on which setting to change if the server redirects a request, or expects another region in the
/// signature.
pub fn wrong_region_hint(response: &Response<Bytes>, signing_region: &str) -> Option<String> {
    let is_redirect = response.status().is_redirection();
    if !is_redirect && response.status() != StatusCode::BAD_REQUEST {
        return None;
    }

    let S3Error { code, region, endpoint, .. } = parse_error(response.body());
    let header = response.headers().get("x-amz-bucket-region").and_then(|value| value.to_str().ok());
    let region = header.or(region.as_deref()).filter(|region| !region.is_empty());
    let endpoint = endpoint.map(|endpoint| format!(" (the store suggests {endpoint})")).unwrap_or_default();
    let advice = match region {
        Some(region) if is_redirect || region != signing_region && code == "AuthorizationHeaderMalformed" => {
            format!(
                "the bucket is in region {region}; use that region's endpoint{endpoint} and --signing-region {region}"
            )
        }
        _ if is_redirect => format!("redirects are not followed; check the URL{endpoint} and --signing-region"),
        _ => return None,
    };

    Some(format!("{} {code}: {advice}", response.status().as_u16()))
}

/// Returns whether the same request may succeed if it is retried shortly.
pub fn is_retryable(status: StatusCode, body: &[u8]) -> bool {
    match status {
        StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
        StatusCode::BAD_REQUEST | StatusCode::CONFLICT => {
            ["RequestTimeout", "ConditionalRequestConflict", "OperationAborted"]
                .contains(&parse_error(body).code.as_str())
        }
        StatusCode::NOT_IMPLEMENTED => false,
        _ => status.is_server_error(),
    }
}

/// The name of a document's root element.
pub fn root_element_name(document: &[u8]) -> Option<String> {
    let mut reader = Reader::from_str(std::str::from_utf8(document).ok()?);
    loop {
        match reader.read_event().ok()? {
            Event::Start(root) | Event::Empty(root) => return Some(root.local_name().as_ref().to_owned()),
            Event::Eof => return None,
            _ => {}
        }
    }
}

pub fn parse_xml<T: DeserializeOwned>(document: &[u8]) -> Option<T> {
    quick_xml::de::from_str(std::str::from_utf8(document).ok()?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listing_has_versions_and_delete_markers_in_order() {
        let document = "<ListVersionsResult><Name>b</Name><KeyMarker></KeyMarker><VersionIdMarker></VersionIdMarker>\
            <NextKeyMarker>b</NextKeyMarker><NextVersionIdMarker>0a</NextVersionIdMarker>\
            <Version><Key>a</Key><VersionId>null</VersionId><Owner><ID>1</ID></Owner></Version>\
            <DeleteMarker><Key>b</Key><VersionId>0a</VersionId></DeleteMarker></ListVersionsResult>";

        let entries = Listing::parse(document.as_bytes()).expect("a listing").entries;

        let versions: Vec<_> = entries.iter().map(|entry| (entry.key.as_str(), entry.version_id.as_str())).collect();
        assert_eq!(versions, [("a", "null"), ("b", "0a")]);
    }

    #[test]
    fn listed_keys_are_decoded() {
        assert_eq!(decode_key("a%2Fb+c%2B%20/").as_deref(), Some("a/b c+ /"));
        assert_eq!(decode_key("%ff"), None);
    }

    #[test]
    fn other_documents_are_not_an_empty_list_of_buckets() {
        let names = |buckets: &str| {
            let owner = "<Owner><ID>1</ID><DisplayName>d</DisplayName></Owner>";
            bucket_names(format!("<ListAllMyBucketsResult>{owner}{buckets}</ListAllMyBucketsResult>").as_bytes())
        };
        let two_buckets = "<Buckets><Bucket><Name>a</Name><CreationDate>x</CreationDate></Bucket>\
            <Bucket><Name>b</Name></Bucket></Buckets>";

        assert_eq!(names(two_buckets), Some(vec!["a".into(), "b".into()]));
        assert_eq!(names("<Buckets></Buckets>"), Some(Vec::new()));
        assert_eq!(names("<Buckets/>"), Some(Vec::new()));
        assert_eq!(names(""), None);
        assert_eq!(bucket_names(b"<html><Buckets/></html>"), None);
    }
}
