//! The RocksDB options of the state store and its column families.

use crate::{
    limits::{
        BACKGROUND_RATE_LIMIT_REFILL_PERIOD, BLOB_FILE_VALUE_BYTES_MIN, LEVEL0_COMPACTION_TRIGGER_FILES,
        METADATA_BLOCK_BYTES, OPEN_FILES_MIN, OPEN_FILES_RLIMIT_DIVISOR, STATE_WAL_TO_MEMTABLE_RATIO,
        WRITEBACK_THRESHOLD_BYTES,
    },
    resources::ResourceLimits,
};
use rocksdb::{BlockBasedIndexType, BlockBasedOptions, Cache, DBCompressionType, DBRecoveryMode, Options};
use rustix::process::{Resource, getrlimit};

pub(super) fn for_database(resources: ResourceLimits) -> Options {
    // Disable preallocation. Otherwise RocksDB reserves the size of a whole memtable for its write-ahead log, even in
    // an empty database.
    let mut options = Options::default().get_options_from_string("allow_fallocate=false").expect("a valid option");
    options.create_missing_column_families(true);
    options.set_wal_recovery_mode(DBRecoveryMode::PointInTime);
    options.set_db_write_buffer_size(resources.memtable_bytes as usize);
    options.set_max_total_wal_size(resources.memtable_bytes * STATE_WAL_TO_MEMTABLE_RATIO);
    options.set_max_open_files(max_open_files(resources.open_files, getrlimit(Resource::Nofile).current));
    options.set_max_background_jobs(resources.background_threads as i32);
    options.set_bytes_per_sync(WRITEBACK_THRESHOLD_BYTES);
    options.set_wal_bytes_per_sync(WRITEBACK_THRESHOLD_BYTES);

    // The rate limit applies to flushes and compactions, and flushes have priority. Writes on behalf of requests are
    // not limited.
    options.set_ratelimiter(
        resources.background_bytes_per_second as i64,
        BACKGROUND_RATE_LIMIT_REFILL_PERIOD.as_micros() as i64,
        10,
    );

    options.set_keep_log_file_num(4);
    options.set_max_log_file_size(8 << 20);
    options
}

/// Returns the number of files to keep open, given the process's limit. A lookup in a file that must first be opened
/// costs several times as much as one in an open file.
fn max_open_files(requested: u64, limit: Option<u64>) -> i32 {
    let allowed = limit.map_or(u64::MAX, |limit| (limit / OPEN_FILES_RLIMIT_DIVISOR).max(OPEN_FILES_MIN));
    i32::try_from(requested.min(allowed)).unwrap_or(i32::MAX)
}

pub(super) fn for_family(has_large_values: bool, cache: &Cache, resources: ResourceLimits) -> Options {
    let mut options = Options::default();
    options.set_block_based_table_factory(&table_options(cache));
    options.set_level_compaction_dynamic_level_bytes(true);
    options.set_write_buffer_size(resources.memtable_bytes as usize / 4);

    // Scale the target size of level 1 with the memtable size, because that determines the size of the files that are
    // merged into it.
    options.set_max_bytes_for_level_base(resources.memtable_bytes * 4);

    // Every command looks up its request id to detect a retry, and almost never finds it. A bloom filter avoids the
    // search in the memtable.
    options.set_memtable_whole_key_filtering(true);
    options.set_memtable_prefix_bloom_ratio(0.02);
    options.set_level_zero_file_num_compaction_trigger(LEVEL0_COMPACTION_TRIGGER_FILES);
    options.set_compression_type(DBCompressionType::Lz4);

    if has_large_values {
        // Large values are tenant data. Store them in blob files, because rewriting them in every compaction would wear
        // the disk. Do not compress them, because they often are compressed already.
        options.set_enable_blob_files(true);
        options.set_min_blob_size(BLOB_FILE_VALUE_BYTES_MIN);
        // Keep rewritten files as small as flushed ones, so that a nearly full disk has space to rewrite them again.
        options.set_blob_file_size(resources.memtable_bytes / 4);
        options.set_blob_compression_type(DBCompressionType::None);
        options.set_compression_type(DBCompressionType::None);
    }

    options
}

/// Returns the options of SST files. A file has up to a million keys, so its index and its filter are partitioned: a
/// lookup reads one block of each. Unpartitioned, they would not fit into the cache, and would be read again for every
/// lookup.
fn table_options(cache: &Cache) -> BlockBasedOptions {
    let mut table = BlockBasedOptions::default();
    table.set_block_cache(cache);
    table.set_bloom_filter(10.0, false);
    table.set_index_type(BlockBasedIndexType::TwoLevelIndexSearch);
    table.set_partition_filters(true);
    table.set_metadata_block_size(METADATA_BLOCK_BYTES);

    // Keep the index and filter partitions in the block cache, because otherwise memory would grow with the number of
    // keys. The top-level index of the partitions stays in memory; it has a hundredth of their size.
    table.set_cache_index_and_filter_blocks(true);
    table.set_pin_top_level_index_and_filter(true);
    table.set_pin_l0_filter_and_index_blocks_in_cache(true);
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn open_files_are_limited_by_the_process_limit() {
        let limits = [Some(1_024), Some(4_096), Some(65_536), Some(1 << 20), Some(u64::MAX), None];
        assert_eq!(limits.map(|limit| max_open_files(16_384, limit)), [128, 512, 8_192, 16_384, 16_384, 16_384]);
    }
}
