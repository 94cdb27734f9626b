//! Row keys for the bodies of small objects. This is the only family with large values.
//!
//! | key | value |
//! |---|---|
//! | upload epoch, blob number | the format version followed by the body: see [`crate::format::encode_inline_body`] |

use super::blobs;
use crate::record::BlobId;
use bulkhead_raft_store::StateColumnFamily;

/// The column family for the bodies of objects that are small enough to be stored in the index.
pub const FAMILY: StateColumnFamily =
    StateColumnFamily { index: 11, name: "inline", has_large_values: true, is_listed: false };

/// The key of this blob's body.
pub fn key(blob: BlobId) -> Vec<u8> {
    blobs::encode_id(blob).to_vec()
}
