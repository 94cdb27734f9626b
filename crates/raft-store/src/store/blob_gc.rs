//! Frees the space that deleted values take in RocksDB's blob files, once they are a significant fraction of the total.
//!
//! While RocksDB collects garbage, each compaction also copies every live value out of the oldest blob files, even if
//! little was deleted there. In a full cell that means gigabytes of copying for a few thousand writes. So collection is
//! switched on and off according to the fraction of garbage.

use super::rocks::{family_handle, store_error};
use crate::{
    limits::{BLOB_GC_START_PERCENT, BLOB_GC_STOP_PERCENT},
    machine::{StateColumnFamily, StoreError},
};
use rocksdb::DB;
use std::sync::atomic::{AtomicBool, Ordering};

/// The RocksDB option that enables blob garbage collection. It is off when a database is opened.
const GC_OPTION: &str = "enable_blob_garbage_collection";

/// Switches the garbage collection of blob files on and off for one column family with large values.
pub(super) struct BlobGcSwitch {
    family: &'static str,
    is_on: AtomicBool,
}

impl BlobGcSwitch {
    /// Returns a switch for each family with large values.
    pub fn for_families(families: &[StateColumnFamily]) -> Vec<Self> {
        let large_value_families = families.iter().filter(|family| family.has_large_values);
        large_value_families.map(|family| Self { family: family.name, is_on: AtomicBool::new(false) }).collect()
    }

    /// Switches collection on or off by comparing the fraction of garbage with the thresholds.
    pub fn update(&self, db: &DB) -> Result<(), StoreError> {
        let family = family_handle(db, self.family)?;
        let read_property =
            |name| Ok::<_, StoreError>(db.property_int_value_cf(family, name).map_err(store_error)?.unwrap_or(0));
        let garbage_bytes = read_property("rocksdb.live-blob-file-garbage-size")?;
        let total_bytes = read_property("rocksdb.live-blob-file-size")?;
        let was_on = self.is_on.load(Ordering::Relaxed);
        let is_on = should_collect(was_on, garbage_bytes, total_bytes);
        if is_on != was_on {
            db.set_options_cf(family, &[(GC_OPTION, if is_on { "true" } else { "false" })]).map_err(store_error)?;
            self.is_on.store(is_on, Ordering::Relaxed);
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
