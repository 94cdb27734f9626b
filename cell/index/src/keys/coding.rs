//! Row keys for the state of erasure coding, in the shared column family (stored under the name `replays`). These rows
//! are local to the cell and do not move with an account.
//!
//! | key | value |
//! |---|---|
//! | `30` | [`ErasureCodingUsage`], once an erasure-coded cell has stored its first blob |
//! | `31`, queue, time, blob | [`Segment`], with the lengths used in the chunk store |
//! | `32`, blob | [`CodedBlob`] |
//! | `33`, blob | [`ErasureCodingDueTime`], while the blob waits to be coded |

use super::{Row, blobs, mixed_records::MIXED_RECORDS_FAMILY, take_u64};
use crate::{
    coding::{CodedBlob, CodingQueue, CodingQueuePosition, ErasureCodingDueTime, ErasureCodingUsage},
    record::{BlobId, Segment},
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::StoreError;

const USAGE: u8 = 0x30;
const QUEUE_ENTRY: u8 = 0x31;
pub const BLOB_PREFIX: [u8; 1] = [0x32];
pub const DUE_TIME_PREFIX: [u8; 1] = [0x33];

pub fn usage() -> Row<ErasureCodingUsage> {
    Row::new(MIXED_RECORDS_FAMILY, vec![USAGE])
}

pub fn coded_blob(blob: BlobId) -> Row<CodedBlob> {
    Row::new(MIXED_RECORDS_FAMILY, [&BLOB_PREFIX[..], &blobs::encode_id(blob)].concat())
}

pub fn due_time(blob: BlobId) -> Row<ErasureCodingDueTime> {
    Row::new(MIXED_RECORDS_FAMILY, [&DUE_TIME_PREFIX[..], &blobs::encode_id(blob)].concat())
}

pub fn queue_entry(queue: CodingQueue, (time, blob): CodingQueuePosition) -> Row<Segment> {
    Row::new(MIXED_RECORDS_FAMILY, [&entry_prefix(queue)[..], &time.0.to_be_bytes(), &blobs::encode_id(blob)].concat())
}

/// Prefix of the keys of [`queue_entry`].
pub fn entry_prefix(queue: CodingQueue) -> [u8; 2] {
    [QUEUE_ENTRY, queue as u8]
}

/// Returns the time that follows [`entry_prefix`] in a key.
pub fn parse_time(rest: &[u8]) -> Result<Timestamp, StoreError> {
    Ok(Timestamp(take_u64("an entry of a coding queue", rest)?.0))
}
