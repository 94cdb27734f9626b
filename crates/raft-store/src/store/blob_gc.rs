//! Frees the space that deleted values take in RocksDB's blob files, once they are a significant fraction of the total.
//!
//! While RocksDB collects garbage, each compaction also copies every live value out of the oldest blob files, even if
//! little was deleted there. In a full cell that means gigabytes of copying for a few thousand writes. So collection is
//! switched on and off according to the fraction of garbage.

use super::{
    files,
    rocks::{family_handle, store_error},
};
use crate::{
    limits::{
        BLOB_GC_AGE_CUTOFF, BLOB_GC_AUTOMATIC_DIVISOR, BLOB_GC_DELETIONS_MIN, BLOB_GC_FREE_BYTES_MIN,
        BLOB_GC_FREE_SPACE_DIVISOR, BLOB_GC_SHORT_SPACE_PERCENT, BLOB_GC_START_PERCENT, BLOB_GC_STOP_PERCENT,
    },
    machine::{StateColumnFamily, StoreError},
};
use bulkhead_service::durable::not_found_as_none;
use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB};
use std::{io, path::Path};

/// Switches the garbage collection of blob files on and off for one column family with large values.
pub(super) struct BlobGcSwitch {
    family: &'static str,
    /// Collection is off when a database is opened.
    is_on: Mutex<bool>,
}

impl BlobGcSwitch {
    /// Returns a switch for each family with large values.
    pub fn for_families(families: &[StateColumnFamily]) -> Vec<Self> {
        let large_value_families = families.iter().filter(|family| family.has_large_values);
        large_value_families.map(|family| Self { family: family.name, is_on: Mutex::new(false) }).collect()
    }

    /// Switches collection on or off by comparing the fraction of garbage with the thresholds. On a nearly full disk it
    /// stays off, because RocksDB would rewrite file after file while the checkpoint keeps the old ones.
    pub fn update(&self, db: &DB) -> Result<(), StoreError> {
        // A running `reclaim` has the lock, and leaves collection off.
        let Some(mut is_on) = self.is_on.try_lock() else { return Ok(()) };
        let (garbage_bytes, total_bytes) = self.garbage_and_total_bytes(db)?;
        let should_be_on = should_collect(*is_on, garbage_bytes, total_bytes)
            && files::free_bytes(db.path()).map_err(measuring_error)? > total_bytes / BLOB_GC_AUTOMATIC_DIVISOR;
        if should_be_on != *is_on {
            self.set_options(db, should_be_on, BLOB_GC_AGE_CUTOFF, BLOB_GC_STOP_PERCENT)?;
            *is_on = should_be_on;
        }
        Ok(())
    }

    /// Returns the bytes that repeated calls of [`Self::reclaim`] would free.
    pub fn reclaimable_bytes(&self, db: &DB) -> Result<u64, StoreError> {
        let (garbage_bytes, total_bytes) = self.garbage_and_total_bytes(db)?;
        Ok(garbage_bytes.saturating_sub(total_bytes / 100 * BLOB_GC_SHORT_SPACE_PERCENT))
    }

    /// Compacts the family if its blob files take more than `bytes_min` and may hold garbage. If there is enough
    /// garbage, also rewrites the oldest files, as far as the disk has space. Returns whether a file is obsolete.
    pub fn reclaim(&self, db: &DB, bytes_min: u64) -> Result<bool, StoreError> {
        let family = family_handle(db, self.family)?;
        let total_bytes = self.garbage_and_total_bytes(db)?.1;
        let has_garbage = self.reclaimable_bytes(db)? > 0;
        // A deleted value counts as garbage only once a compaction has merged it with its deletion marker.
        let has_unmerged_deletions = self.property(db, "rocksdb.num-files-at-level0")? > 0
            || self.property(db, "rocksdb.num-deletes-active-mem-table")? >= BLOB_GC_DELETIONS_MIN;
        if total_bytes <= bytes_min || !(has_garbage || has_unmerged_deletions) {
            return Ok(false);
        }

        // RocksDB stops accepting writes if a flush or a compaction runs out of space.
        let free_bytes = files::free_bytes(db.path()).map_err(measuring_error)?;
        if free_bytes < BLOB_GC_FREE_BYTES_MIN {
            return Ok(false);
        }

        db.flush_cf(family).map_err(store_error)?;
        let total_bytes = self.garbage_and_total_bytes(db)?.1;
        let sizes = blob_file_sizes(db.path()).map_err(measuring_error)?;
        let file_count = files_to_rewrite(&sizes, free_bytes);
        let rewrites = has_garbage && file_count > 0;
        // RocksDB rounds the number of files down.
        let age_cutoff = ((file_count as f64 + 0.5) / sizes.len().max(1) as f64).min(1.0);

        // There is space for one rewrite, so RocksDB must not start further ones.
        let mut is_on = self.is_on.lock();
        self.set_options(db, rewrites, age_cutoff, 100)?;
        *is_on = rewrites;

        let mut options = CompactOptions::default();
        if rewrites {
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        }
        db.compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &options);
        self.set_options(db, false, age_cutoff, 100)?;
        *is_on = false;
        Ok(rewrites || self.garbage_and_total_bytes(db)?.1 < total_bytes)
    }

    fn property(&self, db: &DB, name: &str) -> Result<u64, StoreError> {
        Ok(db.property_int_value_cf(family_handle(db, self.family)?, name).map_err(store_error)?.unwrap_or(0))
    }

    fn garbage_and_total_bytes(&self, db: &DB) -> Result<(u64, u64), StoreError> {
        let garbage_bytes = self.property(db, "rocksdb.live-blob-file-garbage-size")?;
        Ok((garbage_bytes, self.property(db, "rocksdb.live-blob-file-size")?))
    }

    /// While collection is on, each compaction rewrites the oldest `age_cutoff` of the blob files. RocksDB starts one
    /// for that purpose whenever they have `start_percent` of garbage.
    fn set_options(&self, db: &DB, is_on: bool, age_cutoff: f64, start_percent: u64) -> Result<(), StoreError> {
        let options = [
            ("enable_blob_garbage_collection", is_on.to_string()),
            ("blob_garbage_collection_age_cutoff", age_cutoff.to_string()),
            ("blob_garbage_collection_force_threshold", (start_percent as f64 / 100.0).to_string()),
        ];
        let options = options.each_ref().map(|(name, value)| (*name, value.as_str()));
        db.set_options_cf(family_handle(db, self.family)?, &options).map_err(store_error)
    }
}

fn measuring_error(error: io::Error) -> StoreError {
    StoreError::Store(format!("cannot measure the blob files: {error}"))
}

/// Returns the sizes of the database's blob files, oldest first.
fn blob_file_sizes(dir: &Path) -> io::Result<Vec<u64>> {
    let mut paths = files::list_dir(dir)?;
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "blob"));
    // The names are numbers, which can outgrow their padding.
    paths.sort_by_key(|path| (path.as_os_str().len(), path.clone()));
    let sizes = paths.iter().map(|path| Ok(not_found_as_none(path.metadata())?.map(|file| file.len())));
    sizes.filter_map(Result::transpose).collect()
}

/// Returns the number of files to rewrite: about [`BLOB_GC_AGE_CUTOFF`] of their bytes, and no more than fits.
fn files_to_rewrite(sizes: &[u64], free_bytes: u64) -> usize {
    let wanted_bytes = sizes.iter().sum::<u64>() as f64 * BLOB_GC_AGE_CUTOFF;
    let mut bytes = 0;
    let selected_files = sizes.iter().take_while(|size| {
        let is_wanted = (bytes as f64) < wanted_bytes;
        bytes += **size;
        is_wanted && bytes <= free_bytes / BLOB_GC_FREE_SPACE_DIVISOR
    });
    selected_files.count()
}

/// Returns whether garbage collection should be on. It starts at a high threshold and stops at a lower one, so that it
/// does not toggle constantly and runs only while it can free a useful amount of space.
fn should_collect(is_on: bool, garbage_bytes: u64, total_bytes: u64) -> bool {
    let threshold_percent = if is_on { BLOB_GC_STOP_PERCENT } else { BLOB_GC_START_PERCENT };
    u128::from(garbage_bytes) * 100 > u128::from(total_bytes) * u128::from(threshold_percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewritten_files_are_chosen_by_size_and_fit_on_the_disk() {
        let large_and_tiny_files = [[100; 20], [1; 20]].concat();
        assert_eq!(
            [u64::MAX, 300, 299].map(|free_bytes| files_to_rewrite(&large_and_tiny_files, free_bytes)),
            [3, 1, 0]
        );
        assert_eq!(files_to_rewrite(&[100], u64::MAX), 1);
    }

    #[test]
    fn collection_starts_at_high_threshold_and_stops_at_low_threshold() {
        for (is_on, garbage_bytes, expected) in
            [(false, 0, false), (false, 30, false), (false, 31, true), (true, 16, true), (true, 15, false)]
        {
            assert_eq!(should_collect(is_on, garbage_bytes, 100), expected, "{garbage_bytes}% while {is_on}");
        }
        assert!(!should_collect(true, 0, 0), "an empty store");
    }
}
