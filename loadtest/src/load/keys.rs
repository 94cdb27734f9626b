//! The expected state of an account's keys, against which every read is checked. Pure.
//!
//! Each key has one write at a time, so a read that overlaps no write must return exactly the last version. A write of unknown outcome may take
//! effect at any later time: from then on a read may return its version as well as the last one, and no other. The report has the number of
//! such keys.

use crate::limits::UNKNOWNS_PER_KEY_MAX;
use parking_lot::Mutex;

/// The state of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum KeyStatus {
    Absent,
    Version(u64),
}

#[derive(Debug)]
struct State {
    status: KeyStatus,
    /// Number of writes begun so far, and the version of the last one.
    begun: u64,
    writing: bool,
    /// The results of writes of unknown outcome, which may take effect at any time.
    doubts: Vec<KeyStatus>,
    /// There were more than [`UNKNOWNS_PER_KEY_MAX`] such writes: any state is accepted.
    lost: bool,
}

impl State {
    fn is_doubtful(&self) -> bool {
        self.lost || !self.doubts.is_empty()
    }
}

/// A write in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Writing {
    pub key: u32,
    pub version: u64,
    /// The state before the write, if it is known for certain.
    pub over: Option<KeyStatus>,
}

/// How a write ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ended {
    /// The write took effect and left this state.
    Took(KeyStatus),
    /// The write certainly had no effect.
    Refused,
    /// The write may take effect at any time, and then leaves this state.
    Unknown(KeyStatus),
}

/// The expected state when a read began.
#[derive(Debug, Clone, Copy)]
pub struct Reading {
    status: KeyStatus,
    begun: u64,
    settled: bool,
}

impl Reading {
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
pub struct Keys {
    states: Vec<Mutex<State>>,
}

impl Keys {
    pub fn new(count: u32) -> Self {
        let absent = || {
            let doubts = Vec::new();
            Mutex::new(State { status: KeyStatus::Absent, begun: 0, writing: false, doubts, lost: false })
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

    /// Begins a write to `wanted`, or to the next key without a write in progress. `None` if there is no such key.
    pub fn begin_write(&self, wanted: u32) -> Option<Writing> {
        (0..self.count()).find_map(|step| {
            let key = (wanted + step) % self.count();
            let mut state = self.states[key as usize].lock();
            if state.writing {
                return None;
            }
            state.writing = true;
            state.begun += 1;
            Some(Writing { key, version: state.begun, over: (!state.is_doubtful()).then_some(state.status) })
        })
    }

    pub fn end_write(&self, key: u32, ended: Ended) {
        let mut state = self.states[key as usize].lock();
        state.writing = false;
        match ended {
            Ended::Took(status) => state.status = status,
            Ended::Refused => {}
            Ended::Unknown(_) if state.doubts.len() >= UNKNOWNS_PER_KEY_MAX => state.lost = true,
            Ended::Unknown(status) => state.doubts.push(status),
        }
    }

    pub fn begin_read(&self, key: u32) -> Reading {
        let state = self.states[key as usize].lock();
        Reading { status: state.status, begun: state.begun, settled: !state.writing && !state.lost }
    }

    /// Keys with a write of unknown outcome.
    pub fn doubtful(&self) -> u64 {
        self.states.iter().filter(|state| state.lock().is_doubtful()).count() as u64
    }

    /// Whether the key may have had another state than the expected one since the read began.
    pub fn changed(&self, key: u32, reading: &Reading) -> bool {
        let state = self.states[key as usize].lock();
        !reading.settled || state.begun != reading.begun || state.is_doubtful()
    }

    fn admits(&self, key: u32, reading: &Reading, seen: KeyStatus) -> bool {
        let state = self.states[key as usize].lock();
        !reading.settled || state.begun != reading.begun || state.doubts.contains(&seen)
    }

    /// Checks the result of a read.
    ///
    /// # Errors
    /// When a correct store could not have returned it.
    pub fn end_read(&self, key: u32, reading: &Reading, seen: KeyStatus) -> Result<(), String> {
        if seen == reading.status || self.admits(key, reading, seen) {
            return Ok(());
        }
        Err(format!("{}: read {seen:?} where {:?} is", Self::name(key), reading.status))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_read_that_no_write_overlaps_must_see_the_last_write() {
        let keys = Keys::new(2);
        let Writing { key, version, over } = keys.begin_write(0).expect("free");
        assert_eq!(over, Some(KeyStatus::Absent));
        let overlapped = keys.begin_read(key);
        keys.end_write(key, Ended::Took(KeyStatus::Version(version)));
        let reading = keys.begin_read(key);
        assert!(keys.end_read(key, &reading, KeyStatus::Version(version)).is_ok());
        assert!(keys.end_read(key, &reading, KeyStatus::Absent).is_err());
        assert!(keys.end_read(key, &reading, KeyStatus::Version(version + 1)).is_err());
        assert!(keys.end_read(key, &overlapped, KeyStatus::Absent).is_ok(), "it may have come first");
        keys.begin_write(key).expect("free");
        assert!(keys.end_read(key, &reading, KeyStatus::Absent).is_ok(), "it may have come later");
    }

    #[test]
    fn a_key_has_one_writer_and_after_an_unknown_end_either_version_may_be_there_and_no_other() {
        let keys = Keys::new(2);
        let begun = |wanted| keys.begin_write(wanted).map(|writing| (writing.key, writing.version));
        assert_eq!(begun(1), Some((1, 1)));
        assert_eq!(begun(1), Some((0, 1)), "the next one");
        assert_eq!(begun(1), None);
        keys.end_write(1, Ended::Unknown(KeyStatus::Version(1)));
        keys.end_write(0, Ended::Refused);
        assert_eq!(keys.doubtful(), 1);
        assert_eq!(keys.begin_write(1), Some(Writing { key: 1, version: 2, over: None }));
        keys.end_write(1, Ended::Took(KeyStatus::Version(2)));
        let reading = keys.begin_read(1);
        assert!(keys.end_read(1, &reading, KeyStatus::Version(1)).is_ok(), "the first write may have come late");
        assert!(keys.end_read(1, &reading, KeyStatus::Absent).is_err(), "nobody deleted it");
        for _ in 0..UNKNOWNS_PER_KEY_MAX {
            keys.end_write(1, Ended::Unknown(KeyStatus::Version(1)));
        }
        let reading = keys.begin_read(1);
        assert!(keys.end_read(1, &reading, KeyStatus::Absent).is_ok(), "more is not kept");
    }
}
