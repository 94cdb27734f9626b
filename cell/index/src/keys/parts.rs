//! Row keys for the parts of multipart uploads in progress, ordered by part number.
//!
//! | key | value |
//! |---|---|
//! | bucket id, escaped object key, upload id, part number | [`Part`] |

use super::{Row, key_too_short, uploads};
use crate::record::{BucketId, Part, UploadId};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for uploaded parts.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 6, name: "parts", has_large_values: false, is_listed: false };

/// A part of an upload.
pub fn row(bucket: BucketId, key: &str, upload_id: UploadId, number: u16) -> Row<Part> {
    let mut bytes = upload_prefix(bucket, key, upload_id);
    bytes.extend_from_slice(&number.to_be_bytes());
    Row::new(FAMILY, bytes)
}

/// Prefix of the keys of all parts of an upload.
pub fn upload_prefix(bucket: BucketId, key: &str, upload_id: UploadId) -> Vec<u8> {
    uploads::row(bucket, key, upload_id).key
}

/// Returns the part number that follows [`upload_prefix`] in a key.
///
/// # Errors
/// Fails if `rest` is not two bytes long.
pub fn parse_number(rest: &[u8]) -> Result<u16, StoreError> {
    let number: [u8; 2] = rest.try_into().map_err(|_| key_too_short("a part's key"))?;
    Ok(u16::from_be_bytes(number))
}

/// Returns the key of a part's upload in the family `uploads`, which is the part's key without its number.
pub fn upload_key(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(2)]
}
