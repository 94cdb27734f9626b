//! Frees the space that deleted values take in RocksDB's blob files, once they are a significant fraction of the total.
//!
//! While RocksDB collects garbage, each compaction also copies every live value out of the oldest blob files, even if
//! little was deleted there. In a full cell that means gigabytes of copying for a few thousand writes. So collection is
//! switched on and off according to the fraction of garbage.

use super::rocks::{family_handle, store_error};
use crate::{
    limits::{BLOB_GC_SHORT_SPACE_PERCENT, BLOB_GC_START_PERCENT, BLOB_GC_STOP_PERCENT},
    machine::{StateColumnFamily, StoreError},
};
use parking_lot::Mutex;
use rocksdb::{BottommostLevelCompaction, CompactOptions, DB};

/// The RocksDB option that enables blob garbage collection. It is off when a database is opened.
const GC_OPTION: &str = "enable_blob_garbage_collection";

/// Switches the garbage collection of blob files on and off for one column family with large values.
pub(super) struct BlobGcSwitch {
    family: &'static str,
    is_on: Mutex<bool>,
}

impl BlobGcSwitch {
    /// Returns a switch for each family with large values.
    pub fn for_families(families: &[StateColumnFamily]) -> Vec<Self> {
        let large_value_families = families.iter().filter(|family| family.has_large_values);
        large_value_families.map(|family| Self { family: family.name, is_on: Mutex::new(false) }).collect()
    }

    /// Switches collection on or off by comparing the fraction of garbage with the thresholds.
    pub fn update(&self, db: &DB) -> Result<(), StoreError> {
        let (garbage_bytes, total_bytes) = self.garbage_and_total_bytes(db)?;
        self.switch(db, |is_on| should_collect(is_on, garbage_bytes, total_bytes))
    }

    /// Compacts the family if its blob files take at least `bytes_min`, and collects the garbage of the oldest files if
    /// there is enough. Returns whether a blob file has become obsolete.
    pub fn reclaim(&self, db: &DB, bytes_min: u64) -> Result<bool, StoreError> {
        let family = family_handle(db, self.family)?;
        if self.garbage_and_total_bytes(db)?.1 <= bytes_min {
            return Ok(false);
        }

        db.flush_cf(family).map_err(store_error)?;
        let (garbage_bytes, total_bytes) = self.garbage_and_total_bytes(db)?;
        let is_on = u128::from(garbage_bytes) * 100 > u128::from(total_bytes) * u128::from(BLOB_GC_SHORT_SPACE_PERCENT);
        self.switch(db, |_| is_on)?;

        // A deleted value counts as garbage only once a compaction has merged it with its deletion marker.
        let mut options = CompactOptions::default();
        if is_on {
            options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
        }
        db.compact_range_cf_opt(family, None::<&[u8]>, None::<&[u8]>, &options);
        Ok(self.garbage_and_total_bytes(db)?.1 < total_bytes)
    }

    fn garbage_and_total_bytes(&self, db: &DB) -> Result<(u64, u64), StoreError> {
        let family = family_handle(db, self.family)?;
        let read_property =
            |name| Ok::<_, StoreError>(db.property_int_value_cf(family, name).map_err(store_error)?.unwrap_or(0));
        Ok((read_property("rocksdb.live-blob-file-garbage-size")?, read_property("rocksdb.live-blob-file-size")?))
    }

    fn switch(&self, db: &DB, new_state: impl FnOnce(bool) -> bool) -> Result<(), StoreError> {
        let mut is_on = self.is_on.lock();
        let should_be_on = new_state(*is_on);
        if should_be_on != *is_on {
            let option = (GC_OPTION, if should_be_on { "true" } else { "false" });
            db.set_options_cf(family_handle(db, self.family)?, &[option]).map_err(store_error)?;
            *is_on = should_be_on;
        }
        Ok(())
    }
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
    fn collection_starts_at_high_threshold_and_stops_at_low_threshold() {
        for (is_on, garbage_bytes, expected) in
            [(false, 0, false), (false, 30, false), (false, 31, true), (true, 16, true), (true, 15, false)]
        {
            assert_eq!(should_collect(is_on, garbage_bytes, 100), expected, "{garbage_bytes}% while {is_on}");
        }
        assert!(!should_collect(true, 0, 0), "an empty store");
    }
}
