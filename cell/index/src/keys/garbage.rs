//! Row keys for blobs that are no longer referenced, ordered by the time at which they lost their last reference. Their
//! data is freed after a grace period, which lets running reads finish.
//!
//! | key | value |
//! |---|---|
//! | time released, upload epoch, blob number | [`Segment`] |

use super::{Row, blobs, take_u64};
use crate::record::{BlobId, Segment};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// The column family for unreferenced blobs.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 8, name: "garbage", has_large_values: false, is_listed: false };

/// The row of a blob that lost its last reference at `released_at`.
pub fn row(released_at: Timestamp, blob: BlobId) -> Row<Segment> {
    let mut bytes = released_at.0.to_be_bytes().to_vec();
    bytes.extend_from_slice(&blobs::encode_id(blob));
    Row::new(FAMILY, bytes)
}

/// The key to seek to in order to read the blobs that were released after `time`.
pub fn first_key_after(time: Timestamp) -> [u8; 8] {
    time.0.saturating_add(1).to_be_bytes()
}

/// Returns the release time and the blob in a key.
///
/// # Errors
/// Fails if the key is too short or too long.
pub fn parse_key(key: &[u8]) -> Result<(Timestamp, BlobId), StoreError> {
    let (released_at, rest) = take_u64("a garbage row's key", key)?;
    Ok((Timestamp(released_at), blobs::parse_id(rest)?))
}
