//! The resources that a replica may use. Members of a group may differ in them, because they affect no decision.

use crate::limits::{
    BACKGROUND_BYTES_PER_SECOND, BACKGROUND_THREADS, LOG_ENTRIES_HELD, LOG_SECONDS_HELD, MEMTABLE_BYTES,
    OBJECTS_PER_FILE, OPEN_FILES, OPEN_FILES_MAX,
};
use bulkhead_model::Blueprint;

/// Limits that depend on the size of a group. The default suits small groups.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Resources {
    /// RocksDB's threads for flushes and compactions.
    pub threads: u32,
    /// The size of all memtables together.
    pub memtable_bytes: u64,
    /// The rate limit of flushes and compactions.
    pub background_bytes_per_second: u64,
    /// Files that RocksDB keeps open, if the process's limit allows that many.
    pub open_files: u64,
    /// Log entries kept for a node that is catching up. Each takes about 100 bytes of memory.
    pub held_entries: u64,
}

impl Default for Resources {
    fn default() -> Self {
        Self {
            threads: BACKGROUND_THREADS,
            memtable_bytes: MEMTABLE_BYTES,
            background_bytes_per_second: BACKGROUND_BYTES_PER_SECOND,
            open_files: OPEN_FILES,
            held_entries: LOG_ENTRIES_HELD,
        }
    }
}

impl Resources {
    /// The resources for the index of a cell. None is below the default.
    pub fn of(blueprint: &Blueprint) -> Self {
        let capacity = &blueprint.capacity;
        Self {
            threads: blueprint.index_threads(),
            memtable_bytes: blueprint.index_memtable_bytes(),
            background_bytes_per_second: blueprint.index_background_bytes_per_second(),
            open_files: (capacity.objects / OBJECTS_PER_FILE).clamp(OPEN_FILES, OPEN_FILES_MAX),
            held_entries: capacity.puts_per_second.saturating_mul(LOG_SECONDS_HELD).max(LOG_ENTRIES_HELD),
        }
    }
}
