//! Tracks the write history of many keys, and checks reads and listings against it. Each key has a [`Register`], which
//! records the values that the key may hold. The writer of the keys and all readers share one ledger.

use super::register::{InFlightRead, ReadResult, Register, WriteId, WriteOutcome};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The history of one writer's keys. Any number of clients may read them.
#[derive(Debug, Default)]
pub struct WriteLedger {
    state: Mutex<LedgerState>,
}

#[derive(Debug, Default)]
struct LedgerState {
    registers: BTreeMap<String, Register>,
    counts: OperationCounts,
}

/// Counts of operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct OperationCounts {
    pub puts_acknowledged: u64,
    pub deletes_acknowledged: u64,
    pub writes_with_unknown_outcome: u64,
    pub writes_rejected: u64,
    pub reads_checked: u64,
    pub listings_checked: u64,
}

/// A listing in progress. It counts as one read of every key that has been written.
#[derive(Debug)]
pub struct InFlightListing {
    reads_by_key: BTreeMap<String, InFlightRead>,
}

impl WriteLedger {
    /// Starts a put of `key`.
    pub fn begin_put(&self, key: &str) -> WriteId {
        self.with_register(key, Register::begin_put)
    }

    /// Starts a delete of `key`.
    pub fn begin_delete(&self, key: &str) -> WriteId {
        self.with_register(key, Register::begin_delete)
    }

    /// Ends the put in progress on `key`.
    pub fn end_put(&self, key: &str, outcome: WriteOutcome) {
        self.with_register(key, |register| register.end_write(outcome));
        self.state.lock().counts.record_write(outcome, |counts| &mut counts.puts_acknowledged);
    }

    /// Ends the delete in progress on `key`.
    pub fn end_delete(&self, key: &str, outcome: WriteOutcome) {
        self.with_register(key, |register| register.end_write(outcome));
        self.state.lock().counts.record_write(outcome, |counts| &mut counts.deletes_acknowledged);
    }

    /// Starts a read of `key`.
    pub fn begin_read(&self, key: &str) -> InFlightRead {
        self.with_register(key, |register| register.begin_read())
    }

    /// Ends a read and checks its result.
    ///
    /// # Errors
    /// Returns the key and the problem if no correct store could have returned this result.
    pub fn end_read(&self, key: &str, read: &InFlightRead, result: ReadResult) -> Result<(), String> {
        self.state.lock().counts.reads_checked += 1;
        self.with_register(key, |register| register.end_read(read, result))
            .map_err(|violation| format!("{key}: {violation}"))
    }

    /// Starts a listing of all keys.
    pub fn begin_list(&self) -> InFlightListing {
        let state = self.state.lock();
        InFlightListing {
            reads_by_key: state.registers.iter().map(|(key, register)| (key.clone(), register.begin_read())).collect(),
        }
    }

    /// Ends a listing that returned `listed_keys`, and checks it.
    ///
    /// # Errors
    /// Reports the first key that is missing, should not exist, or was never written.
    pub fn end_list(&self, listing: &InFlightListing, listed_keys: &BTreeSet<String>) -> Result<(), String> {
        let mut state = self.state.lock();
        state.counts.listings_checked += 1;
        for (key, read) in &listing.reads_by_key {
            let result = if listed_keys.contains(key) { ReadResult::Present } else { ReadResult::Absent };
            let register = state.registers.get_mut(key).expect("registers are never removed");
            register.end_read(read, result).map_err(|violation| format!("listing: {key}: {violation}"))?;
        }

        match listed_keys.iter().find(|key| !state.registers.contains_key(*key)) {
            Some(key) => Err(format!("listing: {key}: nobody ever wrote it")),
            None => Ok(()),
        }
    }

    /// Number of writes of `key` that may still take effect.
    pub fn pending_write_count(&self, key: &str) -> usize {
        self.with_register(key, |register| register.pending_write_count())
    }

    /// All keys ever written.
    pub fn keys(&self) -> Vec<String> {
        self.state.lock().registers.keys().cloned().collect()
    }

    /// Number of keys that certainly hold an object.
    #[cfg(test)]
    pub fn existing_object_count(&self) -> usize {
        self.state.lock().registers.values().filter(|register| register.certainly_exists()).count()
    }

    /// The counts so far.
    pub fn operation_counts(&self) -> OperationCounts {
        self.state.lock().counts
    }

    fn with_register<T>(&self, key: &str, work: impl FnOnce(&mut Register) -> T) -> T {
        let mut state = self.state.lock();
        match state.registers.get_mut(key) {
            Some(register) => work(register),
            None => work(state.registers.entry(key.to_owned()).or_default()),
        }
    }
}

impl OperationCounts {
    fn record_write(&mut self, outcome: WriteOutcome, acknowledged_counter: fn(&mut Self) -> &mut u64) {
        match outcome {
            WriteOutcome::Acknowledged => *acknowledged_counter(self) += 1,
            WriteOutcome::Rejected => self.writes_rejected += 1,
            WriteOutcome::Unknown => self.writes_with_unknown_outcome += 1,
        }
    }
}

impl std::ops::AddAssign for OperationCounts {
    fn add_assign(&mut self, other: Self) {
        self.puts_acknowledged += other.puts_acknowledged;
        self.deletes_acknowledged += other.deletes_acknowledged;
        self.writes_with_unknown_outcome += other.writes_with_unknown_outcome;
        self.writes_rejected += other.writes_rejected;
        self.reads_checked += other.reads_checked;
        self.listings_checked += other.listings_checked;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key_set(keys: &[&str]) -> BTreeSet<String> {
        keys.iter().map(|key| (*key).to_owned()).collect()
    }

    #[test]
    fn listing_must_contain_exactly_the_existing_keys() {
        let ledger = WriteLedger::default();
        for key in ["a", "b", "gone", "perhaps"] {
            ledger.begin_put(key);
            ledger.end_put(key, if key == "perhaps" { WriteOutcome::Unknown } else { WriteOutcome::Acknowledged });
        }

        ledger.begin_delete("gone");
        ledger.end_delete("gone", WriteOutcome::Acknowledged);
        let check = |keys: &[&str]| ledger.end_list(&ledger.begin_list(), &key_set(keys));
        assert_eq!(check(&["a", "b"]), Ok(()));
        assert_eq!(check(&["a", "b", "perhaps"]), Ok(()));
        for invalid_listing in [&["a"][..], &["a", "b", "gone"], &["a", "b", "foreign"]] {
            assert!(check(invalid_listing).is_err(), "{invalid_listing:?} passed");
        }
    }

    #[test]
    fn listing_resolves_a_write_with_unknown_outcome() {
        let ledger = WriteLedger::default();
        ledger.begin_put("k");
        ledger.end_put("k", WriteOutcome::Unknown);
        assert_eq!(ledger.end_list(&ledger.begin_list(), &key_set(&["k"])), Ok(()));
        assert!(
            ledger.end_list(&ledger.begin_list(), &key_set(&[])).is_err(),
            "the key was listed before and has not been deleted"
        );
        assert_eq!((ledger.pending_write_count("k"), ledger.existing_object_count()), (0, 1));
    }
}
