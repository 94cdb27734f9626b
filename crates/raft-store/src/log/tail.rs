//! Keeps the Raft log's state and newest entries in memory, so that reads do not wait for the disk.
//!
//! Invariant: an entry is evicted only when it can be read from the log files. This module must not access the files.

use crate::{
    limits::{LOG_CACHE_BYTES_MAX, LOG_CACHE_ENTRIES_MAX},
    log::payload_bytes,
    types::{Entry, LogId, Vote, position_after},
};
use std::{collections::VecDeque, ops::Range};

/// The state of a log after all queued writes.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    /// The newest entries, contiguous up to `last`. Each has the sequence number of the write that stores it in the
    /// files.
    newest_entries: VecDeque<(u64, Entry)>,
    /// Memory that the newest entries take.
    cached_bytes: usize,
    write_count: u64,
    /// Whether `committed` has still to be written to the files.
    is_committed_id_unwritten: bool,
}

/// The result of looking up a range of entries.
#[derive(Debug, PartialEq)]
pub(super) enum EntryLookup {
    InMemory(Vec<Entry>),
    /// The start of the range is no longer in memory. These indexes must be read from the files.
    InFiles(Range<u64>),
}

/// Whether a log that ends with `last` is too short to hold `id`. Comparing the ids would not tell, because the log may
/// end with uncommitted entries of a later term.
pub(super) fn ends_before(last: Option<LogId>, id: Option<LogId>) -> bool {
    position_after(last.as_ref()) < position_after(id.as_ref())
}

impl Tail {
    /// The state of a log that was just opened: all its entries are in the files.
    pub fn new(vote: Option<Vote>, committed: Option<LogId>, purged: Option<LogId>, last: Option<LogId>) -> Self {
        Self { vote, committed, purged, last, ..Self::default() }
    }

    /// Allocates the sequence number of the next write. Also returns the committed log id if it has not been written to
    /// the files yet.
    pub fn allocate_write_sequence(&mut self) -> (u64, Option<LogId>) {
        self.write_count += 1;
        (self.write_count, self.committed.filter(|_| std::mem::take(&mut self.is_committed_id_unwritten)))
    }

    /// Records the committed log id, unless the log ends before it. That happens between the installation of a
    /// checkpoint and the purge that follows.
    pub fn set_committed(&mut self, committed: Option<LogId>) {
        if committed > self.committed && committed <= self.last && !ends_before(self.last, committed) {
            self.committed = committed;
            self.is_committed_id_unwritten = true;
        }
    }

    /// Adds the entries of the write with `sequence_number`. All writes up to `last_written_sequence` are already in
    /// the files, so their entries may be evicted.
    pub fn append(&mut self, entries: &[Entry], sequence_number: u64, last_written_sequence: u64) {
        self.last = entries.last().map(|entry| entry.log_id).or(self.last);
        self.cached_bytes += entries.iter().map(|entry| payload_bytes(&entry.payload)).sum::<usize>();
        self.newest_entries.extend(entries.iter().map(|entry| (sequence_number, entry.clone())));
        while self.cached_bytes > LOG_CACHE_BYTES_MAX || self.newest_entries.len() > LOG_CACHE_ENTRIES_MAX {
            let Some((_, entry)) =
                self.newest_entries.pop_front_if(|(sequence_number, _)| *sequence_number <= last_written_sequence)
            else {
                break;
            };
            self.cached_bytes -= payload_bytes(&entry.payload);
        }
    }

    /// Removes the entries after `last`.
    pub fn truncate(&mut self, last: Option<LogId>) {
        self.last = last;
        while let Some((_, entry)) = self.newest_entries.pop_back_if(|(_, entry)| Some(entry.log_id) > last) {
            self.cached_bytes -= payload_bytes(&entry.payload);
        }
    }

    /// Removes the entries up to and including `up_to`.
    pub fn purge(&mut self, up_to: LogId) {
        self.purged = self.purged.max(Some(up_to));
        if ends_before(self.last, self.purged) {
            self.truncate(self.purged);
        }
        self.last = self.last.max(Some(up_to));
        while let Some((_, entry)) = self.newest_entries.pop_front_if(|(_, entry)| entry.log_id <= up_to) {
            self.cached_bytes -= payload_bytes(&entry.payload);
        }
    }

    /// Returns entries from `start` to before `end`: about `bytes_max` at most, but at least one entry if the range has
    /// any.
    pub fn read(&self, start: u64, end: u64, bytes_max: usize) -> EntryLookup {
        let start = start.max(position_after(self.purged.as_ref()));
        let end = end.min(position_after(self.last.as_ref()));
        let first_cached_index = self.newest_entries.front().map_or(end, |(_, entry)| entry.log_id.index());
        if start < end.min(first_cached_index) {
            return EntryLookup::InFiles(start..end.min(first_cached_index));
        }

        let mut entries = Vec::new();
        let mut bytes = 0;
        let skip_count = usize::try_from(start - first_cached_index.min(start)).unwrap_or(usize::MAX);
        for (_, entry) in self.newest_entries.iter().skip(skip_count) {
            if entry.log_id.index() >= end || bytes >= bytes_max {
                break;
            }
            bytes += payload_bytes(&entry.payload);
            entries.push(entry.clone());
        }

        EntryLookup::InMemory(entries)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Command;
    use openraft::{EntryPayload, entry::RaftEntry as _, impls::leader_id_adv::LeaderId};

    fn entries(indexes: Range<u64>, bytes: usize) -> Vec<Entry> {
        let id = |index| LogId::new(LeaderId { term: 1, node_id: 1 }, index);
        let payload = || EntryPayload::Normal(Command(vec![7; bytes].into()));
        indexes.map(|index| Entry::new(id(index), payload())).collect()
    }

    #[test]
    fn entry_stays_in_memory_until_it_is_written() {
        const BYTES: usize = 1 << 20;
        let mut tail = Tail::default();
        let cache_capacity = (LOG_CACHE_BYTES_MAX / BYTES) as u64;
        for sequence_number in 1..=2 * cache_capacity {
            tail.append(&entries(sequence_number - 1..sequence_number, BYTES), sequence_number, 0);
        }

        assert_eq!(
            tail.read(0, 1, usize::MAX),
            EntryLookup::InMemory(entries(0..1, BYTES)),
            "an entry that is not in the files yet stays in memory"
        );
        tail.append(&entries(2 * cache_capacity..2 * cache_capacity + 1, BYTES), 2 * cache_capacity + 1, 5);
        assert_eq!(tail.read(0, 9, usize::MAX), EntryLookup::InFiles(0..5));
        assert_eq!(tail.read(5, 7, usize::MAX), EntryLookup::InMemory(entries(5..7, BYTES)));
        tail.append(
            &entries(2 * cache_capacity + 1..2 * cache_capacity + 2, BYTES),
            2 * cache_capacity + 2,
            2 * cache_capacity,
        );

        assert!(tail.cached_bytes <= LOG_CACHE_BYTES_MAX, "{} bytes", tail.cached_bytes);
    }

    #[test]
    fn truncated_and_purged_entries_are_not_returned() {
        let mut tail = Tail::default();
        tail.append(&entries(0..10, 1), 1, 0);
        tail.truncate(Some(entries(6..7, 1)[0].log_id));
        assert_eq!(tail.read(0, 99, usize::MAX), EntryLookup::InMemory(entries(0..7, 1)));
        tail.purge(entries(2..3, 1)[0].log_id);
        assert_eq!(tail.read(0, 99, usize::MAX), EntryLookup::InMemory(entries(3..7, 1)));
        tail.purge(entries(20..21, 1)[0].log_id);
        assert_eq!(tail.read(0, 99, usize::MAX), EntryLookup::InMemory(Vec::new()));
        assert_eq!((tail.cached_bytes, tail.last.map(|last| last.index)), (0, Some(20)));
    }
}
