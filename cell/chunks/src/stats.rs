//! Statistics of a disk's chunk store, and the calls with which maintenance jobs list and verify chunks.
//!
//! The store does not track references to chunks. Unreferenced chunks are reported to it through
//! [`crate::LocalStore::free_chunks`]. That information is kept only in memory, so after a restart every chunk in the
//! extents counts as live until it is freed again.

use crate::{
    ChunkId, DiskStore, ReplicaReadError,
    disk::Disk as _,
    disk_store::DiskComponents,
    extent::ExtentId,
    extent_contents,
    health::DiskState,
    index::{ExtentState, ExtentUsage, RecordLocation},
    latency::LatencyStats,
    reader,
};
use tokio::time::Instant;

/// State of a chunk's copy on this disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CopyHealth {
    /// The copy was read from the disk, bypassing the page cache, and every CRC matched. `bytes` is the length of the
    /// payload.
    Intact { bytes: u32 },
    /// This disk has no copy.
    Missing,
    /// The copy is damaged and is treated as missing from now on. The repair job makes a new copy.
    Damaged { reason: String },
}

/// Statistics of one extent (an append-only file with one record per chunk). Byte counts include the headers and
/// padding of the records.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ExtentStats {
    pub id: ExtentId,
    pub state: ExtentState,
    /// The bytes of the records that are still in use.
    pub live_bytes: u64,
    /// Bytes that compaction can reclaim.
    pub dead_bytes: u64,
    /// The number of damaged records that have been neither replaced nor freed.
    pub damaged_records: u32,
}

impl ExtentStats {
    fn new((id, usage): (ExtentId, ExtentUsage)) -> Self {
        Self {
            id,
            state: usage.state,
            live_bytes: usage.live_bytes,
            dead_bytes: usage.dead_bytes(),
            damaged_records: usage.damaged_records,
        }
    }
}

/// Statistics of a disk and its extents.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskStats {
    /// The extents, oldest first.
    pub extents: Vec<ExtentStats>,
    pub chunk_count: usize,
    /// The number of chunks that have only a damaged record on this disk.
    pub damaged_chunk_count: usize,
    /// The number of extents that compaction has emptied but that are not removed yet, and their total size.
    pub trash_extents: usize,
    pub trash_bytes: u64,
    /// The free space of the disk, including extent files that are kept for reuse. `None` if the disk does not report
    /// it.
    pub free_bytes: Option<u64>,
    /// Size of the file system.
    pub total_bytes: Option<u64>,
    /// Writes are rejected when fewer than this many bytes are free.
    pub reserve_bytes: u64,
    /// Whether writes are currently rejected because the disk is full.
    pub is_full: bool,
    /// Whether the disk is healthy, suspect or failed, with its last error.
    pub state: DiskState,
    /// Latency of fsyncs over the last minute.
    pub sync_latency: LatencyStats,
    /// Latency of reads over the last minute.
    pub read_latency: LatencyStats,
}

impl DiskStore {
    /// Returns the first `max` chunks on this disk after `after`, in the order of their ids. A shorter result means
    /// that there are no more.
    pub fn list_page(&self, after: Option<ChunkId>, max: usize) -> Vec<ChunkId> {
        self.components.chunk_index.list_page(after, max)
    }

    /// Returns the live chunks of an extent, in the order of their records.
    ///
    /// # Errors
    /// Fails if the disk is out of service or the node is stopping.
    pub async fn chunks_in_extent(&self, extent: ExtentId) -> Result<Vec<ChunkId>, String> {
        self.run_blocking(move |DiskComponents { chunk_index, .. }| {
            let Some(extent_entry) =
                chunk_index.extent(extent).filter(|extent_entry| extent_entry.usage.live_bytes > 0)
            else {
                return Ok(Vec::new());
            };

            let file = &*extent_entry.extent.file;
            let footer = (extent_entry.usage.state == ExtentState::Sealed)
                .then(|| extent_contents::read_footer(file, file.len().ok()?));
            let Some((_, mut entries)) =
                footer.flatten().filter(|(trailer, _)| trailer.nonce == extent_entry.extent.nonce)
            else {
                return Ok(chunk_index.chunks_in_extent(extent));
            };

            entries.retain(|entry| chunk_index.get(entry.header.id) == Some(RecordLocation::new(extent, entry)));
            Ok(entries.iter().map(|entry| entry.header.id).collect())
        })
        .await
    }

    /// Returns the total size of the records of all live chunks. This also works while the disk is out of service.
    pub fn live_bytes(&self) -> u64 {
        self.components.chunk_index.live_bytes()
    }

    /// Reads a whole chunk from the disk, bypassing the page cache, and checks every CRC. A damaged copy is treated as
    /// missing afterwards. If the copy is intact, duplicates on the node's other disks are freed.
    ///
    /// # Errors
    /// Returns [`ReplicaReadError::DeadlineExceeded`], [`ReplicaReadError::Unavailable`] or
    /// [`ReplicaReadError::Stopping`] if the check could not be done. These do not mean that the chunk is damaged.
    pub async fn verify(&self, id: ChunkId, deadline: Instant) -> Result<CopyHealth, ReplicaReadError> {
        match self.run_read(deadline, move |disk_components| reader::verify(disk_components, id)).await {
            Ok(bytes) => {
                self.free_duplicates(id);
                Ok(CopyHealth::Intact { bytes })
            }
            Err(ReplicaReadError::Missing) => Ok(CopyHealth::Missing),
            Err(ReplicaReadError::Damaged(reason)) => Ok(CopyHealth::Damaged { reason }),
            Err(
                error @ (ReplicaReadError::DeadlineExceeded
                | ReplicaReadError::Stopping
                | ReplicaReadError::InvalidRange { .. }
                | ReplicaReadError::Unavailable(_)
                | ReplicaReadError::Protocol(_)),
            ) => Err(error),
        }
    }

    /// Returns the free space of the disk, if known. If a health monitor runs for the disk, returns the monitor's
    /// cached value, which is up to a second old, instead of querying the disk.
    pub fn free_bytes(&self) -> Option<u64> {
        let disk = &self.components.disk;
        if self.is_monitored { disk.last_free_bytes().filter(|_| !disk.is_closed()) } else { disk.free_bytes().ok() }
    }

    /// Returns the size of the file system as of the last measurement of its free space, if known.
    pub(crate) fn total_bytes(&self) -> Option<u64> {
        self.components.disk.total_bytes()
    }

    /// Returns the number of bytes by which the disk's free space is below its reserve (the space that ordinary writes
    /// must leave free), or 0 if the free space is unknown.
    pub fn reserve_shortfall(&self) -> u64 {
        self.free_bytes().map_or(0, |free| self.config.reserve_bytes().saturating_sub(free))
    }

    /// Returns the current statistics of the disk and its extents.
    pub fn stats(&self) -> DiskStats {
        let now = self.clock.now();
        let DiskComponents { disk, chunk_index, health, trash, spare_extents: spares } = &self.components;
        if !self.is_monitored
            && let Err(error) = disk.check_present()
        {
            health.mark_suspect(&error.to_string());
        }

        DiskStats {
            extents: chunk_index.extent_usages().into_iter().map(ExtentStats::new).collect(),
            chunk_count: chunk_index.chunk_count(),
            damaged_chunk_count: chunk_index.damaged_count(),
            trash_extents: trash.len(),
            trash_bytes: trash.bytes(),
            total_bytes: disk.total_bytes(),
            free_bytes: self.free_bytes().map(|free| free + spares.bytes()),
            reserve_bytes: self.config.reserve_bytes(),
            is_full: self.is_full() || self.reserve_shortfall() > 0,
            state: self.state(),
            sync_latency: health.sync_latencies.stats(now),
            read_latency: health.read_latencies.stats(now),
        }
    }
}
