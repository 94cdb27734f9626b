//! Row keys for objects. This family has only current versions, so a GET is one lookup and a listing need not skip old
//! versions.
//!
//! | key | value |
//! |---|---|
//! | bucket id, object key | [`Object`] |

use super::{Row, parse_utf8};
use crate::record::{BucketId, Object};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for current objects.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 3, name: "objects", has_large_values: false, is_listed: true };

/// The row of the current object with this key.
pub fn row(bucket: BucketId, key: &str) -> Row<Object> {
    Row::new(FAMILY, key_prefix(bucket, key.as_bytes()))
}

/// Prefix of the row keys of all objects in the bucket whose S3 keys begin with `prefix`.
pub fn key_prefix(bucket: BucketId, prefix: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(8 + prefix.len());
    bytes.extend_from_slice(&bucket.0.to_be_bytes());
    bytes.extend_from_slice(prefix);
    bytes
}

/// Returns the object key that follows the bucket id.
///
/// # Errors
/// Fails if the key is not UTF-8.
pub fn parse_key(rest: &[u8]) -> Result<String, StoreError> {
    parse_utf8("an object's key", rest)
}
