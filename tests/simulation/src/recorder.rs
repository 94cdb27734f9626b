//! Records the operations of the simulated clients with their results, and checks the history for consistency. A
//! content id is the unique number of the content that one write stored.

use crate::{version_ledger::VersionLedger, versions};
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
    operations_by_key: BTreeMap<String, Vec<Operation>>,
    /// The content for each content id.
    contents: BTreeMap<u64, Bytes>,
    content_ids_by_etag: BTreeMap<([u8; 16], Option<u32>), u64>,
    /// The acknowledged writes of each key, with their logical start and end times.
    acknowledged_writes: BTreeMap<String, Vec<AcknowledgedWrite>>,
    /// The `Last-Modified` that readers got for each content id, in seconds.
    last_modified: BTreeMap<u64, i64>,
    version_ledger: VersionLedger,
    violations: Vec<String>,
    counts: OperationCounts,
}

#[derive(Debug, Clone, Copy)]
struct AcknowledgedWrite {
    started_at: u64,
    ended_at: u64,
    content_id: u64,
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

    /// Registers new content and returns its id. `make_content` gets the id, with which the content must begin.
    pub fn register_content(&self, make_content: impl FnOnce(u64) -> (Bytes, Etag)) -> u64 {
        let mut state = self.0.lock();
        let content_id = state.contents.len() as u64 + 1;
        let (content, etag) = make_content(content_id);
        state.contents.insert(content_id, content);
        state.content_ids_by_etag.insert((etag.md5, etag.part_count), content_id);
        content_id
    }

    /// Returns the content with this id.
    pub fn content_of(&self, content_id: u64) -> Bytes {
        self.0.lock().contents[&content_id].clone()
    }

    /// Returns the id of the content that equals this body.
    pub fn content_id_of_body(&self, body: &[u8]) -> Option<u64> {
        let content_id = u64::from_be_bytes(*body.first_chunk()?);
        self.0.lock().contents.get(&content_id).filter(|content| *content == body).map(|_| content_id)
    }

    /// Returns the id of the content that has this ETag.
    pub fn content_id_of_etag(&self, etag: Etag) -> Option<u64> {
        self.0.lock().content_ids_by_etag.get(&(etag.md5, etag.part_count)).copied()
    }

    /// Returns the ETag of the content with this id.
    pub fn etag_of(&self, content_id: u64) -> Option<Etag> {
        let state = self.0.lock();
        let entry = state.content_ids_by_etag.iter().find(|(_, entry_content_id)| **entry_content_id == content_id);
        entry.map(|((md5, part_count), _)| Etag { md5: *md5, part_count: *part_count })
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
        state.operations_by_key.entry(key.to_owned()).or_default().push(operation);
    }

    /// Records that a write of `content_id`, which started at `started_at`, has just been acknowledged.
    pub fn record_acknowledged_write(&self, key: &str, started_at: u64, content_id: u64) {
        let ended_at = self.next_logical_time();
        self.0.lock().acknowledged_writes.entry(key.to_owned()).or_default().push(AcknowledgedWrite {
            started_at,
            ended_at,
            content_id,
        });
    }

    /// Records the `Last-Modified` that a reader got. It must be the same for every reader.
    pub fn record_last_modified(&self, content_id: u64, modified: Option<i64>) {
        let Some(modified) = modified else {
            return self.record_violation(format!("version {content_id} was read without a date"));
        };
        let previous = self.0.lock().last_modified.insert(content_id, modified);
        if previous.is_some_and(|previous| previous != modified) {
            self.record_violation(format!("version {content_id} was written at {previous:?} and at {modified}"));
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
            } else if !OBJECT_KEYS.iter().chain(&versions::VERSION_TEST_KEYS).any(|valid_key| valid_key == key) {
                self.record_violation(format!("a listing shows {key}, which nobody ever wrote"));
            } else if self.content_id_of_etag(*etag).is_none() {
                self.record_violation(format!("a listing shows {key} with {etag:?}, which nobody ever wrote"));
            }
        }

        for key in OBJECT_KEYS.into_iter().filter(|key| is_in_page(key)) {
            let listed_content_id = listed_objects.get(key).and_then(|etag| self.content_id_of_etag(*etag));
            self.0.lock().operations_by_key.entry(key.to_owned()).or_default().push(Operation {
                started_at,
                finished_at: ended_at,
                action: Action::Read(listed_content_id),
            });
        }
    }

    /// Counts an operation that was not executed.
    pub fn record_not_executed(&self) {
        self.0.lock().counts.not_executed += 1;
    }

    /// Updates the operation counts.
    pub fn update_counts(&self, update: impl FnOnce(&mut OperationCounts)) {
        update(&mut self.0.lock().counts);
    }

    /// Locks the model of the object versions. The guard must be dropped before any other call to the recorder.
    pub fn version_ledger(&self) -> MappedMutexGuard<'_, VersionLedger> {
        MutexGuard::map(self.0.lock(), |state| &mut state.version_ledger)
    }

    /// Records a failed check as a violation.
    pub fn record_if_violation(&self, result: Result<(), String>) {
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
        violations.extend(state.version_ledger.find_order_violations());
        for (key, history) in &state.operations_by_key {
            if let Err(reason) = history::check(history) {
                violations.push(format!("{key}: {reason}"));
            }
        }

        let modified_of = |write: &AcknowledgedWrite| state.last_modified.get(&write.content_id);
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

/// Generates `len` bytes (at least 8) that begin with `content_id` and are unique to it.
pub fn generate_content(content_id: u64, len: usize) -> Bytes {
    let mut bytes = Vec::with_capacity(len + 8);
    bytes.extend(content_id.to_be_bytes());
    let mut state = content_id;
    while bytes.len() < len {
        state = crate::entropy::splitmix64(state.wrapping_add(0x9e37_79b9_7f4a_7c15));
        bytes.extend(state.to_le_bytes());
    }

    bytes.truncate(len.max(8));
    bytes.into()
}

/// The ETag of an object that was stored with a single PUT.
pub fn single_part_etag(bytes: &[u8]) -> Etag {
    Etag { md5: md5::Md5::digest(bytes).into(), part_count: None }
}

/// The ETag of an object completed from these parts.
pub fn etag_of_parts(parts: &[Bytes]) -> Etag {
    let digests: Vec<u8> = parts.iter().flat_map(|part| single_part_etag(part).md5).collect();
    Etag { part_count: u32::try_from(parts.len()).ok(), ..single_part_etag(&digests) }
}
