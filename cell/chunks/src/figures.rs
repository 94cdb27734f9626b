//! Figures of a node's chunk store, and the calls of its maintenance jobs: list, verify and free chunks.
//!
//! The store does not know which chunks are referenced: [`LocalStore::free`] tells it which are not. That is kept in memory only, so after
//! a restart every chunk in the extents counts as live until it is freed again.

use crate::{
    ChunkId, LocalStore, ReadError,
    extent::ExtentId,
    health::DiskState,
    index::{ExtentState, Freed, Usage},
    latency::Latency,
    local::Parts,
    reader,
};
use tokio::time::Instant;

/// State of a chunk's copy on this disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Health {
    /// Read from the medium, with every CRC right. `bytes` is the length of the payload.
    Whole { bytes: u32 },
    /// It is not here.
    Missing,
    /// It was here, but no longer counts. Repair makes a new copy.
    Damaged { why: String },
}

/// Figures of one extent. Bytes are those of whole records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExtentFigures {
    pub id: ExtentId,
    pub state: ExtentState,
    /// Bytes of records that are needed.
    pub live: u64,
    /// Bytes that compaction can give back.
    pub dead: u64,
    /// Damaged records that were neither replaced nor freed.
    pub corrupt: u32,
}

impl ExtentFigures {
    fn new((id, usage): (ExtentId, Usage)) -> Self {
        Self { id, state: usage.state, live: usage.live, dead: usage.dead(), corrupt: usage.corrupt }
    }
}

/// Figures of a disk and its extents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DiskFigures {
    /// The oldest first.
    pub extents: Vec<ExtentFigures>,
    pub chunks: usize,
    /// Chunks without an intact record here.
    pub corrupt: usize,
    /// Extents that are emptied but not removed yet, and their bytes.
    pub trash_extents: usize,
    pub trash_bytes: u64,
    /// Free space of the disk, with that of spares. `None` when the disk does not say.
    pub free_bytes: Option<u64>,
    /// Writes are refused when fewer bytes are free.
    pub reserve_bytes: u64,
    /// Whether writes are refused now because the disk is full.
    pub full: bool,
    /// Whether the disk is suspect, and why.
    pub state: DiskState,
    /// Latency of fsyncs over the last minute.
    pub sync: Latency,
    /// Latency of reads over the last minute.
    pub read: Latency,
}

impl LocalStore {
    /// The first `max` chunks here after `after`, in the order of their ids. Fewer than `max` means that there are no more.
    pub fn page(&self, after: Option<ChunkId>, max: usize) -> Vec<ChunkId> {
        self.parts.index.page(after, max)
    }

    /// Removes chunks that nobody needs from the chunk index: they can no longer be read, and compaction gives their bytes back. Returns
    /// what was removed.
    ///
    /// Ignores ids that are not here. A restart brings back chunks that were not compacted yet.
    pub fn free(&self, ids: &[ChunkId]) -> Freed {
        let freed = self.parts.index.free(ids);
        metrics::counter!("bulkhead_chunk_bytes_freed_total").increment(freed.bytes);
        freed
    }

    /// Reads a whole chunk from the medium, not from the page cache, and checks every CRC. A damaged copy no longer counts afterwards.
    ///
    /// # Errors
    /// [`ReadError::Deadline`] and [`ReadError::Stopping`], which say nothing about the chunk.
    pub async fn verify(&self, id: ChunkId, deadline: Instant) -> Result<Health, ReadError> {
        match self.reading(deadline, move |index| reader::verify(index, id)).await {
            Ok(bytes) => Ok(Health::Whole { bytes }),
            Err(ReadError::Missing) => Ok(Health::Missing),
            Err(ReadError::Damaged(why)) => Ok(Health::Damaged { why }),
            Err(
                error @ (ReadError::Deadline
                | ReadError::Stopping
                | ReadError::Range { .. }
                | ReadError::Unreachable(_)
                | ReadError::Protocol(_)),
            ) => Err(error),
        }
    }

    /// Whether the disk has more free space than its reserve; otherwise no data of tenants is accepted. A disk that does not say how much
    /// is free counts as having room until a write fails.
    pub fn has_room(&self) -> bool {
        self.missing_bytes() == 0
    }

    /// By how many bytes the disk's free space is below its reserve; 0 if the free space is unknown.
    pub fn missing_bytes(&self) -> u64 {
        self.parts.disk.free_bytes().map_or(0, |free| self.config.reserve_bytes().saturating_sub(free))
    }

    /// Forgets how fast the disk was, after faults were injected into it.
    pub fn forget_latencies(&self) {
        self.parts.health.syncs.clear();
        self.parts.health.reads.clear();
    }

    /// Current figures of the disk and its extents. Asks the disk for its free space and whether it was emptied, and reads no chunks.
    pub fn figures(&self) -> DiskFigures {
        let now = self.clock.now();
        let Parts { disk, index, health, trash, spares } = &self.parts;
        if let Err(error) = disk.check() {
            health.damaged(&error.to_string());
        }
        DiskFigures {
            extents: index.usages().into_iter().map(ExtentFigures::new).collect(),
            chunks: index.chunks(),
            corrupt: index.corrupt(),
            trash_extents: trash.len(),
            trash_bytes: trash.bytes(),
            free_bytes: disk.free_bytes().ok().map(|free| free + spares.bytes()),
            reserve_bytes: self.config.reserve_bytes(),
            full: health.is_full() || !self.has_room(),
            state: health.state(),
            sync: health.syncs.p99(now),
            read: health.reads.p99(now),
        }
    }
}
