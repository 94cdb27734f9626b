//! Measures how much of a node's disks is free, can be reclaimed, or is in use.

use super::LocalStore;
use crate::{DiskStore, index::ExtentState};
use bulkhead_cell_limits::space::SHORT_SPACE_COMPACTION_LIVE_PERCENT;

/// The space of one disk, or the sum over several. Other programs' files are not part of it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskSpace {
    /// The free bytes beyond those that uploads must leave, including spare extents. Below zero, uploads are refused
    /// once the open extent is full.
    pub free_bytes: i64,
    /// The bytes that compaction can free.
    pub dead_bytes: u64,
    pub used_bytes: u64,
    /// The size of one extent on each disk, together.
    pub extent_bytes: u64,
}

impl LocalStore {
    /// Returns the space of a disk, or `None` if it is unknown.
    pub fn space_of(&self, disk: &DiskStore) -> Option<DiskSpace> {
        let stats = disk.stats();
        let extent_bytes = self.extent_bytes();
        let required_bytes = self.disk_set.free_bytes_for_full_copies().unwrap_or(stats.reserve_bytes + extent_bytes);
        let free_bytes = stats.free_bytes?.checked_signed_diff(required_bytes)?;
        let mut space = DiskSpace { free_bytes, dead_bytes: stats.trash_bytes, used_bytes: 0, extent_bytes };

        for extent in &stats.extents {
            let bytes = extent.live_bytes + extent.dead_bytes;
            let can_be_compacted = extent.state != ExtentState::Frozen
                && extent.damaged_records == 0
                && u128::from(extent.live_bytes) * 100 < u128::from(bytes) * SHORT_SPACE_COMPACTION_LIVE_PERCENT;
            let dead_bytes = if can_be_compacted { extent.dead_bytes } else { 0 };
            space.dead_bytes += dead_bytes;
            space.used_bytes += bytes - dead_bytes;
        }
        Some(space)
    }

    /// Returns the sum over the disks that accept chunks, or `None` if there is none whose space is known.
    pub fn space_for_chunks(&self) -> Option<DiskSpace> {
        let disks = self.disks();
        let spaces = disks.iter().filter(|disk| disk.accepts_writes()).filter_map(|disk| self.space_of(disk));
        spaces.reduce(|sum, space| DiskSpace {
            free_bytes: sum.free_bytes.saturating_add(space.free_bytes),
            dead_bytes: sum.dead_bytes + space.dead_bytes,
            used_bytes: sum.used_bytes + space.used_bytes,
            extent_bytes: sum.extent_bytes + space.extent_bytes,
        })
    }

    /// Returns the bytes that uploads must leave free on the disk with the index.
    pub fn index_disk_reserve_bytes(&self) -> u64 {
        self.first_disk().config.reserve_bytes()
    }

    /// Whether the disk with the index is part of [`Self::space_for_chunks`].
    pub fn does_index_disk_accept_chunks(&self) -> bool {
        self.first_disk().accepts_writes()
    }

    /// Returns the free bytes beyond the reserve on the disk with the index, and the size of that disk.
    pub fn index_disk_free_and_total_bytes(&self) -> (Option<i64>, Option<u64>) {
        let disk = self.first_disk();
        let free_bytes = disk.free_bytes().and_then(|bytes| bytes.checked_signed_diff(disk.config.reserve_bytes()));
        (free_bytes, disk.total_bytes())
    }
}
