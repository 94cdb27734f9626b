//! Figures of a disk's chunk store, and the calls of its maintenance jobs: list and verify chunks.
//!
//! The store does not know which chunks are referenced: [`crate::LocalStore::free`] tells it which are not. That is kept in memory only, so after
//! a restart every chunk in the extents counts as live until it is freed again.

use crate::{
    ChunkId, DiskStore, ReadError, contents,
    disk::Disk as _,
    disk_store::Parts,
    extent::ExtentId,
    health::DiskState,
    index::{ExtentState, Location, Usage},
    latency::Latency,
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
#[derive(Debug, Clone, Default, PartialEq, Eq)]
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
    /// Size of the file system.
    pub total_bytes: Option<u64>,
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

impl DiskStore {
    /// The first `max` chunks here after `after`, in the order of their ids. Fewer than `max` means that there are no more.
    pub fn page(&self, after: Option<ChunkId>, max: usize) -> Vec<ChunkId> {
        self.parts.index.page(after, max)
    }

    /// The live chunks of an extent, in the order of their records.
    ///
    /// # Errors
    /// When the disk is out of service, or the node is stopping.
    pub async fn chunks_in(&self, extent: ExtentId) -> Result<Vec<ChunkId>, String> {
        self.blocking(move |Parts { index, .. }| {
            let Some(held) = index.extent(extent).filter(|held| held.usage.live > 0) else { return Ok(Vec::new()) };
            let file = &*held.extent.file;
            let footer = (held.usage.state == ExtentState::Sealed).then(|| contents::footer(file, file.len().ok()?));
            let Some((_, mut entries)) = footer.flatten().filter(|(trailer, _)| trailer.nonce == held.extent.nonce)
            else {
                return Ok(index.search(extent));
            };
            entries.retain(|entry| index.get(entry.head.id) == Some(Location::new(extent, entry)));
            Ok(entries.iter().map(|entry| entry.head.id).collect())
        })
        .await
    }

    /// Bytes of the records of all chunks, also while the disk is out of service.
    pub fn live_bytes(&self) -> u64 {
        self.parts.index.live_bytes()
    }

    /// Reads a whole chunk from the medium, not from the page cache, and checks every CRC. A damaged copy no longer counts afterwards.
    /// If the copy is intact, duplicates on the node's other disks are freed.
    ///
    /// # Errors
    /// [`ReadError::Deadline`], [`ReadError::Unreachable`] and [`ReadError::Stopping`], which say nothing about the chunk.
    pub async fn verify(&self, id: ChunkId, deadline: Instant) -> Result<Health, ReadError> {
        match self.reading(deadline, move |parts| reader::verify(parts, id)).await {
            Ok(bytes) => {
                self.drop_duplicates(id);
                Ok(Health::Whole { bytes })
            }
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

    /// Free space of the disk, if known. Does not wait for a monitored disk, whose figure is up to a second old.
    pub fn free_bytes(&self) -> Option<u64> {
        let disk = &self.parts.disk;
        if self.is_monitored { disk.last_free_bytes().filter(|_| !disk.is_closed()) } else { disk.free_bytes().ok() }
    }

    /// By how many bytes the disk's free space is below its reserve; 0 if the free space is unknown.
    pub fn missing_bytes(&self) -> u64 {
        self.free_bytes().map_or(0, |free| self.config.reserve_bytes().saturating_sub(free))
    }

    /// Current figures of the disk and its extents.
    pub fn figures(&self) -> DiskFigures {
        let now = self.clock.now();
        let Parts { disk, index, health, trash, spares } = &self.parts;
        if !self.is_monitored
            && let Err(error) = disk.check()
        {
            health.damaged(&error.to_string());
        }
        DiskFigures {
            extents: index.usages().into_iter().map(ExtentFigures::new).collect(),
            chunks: index.chunks(),
            corrupt: index.corrupt(),
            trash_extents: trash.len(),
            trash_bytes: trash.bytes(),
            total_bytes: disk.total_bytes(),
            free_bytes: self.free_bytes().map(|free| free + spares.bytes()),
            reserve_bytes: self.config.reserve_bytes(),
            full: self.is_full() || self.missing_bytes() > 0,
            state: self.state(),
            sync: health.syncs.p99(now),
            read: health.reads.p99(now),
        }
    }
}
