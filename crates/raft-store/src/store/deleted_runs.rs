//! Finds long runs of deleted keys, and compacts them.
//!
//! RocksDB keeps a marker for each deleted key until a compaction happens to reach it, and a listing must step over
//! every marker. Buckets that serve as queues or logs always begin with such a run. RocksDB's own remedy compacts every
//! file with many markers, which rewrites much data if the deleted keys are scattered and slow no listing.

use super::{Database, Store, rocks::RocksDatabase, rocks::family_handle};
use crate::{
    limits::{
        DELETED_RUN_CHECK_INTERVAL, DELETED_RUN_ENTRIES_MAX, DELETED_RUN_PAUSE_FACTOR, DELETION_SAMPLES_MAX,
        DELETIONS_PER_SAMPLE,
    },
    machine::{StateColumnFamily, StoreError},
};
use bulkhead_service::Env;
use parking_lot::Mutex;
use rocksdb::{
    BottommostLevelCompaction, ColumnFamily, CompactOptions, ErrorKind, PerfContext, PerfMetric, ReadOptions,
};
use std::{
    collections::VecDeque,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Some of the most recently deleted keys of the listed families.
#[derive(Default)]
pub(super) struct DeletionSamples {
    deletion_count: AtomicU64,
    keys: Mutex<VecDeque<(StateColumnFamily, Vec<u8>)>>,
}

impl DeletionSamples {
    pub fn record(&self, family: StateColumnFamily, key: &[u8]) {
        if family.is_listed && self.deletion_count.fetch_add(1, Ordering::Relaxed).is_multiple_of(DELETIONS_PER_SAMPLE)
        {
            let mut keys = self.keys.lock();
            keys.truncate(DELETION_SAMPLES_MAX - 1);
            keys.push_front((family, key.to_vec()));
        }
    }

    fn take_oldest(&self) -> Option<(StateColumnFamily, Vec<u8>)> {
        self.keys.lock().pop_back()
    }
}

/// Runs `read`, and also returns the number of deleted entries that its cursors have stepped over.
pub fn count_skipped_deletions<T>(read: impl FnOnce() -> T) -> (T, u64) {
    // RocksDB keeps a total for each thread.
    let total = || PerfContext::default().metric(PerfMetric::InternalDeleteSkippedCount);
    let total_before = total();
    let output = read();
    (output, total() - total_before)
}

/// Compacts the store's runs of deleted keys until the task is cancelled.
pub(crate) async fn run(store: Arc<Store>, env: Env) {
    let mut pause = DELETED_RUN_CHECK_INTERVAL;
    loop {
        env.clock.sleep_coarse(pause).await;
        let Database::Rocks(rocks) = &*store.database() else { return };
        let rocks = Arc::clone(rocks);

        let started_at = env.clock.now();
        let result = env.tasks.run_blocking_work(move || rocks.compact_next_deleted_run()).await;
        if let Err(error) = result.unwrap_or_else(|error| Err(StoreError::Store(error.to_string()))) {
            tracing::warn!(%error, "cannot check the index for runs of deleted keys");
        }
        pause = DELETED_RUN_CHECK_INTERVAL.max((env.clock.now() - started_at) * DELETED_RUN_PAUSE_FACTOR);
    }
}

impl RocksDatabase {
    /// Checks the samples until one is in a long run, and compacts that run. Returns whether there was one.
    pub(super) fn compact_next_deleted_run(&self) -> Result<bool, StoreError> {
        for (family, key) in std::iter::from_fn(|| self.deletion_samples.take_oldest()).take(DELETION_SAMPLES_MAX) {
            let family = family_handle(self.db(), family.name)?;
            let neighbours = self.live_neighbours(family, &key, DELETED_RUN_ENTRIES_MAX);
            let [start, end] = match neighbours {
                Ok(_) => continue,
                Err(error) if error.kind() == ErrorKind::Incomplete => self.live_neighbours(family, &key, 0),
                error => error,
            }
            .map_err(|error| self.damage_marker.record_if_damage(error))?;

            // By default, RocksDB may only move a file to the lowest level, which keeps its markers.
            let mut options = CompactOptions::default();
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
            self.db().compact_range_cf_opt(family, start, end, &options);
            return Ok(true);
        }
        Ok(false)
    }

    /// Returns the nearest existing keys before and after `key`. Fails with [`ErrorKind::Incomplete`] if either is more
    /// than `skipped_entries_max` away, unless that is zero.
    pub(super) fn live_neighbours(
        &self,
        family: &ColumnFamily,
        key: &[u8],
        skipped_entries_max: u64,
    ) -> Result<[Option<Vec<u8>>; 2], rocksdb::Error> {
        let mut options = ReadOptions::default();
        options.set_max_skippable_internal_keys(skipped_entries_max);
        options.fill_cache(false);
        let mut iterator = self.db().raw_iterator_cf_opt(family, options);

        iterator.seek_for_prev(key);
        iterator.status()?;
        let before = iterator.key().map(<[u8]>::to_vec);

        iterator.seek(key);
        iterator.status()?;
        Ok([before, iterator.key().map(<[u8]>::to_vec)])
    }
}
