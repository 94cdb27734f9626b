//! Parts of uploads in progress, by number.
//!
//! | key | value |
//! |---|---|
//! | bucket id, escaped object key, upload id, part number | [`Part`] |

use super::{Row, short, uploads};
use crate::record::{BucketId, Part, UploadId};
use bulkhead_replica::{Family, StoreError};

/// Family `parts`.
pub const FAMILY: Family = Family { index: 6, name: "parts", large_values: false };

/// A part of an upload.
pub fn row(bucket: BucketId, key: &str, upload: UploadId, number: u16) -> Row<Part> {
    let mut bytes = of_upload(bucket, key, upload);
    bytes.extend_from_slice(&number.to_be_bytes());
    Row::new(FAMILY, bytes)
}

/// Prefix of the keys of all parts of an upload.
pub fn of_upload(bucket: BucketId, key: &str, upload: UploadId) -> Vec<u8> {
    uploads::row(bucket, key, upload).key
}

/// The part number after the prefix [`of_upload`].
///
/// # Errors
/// When it is not two bytes.
pub fn number(rest: &[u8]) -> Result<u16, StoreError> {
    let number: [u8; 2] = rest.try_into().map_err(|_| short("a part's key"))?;
    Ok(u16::from_be_bytes(number))
}

/// The key of a part's upload in the family `uploads`: that of the part without its number.
pub fn upload(key: &[u8]) -> &[u8] {
    &key[..key.len().saturating_sub(2)]
}
