//! The chunk store of one node: a set of [`DiskStore`]s that can change while the node runs.
//!
//! - Only the chunks on disks in service count as held. A disk that is out keeps its files.
//! - A chunk can be on several disks, for example after a disk has returned. See [`duplicates`].
//! - A disk counts for at most one shard of a chunk. See [`shards`].
//! - No lock of the set is held during disk I/O.

mod changes;
mod duplicates;
mod monitor;
mod open;
mod shard_reserve;
mod shards;
mod spread;
mod totals;

pub use open::{Directories, Opener};

use crate::{
    ChunkId, DiskStore, Freed, Health, ReadError,
    disk::Links,
    extent::ExtentNumbers,
    format::{PAGE_BYTES, footer_bytes, record_bytes},
    pace::Class,
    payload::Blocks,
};
use arc_swap::ArcSwap;
use bulkhead_cell_limits::{CHUNK_BYTES_MAX, DISK_RESERVE_BYTES};
use bulkhead_model::NodeId;
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{
    collections::BTreeSet,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::SeqCst},
    },
    time::Duration,
};
use tokio::time::Instant;

/// The node that owns the disks, and the sizes of their files.
#[derive(Debug, Clone, Copy)]
pub struct LocalConfig {
    pub node: NodeId,
    /// Size of one extent file, bytes.
    pub extent_bytes: u64,
    /// The size of the chunks that this cell cuts, bytes.
    pub chunk_bytes: u32,
}

impl LocalConfig {
    /// The largest chunk that the store accepts. Chunks from other cells keep their size, because they are encrypted.
    pub fn chunk_bytes_max(&self) -> u32 {
        let overhead = PAGE_BYTES + record_bytes(CHUNK_BYTES_MAX) - u64::from(CHUNK_BYTES_MAX) + footer_bytes(1);
        let room = (self.extent_bytes / PAGE_BYTES * PAGE_BYTES).saturating_sub(overhead);
        u32::try_from(room).unwrap_or(u32::MAX).min(CHUNK_BYTES_MAX).max(self.chunk_bytes)
    }

    /// Free space that ordinary writes must leave: for Raft and the index, and one extent for compaction.
    pub fn reserve_bytes(&self) -> u64 {
        DISK_RESERVE_BYTES.saturating_add(self.extent_bytes)
    }
}

/// Stores and reads chunks on the disks of a node.
pub struct LocalStore {
    set: Arc<DiskSet>,
}

/// The state that a [`LocalStore`] shares with its disks and their monitors.
pub(crate) struct DiskSet {
    pub config: LocalConfig,
    pub env: Env,
    pub numbers: Arc<ExtentNumbers>,
    /// `None` for a store of one fixed disk, which has no monitor.
    pub opener: Option<Opener>,
    /// The latency objective for the pacers of disks that are opened later.
    pub objective: Mutex<Duration>,
    links: Option<Arc<Links>>,
    /// Never empty once the store is open. The first disk also holds the node's index.
    disks: ArcSwap<Vec<Arc<DiskStore>>>,
    /// Working disks that were replaced or removed. They are read until the node has rebuilt their chunks.
    leaving: Mutex<Vec<Arc<DiskStore>>>,
    /// Whole chunks whose copy or shard was damaged earlier, and has not been verified since.
    suspects: Mutex<BTreeSet<ChunkId>>,
    /// Held to change `disks`, and to decide which disk gets or keeps a chunk.
    deciding: Mutex<()>,
    losses: AtomicU64,
    /// Bytes on all disks together that whole copies must leave free for shards. 0 in a replicated cell.
    shard_reserve: AtomicU64,
    is_stopping: AtomicBool,
}

impl LocalStore {
    /// All disks, including those that are out of service. The first one also holds the node's index.
    pub fn disks(&self) -> Vec<Arc<DiskStore>> {
        self.set.disks.load().to_vec()
    }

    pub(crate) fn first(&self) -> Arc<DiskStore> {
        Arc::clone(&self.set.disks.load()[0])
    }

    /// A disk in service that has the chunk. The shards of a chunk never have the same disk.
    pub fn disk_of(&self, id: ChunkId) -> Option<Arc<DiskStore>> {
        if let Some(shard) = id.as_shard() {
            return self.set.match_shards(|disk| disk.stored_shards(shard)).disk_of(id).cloned();
        }
        self.set.disks.load().iter().find(|disk| disk.has(id) && disk.is_in_service()).cloned()
    }

    /// Whether the chunk is durable on a disk in service. A shard must have a disk of its own.
    pub fn has(&self, id: ChunkId) -> bool {
        self.disk_of(id).is_some()
    }

    /// Up to `max` copies and shards that are damaged and have not been repaired.
    pub fn damaged(&self, max: usize) -> Vec<ChunkId> {
        self.set.disks.load().iter().flat_map(|disk| disk.parts.index.list_corrupt(max)).take(max).collect()
    }

    /// Whether the copy or a shard of a chunk is among the [damaged](Self::damaged) ones or the suspects.
    pub fn is_damaged(&self, chunk: ChunkId) -> bool {
        self.set.disks.load().iter().any(|disk| disk.parts.index.is_corrupt(chunk))
            || self.set.suspects.lock().contains(&chunk)
    }

    /// Sets the copies and shards that count as damaged even if their disks list them as intact, as after a restart.
    pub fn set_suspects(&self, ids: &BTreeSet<ChunkId>) {
        *self.set.suspects.lock() = ids.iter().map(|id| id.whole()).collect();
    }

    /// Increases whenever the node has to look for missing chunks, usually because a disk left or entered service.
    pub fn losses(&self) -> u64 {
        self.set.losses.load(SeqCst)
    }

    /// The verified blocks that cover bytes `range` of a chunk. A failed disk is read if no other has the chunk.
    ///
    /// # Errors
    /// [`ReadError::Unreachable`] if the chunk may be on a disk that cannot be read now. After [`ReadError::Damaged`]
    /// the chunk counts as missing here.
    pub async fn read(&self, id: ChunkId, range: Range<u32>, deadline: Instant) -> Result<Blocks, ReadError> {
        self.read_as(Class::Foreground, id, range, deadline).await
    }

    /// As [`LocalStore::read`], for any class of work.
    ///
    /// # Errors
    /// As [`LocalStore::read`].
    pub async fn read_as(
        &self,
        class: Class,
        id: ChunkId,
        range: Range<u32>,
        deadline: Instant,
    ) -> Result<Blocks, ReadError> {
        // A disk whose extents were never read may have any chunk.
        let unread = |disk: &Arc<DiskStore>| disk.recovered.get().is_none().then(|| disk.outage()).flatten();
        let mut failure = self.set.disks.load().iter().find_map(unread).map_or(ReadError::Missing, ReadError::from);
        for disk in self.set.holders(id)? {
            match disk.read(class, id, range.clone(), deadline).await {
                Ok(blocks) => return Ok(blocks),
                Err(ReadError::Missing) => {}
                Err(error) if matches!(failure, ReadError::Missing | ReadError::Damaged(_)) => failure = error,
                Err(error) => tracing::debug!(chunk = %id, %error, "another disk could not serve a read either"),
            }
        }
        Err(failure)
    }

    /// [`DiskStore::verify`] on a disk in service that has the chunk.
    ///
    /// # Errors
    /// When the state of the chunk could not be determined.
    pub async fn verify(&self, id: ChunkId, deadline: Instant) -> Result<Health, ReadError> {
        match self.disk_of(id) {
            Some(disk) => disk.verify(id, deadline).await,
            None => Ok(Health::Missing),
        }
    }

    /// The first `max` chunks after `after` on the disks in service, by id. Fewer than `max` means that none follow.
    pub fn page(&self, after: Option<ChunkId>, max: usize) -> Vec<ChunkId> {
        let disks = self.set.disks.load();
        let mut ids: Vec<_> =
            disks.iter().filter(|disk| disk.is_in_service()).flat_map(|disk| disk.page(after, max)).collect();
        ids.sort();
        ids.dedup();
        ids.truncate(max);
        ids
    }

    /// Removes chunks that nobody needs from the chunk index of every disk. They can no longer be read, and compaction
    /// gives their bytes back. Returns the records that were removed.
    ///
    /// Ignores ids that are not here. Reopening a disk brings back the chunks that were not compacted yet.
    pub fn free(&self, ids: &[ChunkId]) -> Freed {
        let mut total = Freed::default();
        for disk in self.set.disks.load().iter() {
            let freed = disk.parts.index.free(ids);
            total.chunks += freed.chunks;
            total.bytes += freed.bytes;
        }
        metrics::counter!("bulkhead_chunk_bytes_freed_total").increment(total.bytes);
        total
    }

    /// Sets the p99 latency that the cell promises to tenants, for all present and future disks.
    pub fn set_objective(&self, objective: Duration) {
        *self.set.objective.lock() = objective;
        self.disks().iter().for_each(|disk| disk.pacer().set_objective(objective));
    }

    /// The node that owns the disks.
    pub fn node(&self) -> NodeId {
        self.set.config.node
    }

    /// Size of one extent file, bytes.
    pub fn extent_bytes(&self) -> u64 {
        self.set.config.extent_bytes
    }

    /// See [`LocalConfig::chunk_bytes_max`].
    pub fn chunk_bytes_max(&self) -> u32 {
        self.set.config.chunk_bytes_max()
    }

    /// See [`LocalConfig::chunk_bytes`].
    pub fn chunk_bytes(&self) -> u32 {
        self.set.config.chunk_bytes
    }

    /// Writes what is queued, seals the open extents, and ends the writers. Does not wait for a disk that hangs.
    pub async fn shutdown(&self) {
        self.set.is_stopping.store(true, SeqCst);
        self.close_leaving_disks(|_| true).await;
        futures::future::join_all(self.disks().iter().map(|disk| monitor::stop(disk))).await;
    }
}
