//! Frees the space that deleted values take in blob files, once they are a good part of all.
//!
//! While RocksDB collects garbage, each compaction also copies every live value out of the oldest blob files, even if little was deleted there. In a full cell
//! those are gigabytes for a few thousand writes. So the share of garbage switches it on and off.

use super::database::{failed, handle};
use crate::{
    limits::{BLOB_GARBAGE_PERCENT_LEFT, BLOB_GARBAGE_PERCENT_MAX},
    machine::{Family, StoreError},
};
use rocksdb::DB;
use std::sync::atomic::{AtomicBool, Ordering};

/// The option that is switched. It is off when a database is opened.
const OPTION: &str = "enable_blob_garbage_collection";

/// Decides for one family with large values.
pub(super) struct Collector {
    family: &'static str,
    is_on: AtomicBool,
}

impl Collector {
    /// One for each family that needs it.
    pub fn all(families: &[Family]) -> Vec<Self> {
        let large = families.iter().filter(|family| family.large_values);
        large.map(|family| Self { family: family.name, is_on: AtomicBool::new(false) }).collect()
    }

    /// Compares the share of garbage with its limits.
    pub fn look(&self, db: &DB) -> Result<(), StoreError> {
        let family = handle(db, self.family)?;
        let bytes = |name| Ok::<_, StoreError>(db.property_int_value_cf(family, name).map_err(failed)?.unwrap_or(0));
        let garbage = bytes("rocksdb.live-blob-file-garbage-size")?;
        let all = bytes("rocksdb.live-blob-file-size")?;
        let was_on = self.is_on.load(Ordering::Relaxed);
        let is_on = collects(was_on, garbage, all);
        if is_on != was_on {
            db.set_options_cf(family, &[(OPTION, if is_on { "true" } else { "false" })]).map_err(failed)?;
            self.is_on.store(is_on, Ordering::Relaxed);
        }
        Ok(())
    }
}

/// Whether to collect from now on. Begins at one limit and ends at a lower one, so that each copy frees some space.
fn collects(is_on: bool, garbage: u64, all: u64) -> bool {
    let percent = if is_on { BLOB_GARBAGE_PERCENT_LEFT } else { BLOB_GARBAGE_PERCENT_MAX };
    u128::from(garbage) * 100 > u128::from(all) * u128::from(percent)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn collecting_begins_late_and_ends_when_little_is_left() {
        for (is_on, garbage, expected) in
            [(false, 0, false), (false, 30, false), (false, 31, true), (true, 16, true), (true, 15, false)]
        {
            assert_eq!(collects(is_on, garbage, 100), expected, "{garbage}% while {is_on}");
        }
        assert!(!collects(true, 0, 0), "an empty store");
    }
}
