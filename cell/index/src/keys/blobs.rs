//! Row keys for the blobs in the chunk store that are referenced, or were until recently. A blob is the data of one
//! upload or part. Garbage collection reads these rows before it frees any data.
//!
//! | key | value |
//! |---|---|
//! | upload epoch, blob number | [`BlobState`] |

use super::{Row, key_too_short};
use crate::{bookkeeping::BlobState, record::BlobId};
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for the states of blobs.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 7, name: "blobs", has_large_values: false, is_listed: false };

/// The row that stores the state of this blob.
pub fn row(blob: BlobId) -> Row<BlobState> {
    Row::new(FAMILY, encode_id(blob).to_vec())
}

/// Encodes a blob id for use in a key.
pub fn encode_id(blob: BlobId) -> [u8; 16] {
    u128::from(blob).to_be_bytes()
}

/// Returns the blob id in a key.
///
/// # Errors
/// Fails if the key is not 16 bytes long.
pub fn parse_id(key: &[u8]) -> Result<BlobId, StoreError> {
    let bytes: [u8; 16] = key.try_into().map_err(|_| key_too_short("a blob's key"))?;
    Ok(u128::from_be_bytes(bytes).into())
}
