//! The disk of a simulated node, which tracks what was synced.
//!
//! A crash keeps the synced writes and a prefix of the unsynced ones. A failed sync also makes only a prefix of its
//! writes durable. As on Linux, the remaining writes stay readable from the page cache until it is dropped or the power
//! fails, but no later sync makes them durable. When they are lost, all later writes are lost too, even if those were
//! synced.

use super::MemoryStore;
use crate::{
    machine::{Mutation, StateColumnFamily},
    trusted_time::SavedTime,
    types::{Entry, LogId, Vote},
};
use bulkhead_service::env::Rng;
use openraft::EntryPayload;
use parking_lot::Mutex;
use std::{collections::BTreeMap, io, sync::Arc};

/// The disk of a simulated node. It outlives the node's processes. Cheap to clone; clones are the same disk.
#[derive(Clone, Default)]
pub struct MemoryDisk {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Clone, Default)]
struct Inner {
    databases: BTreeMap<u64, DatabaseContents>,
    last_database_number: u64,
    log: LogContents,
    trusted_time: Option<SavedTime>,
    disk_counters: DiskCounters,
}

/// Counters of events on a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskCounters {
    /// Purges of the log.
    pub purges: u64,
    /// Records of the log that a crash or a failed sync lost.
    pub lost_records: u64,
}

#[derive(Clone, Default)]
struct DatabaseContents {
    durable: MemoryStore,
    unsynced: Vec<Vec<Mutation>>,
}

/// One record of a Raft log.
#[derive(Debug, Clone)]
pub(super) enum LogRecord {
    Vote(Vote),
    Append(Entry),
    /// Removes the entries from this index on.
    Truncate(u64),
    Purge(LogId),
    Commit(LogId),
}

/// The state that results from applying a log's records in order.
#[derive(Debug, Clone, Default)]
pub(super) struct LogState {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub entries: BTreeMap<u64, Entry>,
}

#[derive(Clone, Default)]
struct LogContents {
    durable: LogState,
    /// Records that are only in the page cache: their sync failed, or they were synced after such records.
    page_cache_only: Vec<LogRecord>,
    unsynced: Vec<LogRecord>,
    /// If set, the next sync fails, and this random number generator decides how many records are lost.
    next_sync_failure: Option<Rng>,
    /// Whether a sync has failed. The log then accepts no writes until it is opened again.
    has_failed: bool,
}

impl LogState {
    pub fn apply(&mut self, record: LogRecord) {
        match record {
            LogRecord::Vote(vote) => self.vote = Some(vote),
            LogRecord::Append(entry) => {
                self.entries.insert(entry.log_id.index(), entry);
            }
            LogRecord::Truncate(from) => {
                self.entries.split_off(&from);
            }
            LogRecord::Purge(up_to) => {
                self.entries = self.entries.split_off(&(up_to.index() + 1));
                self.purged = self.purged.max(Some(up_to));
            }
            LogRecord::Commit(up_to) => self.committed = Some(up_to),
        }
    }

    pub fn last_log_id(&self) -> Option<LogId> {
        self.entries.values().next_back().map(|entry| entry.log_id).or(self.purged)
    }
}

impl MemoryDisk {
    /// Simulates a power failure: each database and the log keep a random prefix of their unsynced writes.
    pub fn crash(&self, rng: &Rng) {
        let inner = &mut *self.inner.lock();
        for contents in inner.databases.values_mut() {
            let surviving_count = random_up_to(rng, contents.unsynced.len());
            let batches = std::mem::take(&mut contents.unsynced);
            batches.into_iter().take(surviving_count).for_each(|batch| contents.durable.write(batch));
        }

        inner.log.next_sync_failure = None;
        let surviving_count = random_up_to(rng, inner.log.unsynced.len());
        inner.log.sync_oldest(surviving_count);
        inner.disk_counters.lost_records += std::mem::take(&mut inner.log.unsynced).len() as u64;
        inner.disk_counters.lost_records += std::mem::take(&mut inner.log.page_cache_only).len() as u64;
    }

    pub(crate) fn trusted_time(&self) -> Option<SavedTime> {
        self.inner.lock().trusted_time
    }

    pub(crate) fn set_trusted_time(&self, saved: SavedTime) {
        self.inner.lock().trusted_time = Some(saved);
    }

    /// Returns an independent copy of this disk, like a snapshot of a volume.
    #[must_use]
    pub fn deep_clone(&self) -> Self {
        Self { inner: Arc::new(Mutex::new(self.inner.lock().clone())) }
    }

    /// Simulates corruption of a column family. Reads of its rows fail after the next restart, and checkpoints taken
    /// after that restart are corrupt too.
    pub fn corrupt_family(&self, family: StateColumnFamily) {
        self.inner
            .lock()
            .databases
            .values_mut()
            .for_each(|contents| contents.durable.damaged_family = Some(family.index));
    }

    /// Like [`Self::corrupt_family`], for one row. A cursor cannot pass it either.
    pub fn corrupt_row(&self, family: StateColumnFamily, key: &[u8]) {
        for contents in self.inner.lock().databases.values_mut() {
            contents.durable.damaged_row = Some((family.index, key.to_vec()));
        }
    }

    /// Returns whether `needle` occurs in a durable key or log entry.
    pub fn contains_bytes(&self, needle: &[u8]) -> bool {
        let inner = self.inner.lock();
        let contains_needle = |bytes: &[u8]| bytes.windows(needle.len()).any(|window| window == needle);
        let families = inner.databases.values().flat_map(|contents| contents.durable.families.values());
        let command_contains_needle =
            |entry: &Entry| matches!(&entry.payload, EntryPayload::Normal(command) if contains_needle(&command.0));
        families.flat_map(BTreeMap::keys).any(|key| contains_needle(key))
            || inner.log.durable.entries.values().any(command_contains_needle)
    }

    /// The contents of the newest database, without the commands that are only in the log.
    pub fn newest_database(&self) -> Option<MemoryStore> {
        let number = *self.inner.lock().databases.keys().max()?;
        self.read_database(number)
    }

    /// Makes the next sync of the log fail.
    pub fn fail_next_sync(&self, rng: Rng) {
        self.inner.lock().log.next_sync_failure = Some(rng);
    }

    /// Returns the event counters.
    pub fn counters(&self) -> DiskCounters {
        self.inner.lock().disk_counters
    }

    /// Creates a database, and returns the number that identifies it on this disk.
    pub(crate) fn create_database(&self, initial_contents: MemoryStore) -> u64 {
        let mut inner = self.inner.lock();
        inner.last_database_number += 1;
        let number = inner.last_database_number;
        inner.databases.insert(number, DatabaseContents { durable: initial_contents, unsynced: Vec::new() });
        number
    }

    /// Returns the contents of a database as a new process reads them: everything that was written, except for writes
    /// lost in a crash.
    pub(crate) fn read_database(&self, number: u64) -> Option<MemoryStore> {
        let inner = self.inner.lock();
        let DatabaseContents { durable, unsynced } = inner.databases.get(&number)?;
        let mut contents = durable.clone();
        unsynced.iter().cloned().for_each(|batch| contents.write(batch));
        Some(contents)
    }

    pub(crate) fn write_database(&self, number: u64, batch: Vec<Mutation>) {
        if let Some(contents) = self.inner.lock().databases.get_mut(&number) {
            contents.unsynced.push(batch);
        }
    }

    pub(crate) fn sync_database(&self, number: u64) {
        if let Some(contents) = self.inner.lock().databases.get_mut(&number) {
            let batches = std::mem::take(&mut contents.unsynced);
            batches.into_iter().for_each(|batch| contents.durable.write(batch));
        }
    }

    /// Clears the error state of a failed sync, as reopening the log in a new process does.
    pub(super) fn clear_log_failure(&self) {
        self.inner.lock().log.has_failed = false;
    }

    /// Drops the page cache of the log, so that reads return only durable records.
    pub(super) fn drop_log_page_cache(&self) {
        let inner = &mut *self.inner.lock();
        inner.disk_counters.lost_records += std::mem::take(&mut inner.log.page_cache_only).len() as u64;
    }

    /// Returns the log as a new process reads it.
    pub(super) fn read_log(&self) -> LogState {
        let inner = self.inner.lock();
        let mut state = inner.log.durable.clone();
        inner.log.page_cache_only.iter().chain(&inner.log.unsynced).cloned().for_each(|record| state.apply(record));
        state
    }

    pub(super) fn write_log(&self, records: impl IntoIterator<Item = LogRecord>) {
        let inner = &mut *self.inner.lock();
        if inner.log.has_failed {
            return;
        }

        let previous_len = inner.log.unsynced.len();
        inner.log.unsynced.extend(records);
        let new_records = &inner.log.unsynced[previous_len..];
        inner.disk_counters.purges +=
            new_records.iter().filter(|record| matches!(record, LogRecord::Purge(_))).count() as u64;
    }

    /// The number of log records that are not synced.
    pub(super) fn unsynced_record_count(&self) -> usize {
        self.inner.lock().log.unsynced.len()
    }

    /// Makes the oldest `count` unsynced records of the log durable.
    ///
    /// # Errors
    /// Fails if a failure was injected. Then only some of the records become durable, and the others stay in the page
    /// cache. Every later sync fails too, until the log is opened again.
    pub(super) fn sync_log(&self, count: usize) -> io::Result<()> {
        let inner = &mut *self.inner.lock();
        let count = count.min(inner.log.unsynced.len());
        if let Some(rng) = inner.log.next_sync_failure.take() {
            inner.log.sync_oldest(random_up_to(&rng, count));
            inner.log.page_cache_only.append(&mut inner.log.unsynced);
            inner.log.has_failed = true;
        }

        if inner.log.has_failed {
            return Err(io::Error::from_raw_os_error(5));
        }

        inner.log.sync_oldest(count);
        Ok(())
    }
}

impl LogContents {
    /// Syncs the oldest `count` unsynced records. They become durable only if all earlier records are durable;
    /// otherwise they stay in the page cache.
    fn sync_oldest(&mut self, count: usize) {
        let synced = self.unsynced.drain(..count);
        if self.page_cache_only.is_empty() {
            synced.for_each(|record| self.durable.apply(record));
        } else {
            self.page_cache_only.extend(synced);
        }
    }
}

/// Returns a random number from 0 to `max`, inclusive.
fn random_up_to(rng: &Rng, max: usize) -> usize {
    usize::try_from(rng.below(max as u64 + 1)).unwrap_or(max)
}
