//! The log's state and newest entries in memory, so that reads do not wait for the disk.
//!
//! Invariant: an entry leaves this memory only when it can be read from the files. Must not know files.

use crate::{
    limits::{LOG_CACHE_BYTES_MAX, LOG_CACHE_ENTRIES_MAX},
    log::payload_bytes,
    types::{Entry, LogId, Vote, position},
};
use std::{collections::VecDeque, ops::Range};

/// The state of a log after all queued writes.
#[derive(Debug, Default)]
pub(super) struct Tail {
    pub vote: Option<Vote>,
    pub committed: Option<LogId>,
    pub purged: Option<LogId>,
    pub last: Option<LogId>,
    /// Contiguous up to `last`, each with the number of the write that puts it into the files.
    newest: VecDeque<(u64, Entry)>,
    /// Memory that the newest entries take.
    bytes: usize,
    writes: u64,
    /// Whether `committed` has still to be written to the files.
    commits: bool,
}

/// Where entries are.
#[derive(Debug, PartialEq)]
pub(super) enum Found {
    Here(Vec<Entry>),
    /// The first of the entries must be read from the files, at these indexes.
    InFiles(Range<u64>),
}

impl Tail {
    /// The state of a log that was just opened: all its entries are in the files.
    pub fn found(vote: Option<Vote>, committed: Option<LogId>, purged: Option<LogId>, last: Option<LogId>) -> Self {
        Self { vote, committed, purged, last, ..Self::default() }
    }

    /// The number of the next write, and the committed log id if that write must include it.
    pub fn next_write(&mut self) -> (u64, Option<LogId>) {
        self.writes += 1;
        (self.writes, self.committed.filter(|_| std::mem::take(&mut self.commits)))
    }

    /// Records what is committed, unless the log ends before it: that is so after a checkpoint is installed, until the purge that follows.
    pub fn commit(&mut self, committed: Option<LogId>) {
        if committed > self.committed && committed <= self.last {
            self.committed = committed;
            self.commits = true;
        }
    }

    /// Adds entries that write number `write` puts into the files. All writes up to `written` are there already, so their entries may leave memory.
    pub fn append(&mut self, entries: &[Entry], write: u64, written: u64) {
        self.last = entries.last().map(|entry| entry.log_id).or(self.last);
        self.bytes += entries.iter().map(|entry| payload_bytes(&entry.payload)).sum::<usize>();
        self.newest.extend(entries.iter().map(|entry| (write, entry.clone())));
        while self.bytes > LOG_CACHE_BYTES_MAX || self.newest.len() > LOG_CACHE_ENTRIES_MAX {
            let Some((_, entry)) = self.newest.pop_front_if(|(write, _)| *write <= written) else { break };
            self.bytes -= payload_bytes(&entry.payload);
        }
    }

    /// Removes the entries after `last`.
    pub fn truncate(&mut self, last: Option<LogId>) {
        self.last = last;
        while let Some((_, entry)) = self.newest.pop_back_if(|(_, entry)| Some(entry.log_id) > last) {
            self.bytes -= payload_bytes(&entry.payload);
        }
    }

    /// Removes the entries up to `upto`, and that one.
    pub fn purge(&mut self, upto: LogId) {
        self.purged = self.purged.max(Some(upto));
        self.last = self.last.max(Some(upto));
        while let Some((_, entry)) = self.newest.pop_front_if(|(_, entry)| entry.log_id <= upto) {
            self.bytes -= payload_bytes(&entry.payload);
        }
    }

    /// Entries from `start` to before `end`: about `bytes_max` at most, but at least one if there is any.
    pub fn read(&self, start: u64, end: u64, bytes_max: usize) -> Found {
        let start = start.max(position(self.purged.as_ref()));
        let end = end.min(position(self.last.as_ref()));
        let first = self.newest.front().map_or(end, |(_, entry)| entry.log_id.index());
        if start < end.min(first) {
            return Found::InFiles(start..end.min(first));
        }
        let mut entries = Vec::new();
        let mut bytes = 0;
        let skipped = usize::try_from(start - first.min(start)).unwrap_or(usize::MAX);
        for (_, entry) in self.newest.iter().skip(skipped) {
            if entry.log_id.index() >= end || bytes >= bytes_max {
                break;
            }
            bytes += payload_bytes(&entry.payload);
            entries.push(entry.clone());
        }
        Found::Here(entries)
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
    fn an_entry_is_in_memory_until_it_is_in_the_files() {
        const BYTES: usize = 1 << 20;
        let mut tail = Tail::default();
        let most = (LOG_CACHE_BYTES_MAX / BYTES) as u64;
        for write in 1..=2 * most {
            tail.append(&entries(write - 1..write, BYTES), write, 0);
        }
        assert_eq!(tail.read(0, 1, usize::MAX), Found::Here(entries(0..1, BYTES)), "not written yet");
        tail.append(&entries(2 * most..2 * most + 1, BYTES), 2 * most + 1, 5);
        assert_eq!(tail.read(0, 9, usize::MAX), Found::InFiles(0..5));
        assert_eq!(tail.read(5, 7, usize::MAX), Found::Here(entries(5..7, BYTES)));
        tail.append(&entries(2 * most + 1..2 * most + 2, BYTES), 2 * most + 2, 2 * most);
        assert!(tail.bytes <= LOG_CACHE_BYTES_MAX, "{} bytes", tail.bytes);
    }

    #[test]
    fn what_was_truncated_or_purged_is_not_found_in_the_files_either() {
        let mut tail = Tail::default();
        tail.append(&entries(0..10, 1), 1, 0);
        tail.truncate(Some(entries(6..7, 1)[0].log_id));
        assert_eq!(tail.read(0, 99, usize::MAX), Found::Here(entries(0..7, 1)));
        tail.purge(entries(2..3, 1)[0].log_id);
        assert_eq!(tail.read(0, 99, usize::MAX), Found::Here(entries(3..7, 1)));
        tail.purge(entries(20..21, 1)[0].log_id);
        assert_eq!(tail.read(0, 99, usize::MAX), Found::Here(Vec::new()));
        assert_eq!((tail.bytes, tail.last.map(|last| last.index)), (0, Some(20)));
    }
}
