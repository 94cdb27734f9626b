//! The registers of many keys, shared by their writer and all readers.

use super::register::{Fate, Reading, Register, Seen, WriteId};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};

/// The history of one writer's keys. Any number of clients may read them.
#[derive(Debug, Default)]
pub struct Ledger {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    keys: BTreeMap<String, Register>,
    summary: Summary,
}

/// Counts of operations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
pub struct Summary {
    pub puts_acknowledged: u64,
    pub deletes_acknowledged: u64,
    pub writes_unknown: u64,
    pub writes_refused: u64,
    pub reads_checked: u64,
    pub listings_checked: u64,
}

/// A listing in progress, with the values that each key may have.
#[derive(Debug)]
pub struct Listing {
    readings: BTreeMap<String, Reading>,
}

impl Ledger {
    /// Starts a put of `key`.
    pub fn begin_put(&self, key: &str) -> WriteId {
        self.with(key, Register::begin_put)
    }

    /// Starts a delete of `key`.
    pub fn begin_delete(&self, key: &str) -> WriteId {
        self.with(key, Register::begin_delete)
    }

    /// Ends the put in progress on `key`.
    pub fn end_put(&self, key: &str, fate: Fate) {
        self.with(key, |register| register.end(fate));
        self.inner.lock().summary.count(fate, |summary| &mut summary.puts_acknowledged);
    }

    /// Ends the delete in progress on `key`.
    pub fn end_delete(&self, key: &str, fate: Fate) {
        self.with(key, |register| register.end(fate));
        self.inner.lock().summary.count(fate, |summary| &mut summary.deletes_acknowledged);
    }

    /// Starts a read of `key`.
    pub fn begin_read(&self, key: &str) -> Reading {
        self.with(key, |register| register.begin_read())
    }

    /// Ends a read and checks its result.
    ///
    /// # Errors
    /// The key and the problem, if no correct store could have answered this.
    pub fn end_read(&self, key: &str, reading: &Reading, seen: Seen) -> Result<(), String> {
        self.inner.lock().summary.reads_checked += 1;
        self.with(key, |register| register.end_read(reading, seen)).map_err(|violation| format!("{key}: {violation}"))
    }

    /// Starts a listing of all keys.
    pub fn begin_list(&self) -> Listing {
        let inner = self.inner.lock();
        Listing { readings: inner.keys.iter().map(|(key, register)| (key.clone(), register.begin_read())).collect() }
    }

    /// Ends a listing that showed the keys `listed`, and checks it.
    ///
    /// # Errors
    /// The first key that is missing, should not exist, or was never written.
    pub fn end_list(&self, listing: &Listing, listed: &BTreeSet<String>) -> Result<(), String> {
        let mut inner = self.inner.lock();
        inner.summary.listings_checked += 1;
        for (key, reading) in &listing.readings {
            let seen = if listed.contains(key) { Seen::Present } else { Seen::Absent };
            let register = inner.keys.get_mut(key).expect("a key is never forgotten");
            register.end_read(reading, seen).map_err(|violation| format!("listing: {key}: {violation}"))?;
        }
        match listed.iter().find(|key| !inner.keys.contains_key(*key)) {
            Some(key) => Err(format!("listing: {key}: nobody ever wrote it")),
            None => Ok(()),
        }
    }

    /// Number of writes of `key` that may still take effect.
    pub fn unknown(&self, key: &str) -> usize {
        self.with(key, |register| register.unknown())
    }

    /// All keys ever written.
    pub fn keys(&self) -> Vec<String> {
        self.inner.lock().keys.keys().cloned().collect()
    }

    /// Number of keys that certainly hold an object.
    #[cfg(test)]
    pub fn held(&self) -> usize {
        self.inner.lock().keys.values().filter(|register| register.holds_something()).count()
    }

    /// The counts so far.
    pub fn summary(&self) -> Summary {
        self.inner.lock().summary
    }

    fn with<T>(&self, key: &str, work: impl FnOnce(&mut Register) -> T) -> T {
        let mut inner = self.inner.lock();
        match inner.keys.get_mut(key) {
            Some(register) => work(register),
            None => work(inner.keys.entry(key.to_owned()).or_default()),
        }
    }
}

impl Summary {
    fn count(&mut self, fate: Fate, acknowledged: fn(&mut Self) -> &mut u64) {
        match fate {
            Fate::Took => *acknowledged(self) += 1,
            Fate::Refused => self.writes_refused += 1,
            Fate::Unknown => self.writes_unknown += 1,
        }
    }
}

impl std::ops::AddAssign for Summary {
    fn add_assign(&mut self, other: Self) {
        self.puts_acknowledged += other.puts_acknowledged;
        self.deletes_acknowledged += other.deletes_acknowledged;
        self.writes_unknown += other.writes_unknown;
        self.writes_refused += other.writes_refused;
        self.reads_checked += other.reads_checked;
        self.listings_checked += other.listings_checked;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listed(keys: &[&str]) -> BTreeSet<String> {
        keys.iter().map(|key| (*key).to_owned()).collect()
    }

    #[test]
    fn a_listing_shows_what_is_there_and_nothing_else() {
        let ledger = Ledger::default();
        for key in ["a", "b", "gone", "perhaps"] {
            ledger.begin_put(key);
            ledger.end_put(key, if key == "perhaps" { Fate::Unknown } else { Fate::Took });
        }
        ledger.begin_delete("gone");
        ledger.end_delete("gone", Fate::Took);
        let check = |keys: &[&str]| ledger.end_list(&ledger.begin_list(), &listed(keys));
        assert_eq!(check(&["a", "b"]), Ok(()));
        assert_eq!(check(&["a", "b", "perhaps"]), Ok(()));
        for wrong in [&["a"][..], &["a", "b", "gone"], &["a", "b", "foreign"]] {
            assert!(check(wrong).is_err(), "{wrong:?} passed");
        }
    }

    #[test]
    fn a_listing_that_showed_an_unknown_write_settles_it() {
        let ledger = Ledger::default();
        ledger.begin_put("k");
        ledger.end_put("k", Fate::Unknown);
        assert_eq!(ledger.end_list(&ledger.begin_list(), &listed(&["k"])), Ok(()));
        assert!(ledger.end_list(&ledger.begin_list(), &listed(&[])).is_err(), "it was there and nobody deleted it");
        assert_eq!((ledger.unknown("k"), ledger.held()), (0, 1));
    }
}
