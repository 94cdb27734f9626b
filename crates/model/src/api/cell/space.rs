//! Where the disk space of a node is, and how much history the undo logs have room for.

use crate::{Timestamp, text::format_bytes};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{cmp::Reverse, fmt, iter::Sum};

/// The space of a node's disks, including redundancy. The parts add up to the size of their file systems.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SpaceBreakdown {
    /// Objects, old versions and the parts of unfinished uploads.
    pub object_bytes: u64,
    /// Overwritten and deleted objects that undo logs keep.
    pub undo_log_bytes: u64,
    /// Data that nothing refers to, and that is being reclaimed.
    pub garbage_bytes: u64,
    /// The index, its logs and the journals of requests.
    pub index_bytes: u64,
    /// Files that were allocated in advance for new data.
    pub spare_bytes: u64,
    /// Space that uploads may not use, so that the node can always delete, compact and start.
    pub reserve_bytes: u64,
    /// Other files on the same file systems, and the overhead of the file systems.
    pub other_bytes: u64,
    /// The free space beyond the reserve.
    pub free_bytes: u64,
}

impl SpaceBreakdown {
    /// Returns the name and size of each part.
    pub fn parts(&self) -> [(&'static str, u64); 8] {
        [
            ("objects", self.object_bytes),
            ("undo log", self.undo_log_bytes),
            ("garbage", self.garbage_bytes),
            ("index", self.index_bytes),
            ("spare", self.spare_bytes),
            ("reserve", self.reserve_bytes),
            ("other files", self.other_bytes),
            ("free", self.free_bytes),
        ]
    }

    pub fn total_bytes(&self) -> u64 {
        self.parts().iter().map(|(_, bytes)| bytes).sum()
    }

    /// Returns the bytes that the cell frees by itself when uploads need them.
    pub fn reclaimable_bytes(&self) -> u64 {
        self.undo_log_bytes + self.garbage_bytes
    }
}

impl Sum for SpaceBreakdown {
    fn sum<I: Iterator<Item = Self>>(nodes: I) -> Self {
        nodes.fold(Self::default(), |sum, node| Self {
            object_bytes: sum.object_bytes + node.object_bytes,
            undo_log_bytes: sum.undo_log_bytes + node.undo_log_bytes,
            garbage_bytes: sum.garbage_bytes + node.garbage_bytes,
            index_bytes: sum.index_bytes + node.index_bytes,
            spare_bytes: sum.spare_bytes + node.spare_bytes,
            reserve_bytes: sum.reserve_bytes + node.reserve_bytes,
            other_bytes: sum.other_bytes + node.other_bytes,
            free_bytes: sum.free_bytes + node.free_bytes,
        })
    }
}

/// Lists the parts that are not empty, largest first: `3.0 GiB in all: objects 2.0 GiB, free 1.0 GiB`.
impl fmt::Display for SpaceBreakdown {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut parts = self.parts();
        parts.sort_by_key(|(_, bytes)| Reverse(*bytes));
        let parts = parts.iter().filter(|(_, bytes)| *bytes > 0);
        let parts: Vec<_> = parts.map(|(name, bytes)| format!("{name} {}", format_bytes(*bytes))).collect();
        write!(f, "{} in all: {}", format_bytes(self.total_bytes()), parts.join(", "))
    }
}

/// How far back an account can be rewound at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UndoLogReach {
    /// The configured retention period.
    pub days: u16,
    /// The earliest time to which the account can be rewound.
    pub earliest: Timestamp,
    /// The time from `earliest` until now.
    pub seconds: u64,
    /// Whether the log covers less than `days` because records were deleted to free space.
    pub is_shortened: bool,
    /// The size of the objects that only the undo log keeps.
    pub bytes: u64,
}

/// The undo logs of a cell that cover less than their retention period because records were deleted to free space.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ShortenedUndoLogs {
    pub accounts: u64,
    /// How far back the shortest of them reaches.
    pub shortest_seconds: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_breakdown_lists_its_largest_part_first() {
        let node = SpaceBreakdown { object_bytes: 1 << 20, other_bytes: 2 << 20, ..SpaceBreakdown::default() };
        let cell: SpaceBreakdown = [node; 3].into_iter().sum();
        assert_eq!(cell.to_string(), "9.0 MiB in all: other files 6.0 MiB, objects 3.0 MiB");
    }
}
