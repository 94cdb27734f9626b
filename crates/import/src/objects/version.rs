//! A version in a form that is the same for both sides, and the rules for which versions can be imported.

use crate::limits;
use bulkhead_model::{
    Timestamp,
    api::import::{ObjectDetails, is_valid_version_id},
    names::KEY_BYTES_MAX,
};
use http::HeaderMap;
use std::collections::BTreeMap;
use time::{
    OffsetDateTime,
    format_description::well_known::{Rfc2822, Rfc3339},
};

pub const NULL_ID: &str = "null";
const USER_METADATA_PREFIX: &str = "x-amz-meta-";
const DEFAULT_CONTENT_TYPE: &str = "binary/octet-stream";
const ASCII_HEADERS: [&str; 4] = ["cache-control", "content-encoding", "content-language", "content-type"];
/// MinIO's listings omit these headers, and a copy of an object onto itself changes them without changing its date.
const UNLISTED_HEADERS: [&str; 2] = ["expires", "x-amz-website-redirect-location"];
/// The classes that Bulkhead has, other than `STANDARD`.
const STORAGE_CLASSES: [&str; 7] =
    ["REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR", "GLACIER", "DEEP_ARCHIVE"];
pub const CUSTOMER_KEY_REASON: &str = "it is encrypted with a key that only its owner has (SSE-C)";

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Version {
    pub id: String,
    pub modified_at: Timestamp,
    /// `None` for a delete marker.
    pub object: Option<ObjectDetails>,
    /// Whether the headers, tags and locks of `object` are known. A plain listing has only the size and the ETag.
    pub has_details: bool,
    pub uses_kms: bool,
    /// Why the version cannot be imported.
    pub skip_reason: Option<&'static str>,
}

impl Version {
    pub fn new(id: String, modified_at: Timestamp, object: Option<ObjectDetails>) -> Self {
        Self { id, modified_at, has_details: object.is_none(), object, uses_kms: false, skip_reason: None }
    }

    /// Sets the headers and locks from a response, or from the metadata in MinIO's listing.
    pub fn set_headers<'h>(&mut self, headers: impl Iterator<Item = (&'h str, &'h [u8])>) {
        let Some(object) = &mut self.object else { return };
        let mut all = BTreeMap::<String, String>::new();
        for (name, value) in headers {
            let name = name.to_ascii_lowercase();
            if str::from_utf8(value).is_err() {
                self.skip_reason = Some("one of its headers is not UTF-8");
            }

            let value = String::from_utf8_lossy(value);
            all.entry(name).and_modify(|first| *first = format!("{first},{value}")).or_insert_with(|| value.into());
        }

        if all.contains_key("x-amz-server-side-encryption-customer-algorithm") {
            self.skip_reason = Some(CUSTOMER_KEY_REASON);
        }

        self.uses_kms = all.get("x-amz-server-side-encryption").is_some_and(|name| name.starts_with("aws:kms"));

        let mode = all.remove("x-amz-object-lock-mode").filter(|mode| !mode.is_empty());
        let until = all.get("x-amz-object-lock-retain-until-date").and_then(|date| parse_date(date));
        if mode.is_some() && until.is_none() {
            self.skip_reason = Some("its retention has no valid date");
        }

        let until = until.map(|until| Timestamp(until.0.next_multiple_of(1_000)));
        object.retention = mode.map(|mode| mode.to_ascii_uppercase()).zip(until);
        object.has_legal_hold = all.get("x-amz-object-lock-legal-hold").is_some_and(|on| on.eq_ignore_ascii_case("ON"));
        object.headers = stored_headers(all);
    }

    pub fn set_response_headers(&mut self, headers: &HeaderMap) {
        self.set_headers(headers.iter().map(|(name, value)| (name.as_str(), value.as_bytes())));
    }

    /// Whether both are the result of the same write, as far as the id, the date and the ETag tell. Some services list
    /// dates in seconds.
    pub fn is_same_write(&self, copy: &Self) -> bool {
        let seconds = self.modified_at.unix_seconds();
        let copy_seconds = copy.modified_at.unix_seconds();

        self.id == copy.id
            && match (&self.object, &copy.object) {
                (Some(ours), Some(theirs)) => {
                    seconds == copy_seconds && ours.size == theirs.size && ours.etag.eq_ignore_ascii_case(&theirs.etag)
                }
                // The destination moves a marker's date forward to that of an older version.
                (None, None) => self.id != NULL_ID || seconds <= copy_seconds,
                (Some(_), None) | (None, Some(_)) => false,
            }
    }

    pub fn has_same_headers(&self, copy: &Self) -> bool {
        self.object.as_ref().map(|object| &object.headers) == copy.object.as_ref().map(|object| &object.headers)
    }

    /// Takes the headers that a listing omits from the copy, assuming that they have not changed.
    pub fn assume_unlisted_headers(&mut self, copy: &Self) {
        if let Some((object, copy)) = self.object.as_mut().zip(copy.object.as_ref()) {
            let unlisted = copy.headers.iter().filter(|(name, _)| UNLISTED_HEADERS.contains(&name.as_str()));
            object.headers.extend(unlisted.map(|(name, value)| (name.clone(), value.clone())));
        }
    }

    /// Returns the reason why Bulkhead would refuse this version.
    pub fn find_obstacle(&self, key: &str) -> Option<&'static str> {
        if key.len() > KEY_BYTES_MAX {
            return Some("its key is longer than 1,024 bytes");
        }
        if !is_valid_version_id(&self.id) {
            return Some("its version id has a form that Bulkhead cannot keep");
        }

        let ObjectDetails { etag, headers, tags, .. } = self.object.as_ref()?;
        let metadata =
            headers.iter().filter_map(|(name, value)| Some((name.strip_prefix(USER_METADATA_PREFIX)?, value)));
        let metadata_bytes: usize = metadata.clone().map(|(name, value)| name.len() + value.len()).sum();

        if parse_etag(etag).is_none() {
            Some("its ETag has a form that Bulkhead cannot keep")
        } else if metadata.count() > limits::USER_METADATA_ENTRIES_MAX {
            Some("it has more than 64 metadata entries")
        } else if metadata_bytes > limits::USER_METADATA_BYTES_MAX {
            Some("it has more than 2 KiB of metadata")
        } else if tags.len() > limits::OBJECT_TAGS_MAX {
            Some("it has more than 10 tags")
        } else if !tags.iter().all(|(name, value)| is_valid_tag(name, value)) {
            Some("it has a tag that S3 does not allow")
        } else if ASCII_HEADERS.iter().any(|name| headers.get(*name).is_some_and(|value| !value.is_ascii())) {
            Some("one of its content headers is not ASCII")
        } else {
            None
        }
    }
}

fn is_valid_tag(name: &str, value: &str) -> bool {
    let is_allowed = |c: char| c.is_alphanumeric() || c.is_whitespace() || "+-=._:/@".contains(c);

    (1..=limits::TAG_NAME_CHARACTERS_MAX).contains(&name.chars().count())
        && value.chars().count() <= limits::TAG_VALUE_CHARACTERS_MAX
        && !name.starts_with("aws:")
        && name.chars().chain(value.chars()).all(is_allowed)
}

/// Keeps the headers that Bulkhead stores, in the form in which it stores them, and leaves out defaults.
pub fn stored_headers(mut headers: BTreeMap<String, String>) -> BTreeMap<String, String> {
    if let Some(encoding) = headers.get_mut("content-encoding") {
        let is_stored = |coding: &&str| !coding.is_empty() && !coding.eq_ignore_ascii_case("aws-chunked");
        *encoding = encoding.split(',').map(str::trim).filter(is_stored).collect::<Vec<_>>().join(",");
    }

    headers.retain(|name, value| match name.as_str() {
        "content-type" => !value.is_empty() && value != DEFAULT_CONTENT_TYPE,
        "x-amz-storage-class" => STORAGE_CLASSES.contains(&value.as_str()),
        name if name == "content-disposition" || ASCII_HEADERS.contains(&name) || UNLISTED_HEADERS.contains(&name) => {
            !value.is_empty()
        }
        name => name.strip_prefix(USER_METADATA_PREFIX).is_some_and(|name| !name.is_empty()),
    });
    headers
}

/// Returns the digest in an ETag, and its number of parts if it has one.
pub fn parse_etag(etag: &str) -> Option<([u8; 16], Option<u64>)> {
    let (digits, part_count) = match etag.split_once('-') {
        Some((digits, count)) => (digits, Some(count.parse().ok().filter(|n| (1..=limits::PARTS_MAX).contains(n))?)),
        None => (etag, None),
    };

    let mut digest = [0; 16];
    hex::decode_to_slice(digits, &mut digest).ok()?;
    Some((digest, part_count))
}

pub fn unquote_etag(etag: &str) -> String {
    etag.trim_matches('"').to_owned()
}

pub fn parse_date(text: &str) -> Option<Timestamp> {
    to_timestamp(OffsetDateTime::parse(text, &Rfc3339).ok()?)
}

pub fn parse_http_date(text: &str) -> Option<Timestamp> {
    to_timestamp(OffsetDateTime::parse(text, &Rfc2822).ok()?)
}

fn to_timestamp(date: OffsetDateTime) -> Option<Timestamp> {
    u64::try_from(date.unix_timestamp_nanos() / 1_000_000).ok().map(Timestamp)
}

pub fn header<'h>(headers: &'h HeaderMap, name: &str) -> Option<&'h str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn version_with(headers: &[(&str, &str)]) -> Version {
        let object = ObjectDetails { etag: "ab".repeat(16), ..ObjectDetails::default() };
        let mut version = Version::new(NULL_ID.into(), Timestamp(0), Some(object));
        version.set_headers(headers.iter().map(|(name, value)| (*name, value.as_bytes())));
        version
    }

    #[test]
    fn headers_that_bulkhead_would_store_alike_are_equal() {
        let source = version_with(&[
            ("Content-Encoding", "aws-chunked, gzip"),
            ("Content-Type", DEFAULT_CONTENT_TYPE),
            ("X-Amz-Storage-Class", "WARM-TIER"),
            ("X-Amz-Meta-Colour", "red"),
        ]);

        assert!(source.has_same_headers(&version_with(&[("content-encoding", "gzip"), ("x-amz-meta-colour", "red")])));
        assert!(!source.has_same_headers(&version_with(&[("content-encoding", "gzip")])));
    }

    #[test]
    fn retention_is_rounded_up_to_a_second() {
        let version = version_with(&[
            ("x-amz-object-lock-mode", "governance"),
            ("x-amz-object-lock-retain-until-date", "1970-01-01T00:00:01.001Z"),
        ]);

        assert_eq!(version.object.expect("an object").retention, Some(("GOVERNANCE".into(), Timestamp(2_000))));
    }

    #[test]
    fn metadata_above_the_limit_is_an_obstacle() {
        assert_eq!(version_with(&[("x-amz-meta-a", &"v".repeat(2_047))]).find_obstacle("key"), None);
        assert!(version_with(&[("x-amz-meta-a", &"v".repeat(2_048))]).find_obstacle("key").is_some());
    }
}
