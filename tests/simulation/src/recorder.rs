//! Records the operations of the simulated clients with their results, and checks the history for consistency.
//!
//! Here a "version" is the unique number of the content that one write stored, and not an S3 version id.

use crate::{ledger::Ledger, versions};
use bulkhead_cell_index::record::Etag;
use bulkhead_loadtest::oracle::{Action, Operation, history};
use bytes::Bytes;
use md5::Digest as _;
use parking_lot::{MappedMutexGuard, Mutex, MutexGuard};
use std::collections::BTreeMap;

/// The object keys of a run. There are few, so that clients contend for them.
pub const OBJECT_KEYS: [&str; 8] = ["a", "a/1", "a/2", "b", "b/x/1", "b/x/2", "c", "z"];

/// The history of a run, shared by all clients.
#[derive(Default)]
pub struct HistoryRecorder(Mutex<RecorderState>);

#[derive(Default)]
struct RecorderState {
    logical_time: u64,
    histories: BTreeMap<String, Vec<Operation>>,
    /// The content of each version.
    contents: BTreeMap<u64, Bytes>,
    versions_by_etag: BTreeMap<([u8; 16], Option<u32>), u64>,
    /// The acknowledged writes of each key, with their logical start and end times.
    acknowledged_writes: BTreeMap<String, Vec<AcknowledgedWrite>>,
    /// The `Last-Modified` that readers got for each version, in seconds.
    last_modified: BTreeMap<u64, i64>,
    ledger: Ledger,
    violations: Vec<String>,
    counts: OperationCounts,
}

#[derive(Debug, Clone, Copy)]
struct AcknowledgedWrite {
    started_at: u64,
    ended_at: u64,
    version: u64,
}

/// Counts operations by kind and outcome.
#[derive(Debug, Clone, Copy, Default)]
pub struct OperationCounts {
    pub reads: u64,
    pub writes: u64,
    pub rejected: u64,
    pub unknown: u64,
    pub not_executed: u64,
    pub lists: u64,
    pub copies: u64,
    pub versions_read: u64,
    pub versions_deleted: u64,
    pub deletions_blocked_by_lock: u64,
    pub version_pages: u64,
}

impl HistoryRecorder {
    /// Advances the logical clock that orders the clients' operations, and returns its new value.
    pub fn next_logical_time(&self) -> u64 {
        let mut state = self.0.lock();
        state.logical_time += 1;
        state.logical_time
    }

    /// Registers new content and returns its version. `make_content` gets the version, with which the content must
    /// begin.
    pub fn register_content(&self, make_content: impl FnOnce(u64) -> (Bytes, Etag)) -> u64 {
        let mut state = self.0.lock();
        let version = state.contents.len() as u64 + 1;
        let (content, etag) = make_content(version);
        state.contents.insert(version, content);
        state.versions_by_etag.insert((etag.md5, etag.parts), version);
        version
    }

    /// The content of a version.
    pub fn content_of(&self, version: u64) -> Bytes {
        self.0.lock().contents[&version].clone()
    }

    /// The version whose content is exactly this body.
    pub fn version_of_body(&self, body: &[u8]) -> Option<u64> {
        let version = u64::from_be_bytes(*body.first_chunk()?);
        self.0.lock().contents.get(&version).filter(|content| *content == body).map(|_| version)
    }

    /// The version that has this ETag.
    pub fn version_of_etag(&self, etag: Etag) -> Option<u64> {
        self.0.lock().versions_by_etag.get(&(etag.md5, etag.parts)).copied()
    }

    /// The ETag of a version.
    pub fn etag_of(&self, version: u64) -> Option<Etag> {
        let state = self.0.lock();
        let entry = state.versions_by_etag.iter().find(|(_, entry_version)| **entry_version == version);
        entry.map(|((md5, parts), _)| Etag { md5: *md5, parts: *parts })
    }

    /// Records an operation.
    pub fn record_operation(&self, key: &str, operation: Operation) {
        let mut state = self.0.lock();
        match operation {
            Operation { action: Action::Read(_), .. } => state.counts.reads += 1,
            Operation { action: Action::Rejected(_), .. } => state.counts.rejected += 1,
            Operation { action: Action::Wrote(..), finished_at: Some(_), .. } => state.counts.writes += 1,
            Operation { action: Action::Wrote(..), finished_at: None, .. } => state.counts.unknown += 1,
        }
        state.histories.entry(key.to_owned()).or_default().push(operation);
    }

    /// Records that a write of `version`, which started at `started_at`, has just been acknowledged.
    pub fn record_acknowledged_write(&self, key: &str, started_at: u64, version: u64) {
        let ended_at = self.next_logical_time();
        self.0.lock().acknowledged_writes.entry(key.to_owned()).or_default().push(AcknowledgedWrite {
            started_at,
            ended_at,
            version,
        });
    }

    /// Records the `Last-Modified` that a reader got. It must be the same for every reader.
    pub fn record_last_modified(&self, version: u64, modified: Option<i64>) {
        let Some(modified) = modified else {
            return self.record_violation(format!("version {version} was read without a date"));
        };
        let previous = self.0.lock().last_modified.insert(version, modified);
        if previous.is_some_and(|previous| previous != modified) {
            self.record_violation(format!("version {version} was written at {previous:?} and at {modified}"));
        }
    }

    /// Records a page of a listing that was requested at `started_at`. The page counts as a read of every key within
    /// `bounds`, whose start is exclusive and whose end is inclusive.
    pub fn record_list_page(
        &self,
        started_at: u64,
        bounds: (Option<&str>, Option<&str>),
        listed_objects: &BTreeMap<String, Etag>,
    ) {
        let (after, last) = bounds;
        let is_in_page = |key: &str| after.is_none_or(|after| key > after) && last.is_none_or(|last| key <= last);
        let ended_at = Some(self.next_logical_time());
        self.0.lock().counts.lists += 1;
        for (key, etag) in listed_objects {
            if !is_in_page(key) {
                self.record_violation(format!("a page of a listing from {after:?} to {last:?} shows {key}"));
            } else if !OBJECT_KEYS.iter().chain(&versions::KEYS).any(|valid_key| valid_key == key) {
                self.record_violation(format!("a listing shows {key}, which nobody ever wrote"));
            } else if self.version_of_etag(*etag).is_none() {
                self.record_violation(format!("a listing shows {key} with {etag:?}, which nobody ever wrote"));
            }
        }

        for key in OBJECT_KEYS.into_iter().filter(|key| is_in_page(key)) {
            let listed_version = listed_objects.get(key).and_then(|etag| self.version_of_etag(*etag));
            self.0.lock().histories.entry(key.to_owned()).or_default().push(Operation {
                started_at,
                finished_at: ended_at,
                action: Action::Read(listed_version),
            });
        }
    }

    /// Counts an operation that was not executed.
    pub fn record_not_executed(&self) {
        self.0.lock().counts.not_executed += 1;
    }

    /// Adds to the counts.
    pub fn update_counts(&self, update: impl FnOnce(&mut OperationCounts)) {
        update(&mut self.0.lock().counts);
    }

    /// Locks the ledger of object versions. The guard must be dropped before any other call to the recorder.
    pub fn ledger(&self) -> MappedMutexGuard<'_, Ledger> {
        MutexGuard::map(self.0.lock(), |state| &mut state.ledger)
    }

    /// Records a failed check as a violation.
    pub fn record_check(&self, result: Result<(), String>) {
        if let Err(message) = result {
            self.record_violation(message);
        }
    }

    /// Records behaviour that no correct cell shows.
    pub fn record_violation(&self, message: String) {
        self.0.lock().violations.push(message);
    }

    pub fn counts(&self) -> OperationCounts {
        self.0.lock().counts
    }

    /// Checks the recorded history and returns all violations.
    pub fn find_violations(&self) -> Vec<String> {
        let state = self.0.lock();
        let mut violations = state.violations.clone();
        violations.extend(state.ledger.find_order_violations());
        for (key, history) in &state.histories {
            if let Err(reason) = history::check(history) {
                violations.push(format!("{key}: {reason}"));
            }
        }

        let modified_of = |write: &AcknowledgedWrite| state.last_modified.get(&write.version);
        for (key, acknowledged_writes) in &state.acknowledged_writes {
            let dated_writes: Vec<_> =
                acknowledged_writes.iter().filter_map(|write| Some((write, modified_of(write)?))).collect();
            let is_out_of_order = |(earlier_write, earlier_modified): &&(&AcknowledgedWrite, &i64)| {
                dated_writes.iter().any(|(later_write, later_modified)| {
                    earlier_write.ended_at < later_write.started_at && earlier_modified > later_modified
                })
            };

            if let Some((earlier_write, earlier_modified)) = dated_writes.iter().find(is_out_of_order) {
                violations.push(format!(
                    "{key}: a write after {earlier_write:?}, of {earlier_modified}, was given an earlier time"
                ));
            }
        }

        violations
    }
}

/// Generates `len` bytes (at least 8) that begin with the version number and are unique to that version.
pub fn generate_content(version: u64, len: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(len + 8);
    bytes.extend(version.to_be_bytes());
    let mut state = version;
    while bytes.len() < len {
        state = crate::entropy::splitmix64(state.wrapping_add(0x9e37_79b9_7f4a_7c15));
        bytes.extend(state.to_le_bytes());
    }

    bytes.truncate(len.max(8));
    bytes.into()
}

/// The ETag of an object that was stored with a single PUT.
pub fn single_part_etag(bytes: &[u8]) -> Etag {
    Etag { md5: md5::Md5::digest(bytes).into(), parts: None }
}

/// The ETag of an object completed from these parts.
pub fn etag_of_parts(parts: &[Bytes]) -> Etag {
    let digests: Vec<u8> = parts.iter().flat_map(|part| single_part_etag(part).md5).collect();
    Etag { parts: u32::try_from(parts.len()).ok(), ..single_part_etag(&digests) }
}
