//! Tracks the writes of a fixed set of numbered keys, and checks reads and listings against them. Each key has a
//! [`Register`], which records the values that the key may hold. All writers and readers of the keys share one ledger.

use super::{
    WriteOutcome,
    register::{InFlightRead, ReadResult, Register, WriteId},
};
use crate::limits::UNKNOWN_WRITES_PER_KEY_MAX;
use parking_lot::{Mutex, MutexGuard};
use std::collections::BTreeSet;

/// The history of the keys. Each key has one write at a time, and any number of reads.
#[derive(Debug)]
pub struct WriteLedger {
    pub prefix: String,
    keys: Vec<Mutex<KeyState>>,
}

#[derive(Debug, Default)]
struct KeyState {
    register: Register,
    has_had_unknown_write: bool,
    /// Set if more than [`UNKNOWN_WRITES_PER_KEY_MAX`] writes were pending. Any result is then accepted.
    is_untracked: bool,
}

/// A write in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeyWrite {
    pub key_number: u32,
    pub version: u64,
    /// The version that the key held before the write, if it certainly held one.
    pub previous_version: Option<WriteId>,
}

impl WriteLedger {
    /// A ledger of `count` absent keys, whose names begin with `prefix`.
    pub fn new(prefix: &str, count: u32) -> Self {
        Self { prefix: prefix.to_owned(), keys: (0..count).map(|_| Mutex::default()).collect() }
    }

    pub fn key_count(&self) -> u32 {
        self.keys.len() as u32
    }

    /// The name of a key. It is in one of 100 folders, for listings with a delimiter.
    pub fn key_name(&self, key_number: u32) -> String {
        format!("{}{:02}/{key_number:08}", self.prefix, key_number % 100)
    }

    /// Starts a put of the key `preferred_key_number`, or of the next key without a write in progress. Returns `None`
    /// if there is no such key.
    pub fn begin_put(&self, preferred_key_number: u32) -> Option<KeyWrite> {
        self.begin_write(preferred_key_number, Register::begin_put)
    }

    /// Like [`Self::begin_put`], for a delete.
    pub fn begin_delete(&self, preferred_key_number: u32) -> Option<KeyWrite> {
        self.begin_write(preferred_key_number, Register::begin_delete)
    }

    fn begin_write(&self, preferred_key_number: u32, begin: fn(&mut Register) -> WriteId) -> Option<KeyWrite> {
        (0..self.key_count()).find_map(|step| {
            let key_number = (preferred_key_number + step) % self.key_count();
            let mut key = self.key(key_number);
            if key.register.is_writing() {
                return None;
            }

            let previous_version = key.register.certain_version().filter(|_| !key.is_untracked);
            Some(KeyWrite { key_number, version: begin(&mut key.register).0, previous_version })
        })
    }

    pub fn end_write(&self, write: KeyWrite, outcome: WriteOutcome) {
        let mut key = self.key(write.key_number);
        let is_unknown = outcome == WriteOutcome::Unknown;
        let exceeds_limit = is_unknown && key.register.pending_write_count() >= UNKNOWN_WRITES_PER_KEY_MAX;
        key.has_had_unknown_write |= is_unknown;
        key.is_untracked |= exceeds_limit;
        key.register.end_write(if exceeds_limit { WriteOutcome::Rejected } else { outcome });
    }

    pub fn begin_read(&self, key_number: u32) -> InFlightRead {
        self.key(key_number).register.begin_read()
    }

    /// Ends a read and checks its result.
    ///
    /// # Errors
    /// Returns the key and the problem if no correct store could have returned this result.
    pub fn end_read(&self, key_number: u32, read: &InFlightRead, result: ReadResult) -> Result<(), String> {
        let mut key = self.key(key_number);
        if key.is_untracked {
            return Ok(());
        }
        key.register.end_read(read, result).map_err(|violation| format!("{}: {violation}", self.key_name(key_number)))
    }

    /// Whether the key may have had more than one value since `read` began.
    pub fn may_have_changed(&self, key_number: u32, read: &InFlightRead) -> bool {
        let key = self.key(key_number);
        key.is_untracked || key.register.may_have_changed(read)
    }

    /// Starts a listing, which counts as one read of every key.
    pub fn begin_list(&self) -> Vec<InFlightRead> {
        (0..self.key_count()).map(|key_number| self.begin_read(key_number)).collect()
    }

    /// Ends a listing that returned `listed_keys`, and checks it.
    ///
    /// # Errors
    /// Reports the first key that is missing, should not exist, or was never written.
    pub fn end_list(&self, reads: &[InFlightRead], mut listed_keys: BTreeSet<String>) -> Result<(), String> {
        for (key_number, read) in (0..).zip(reads) {
            let is_listed = listed_keys.remove(&self.key_name(key_number));
            let result = if is_listed { ReadResult::Present } else { ReadResult::Absent };
            self.end_read(key_number, read, result).map_err(|violation| format!("listing: {violation}"))?;
        }
        listed_keys.first().map_or(Ok(()), |key| Err(format!("listing: {key}: nobody ever wrote it")))
    }

    /// The number of writes of a key that may still take effect.
    pub fn pending_write_count(&self, key_number: u32) -> usize {
        self.key(key_number).register.pending_write_count()
    }

    /// The number of keys that have had a write of unknown outcome.
    pub fn uncertain_count(&self) -> u64 {
        self.keys.iter().filter(|key| key.lock().has_had_unknown_write).count() as u64
    }

    fn key(&self, key_number: u32) -> MutexGuard<'_, KeyState> {
        self.keys[key_number as usize].lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(ledger: &WriteLedger, key_number: u32, outcome: WriteOutcome) {
        ledger.end_write(ledger.begin_put(key_number).expect("the key is free"), outcome);
    }

    fn read(ledger: &WriteLedger, key_number: u32, result: ReadResult) -> Result<(), String> {
        ledger.end_read(key_number, &ledger.begin_read(key_number), result)
    }

    fn list(ledger: &WriteLedger, key_numbers: &[u32]) -> Result<(), String> {
        ledger.end_list(&ledger.begin_list(), key_numbers.iter().map(|number| ledger.key_name(*number)).collect())
    }

    #[test]
    fn read_without_concurrent_write_must_see_last_write() {
        let ledger = WriteLedger::new("", 2);
        let write = ledger.begin_put(0).expect("the key is free");
        assert_eq!(write.previous_version, None);

        let overlapping_read = ledger.begin_read(0);
        ledger.end_write(write, WriteOutcome::Acknowledged);
        assert_eq!(read(&ledger, 0, ReadResult::Version(WriteId(1))), Ok(()));
        assert!(read(&ledger, 0, ReadResult::Absent).is_err());
        assert!(read(&ledger, 0, ReadResult::Version(WriteId(2))).is_err());
        assert_eq!(ledger.end_read(0, &overlapping_read, ReadResult::Absent), Ok(()), "ordered before the put");

        let early_read = ledger.begin_read(0);
        assert!(!ledger.may_have_changed(0, &early_read));
        assert_eq!(ledger.begin_delete(0).expect("the key is free").previous_version, Some(WriteId(1)));
        assert!(ledger.may_have_changed(0, &early_read));
        assert_eq!(ledger.end_read(0, &early_read, ReadResult::Absent), Ok(()), "ordered after the delete");
    }

    #[test]
    fn key_has_one_writer_and_unknown_write_allows_either_version() {
        let ledger = WriteLedger::new("", 2);
        let first = ledger.begin_put(1).expect("the key is free");
        let second = ledger.begin_put(1).expect("the next free key is used");
        assert_eq!([first, second].map(|write| (write.key_number, write.version)), [(1, 1), (0, 1)]);
        assert_eq!(ledger.begin_put(1), None);
        ledger.end_write(first, WriteOutcome::Unknown);
        ledger.end_write(second, WriteOutcome::Rejected);

        let third = ledger.begin_put(1).expect("the key is free");
        assert_eq!(third, KeyWrite { key_number: 1, version: 2, previous_version: None });
        ledger.end_write(third, WriteOutcome::Acknowledged);
        assert_eq!(read(&ledger, 1, ReadResult::Version(WriteId(1))), Ok(()), "the first put may take effect late");
        assert!(read(&ledger, 1, ReadResult::Absent).is_err(), "the key was never deleted");
        assert_eq!(ledger.uncertain_count(), 1);

        for _ in 0..=UNKNOWN_WRITES_PER_KEY_MAX {
            put(&ledger, 1, WriteOutcome::Unknown);
        }
        assert_eq!(read(&ledger, 1, ReadResult::Absent), Ok(()), "too many writes are pending to check reads");
    }

    #[test]
    fn listing_must_contain_exactly_the_existing_keys() {
        let [a, b, gone, perhaps, foreign] = [0, 1, 2, 3, 4];
        let ledger = WriteLedger::new("prefix/", 4);
        for key in [a, b, gone, perhaps] {
            put(&ledger, key, if key == perhaps { WriteOutcome::Unknown } else { WriteOutcome::Acknowledged });
        }
        ledger.end_write(ledger.begin_delete(gone).expect("the key is free"), WriteOutcome::Acknowledged);

        assert_eq!(list(&ledger, &[a, b]), Ok(()));
        assert_eq!(list(&ledger, &[a, b, perhaps]), Ok(()));
        for invalid_listing in [&[a, perhaps][..], &[a, b, perhaps, gone], &[a, b, perhaps, foreign]] {
            assert!(list(&ledger, invalid_listing).is_err(), "{invalid_listing:?} passed");
        }
    }

    #[test]
    fn listing_resolves_a_write_with_unknown_outcome() {
        let ledger = WriteLedger::new("", 1);
        put(&ledger, 0, WriteOutcome::Unknown);
        assert_eq!(list(&ledger, &[0]), Ok(()));
        assert!(list(&ledger, &[]).is_err(), "the key was listed before and has not been deleted");
        assert_eq!(ledger.key(0).register.certain_version(), Some(WriteId(1)));
    }
}
