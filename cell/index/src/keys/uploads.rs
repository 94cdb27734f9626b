//! Row keys for multipart uploads in progress, in the order in which `ListMultipartUploads` returns them: by key, then
//! by the time at which they were initiated.
//!
//! | key | value |
//! |---|---|
//! | bucket id, escaped object key, upload id | [`Upload`] |

use super::{Row, escaped, escaped_key_prefix, key_too_short, take_u64};
use crate::record::{BucketId, Upload, UploadId};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for multipart uploads.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 5, name: "uploads", has_large_values: false, is_listed: true };

const NAME_IN_ERRORS: &str = "an upload's key";

/// The row of the upload with this object key and upload id.
pub fn row(bucket: BucketId, key: &str, upload_id: UploadId) -> Row<Upload> {
    let mut bytes = escaped_key_prefix(bucket, key);
    bytes.extend_from_slice(&upload_id.0.to_be_bytes());
    Row::new(FAMILY, bytes)
}

/// Returns the object key and the upload id in a key of this family.
///
/// # Errors
/// Fails if the key was not built by [`row`].
pub fn parse_key(bytes: &[u8]) -> Result<(String, UploadId), StoreError> {
    let (_, rest) = take_u64(NAME_IN_ERRORS, bytes)?;
    let (key, rest) = escaped::take(NAME_IN_ERRORS, rest)?;
    let upload_id: [u8; 16] = rest.try_into().map_err(|_| key_too_short(NAME_IN_ERRORS))?;
    Ok((key, UploadId(u128::from_be_bytes(upload_id))))
}
