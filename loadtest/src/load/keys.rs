//! The expected state of an account's keys, against which the load generator checks every read. This module does no
//! I/O.
//!
//! Each key has one write at a time, so a read that overlaps no write must return exactly the last version. A write
//! with an unknown outcome may take effect at any later time. After such a write, a read may return either the version
//! of that write or the last acknowledged version, and no other. The load report includes the number of keys with such
//! writes.

use crate::{limits::UNKNOWN_WRITES_PER_KEY_MAX, oracle::WriteOutcome};
use parking_lot::Mutex;

/// Whether a key exists, and if so, the version of its content.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum KeyStatus {
    #[default]
    Absent,
    Version(u64),
}

#[derive(Debug, Default)]
struct KeyState {
    status: KeyStatus,
    /// The number of writes started so far, which is also the version of the last one.
    writes_started: u64,
    is_writing: bool,
    /// The states that writes of unknown outcome would leave. Such a write may take effect at any time.
    unknown_writes: Vec<KeyStatus>,
    /// Set if more than [`UNKNOWN_WRITES_PER_KEY_MAX`] writes had an unknown outcome. Any state is then accepted.
    is_untracked: bool,
}

impl KeyState {
    fn is_uncertain(&self) -> bool {
        self.is_untracked || !self.unknown_writes.is_empty()
    }
}

/// A write in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct InFlightWrite {
    pub key_number: u32,
    pub version: u64,
    /// The state before the write, if it is known for certain.
    pub previous_status: Option<KeyStatus>,
}

/// The expected state of a key when a read started.
#[derive(Debug, Clone, Copy)]
pub struct ExpectedKeyState {
    status: KeyStatus,
    writes_started: u64,
    is_checkable: bool,
}

impl ExpectedKeyState {
    /// The expected version.
    pub fn version(&self) -> Option<u64> {
        match self.status {
            KeyStatus::Absent => None,
            KeyStatus::Version(version) => Some(version),
        }
    }
}

/// The keys of one account.
#[derive(Debug)]
pub struct KeyTracker {
    states: Vec<Mutex<KeyState>>,
}

impl KeyTracker {
    pub fn new(count: u32) -> Self {
        Self { states: (0..count).map(|_| Mutex::default()).collect() }
    }

    pub fn count(&self) -> u32 {
        self.states.len() as u32
    }

    /// The name of a key. It has one of 100 prefixes, for listings with a delimiter.
    pub fn key_name(key_number: u32) -> String {
        format!("{:02}/{key_number:08}", key_number % 100)
    }

    /// Starts a write to the key `preferred_key_number`, or to the next key without a write in progress. Returns `None`
    /// if there is no such key.
    pub fn begin_write(&self, preferred_key_number: u32) -> Option<InFlightWrite> {
        (0..self.count()).find_map(|step| {
            let key_number = (preferred_key_number + step) % self.count();
            let mut state = self.states[key_number as usize].lock();
            if state.is_writing {
                return None;
            }

            state.is_writing = true;
            state.writes_started += 1;
            Some(InFlightWrite {
                key_number,
                version: state.writes_started,
                previous_status: (!state.is_uncertain()).then_some(state.status),
            })
        })
    }

    /// Ends a write that leaves the key with `status` if it takes effect.
    pub fn end_write(&self, key_number: u32, status: KeyStatus, outcome: WriteOutcome) {
        let mut state = self.states[key_number as usize].lock();
        state.is_writing = false;
        match outcome {
            WriteOutcome::Acknowledged => state.status = status,
            WriteOutcome::Rejected => {}
            WriteOutcome::Unknown if state.unknown_writes.len() >= UNKNOWN_WRITES_PER_KEY_MAX => {
                state.is_untracked = true
            }
            WriteOutcome::Unknown => state.unknown_writes.push(status),
        }
    }

    pub fn begin_read(&self, key_number: u32) -> ExpectedKeyState {
        let state = self.states[key_number as usize].lock();
        ExpectedKeyState {
            status: state.status,
            writes_started: state.writes_started,
            is_checkable: !state.is_writing && !state.is_untracked,
        }
    }

    /// Returns the number of keys that have had a write of unknown outcome.
    pub fn uncertain_count(&self) -> u64 {
        self.states.iter().filter(|state| state.lock().is_uncertain()).count() as u64
    }

    /// Whether the key may have had another state than the expected one since the read began.
    pub fn may_have_changed(&self, key_number: u32, expected: &ExpectedKeyState) -> bool {
        let state = self.states[key_number as usize].lock();
        !expected.is_checkable || state.writes_started != expected.writes_started || state.is_uncertain()
    }

    fn is_explained_by_other_write(&self, key_number: u32, expected: &ExpectedKeyState, observed: KeyStatus) -> bool {
        let state = self.states[key_number as usize].lock();
        !expected.is_checkable
            || state.writes_started != expected.writes_started
            || state.unknown_writes.contains(&observed)
    }

    /// Checks the result of a read.
    ///
    /// # Errors
    /// Fails if a correct store could not have returned `observed`.
    pub fn end_read(&self, key_number: u32, expected: &ExpectedKeyState, observed: KeyStatus) -> Result<(), String> {
        if observed == expected.status || self.is_explained_by_other_write(key_number, expected, observed) {
            return Ok(());
        }
        Err(format!("{}: read {observed:?} where {:?} is", Self::key_name(key_number), expected.status))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_without_concurrent_write_must_see_last_write() {
        let keys = KeyTracker::new(2);
        let InFlightWrite { key_number, version, previous_status: previous } =
            keys.begin_write(0).expect("the key has no write in progress");
        assert_eq!(previous, Some(KeyStatus::Absent));

        let overlapping_read = keys.begin_read(key_number);
        keys.end_write(key_number, KeyStatus::Version(version), WriteOutcome::Acknowledged);
        let expected = keys.begin_read(key_number);
        assert!(keys.end_read(key_number, &expected, KeyStatus::Version(version)).is_ok());
        assert!(keys.end_read(key_number, &expected, KeyStatus::Absent).is_err());
        assert!(keys.end_read(key_number, &expected, KeyStatus::Version(version + 1)).is_err());
        assert!(
            keys.end_read(key_number, &overlapping_read, KeyStatus::Absent).is_ok(),
            "the read may have been ordered before the overlapping write"
        );

        keys.begin_write(key_number).expect("the key has no write in progress");
        assert!(
            keys.end_read(key_number, &expected, KeyStatus::Absent).is_ok(),
            "the read may have been ordered after the new write"
        );
    }

    #[test]
    fn key_has_one_writer_and_unknown_write_allows_either_version() {
        let keys = KeyTracker::new(2);
        let start_write = |preferred_key_number| {
            keys.begin_write(preferred_key_number).map(|write| (write.key_number, write.version))
        };
        assert_eq!(start_write(1), Some((1, 1)));
        assert_eq!(start_write(1), Some((0, 1)), "the next free key is used");
        assert_eq!(start_write(1), None);
        keys.end_write(1, KeyStatus::Version(1), WriteOutcome::Unknown);
        keys.end_write(0, KeyStatus::Version(1), WriteOutcome::Rejected);
        assert_eq!(keys.uncertain_count(), 1);
        assert_eq!(keys.begin_write(1), Some(InFlightWrite { key_number: 1, version: 2, previous_status: None }));
        keys.end_write(1, KeyStatus::Version(2), WriteOutcome::Acknowledged);

        let expected = keys.begin_read(1);
        assert!(
            keys.end_read(1, &expected, KeyStatus::Version(1)).is_ok(),
            "the write with the unknown outcome may have taken effect late"
        );

        assert!(keys.end_read(1, &expected, KeyStatus::Absent).is_err(), "the key was never deleted");
        for _ in 0..UNKNOWN_WRITES_PER_KEY_MAX {
            keys.end_write(1, KeyStatus::Version(1), WriteOutcome::Unknown);
        }

        let expected = keys.begin_read(1);
        assert!(
            keys.end_read(1, &expected, KeyStatus::Absent).is_ok(),
            "after too many unknown writes, any value is accepted"
        );
    }
}
