//! The disk of a simulated node, which tracks what was synced.
//!
//! A crash keeps the synced writes and some of the others, from the oldest on. A failed sync also makes only some of
//! its writes durable. As on Linux, the page cache still shows the others: they are read, and no later sync writes
//! them, until the cache is dropped or the power fails. Writes that were synced after them are lost with them.

use super::MemoryStore;
use crate::{
    machine::{Family, Mutation},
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
    databases: BTreeMap<u64, Contents>,
    last: u64,
    log: LogContents,
    counts: Counts,
}

/// Counts events of a disk.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    /// Purges of the log.
    pub purges: u64,
    /// Records of the log that a crash or a failed sync lost.
    pub lost: u64,
}

#[derive(Clone, Default)]
struct Contents {
    medium: MemoryStore,
    unsynced: Vec<Vec<Mutation>>,
}

/// One record of a Raft log.
#[derive(Debug, Clone)]
pub(super) enum Record {
    Vote(Vote),
    Append(Entry),
    /// Entries from this index on are gone.
    Truncate(u64),
    Purge(LogId),
    Commit(LogId),
}

/// The state that a log's records result in.
#[derive(Debug, Clone, Default)]
pub(super) struct LogState {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub entries: BTreeMap<u64, Entry>,
}

#[derive(Clone, Default)]
struct LogContents {
    medium: LogState,
    /// Records that are only in the page cache: their sync failed, or they were synced after such records.
    cached: Vec<Record>,
    unsynced: Vec<Record>,
    /// If set, the next sync fails, and this decides how much it loses.
    failing: Option<Rng>,
    /// A sync has failed: the log takes no more writes until it is opened again.
    failed: bool,
}

impl LogState {
    pub fn take(&mut self, record: Record) {
        match record {
            Record::Vote(vote) => self.vote = Some(vote),
            Record::Append(entry) => {
                self.entries.insert(entry.log_id.index(), entry);
            }
            Record::Truncate(from) => {
                self.entries.split_off(&from);
            }
            Record::Purge(upto) => {
                self.entries = self.entries.split_off(&(upto.index() + 1));
                self.purged = self.purged.max(Some(upto));
            }
            Record::Commit(upto) => self.committed = Some(upto),
        }
    }

    pub fn last(&self) -> Option<LogId> {
        self.entries.values().next_back().map(|entry| entry.log_id).or(self.purged)
    }
}

impl MemoryDisk {
    /// Simulates a power failure: each database and the log keep some of their unsynced writes, from the oldest on.
    pub fn crash(&self, rng: &Rng) {
        let inner = &mut *self.inner.lock();
        for contents in inner.databases.values_mut() {
            let kept = some(rng, contents.unsynced.len());
            let batches = std::mem::take(&mut contents.unsynced);
            batches.into_iter().take(kept).for_each(|batch| contents.medium.write(batch));
        }
        inner.log.failing = None;
        let kept = some(rng, inner.log.unsynced.len());
        inner.log.keep(kept);
        inner.counts.lost += std::mem::take(&mut inner.log.unsynced).len() as u64;
        inner.counts.lost += std::mem::take(&mut inner.log.cached).len() as u64;
    }

    /// Another disk with the same contents, like a snapshot of a volume.
    #[must_use]
    pub fn snapshot(&self) -> Self {
        Self { inner: Arc::new(Mutex::new(self.inner.lock().clone())) }
    }

    /// Makes lookups of a family's rows fail in the next process, and in the checkpoints that it takes.
    pub fn damage(&self, family: Family) {
        self.inner.lock().databases.values_mut().for_each(|contents| contents.medium.damaged = Some(family.index));
    }

    /// Whether `text` occurs in a durable key or log entry.
    pub fn contains(&self, text: &[u8]) -> bool {
        let inner = self.inner.lock();
        let has_text = |bytes: &[u8]| bytes.windows(text.len()).any(|window| window == text);
        let families = inner.databases.values().flat_map(|contents| contents.medium.families.values());
        let is_logged = |entry: &Entry| matches!(&entry.payload, EntryPayload::Normal(command) if has_text(&command.0));
        families.flat_map(BTreeMap::keys).any(|key| has_text(key)) || inner.log.medium.entries.values().any(is_logged)
    }

    /// The contents of the newest database, without the commands that are only in the log.
    pub fn newest_database(&self) -> Option<MemoryStore> {
        let number = *self.inner.lock().databases.keys().max()?;
        self.found(number)
    }

    /// Makes the next sync of the log fail.
    pub fn fail_sync(&self, rng: Rng) {
        self.inner.lock().log.failing = Some(rng);
    }

    /// The events so far.
    pub fn counts(&self) -> Counts {
        self.inner.lock().counts
    }

    /// Makes a database with the content `base`, and returns its number.
    pub(crate) fn begin(&self, base: MemoryStore) -> u64 {
        let mut inner = self.inner.lock();
        inner.last += 1;
        let number = inner.last;
        inner.databases.insert(number, Contents { medium: base, unsynced: Vec::new() });
        number
    }

    /// What a new process finds in a database: everything that was written, unless a crash came between.
    pub(crate) fn found(&self, number: u64) -> Option<MemoryStore> {
        let inner = self.inner.lock();
        let Contents { medium, unsynced } = inner.databases.get(&number)?;
        let mut found = medium.clone();
        unsynced.iter().cloned().for_each(|batch| found.write(batch));
        Some(found)
    }

    pub(crate) fn write(&self, number: u64, batch: Vec<Mutation>) {
        if let Some(contents) = self.inner.lock().databases.get_mut(&number) {
            contents.unsynced.push(batch);
        }
    }

    pub(crate) fn sync_database(&self, number: u64) {
        if let Some(contents) = self.inner.lock().databases.get_mut(&number) {
            let batches = std::mem::take(&mut contents.unsynced);
            batches.into_iter().for_each(|batch| contents.medium.write(batch));
        }
    }

    /// Opens the log in a new process, which a failed sync of an earlier one does not affect.
    pub(super) fn open_log(&self) {
        self.inner.lock().log.failed = false;
    }

    /// Drops the page cache of the log: reads show only what the medium has.
    pub(super) fn drop_cached_log(&self) {
        let inner = &mut *self.inner.lock();
        inner.counts.lost += std::mem::take(&mut inner.log.cached).len() as u64;
    }

    /// What a new process finds in the log.
    pub(super) fn found_log(&self) -> LogState {
        let inner = self.inner.lock();
        let mut found = inner.log.medium.clone();
        inner.log.cached.iter().chain(&inner.log.unsynced).cloned().for_each(|record| found.take(record));
        found
    }

    pub(super) fn write_log(&self, records: impl IntoIterator<Item = Record>) {
        let inner = &mut *self.inner.lock();
        if inner.log.failed {
            return;
        }
        let before = inner.log.unsynced.len();
        inner.log.unsynced.extend(records);
        let new = &inner.log.unsynced[before..];
        inner.counts.purges += new.iter().filter(|record| matches!(record, Record::Purge(_))).count() as u64;
    }

    /// The number of log records that are not synced.
    pub(super) fn unsynced_records(&self) -> usize {
        self.inner.lock().log.unsynced.len()
    }

    /// Makes the oldest `count` unsynced records of the log durable.
    ///
    /// # Errors
    /// When a failure was planned: then only some of the records become durable, and the others
    /// stay in the page cache. Every later sync fails too, until the log is opened again.
    pub(super) fn sync_log(&self, count: usize) -> io::Result<()> {
        let inner = &mut *self.inner.lock();
        let count = count.min(inner.log.unsynced.len());
        if let Some(rng) = inner.log.failing.take() {
            inner.log.keep(some(&rng, count));
            inner.log.cached.append(&mut inner.log.unsynced);
            inner.log.failed = true;
        }
        if inner.log.failed {
            return Err(io::Error::from_raw_os_error(5));
        }
        inner.log.keep(count);
        Ok(())
    }
}

impl LogContents {
    /// Syncs the oldest `count` records. They are durable only if everything before them is.
    fn keep(&mut self, count: usize) {
        let synced = self.unsynced.drain(..count);
        if self.cached.is_empty() {
            synced.for_each(|record| self.medium.take(record));
        } else {
            self.cached.extend(synced);
        }
    }
}

/// A random number from 0 to `most`.
fn some(rng: &Rng, most: usize) -> usize {
    usize::try_from(rng.below(most as u64 + 1)).unwrap_or(most)
}
