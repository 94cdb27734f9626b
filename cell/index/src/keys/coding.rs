//! The state of erasure coding, in the family `replays`. Each cell has its own.
//!
//! | key | value |
//! |---|---|
//! | `30` | [`CodingUsage`], from the first blob of a coded cell on |
//! | `31`, queue, time, blob | [`Segment`], with the lengths of the chunk store |
//! | `32`, blob | [`CodedBlob`] |
//! | `33`, blob | [`Due`], while the blob waits to be coded |

use super::{Row, blobs, replays::FAMILY, take_u64};
use crate::{
    coding::{CodedBlob, CodingUsage, Due, Position, Queue},
    record::{BlobId, Segment},
};
use bulkhead_model::Timestamp;
use bulkhead_replica::StoreError;

const USAGE: u8 = 0x30;
const ENTRY: u8 = 0x31;
pub const BLOBS: [u8; 1] = [0x32];
pub const DUE: [u8; 1] = [0x33];

pub fn usage() -> Row<CodingUsage> {
    Row::new(FAMILY, vec![USAGE])
}

pub fn blob(blob: BlobId) -> Row<CodedBlob> {
    Row::new(FAMILY, [&BLOBS[..], &blobs::bytes(blob)].concat())
}

pub fn due(blob: BlobId) -> Row<Due> {
    Row::new(FAMILY, [&DUE[..], &blobs::bytes(blob)].concat())
}

pub fn entry(queue: Queue, (time, blob): Position) -> Row<Segment> {
    Row::new(FAMILY, [&entries(queue)[..], &time.0.to_be_bytes(), &blobs::bytes(blob)].concat())
}

/// Prefix of the keys of [`entry`].
pub fn entries(queue: Queue) -> [u8; 2] {
    [ENTRY, queue as u8]
}

/// The time after the prefix [`entries`].
pub fn time(rest: &[u8]) -> Result<Timestamp, StoreError> {
    Ok(Timestamp(take_u64("an entry of a coding queue", rest)?.0))
}
