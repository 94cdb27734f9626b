//! Chooses the disk on which a node stores each new chunk.
//!
//! A chunk goes to the disk with the shortest queue, so that a busy node uses every disk fully. If queues are equal, a
//! disk with more free space is more likely to be chosen, so that the disks of a lightly loaded node fill evenly.
//!
//! Erasure-coded shards are placed by free space alone. The shards of a chunk must be on different disks, so no disk
//! should fill up before the others.

use super::{DiskSet, LocalStore};
use crate::{
    ChunkId, DiskStore, ReplicaWriteError, erasure::is_invalid_shard, format::encode_crc_table, io_pacer::IoClass,
    payload::Chunk, pending_writes::PendingWrite,
};
use bulkhead_cell_limits::{DISK_WEIGHT_RATIO_MAX, INDEX_DISK_FREE_BYTES_MIN};
use std::sync::Arc;
use tokio::time::Instant;

impl LocalStore {
    /// Stores a chunk. It is durable on return. Its payload must have been checked against its CRCs; see
    /// [`crate::payload`].
    ///
    /// # Errors
    /// Returns a [`ReplicaWriteError`] if no disk confirmed the write. The chunk may still be durable.
    pub async fn put(&self, chunk: Chunk, deadline: Instant) -> Result<(), ReplicaWriteError> {
        self.put_with_class(IoClass::Foreground, chunk, deadline).await
    }

    /// Like [`LocalStore::put`], but with the given I/O priority class. If a disk fails, hangs or is full, the chunk
    /// goes to another disk.
    ///
    /// # Errors
    /// Fails in the same cases as [`LocalStore::put`].
    pub async fn put_with_class(
        &self,
        class: IoClass,
        chunk: Chunk,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError> {
        if bulkhead_service::faults::injected_faults().drops_chunks() {
            return Ok(());
        }

        if is_invalid_shard(chunk.id, &chunk.payload) {
            metrics::counter!("bulkhead_chunk_shards_invalid_total").increment(1);
            return Err(ReplicaWriteError::Protocol("a shard that does not match its trailer".to_owned()));
        }

        let mut excluded_disks = self.disk_set.disks_too_full_for(chunk.id, class);
        let mut failure = (!excluded_disks.is_empty()).then_some(ReplicaWriteError::DiskFull);
        while let Some((disk, pending_write)) = self.disk_set.assign_disk(&chunk, &excluded_disks)? {
            match disk.write(class, chunk.clone(), None, pending_write, deadline).await {
                Ok(_) => return Ok(()),
                Err(ReplicaWriteError::DiskFull) => failure = Some(ReplicaWriteError::DiskFull),
                Err(error @ ReplicaWriteError::DiskFailed(_)) => failure = failure.or(Some(error)),
                Err(error) => return Err(error),
            }
            excluded_disks.push(disk);
        }

        let reason = match chunk.id.as_shard() {
            Some(_) => "the node has too few disks in service to store each shard on a separate disk",
            None => "no disk is in service",
        };
        Err(failure.unwrap_or_else(|| ReplicaWriteError::DiskFailed(reason.to_owned())))
    }
}

impl DiskSet {
    /// Chooses a disk and registers a pending write on it in one step, so that concurrent puts of the same chunk go to
    /// the same disk.
    fn assign_disk(
        &self,
        chunk: &Chunk,
        excluded_disks: &[Arc<DiskStore>],
    ) -> Result<Option<(Arc<DiskStore>, PendingWrite)>, ReplicaWriteError> {
        for existing in self.disks.load().iter().filter_map(|disk| disk.components.chunk_index.get(chunk.id)) {
            let crc_table_checksum = crc_fast::crc32_iscsi(&encode_crc_table(chunk.payload.crcs()));
            if (existing.len as usize, existing.crc_table_checksum) != (chunk.payload.data().len(), crc_table_checksum)
            {
                return Err(ReplicaWriteError::ContentConflict);
            }
        }

        let _guard = self.placement_lock.lock();
        Ok(self.choose_disk(chunk.id, excluded_disks).map(|disk| {
            let pending_write = disk.pending_writes.add(chunk);
            (disk, pending_write)
        }))
    }

    fn choose_disk(&self, id: ChunkId, excluded_disks: &[Arc<DiskStore>]) -> Option<Arc<DiskStore>> {
        let disks = self.disks.load();
        let is_usable = |disk: &&Arc<DiskStore>| {
            disk.is_in_service() && !excluded_disks.iter().any(|excluded_disk| Arc::ptr_eq(excluded_disk, disk))
        };
        if let Some(shard) = id.as_shard() {
            let matching = self.match_shards_to_disks(|disk| disk.stored_or_pending_shards(shard));
            let unmatched_disks: Vec<_> = matching.unmatched_disks().filter(is_usable).collect();
            return matching
                .disk_of(id)
                .filter(is_usable)
                .cloned()
                .or_else(|| self.choose_among(&unmatched_disks, |_| 0));
        }

        let usable_disks = || disks.iter().filter(is_usable);
        // Check pending writes first and the chunk index second, because a write stays pending until its chunk is in
        // the chunk index.
        if let Some(disk) = usable_disks().find(|disk| disk.pending_writes.contains(id) || disk.has_chunk(id)) {
            return Some(Arc::clone(disk));
        }

        let candidates: Vec<_> = usable_disks().filter(|disk| disk.writes_enabled()).collect();
        self.choose_among(&candidates, |disk| disk.pending_writes.bytes())
    }

    fn choose_among(
        &self,
        candidates: &[&Arc<DiskStore>],
        queued_bytes: fn(&DiskStore) -> u64,
    ) -> Option<Arc<DiskStore>> {
        if candidates.len() < 2 {
            return candidates.first().copied().cloned();
        }

        let loads = candidates.iter().map(|disk| DiskLoad {
            is_stalled: disk.is_stalled(),
            is_preferred_for_writes: disk.is_preferred_for_writes(),
            queued_bytes: queued_bytes(disk),
            usable_bytes: disk.usable_bytes(),
        });

        let position = pick_disk(&loads.collect::<Vec<_>>(), |bound| self.env.rng.below(bound))?;
        Some(Arc::clone(candidates[position]))
    }

    /// Returns whether `disk` holds the node's metadata index and should leave its remaining space to that index. This
    /// is so if the disk is low on space and another disk has more than twice as much.
    fn is_reserved_for_metadata_index(&self, disk: &DiskStore) -> bool {
        let disks = self.disks.load();
        let usable_bytes = disk.usable_bytes();
        disks[0].path() == disk.path()
            && usable_bytes < INDEX_DISK_FREE_BYTES_MIN
            && disks[1..].iter().any(|other| other.accepts_writes() && other.usable_bytes() / 2 > usable_bytes)
    }
}

impl DiskStore {
    /// Returns whether the node's metadata index is on this disk.
    pub(crate) fn has_metadata_index(&self) -> bool {
        self.disk_set
            .upgrade()
            .is_none_or(|disk_set| disk_set.disks.load().first().is_none_or(|first| first.path() == self.path()))
    }

    /// Returns whether the disk is preferred for new chunks: it accepts writes, is neither stalled nor full, and does
    /// not need its space for the metadata index.
    pub fn is_preferred_for_writes(&self) -> bool {
        let is_reserved_for_metadata_index =
            self.disk_set.upgrade().is_some_and(|disk_set| disk_set.is_reserved_for_metadata_index(self));
        self.accepts_writes() && !self.is_stalled() && !self.is_full() && !is_reserved_for_metadata_index
    }

    /// Returns whether the disk accepts new chunks, without considering its free space.
    pub(super) fn accepts_writes(&self) -> bool {
        self.writes_enabled() && self.is_in_service() && self.components.health.check_writable().is_ok()
    }

    /// Returns whether a write has run out of space on this disk, and there is still not enough for another extent.
    pub(crate) fn is_full(&self) -> bool {
        self.components.health.is_full() && self.usable_bytes() < self.config.extent_bytes
    }

    fn usable_bytes(&self) -> u64 {
        self.components.disk.last_free_bytes().unwrap_or(0).saturating_sub(self.config.reserve_bytes())
    }
}

struct DiskLoad {
    is_stalled: bool,
    is_preferred_for_writes: bool,
    queued_bytes: u64,
    usable_bytes: u64,
}

/// Returns the position in `loads` of the disk to write to. Among the best-ranked disks, the choice is random and
/// weighted by free space. `random_below` returns a random number below its argument.
fn pick_disk(loads: &[DiskLoad], random_below: impl FnOnce(u64) -> u64) -> Option<usize> {
    let rank = |load: &DiskLoad| (load.is_stalled, !load.is_preferred_for_writes, load.queued_bytes);
    let best_rank = loads.iter().map(rank).min()?;
    let usable_mib = |load: &DiskLoad| load.usable_bytes >> 20;
    let min_weight = (loads.iter().map(usable_mib).max()? / DISK_WEIGHT_RATIO_MAX).max(1);
    let weights = loads.iter().map(|load| if rank(load) == best_rank { usable_mib(load).max(min_weight) } else { 0 });
    let sample = random_below(weights.clone().sum());
    let mut cumulative_weight = 0;
    weights.into_iter().position(|weight| {
        cumulative_weight += weight;
        sample < cumulative_weight
    })
}
