//! The chunk store of one node: a set of [`DiskStore`]s that can change while the node runs.
//!
//! - Only the chunks on disks in service count as present. A disk that is out of service keeps its files.
//! - A chunk can be on several disks, for example after a disk has returned to service. See [`duplicates`].
//! - If a disk has several erasure-coded shards of the same chunk, only one of them counts as present. See [`shards`].
//! - None of the [`DiskSet`]'s locks is held during disk I/O.

mod disk_changes;
mod disk_selection;
mod duplicates;
mod monitor;
mod open;
mod shard_reserve;
mod shards;
mod space;
mod totals;

pub use space::DiskSpace;

pub use open::{ChunkDirectories, DiskFactory};

use crate::{
    ChunkId, CopyHealth, DiskStore, FreedStats, ReplicaReadError,
    disk::ExtentSymlinks,
    extent::ExtentIdAllocator,
    format::{PAGE_BYTES, footer_bytes, record_bytes},
    io_pacer::IoClass,
    payload::VerifiedBlocks,
};
use arc_swap::ArcSwap;
use bulkhead_cell_limits::{CHUNK_BYTES_MAX, COMPACTION_RESERVE_BYTES, DISK_RESERVE_BYTES, standalone};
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
pub struct LocalStoreConfig {
    pub node: NodeId,
    /// The size of one extent file in bytes.
    pub extent_bytes: u64,
    /// The size in bytes of the chunks into which this cell splits blobs.
    pub chunk_bytes: u32,
    /// Replaces [`DISK_RESERVE_BYTES`] on a standalone node, which shares its disk with other programs.
    pub shared_disk_reserve_bytes: Option<u64>,
}

impl LocalStoreConfig {
    /// Returns the configuration of a node that has its disks to itself.
    pub const fn new(node: NodeId, extent_bytes: u64, chunk_bytes: u32) -> Self {
        Self { node, extent_bytes, chunk_bytes, shared_disk_reserve_bytes: None }
    }

    /// Returns the size in bytes of the largest chunk that the store accepts. It can exceed `chunk_bytes`, because
    /// another cell may use larger chunks, and encrypted chunks cannot be split when they are copied to this cell.
    pub fn chunk_bytes_max(&self) -> u32 {
        let overhead = PAGE_BYTES + record_bytes(CHUNK_BYTES_MAX) - u64::from(CHUNK_BYTES_MAX) + footer_bytes(1);
        let usable_bytes = (self.extent_bytes / PAGE_BYTES * PAGE_BYTES).saturating_sub(overhead);
        u32::try_from(usable_bytes).unwrap_or(u32::MAX).min(CHUNK_BYTES_MAX).max(self.chunk_bytes)
    }

    /// Returns the bytes that ordinary writes must leave free on a disk: space for the Raft log and the metadata index,
    /// plus one extent for compaction.
    pub fn reserve_bytes(&self) -> u64 {
        self.shared_disk_reserve_bytes.unwrap_or(DISK_RESERVE_BYTES).saturating_add(self.extent_bytes)
    }

    /// Returns the bytes that compaction must leave free on the disk with the metadata index.
    pub(crate) fn compaction_reserve_bytes(&self) -> u64 {
        if self.shared_disk_reserve_bytes.is_some() {
            standalone::COMPACTION_RESERVE_BYTES
        } else {
            COMPACTION_RESERVE_BYTES
        }
    }

    /// Returns the bytes that files kept for reuse must leave free. No files are kept on a shared disk, because other
    /// programs should get the space of deleted data.
    pub(crate) fn spare_reserve_bytes(&self) -> u64 {
        if self.shared_disk_reserve_bytes.is_some() { u64::MAX } else { self.reserve_bytes() }
    }
}

/// Stores and reads chunks on the disks of a node.
pub struct LocalStore {
    disk_set: Arc<DiskSet>,
}

/// The state that a [`LocalStore`] shares with its disks and with the tasks that monitor them.
pub(crate) struct DiskSet {
    pub config: LocalStoreConfig,
    pub env: Env,
    pub extent_id_allocator: Arc<ExtentIdAllocator>,
    /// Opens disks that are added later. `None` if the store has a single fixed disk, which has no monitor task.
    pub disk_factory: Option<DiskFactory>,
    /// The p99 latency objective for tenant requests. It is stored here so that disks that are opened later can
    /// throttle their background work to meet it.
    pub latency_objective: Mutex<Duration>,
    extent_symlinks: Option<Arc<ExtentSymlinks>>,
    /// The node's disks. The list is never empty once the store is open. The first disk also holds the node's metadata
    /// index.
    disks: ArcSwap<Vec<Arc<DiskStore>>>,
    /// Disks that were replaced or removed while they still worked. They stay readable until the node has rebuilt their
    /// chunks on other disks.
    readable_removed_disks: Mutex<Vec<Arc<DiskStore>>>,
    /// Chunks whose copy or shard was found damaged earlier and has not been verified since. A shard is listed under
    /// the id of its chunk.
    previously_damaged_chunks: Mutex<BTreeSet<ChunkId>>,
    /// Held while `disks` is changed, and while deciding which disk gets or keeps a chunk.
    placement_lock: Mutex<()>,
    census_request_count: AtomicU64,
    /// The bytes that writes of full copies must leave free for shards, summed over all disks. 0 in a cell without
    /// erasure coding.
    shard_reserve_bytes: AtomicU64,
    is_stopping: AtomicBool,
}

impl LocalStore {
    /// Returns all disks, including those that are out of service. The first one also holds the node's metadata index.
    pub fn disks(&self) -> Vec<Arc<DiskStore>> {
        self.disk_set.disks.load().to_vec()
    }

    pub(crate) fn first_disk(&self) -> Arc<DiskStore> {
        Arc::clone(&self.disk_set.disks.load()[0])
    }

    /// Returns a disk in service that has the chunk. Never returns the same disk for two shards of one chunk.
    pub fn disk_of(&self, id: ChunkId) -> Option<Arc<DiskStore>> {
        if let Some(shard) = id.as_shard() {
            return self.disk_set.match_shards_to_disks(|disk| disk.stored_shards(shard)).disk_of(id).cloned();
        }
        self.disk_set.disks.load().iter().find(|disk| disk.has_chunk(id) && disk.is_in_service()).cloned()
    }

    /// Returns whether the chunk is durable on a disk in service. If several shards of a chunk share a disk, only one
    /// of them counts.
    pub fn has_chunk(&self, id: ChunkId) -> bool {
        self.disk_of(id).is_some()
    }

    /// Returns up to `max` full copies and shards that are damaged and have not been repaired.
    pub fn damaged_chunks(&self, max: usize) -> Vec<ChunkId> {
        self.disk_set
            .disks
            .load()
            .iter()
            .flat_map(|disk| disk.components.chunk_index.list_damaged(max))
            .take(max)
            .collect()
    }

    /// Returns whether the copy or a shard of a chunk is [damaged](Self::damaged_chunks), or was passed to
    /// [`Self::set_previously_damaged_chunks`].
    pub fn is_damaged(&self, chunk: ChunkId) -> bool {
        self.disk_set.disks.load().iter().any(|disk| disk.components.chunk_index.is_damaged(chunk))
            || self.disk_set.previously_damaged_chunks.lock().contains(&chunk)
    }

    /// Sets the copies and shards that count as damaged even if their disks list them as intact. This is needed after a
    /// restart, because a reopened disk does not remember which records were damaged.
    pub fn set_previously_damaged_chunks(&self, ids: &BTreeSet<ChunkId>) {
        *self.disk_set.previously_damaged_chunks.lock() = ids.iter().map(|id| id.whole_chunk_id()).collect();
    }

    /// Returns a counter that increases whenever the node needs a census to find missing chunks, usually because a disk
    /// left or entered service.
    pub fn census_request_count(&self) -> u64 {
        self.disk_set.census_request_count.load(SeqCst)
    }

    /// Returns the 64 KiB blocks that cover bytes `range` of a chunk, after verifying their CRCs. A failed disk is read
    /// if no other disk has the chunk. Of a damaged copy, the intact blocks are returned.
    ///
    /// # Errors
    /// Returns [`ReplicaReadError::Unavailable`] if the chunk may be on a disk that cannot be read now. After
    /// [`ReplicaReadError::Damaged`] the chunk counts as missing on this node.
    pub async fn read(
        &self,
        id: ChunkId,
        range: Range<u32>,
        deadline: Instant,
    ) -> Result<VerifiedBlocks, ReplicaReadError> {
        self.read_with_class(IoClass::Foreground, id, range, deadline).await
    }

    /// Like [`LocalStore::read`], but with the given I/O priority class.
    ///
    /// # Errors
    /// Fails in the same cases as [`LocalStore::read`].
    pub async fn read_with_class(
        &self,
        class: IoClass,
        id: ChunkId,
        range: Range<u32>,
        deadline: Instant,
    ) -> Result<VerifiedBlocks, ReplicaReadError> {
        // A disk that could not be opened may hold the chunk, so report its outage instead of reporting the chunk as
        // missing.
        let outage_if_unopened =
            |disk: &Arc<DiskStore>| disk.open_report.get().is_none().then(|| disk.outage()).flatten();
        let mut failure = self
            .disk_set
            .disks
            .load()
            .iter()
            .find_map(outage_if_unopened)
            .map_or(ReplicaReadError::Missing, ReplicaReadError::from);

        for disk in self.disk_set.disks_with_chunk(id)? {
            match disk.read(class, id, range.clone(), deadline).await {
                Ok(blocks) => return Ok(blocks),
                Err(ReplicaReadError::Missing) => {}
                Err(error) if matches!(failure, ReplicaReadError::Missing | ReplicaReadError::Damaged(_)) => {
                    failure = error
                }
                Err(error) => tracing::debug!(chunk = %id, %error, "another disk could not serve a read either"),
            }
        }

        let is_partly_intact = |disk: &&Arc<DiskStore>| {
            disk.is_in_service() && disk.components.chunk_index.get_partly_intact(id).is_some()
        };
        let disk = self.disk_set.disks.load().iter().find(is_partly_intact).cloned();
        match disk {
            Some(disk) if failure == ReplicaReadError::Missing => {
                Box::pin(disk.read_intact_blocks(class, id, range, deadline)).await
            }
            Some(_) | None => Err(failure),
        }
    }

    /// Runs [`DiskStore::verify`] on a disk in service that has the chunk.
    ///
    /// # Errors
    /// Fails if the state of the chunk cannot be determined.
    pub async fn verify(&self, id: ChunkId, deadline: Instant) -> Result<CopyHealth, ReplicaReadError> {
        match self.disk_of(id) {
            Some(disk) => disk.verify(id, deadline).await,
            None => Ok(CopyHealth::Missing),
        }
    }

    /// Returns the first `max` chunks after `after` on the disks in service, sorted by id. A result with fewer than
    /// `max` ids is the last page.
    pub fn list_page(&self, after: Option<ChunkId>, max: usize) -> Vec<ChunkId> {
        let disks = self.disk_set.disks.load();
        let mut ids: Vec<_> =
            disks.iter().filter(|disk| disk.is_in_service()).flat_map(|disk| disk.list_page(after, max)).collect();
        ids.sort();
        ids.dedup();
        ids.truncate(max);
        ids
    }

    /// Removes unneeded chunks from the chunk index of every disk. They can no longer be read, and compaction reclaims
    /// their space. Returns the number of chunks that were removed and their size on disk.
    ///
    /// Ignores ids that this node does not have. Reopening a disk brings back the chunks that were not compacted yet.
    pub fn free_chunks(&self, ids: &[ChunkId]) -> FreedStats {
        let mut total = FreedStats::default();
        for disk in self.disk_set.disks.load().iter() {
            let freed = disk.components.chunk_index.free(ids);
            total.chunk_count += freed.chunk_count;
            total.bytes += freed.bytes;
        }
        metrics::counter!("bulkhead_chunk_bytes_freed_total").increment(total.bytes);
        total
    }

    /// Sets the p99 latency that the cell promises to tenants, for all present and future disks.
    pub fn set_latency_objective(&self, objective: Duration) {
        *self.disk_set.latency_objective.lock() = objective;
        self.disks().iter().for_each(|disk| disk.pacer().set_latency_objective(objective));
    }

    /// The node that owns the disks.
    pub fn node(&self) -> NodeId {
        self.disk_set.config.node
    }

    /// Returns the size of one extent file in bytes.
    pub fn extent_bytes(&self) -> u64 {
        self.disk_set.config.extent_bytes
    }

    /// See [`LocalStoreConfig::chunk_bytes_max`].
    pub fn chunk_bytes_max(&self) -> u32 {
        self.disk_set.config.chunk_bytes_max()
    }

    /// See [`LocalStoreConfig::chunk_bytes`].
    pub fn chunk_bytes(&self) -> u32 {
        self.disk_set.config.chunk_bytes
    }

    /// Writes the queued chunks, seals the open extents, and stops the writers. Does not wait for a hung disk.
    pub async fn shutdown(&self) {
        self.disk_set.is_stopping.store(true, SeqCst);
        self.close_removed_disks(|_| true).await;
        futures::future::join_all(self.disks().iter().map(|disk| monitor::stop(disk))).await;
    }
}
