//! Blobs in the chunk store that are referenced, or were until recently. Garbage collection reads them before it frees bytes.
//!
//! | key | value |
//! |---|---|
//! | upload epoch, blob number | [`BlobState`] |

use super::{Row, short};
use crate::{bookkeeping::BlobState, record::BlobId};
use bulkhead_replica::{Family, StoreError};

/// Family `blobs`.
pub const FAMILY: Family = Family { index: 7, name: "blobs", large_values: false };

/// The state of this blob.
pub fn row(blob: BlobId) -> Row<BlobState> {
    Row::new(FAMILY, bytes(blob).to_vec())
}

/// A blob id as the bytes of a key.
pub fn bytes(blob: BlobId) -> [u8; 16] {
    u128::from(blob).to_be_bytes()
}

/// The blob id in a key.
///
/// # Errors
/// When the key is not 16 bytes long.
pub fn blob(key: &[u8]) -> Result<BlobId, StoreError> {
    let bytes: [u8; 16] = key.try_into().map_err(|_| short("a blob's key"))?;
    Ok(u128::from_be_bytes(bytes).into())
}
