//! The expected state of an account's keys, against which every read is checked. This module does no I/O.
//!
//! Each key has one write at a time, so a read that overlaps no write must return exactly the last version. A write
//! with an unknown outcome may take effect at any later time. From then on a read may return either its version or the
//! last one, and no other. The report includes the number of such keys.

use crate::limits::UNKNOWN_WRITES_PER_KEY_MAX;
use parking_lot::Mutex;

/// The state of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStatus {
    Absent,
    Version(u64),
}

#[derive(Debug)]
struct KeyState {
    status: KeyStatus,
    /// The number of writes started so far, which is also the version of the last one.
    writes_started: u64,
    is_writing: bool,
    /// The results of writes of unknown outcome, which may take effect at any time.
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
pub struct PendingWrite {
    pub key: u32,
    pub version: u64,
    /// The state before the write, if it is known for certain.
    pub previous: Option<KeyStatus>,
}

/// The outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    /// The write took effect and left this state.
    Applied(KeyStatus),
    /// The write certainly had no effect.
    Rejected,
    /// The write may take effect at any time, and then leaves this state.
    Unknown(KeyStatus),
}

/// The expected state of a key when a read started.
#[derive(Debug, Clone, Copy)]
pub struct ReadSnapshot {
    status: KeyStatus,
    writes_started: u64,
    is_stable: bool,
}

impl ReadSnapshot {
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
        let absent = || {
            let unknown_writes = Vec::new();
            Mutex::new(KeyState {
                status: KeyStatus::Absent,
                writes_started: 0,
                is_writing: false,
                unknown_writes,
                is_untracked: false,
            })
        };

        Self { states: (0..count).map(|_| absent()).collect() }
    }

    pub fn count(&self) -> u32 {
        self.states.len() as u32
    }

    /// The name of a key. It has one of 100 prefixes, for listings with a delimiter.
    pub fn name(key: u32) -> String {
        format!("{:02}/{key:08}", key % 100)
    }

    /// Starts a write to `preferred_key`, or to the next key without a write in progress. Returns `None` if there is no
    /// such key.
    pub fn begin_write(&self, preferred_key: u32) -> Option<PendingWrite> {
        (0..self.count()).find_map(|step| {
            let key = (preferred_key + step) % self.count();
            let mut state = self.states[key as usize].lock();
            if state.is_writing {
                return None;
            }

            state.is_writing = true;
            state.writes_started += 1;
            Some(PendingWrite {
                key,
                version: state.writes_started,
                previous: (!state.is_uncertain()).then_some(state.status),
            })
        })
    }

    pub fn end_write(&self, key: u32, outcome: WriteOutcome) {
        let mut state = self.states[key as usize].lock();
        state.is_writing = false;
        match outcome {
            WriteOutcome::Applied(status) => state.status = status,
            WriteOutcome::Rejected => {}
            WriteOutcome::Unknown(_) if state.unknown_writes.len() >= UNKNOWN_WRITES_PER_KEY_MAX => {
                state.is_untracked = true
            }
            WriteOutcome::Unknown(status) => state.unknown_writes.push(status),
        }
    }

    pub fn begin_read(&self, key: u32) -> ReadSnapshot {
        let state = self.states[key as usize].lock();
        ReadSnapshot {
            status: state.status,
            writes_started: state.writes_started,
            is_stable: !state.is_writing && !state.is_untracked,
        }
    }

    /// Keys with a write of unknown outcome.
    pub fn uncertain_count(&self) -> u64 {
        self.states.iter().filter(|state| state.lock().is_uncertain()).count() as u64
    }

    /// Whether the key may have had another state than the expected one since the read began.
    pub fn may_have_changed(&self, key: u32, snapshot: &ReadSnapshot) -> bool {
        let state = self.states[key as usize].lock();
        !snapshot.is_stable || state.writes_started != snapshot.writes_started || state.is_uncertain()
    }

    fn allows_other_value(&self, key: u32, snapshot: &ReadSnapshot, observed: KeyStatus) -> bool {
        let state = self.states[key as usize].lock();
        !snapshot.is_stable
            || state.writes_started != snapshot.writes_started
            || state.unknown_writes.contains(&observed)
    }

    /// Checks the result of a read.
    ///
    /// # Errors
    /// Fails if a correct store could not have returned `observed`.
    pub fn end_read(&self, key: u32, snapshot: &ReadSnapshot, observed: KeyStatus) -> Result<(), String> {
        if observed == snapshot.status || self.allows_other_value(key, snapshot, observed) {
            return Ok(());
        }
        Err(format!("{}: read {observed:?} where {:?} is", Self::name(key), snapshot.status))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn read_without_concurrent_write_must_see_last_write() {
        let keys = KeyTracker::new(2);
        let PendingWrite { key, version, previous } = keys.begin_write(0).expect("the key has no write in progress");
        assert_eq!(previous, Some(KeyStatus::Absent));

        let overlapped = keys.begin_read(key);
        keys.end_write(key, WriteOutcome::Applied(KeyStatus::Version(version)));
        let snapshot = keys.begin_read(key);
        assert!(keys.end_read(key, &snapshot, KeyStatus::Version(version)).is_ok());
        assert!(keys.end_read(key, &snapshot, KeyStatus::Absent).is_err());
        assert!(keys.end_read(key, &snapshot, KeyStatus::Version(version + 1)).is_err());
        assert!(
            keys.end_read(key, &overlapped, KeyStatus::Absent).is_ok(),
            "the read may have been ordered before the overlapping write"
        );

        keys.begin_write(key).expect("the key has no write in progress");
        assert!(
            keys.end_read(key, &snapshot, KeyStatus::Absent).is_ok(),
            "the read may have been ordered after the new write"
        );
    }

    #[test]
    fn key_has_one_writer_and_unknown_write_allows_either_version() {
        let keys = KeyTracker::new(2);
        let start_write = |preferred_key| {
            keys.begin_write(preferred_key).map(|pending_write| (pending_write.key, pending_write.version))
        };
        assert_eq!(start_write(1), Some((1, 1)));
        assert_eq!(start_write(1), Some((0, 1)), "the next free key is used");
        assert_eq!(start_write(1), None);
        keys.end_write(1, WriteOutcome::Unknown(KeyStatus::Version(1)));
        keys.end_write(0, WriteOutcome::Rejected);
        assert_eq!(keys.uncertain_count(), 1);
        assert_eq!(keys.begin_write(1), Some(PendingWrite { key: 1, version: 2, previous: None }));
        keys.end_write(1, WriteOutcome::Applied(KeyStatus::Version(2)));

        let snapshot = keys.begin_read(1);
        assert!(
            keys.end_read(1, &snapshot, KeyStatus::Version(1)).is_ok(),
            "the write with the unknown outcome may have taken effect late"
        );

        assert!(keys.end_read(1, &snapshot, KeyStatus::Absent).is_err(), "the key was never deleted");
        for _ in 0..UNKNOWN_WRITES_PER_KEY_MAX {
            keys.end_write(1, WriteOutcome::Unknown(KeyStatus::Version(1)));
        }

        let snapshot = keys.begin_read(1);
        assert!(
            keys.end_read(1, &snapshot, KeyStatus::Absent).is_ok(),
            "after too many unknown writes, any value is accepted"
        );
    }
}
