//! The extensions of S3 with which `bulkhead import` copies a bucket from another service.
//!
//! An *import key* is a root key that an operator has created with an id that starts with [`KEY_ID_PREFIX`]. It can
//! open an empty bucket for importing. Until the import is finished, only the key that last opened the bucket can
//! change it, and only that key can choose the ids, dates and ETags of versions. The bucket's lifecycle rules, events,
//! replication and default retention have no effect during that time.

use crate::Timestamp;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, ops::RangeInclusive};

/// The start of the id of an import key.
pub const KEY_ID_PREFIX: &str = "bulkhead-import-";

/// The version id of an imported version, or `null`. It is sent with PutObject, with CompleteMultipartUpload, and with
/// the DeleteObject call that adds a delete marker. The version becomes the newest one of its key, and replaces a
/// version with the same id.
pub const VERSION_ID_HEADER: &str = "x-amz-import-version-id";
/// The date of an imported version, in milliseconds since 1970. Required with [`VERSION_ID_HEADER`].
pub const DATE_HEADER: &str = "x-amz-import-date";
/// The ETag of an imported object: 32 hex digits, optionally followed by `-` and the number of parts. Without this
/// header, the object gets the ETag that Bulkhead computes.
pub const ETAG_HEADER: &str = "x-amz-import-etag";

/// The lengths of the version ids that can be kept.
pub const VERSION_ID_BYTES: RangeInclusive<usize> = 20..=46;
/// The maximum length of [`BucketImport::source`].
pub const SOURCE_BYTES_MAX: usize = 1_024;

/// Returns the end of the description of each key that is imported from the source with this hash. It is stored, so it
/// must not change.
pub fn key_mark(source_hash: &str) -> String {
    format!("[imported {source_hash}]")
}

/// Whether the description of a key ends with a [`key_mark`].
pub fn has_key_mark(description: &str) -> bool {
    let hash = description.rsplit_once("[imported ").and_then(|(_, rest)| rest.strip_suffix(']'));
    hash.is_some_and(|hash| hash.len() == 8 && hash.bytes().all(|byte| byte.is_ascii_hexdigit()))
}

/// Whether a version can be imported with this id.
pub fn is_valid_version_id(id: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.+/=".contains(&byte);
    id == "null" || (VERSION_ID_BYTES.contains(&id.len()) && id.bytes().all(is_allowed))
}

/// The import of a bucket. This is the JSON body of `PUT ?import-state`. `GET ?import-state` returns it, or `null` if
/// the bucket was never opened for importing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketImport {
    /// Identifies the service from which the bucket is copied. An open import cannot change its source.
    pub source: String,
    /// False once the import is finished.
    pub is_open: bool,
}

/// The response to `GET ?import-versions`, which takes the parameters of ListObjectVersions except `delimiter`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionsPage {
    /// Ordered by key, and then from newest to oldest.
    pub versions: Vec<VersionDetails>,
    /// The values of `key-marker` and `version-id-marker` for the next page, if there is one.
    pub next: Option<(String, String)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionDetails {
    pub key: String,
    pub version_id: String,
    pub modified_at: Timestamp,
    /// `None` for a delete marker.
    pub object: Option<ObjectDetails>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectDetails {
    pub size: u64,
    /// Without quotes.
    pub etag: String,
    /// The number of parts in which the object is stored, or 0 if it was not uploaded in parts.
    pub part_count: u64,
    /// The stored headers by their lower-case names, such as `content-type` and `x-amz-meta-colour`. Includes
    /// `x-amz-storage-class` unless it is `STANDARD`.
    pub headers: BTreeMap<String, String>,
    pub tags: BTreeMap<String, String>,
    /// `GOVERNANCE` or `COMPLIANCE`, and the end of the retention, which is rounded up to a whole second.
    pub retention: Option<(String, Timestamp)>,
    pub has_legal_hold: bool,
}

/// The response to `GET ?import-expirations`: what the bucket's lifecycle rules would delete now, in one page of its
/// versions.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExpirationsPage {
    /// The totals by rule id.
    pub rules: BTreeMap<String, RuleExpirations>,
    /// The value of the parameter `continuation-token` for the next page, if there is one.
    pub next: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RuleExpirations {
    /// Current objects. In a versioned bucket, they get a delete marker.
    pub current_objects: u64,
    pub noncurrent_versions: u64,
    pub delete_markers: u64,
    pub bytes: u64,
    /// The first few keys that are affected.
    pub example_keys: Vec<String>,
}
