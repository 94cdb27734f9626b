//! Records which blobs are erasure coded. A cell that uses only replication has none of these rows.
//!
//! - A new blob has only full copies, and is in [`CodingQueue::Waiting`].
//! - `MarkCoded` advances it to [`CodingPhase::CopiesAndShards`] and the queue of the same name.
//! - `MarkCopiesFreeable` advances it to [`CodingPhase::ShardsOnly`]. It stays in [`CodingQueue::CopiesToFree`] until
//!   `Dequeue`.
//!
//! A blob never returns to an earlier phase, and advances only while it is referenced.

use crate::{
    format,
    keys::{self, entry_with_prefix},
    record::{BlobId, Segment, Usage},
};
use bulkhead_model::{Timestamp, erasure::ErasureScheme};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};

/// The number of copies of a replicated chunk.
const COPIES_PER_CHUNK: u64 = 3;

/// A blob that has erasure-coded shards. After the blob is released, this row is kept until the blob is garbage
/// collected, because running reads may still need it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CodedBlob {
    #[serde(with = "scheme_as_number")]
    pub scheme: ErasureScheme,
    /// The length in the chunk store. Like `chunk_bytes`, it includes the authentication tags of encrypted data.
    pub len: u64,
    pub chunk_bytes: u32,
    pub phase: CodingPhase,
    /// When the phase started.
    pub phase_started_at: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CodingPhase {
    /// All shards were stored durably and read back. Both copies and shards are needed.
    CopiesAndShards,
    /// The copies may be freed.
    ShardsOnly,
}

/// The time at which a blob in [`CodingQueue::Waiting`] is to be erasure coded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureCodingDueTime(pub Timestamp);

/// Advances blobs to their next phase. Each command skips the blobs that are released or in another phase, so it can be
/// retried.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CodingCommand {
    /// The node that proposes this command has stored every shard of these blobs durably and read it back.
    MarkCoded(Vec<BlobId>),
    /// The grace period of these blobs has passed, and the node that proposes this command has since verified that
    /// every shard exists.
    MarkCopiesFreeable(Vec<BlobId>),
    /// Deletes entries of [`CodingQueue::CopiesToFree`] that every running node has had time to see.
    Dequeue(Vec<CodingQueuePosition>),
}

/// The queues of the coding jobs. The numbers are stored in keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CodingQueue {
    /// Blobs to be coded, by the time at which they are due.
    Waiting = 1,
    /// Blobs with both copies and shards, by the time at which they were coded.
    CopiesAndShards = 2,
    /// Blobs whose copies each node must free, ordered by the time at which freeing was allowed.
    CopiesToFree = 3,
}

/// The position of an entry in a queue. Entries are sorted by it.
pub type CodingQueuePosition = (Timestamp, BlobId);

impl CodingQueue {
    /// Returns up to `max` entries starting at `from`, each with its time and its blob. The blobs' lengths are those in
    /// the chunk store.
    pub fn list_page(
        self,
        view: &dyn StateReader,
        from: CodingQueuePosition,
        max: usize,
    ) -> Result<Vec<(Timestamp, Segment)>, StoreError> {
        let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
        cursor.seek(&keys::coding::queue_entry(self, from).key)?;
        let mut entries = Vec::new();
        while entries.len() < max
            && let Some((rest, value)) = entry_with_prefix(&*cursor, &keys::coding::entry_prefix(self))
        {
            entries.push((keys::coding::parse_time(rest)?, format::decode(value)?));
            cursor.advance()?;
        }

        Ok(entries)
    }

    /// The position before all entries.
    pub fn start_position() -> CodingQueuePosition {
        (Timestamp(0), 0.into())
    }
}

/// The referenced blobs by phase. Each [`Usage`] contains the number of blobs and the stored size of one copy.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ErasureCodingUsage {
    /// Blobs that stay replicated.
    pub replicated_only: Usage,
    pub waiting: Usage,
    /// Blobs with both copies and shards.
    pub copies_and_shards: Usage,
    pub shards_only: Usage,
    /// The size of the copies and shards of released blobs that have not been garbage collected yet.
    pub garbage_raw_bytes: u64,
}

impl ErasureCodingUsage {
    /// The size of all copies and shards, including garbage. Padding and space that awaits compaction are not counted.
    pub fn raw_bytes(&self, scheme: ErasureScheme) -> u64 {
        COPIES_PER_CHUNK * (self.replicated_only.bytes + self.waiting.bytes + self.copies_and_shards.bytes)
            + scheme.raw_bytes(self.copies_and_shards.bytes + self.shards_only.bytes)
            + self.garbage_raw_bytes
    }
}

/// Returns the cell's totals by coding phase. They are all zero in a cell that does not use erasure coding.
pub fn usage<R: StateReader + ?Sized>(view: &R) -> Result<ErasureCodingUsage, StoreError> {
    Ok(keys::coding::usage().get(view)?.unwrap_or_default())
}

/// The size of the copies and shards of one blob.
pub fn raw_bytes(len: u64, coded: Option<CodedBlob>) -> u64 {
    match coded {
        None => COPIES_PER_CHUNK * len,
        Some(CodedBlob { scheme, phase: CodingPhase::CopiesAndShards, .. }) => {
            COPIES_PER_CHUNK * len + scheme.raw_bytes(len)
        }
        Some(CodedBlob { scheme, phase: CodingPhase::ShardsOnly, .. }) => scheme.raw_bytes(len),
    }
}

/// Encodes a scheme as its number, which does not depend on the order of the variants.
mod scheme_as_number {
    use bulkhead_model::erasure::ErasureScheme;
    use serde::{Deserialize as _, Deserializer, Serializer, de::Error as _};

    pub fn serialize<S: Serializer>(scheme: &ErasureScheme, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_u8(scheme.number())
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<ErasureScheme, D::Error> {
        ErasureScheme::from_number(u8::deserialize(deserializer)?)
            .ok_or_else(|| D::Error::custom("unknown erasure coding scheme"))
    }
}
