//! RocksDB's options.

use crate::{
    limits::{
        BACKGROUND_REFILL, BLOB_BYTES_MIN, BLOB_FILES_COLLECTED, BLOB_GARBAGE_PERCENT_LEFT, METADATA_BLOCK_BYTES,
        OPEN_FILES_MIN, OPEN_FILES_SHARE, STATE_WAL_MEMTABLES, UNSORTED_FILES_MAX, UNWRITTEN_BYTES_MAX,
    },
    resources::Resources,
};
use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, Options};
use rustix::process::{Resource, getrlimit};

pub(super) fn of_database(resources: Resources) -> Options {
    // RocksDB would preallocate a whole memtable for its write-ahead log, even in an empty database.
    let mut options = Options::default().get_options_from_string("allow_fallocate=false").expect("a valid option");
    options.create_missing_column_families(true);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_db_write_buffer_size(resources.memtable_bytes as usize);
    options.set_max_total_wal_size(resources.memtable_bytes * STATE_WAL_MEMTABLES);
    options.set_max_open_files(open_files(resources.open_files, getrlimit(Resource::Nofile).current));
    options.set_max_background_jobs(resources.threads as i32);
    options.set_bytes_per_sync(UNWRITTEN_BYTES_MAX);
    options.set_wal_bytes_per_sync(UNWRITTEN_BYTES_MAX);
    // Limits flushes and compactions, flushes first. Writes of requests are not limited.
    options.set_ratelimiter(resources.background_bytes_per_second as i64, BACKGROUND_REFILL.as_micros() as i64, 10);
    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(8 << 20);
    options
}

/// The number of files to keep open, given the process's limit. A lookup in a closed file costs several times as much.
fn open_files(wanted: u64, limit: Option<u64>) -> i32 {
    let allowed = limit.map_or(u64::MAX, |limit| (limit / OPEN_FILES_SHARE).max(OPEN_FILES_MIN));
    i32::try_from(wanted.min(allowed)).unwrap_or(i32::MAX)
}

pub(super) fn of_family(large_values: bool, cache: &Cache, resources: Resources) -> Options {
    let mut options = Options::default();
    options.set_block_based_table_factory(&of_files(cache));
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_write_buffer_size(resources.memtable_bytes as usize / 4);
    // The first sorted level must grow with the flushed files that are merged into it.
    options.set_max_bytes_for_level_base(resources.memtable_bytes * 4);
    // Every write looks for its request id, which is almost never there. A filter saves the search in the memtable.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(0.02);
    options.set_level_zero_file_num_compaction_trigger(UNSORTED_FILES_MAX);
    options.set_compression_type(DBCompressionType::Lz4);
    if large_values {
        // Tenants' bytes: often compressed already, and moving them in every compaction would wear the disk.
        options.set_enable_blob_files(true);
        options.set_min_blob_size(BLOB_BYTES_MIN);
        options.set_blob_compression_type(DBCompressionType::None);
        options.set_blob_gc_age_cutoff(BLOB_FILES_COLLECTED);
        options.set_blob_gc_force_threshold(BLOB_GARBAGE_PERCENT_LEFT as f64 / 100.0);
        options.set_compression_type(DBCompressionType::None);
    }
    options
}

/// Options of sorted files. A file has up to a million keys, so its index and its filter are partitioned: a lookup reads one block of each. As one block each
/// they would be larger than the cache has room for, and be read again for every lookup.
fn of_files(cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_bloom_filter(10.0, false);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(METADATA_BLOCK_BYTES);
    // Partitions count against the cache, or memory would grow with the number of keys. What lists them stays in memory: a hundredth of their size.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_store_keeps_more_files_open_only_if_the_process_can_spare_them() {
        let limits = [Some(1_024), Some(4_096), Some(65_536), Some(1 << 20), Some(u64::MAX), None];
        assert_eq!(limits.map(|limit| open_files(16_384, limit)), [512, 512, 8_192, 16_384, 16_384, 16_384]);
    }
}
