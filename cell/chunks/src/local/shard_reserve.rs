//! Reserves the last free space of each disk for shards, because erasure coding must write a chunk's shards before it
//! can free the chunk's full copies.
//!
//! The cell's admission control is not enough for this, because it counts only committed blobs. This check uses the
//! disks' actual free space, so it also covers uploads in flight, abandoned uploads, extents that await compaction, and
//! failed disks.

use super::{DiskSet, LocalStore};
use crate::{ChunkId, DiskStore, io_pacer::IoClass};
use std::sync::{Arc, atomic::Ordering::Relaxed};

impl LocalStore {
    /// Sets the number of bytes that writes of full copies must leave free. It is divided evenly between the disks.
    pub(crate) fn reserve_for_shards(&self, bytes: u64) {
        self.disk_set.shard_reserve_bytes.store(bytes, Relaxed);
    }
}

impl DiskSet {
    /// Returns the disks on which writing this chunk would use the space that is reserved for shards. An urgent repair,
    /// which protects a chunk that has only one copy left, may use that space. Other repairs may not, because they
    /// would exhaust it by restoring the third copy of every chunk that is down to two.
    pub(super) fn disks_too_full_for(&self, id: ChunkId, class: IoClass) -> Vec<Arc<DiskStore>> {
        if id.as_shard().is_some() || class == IoClass::Urgent {
            return Vec::new();
        }
        let full_disks =
            self.bytes_to_free_by_disk().into_iter().filter_map(|(disk, shortfall)| (shortfall > 0).then_some(disk));
        full_disks.filter(|disk| !disk.pending_writes.contains(id) && !disk.has_chunk(id)).collect()
    }

    /// Returns the bytes that must be freed before at least one disk accepts full copies again. Returns 0 in a cell
    /// without erasure coding.
    pub(super) fn bytes_to_free_for_full_copies(&self) -> u64 {
        self.bytes_to_free_by_disk().into_iter().map(|(_, shortfall)| shortfall).min().unwrap_or(0)
    }

    /// Returns the free bytes that a disk needs to accept full copies, or `None` in a cell without erasure coding.
    pub(super) fn free_bytes_for_full_copies(&self) -> Option<u64> {
        let reserve_bytes = Some(self.shard_reserve_bytes.load(Relaxed)).filter(|bytes| *bytes > 0)?;
        let disk_count = self.disks.load().iter().filter(|disk| disk.writes_enabled()).count().max(1) as u64;
        // Add a margin of two extents. The last accepted copy may allocate a whole new extent, and shards cannot use
        // leftover space that is smaller than an extent.
        Some(self.config.reserve_bytes() + reserve_bytes / disk_count + 2 * self.config.extent_bytes)
    }

    /// Returns the disks that accept writes, each with the bytes that must be freed before it accepts full copies. The
    /// list is empty in a cell without erasure coding.
    fn bytes_to_free_by_disk(&self) -> Vec<(Arc<DiskStore>, u64)> {
        let Some(required_bytes) = self.free_bytes_for_full_copies() else { return Vec::new() };
        let disks = self.disks.load();
        // Spare extents count as free, because full copies reuse them.
        let shortfall = |disk: &DiskStore| {
            let spare_bytes = disk.components.spare_extents.bytes();
            disk.free_bytes().map_or(0, |free_bytes| required_bytes.saturating_sub(free_bytes + spare_bytes))
        };
        disks.iter().filter(|disk| disk.accepts_writes()).map(|disk| (Arc::clone(disk), shortfall(disk))).collect()
    }
}
