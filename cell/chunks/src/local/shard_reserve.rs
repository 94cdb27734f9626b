//! Keeps the last free space of each disk for shards, because the coder must write before it can free anything.
//!
//! Admission counts only committed blobs. This check uses the disks' free space, so it also covers uploads in flight,
//! abandoned uploads, extents that await compaction, and failed disks.

use super::{DiskSet, LocalStore};
use crate::{ChunkId, DiskStore, pace::Class};
use std::sync::{Arc, atomic::Ordering::Relaxed};

impl LocalStore {
    /// Makes whole copies leave `bytes` free, divided evenly between the disks.
    pub(crate) fn reserve_for_shards(&self, bytes: u64) {
        self.set.shard_reserve.store(bytes, Relaxed);
    }
}

impl DiskSet {
    /// The disks that must not be given this chunk. Urgent repair may use the reserve, to protect a last copy. Other
    /// repair may not, or third copies would use it up.
    pub(super) fn too_full_for(&self, id: ChunkId, class: Class) -> Vec<Arc<DiskStore>> {
        if id.as_shard().is_some() || class == Class::Urgent {
            return Vec::new();
        }
        let full = self.shortfalls().into_iter().filter_map(|(disk, missing)| (missing > 0).then_some(disk));
        full.filter(|disk| !disk.pending.contains(id) && !disk.has(id)).collect()
    }

    /// The bytes to free until one disk accepts whole copies again. 0 in a replicated cell.
    pub(super) fn missing_for_copies(&self) -> u64 {
        self.shortfalls().into_iter().map(|(_, missing)| missing).min().unwrap_or(0)
    }

    /// The disks that accept writes, each with the bytes that it lacks. Empty in a replicated cell.
    fn shortfalls(&self) -> Vec<(Arc<DiskStore>, u64)> {
        let reserve = self.shard_reserve.load(Relaxed);
        if reserve == 0 {
            return Vec::new();
        }
        let disks = self.disks.load();
        let share = reserve / disks.iter().filter(|disk| disk.takes_writes()).count().max(1) as u64;
        // The last copy may allocate an extent, and shards cannot use a remainder that is smaller than one.
        let needed = self.config.reserve_bytes() + share + 2 * self.config.extent_bytes;
        let missing = |disk: &DiskStore| disk.free_bytes().map_or(0, |free| needed.saturating_sub(free));
        disks.iter().filter(|disk| disk.accepts()).map(|disk| (Arc::clone(disk), missing(disk))).collect()
    }
}
