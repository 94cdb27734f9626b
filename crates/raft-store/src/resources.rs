//! The resources that a replica may use. They may differ between the members of a group, because they do not affect the
//! replicated state.

use crate::limits::{
    BACKGROUND_BYTES_PER_SECOND_DEFAULT, BACKGROUND_THREADS_DEFAULT, LOG_PINNED_ENTRIES_DEFAULT, LOG_PINNED_SECONDS,
    MEMTABLE_BYTES_DEFAULT, OBJECTS_PER_STATE_FILE, OPEN_FILES_DEFAULT, OPEN_FILES_MAX,
};
use bulkhead_model::Blueprint;

/// Limits that depend on how much data and load a Raft group has. The defaults suit a small state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ResourceLimits {
    /// RocksDB's threads for flushes and compactions.
    pub background_threads: u32,
    /// The size of all memtables together.
    pub memtable_bytes: u64,
    /// The rate limit of flushes and compactions.
    pub background_bytes_per_second: u64,
    /// Files that RocksDB keeps open, if the process's limit allows that many.
    pub open_files: u64,
    /// The maximum number of log entries that are kept for a node that is catching up. Each takes about 100 bytes of
    /// memory.
    pub pinned_log_entries_max: u64,
}

impl Default for ResourceLimits {
    fn default() -> Self {
        Self {
            background_threads: BACKGROUND_THREADS_DEFAULT,
            memtable_bytes: MEMTABLE_BYTES_DEFAULT,
            background_bytes_per_second: BACKGROUND_BYTES_PER_SECOND_DEFAULT,
            open_files: OPEN_FILES_DEFAULT,
            pinned_log_entries_max: LOG_PINNED_ENTRIES_DEFAULT,
        }
    }
}

impl ResourceLimits {
    /// Returns the resources for the index of a cell with this blueprint.
    pub fn from_blueprint(blueprint: &Blueprint) -> Self {
        let capacity = &blueprint.capacity;
        Self {
            background_threads: blueprint.index_threads(),
            memtable_bytes: blueprint.index_memtable_bytes(),
            background_bytes_per_second: blueprint.index_background_bytes_per_second(),
            open_files: (capacity.objects / OBJECTS_PER_STATE_FILE).clamp(OPEN_FILES_DEFAULT, OPEN_FILES_MAX),
            pinned_log_entries_max: capacity
                .puts_per_second
                .saturating_mul(LOG_PINNED_SECONDS)
                .max(LOG_PINNED_ENTRIES_DEFAULT),
        }
    }
}
