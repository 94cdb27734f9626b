//! A model-based test of the Raft log under power failures. A power failure keeps an arbitrary prefix of the unsynced
//! bytes, and loses the rest.

use super::*;
use crate::{store::files, types::Command};
use openraft::{EntryPayload, impls::leader_id_adv::LeaderId, storage::RaftLogStorageExt};
use proptest::prelude::*;
use std::{
    collections::{BTreeMap, VecDeque},
    fs,
};
use tempfile::TempDir;

/// The log file size. It is small, so that writes often span two files.
const FILE_BYTES: usize = 4 << 10;
/// The number of bytes that a disk writes atomically.
const SECTOR_BYTES: u64 = 512;

#[derive(Debug, Clone)]
enum Step {
    Append {
        entry_count: u64,
        entry_bytes: usize,
        wait_for_sync: bool,
    },
    Truncate {
        count: u64,
    },
    Purge {
        entry_offset: u64,
    },
    /// The purge that follows the installation of a checkpoint. The checkpoint covers more entries than the log has,
    /// but is from an earlier term than the last of them.
    PurgeBeyondEnd,
    Vote,
    Commit,
    /// A power failure. `kept_256ths` is the fraction of the unsynced bytes that remain, in 256ths. With `zero_fill`
    /// the files keep their length, and the lost part reads as zeros.
    PowerFailure {
        kept_256ths: u64,
        zero_fill: bool,
    },
    KillProcess,
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (1..6_u64, 0..1500_usize, any::<bool>()).prop_map(|(entries, bytes, wait_for_sync)| Step::Append { entry_count: entries, entry_bytes: bytes, wait_for_sync }),
        1 => (0..4_u64).prop_map(|count| Step::Truncate { count }),
        1 => (0..6_u64).prop_map(|offset| Step::Purge { entry_offset: offset }),
        1 => Just(Step::PurgeBeyondEnd),
        1 => Just(Step::Vote),
        1 => Just(Step::Commit),
        3 => (0..=256_u64, any::<bool>()).prop_map(|(kept_256ths, zero_fill)| Step::PowerFailure { kept_256ths, zero_fill }),
        1 => Just(Step::KillProcess),
    ]
}

/// The contents of a log.
#[derive(Debug, Clone, Default, PartialEq)]
struct LogContents {
    vote: Option<Vote>,
    purged: Option<LogId>,
    entries: VecDeque<Entry>,
}

impl LogContents {
    fn last(&self) -> Option<LogId> {
        self.entries.back().map(|entry| entry.log_id).or(self.purged)
    }
}

/// The log under test, and the contents that it may validly have after a power failure. The first element of
/// `possible_contents` is the one that was last synced.
struct Harness {
    dir: TempDir,
    log: Option<LogStore>,
    possible_contents: Vec<LogContents>,
    /// Lengths of the files when the last sync was acknowledged.
    synced_lengths: BTreeMap<String, u64>,
    /// The files that existed before the last purge.
    files_before_purge: Vec<String>,
    /// The index of the last entry that was committed.
    committed: Option<u64>,
    term: u64,
}

impl Harness {
    async fn new() -> Self {
        let dir = TempDir::new().expect("a directory");
        let mut harness = Self {
            dir,
            log: None,
            possible_contents: vec![LogContents::default()],
            synced_lengths: BTreeMap::new(),
            files_before_purge: Vec::new(),
            committed: None,
            term: 1,
        };

        harness.open().await;
        harness
    }

    async fn open(&mut self) {
        let result = LogStore::open(self.dir.path(), FILE_BYTES, Box::new(|_| Ok(()))).await;
        self.log = Some(result.expect("the log opens"));
        self.files_before_purge.clear();
        self.mark_synced();
    }

    fn log(&mut self) -> &mut LogStore {
        self.log.as_mut().expect("it is open")
    }

    fn current_contents(&self) -> LogContents {
        self.possible_contents.last().cloned().expect("never empty")
    }

    /// Records that everything written so far is synced.
    fn mark_synced(&mut self) {
        self.possible_contents = vec![self.current_contents()];
        self.synced_lengths = self.file_lengths();
    }

    fn file_lengths(&self) -> BTreeMap<String, u64> {
        let paths = files::list_dir(self.dir.path()).expect("listable");
        let wal_files = paths.into_iter().filter(|path| path.extension().is_some_and(|extension| extension == "wal"));
        wal_files
            .filter_map(|path| {
                let name = path.file_name().expect("a name").to_string_lossy().into_owned();
                match path.metadata() {
                    // The log deletes purged files in the background.
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => None,
                    metadata => Some((name, metadata.expect("a length").len())),
                }
            })
            .collect()
    }

    async fn append(&mut self, count: u64, bytes: usize, wait_for_sync: bool) {
        let mut contents = self.current_contents();
        let first = contents.last().map_or(0, |id| id.index() + 1);
        let id = |index| LogId::new(LeaderId { term: self.term, node_id: 1 }, index);
        let payload = |index| EntryPayload::Normal(Command(vec![index as u8; bytes].into()));
        let entries: Vec<_> = (first..first + count).map(|index| Entry::new(id(index), payload(index))).collect();
        for entry in &entries {
            contents.entries.push_back(entry.clone());
            self.possible_contents.push(contents.clone());
        }

        if wait_for_sync {
            self.log().blocking_append(entries).await.expect("appended");
            self.mark_synced();
        } else {
            self.log().append(entries, IOFlushed::noop()).await.expect("appended");
        }
    }

    /// Saves a new vote, which also syncs everything written before.
    async fn vote(&mut self) -> Vote {
        self.term += 1;
        let vote = Vote::new(self.term, 1);
        let mut contents = self.current_contents();
        contents.vote = Some(vote);
        self.possible_contents.push(contents);
        self.log().save_vote(&vote).await.expect("saved");
        self.mark_synced();
        vote
    }

    async fn apply_step(&mut self, step: &Step) {
        let mut contents = self.current_contents();
        match *step {
            Step::Truncate { count } => {
                let Some(last) = contents.last().filter(|_| contents.entries.len() as u64 > count) else { return };
                // Committed entries are never truncated.
                if self.committed.is_some_and(|committed| last.index() < committed + count) {
                    return;
                }
                while contents.last().is_some_and(|id| id.index() > last.index() - count) {
                    contents.entries.pop_back();
                }

                self.term += 1;
                let new_last = contents.last();
                self.log().truncate_after(new_last).await.expect("truncated");
            }
            Step::Purge { entry_offset: offset } => {
                let index = usize::try_from(offset).expect("the offset fits in usize");
                let Some(up_to) = contents.entries.get(index).map(|entry| entry.log_id) else { return };
                // In production only applied entries are purged, and those are already synced. Save a vote to force a
                // sync here too.
                contents.vote = Some(self.vote().await);
                self.files_before_purge = self.file_lengths().into_keys().collect();
                contents.entries.drain(..=index);
                contents.purged = Some(up_to);
                self.log().purge(up_to).await.expect("purged");
            }
            Step::PurgeBeyondEnd => {
                let Some(last) = contents.last() else { return };
                let up_to = LogId::new(LeaderId { term: last.leader_id.term - 1, node_id: 1 }, last.index() + 3);
                let ids = contents.entries.iter().map(|entry| entry.log_id);
                let last_committed = ids.rev().find(|id| Some(id.index()) <= self.committed).or(contents.purged);
                // A checkpoint includes every committed entry.
                if last_committed.is_none_or(|committed| committed > up_to) {
                    return;
                }

                contents.vote = Some(self.vote().await);
                self.files_before_purge = self.file_lengths().into_keys().collect();
                contents.entries.clear();
                contents.purged = Some(up_to);
                self.log().purge(up_to).await.expect("purged");
            }
            Step::Vote => {
                self.vote().await;
                return;
            }
            Step::Commit => {
                let last = contents.last();
                self.committed = self.committed.max(last.map(|id| id.index()));
                return self.log().save_committed(last).await.expect("saved");
            }
            Step::Append { .. } | Step::PowerFailure { .. } | Step::KillProcess => return,
        }

        self.possible_contents.push(contents);
    }

    /// Loses unsynced bytes, as a power failure does.
    fn lose_unsynced_bytes(&mut self, kept_256ths: u64, zero_fill: bool) {
        let file_lengths = self.file_lengths();
        if self.files_before_purge.iter().any(|name| !file_lengths.contains_key(name)) {
            // The log deletes a file only after the purge and all earlier writes are synced, so nothing can be lost.
            return self.mark_synced();
        }

        let synced_len = |name: &String| self.synced_lengths.get(name).copied().unwrap_or(0);
        let unsynced: u64 = file_lengths.iter().map(|(name, len)| len.saturating_sub(synced_len(name))).sum();
        let mut surviving_bytes = unsynced * kept_256ths / 256;
        for (name, len) in &file_lengths {
            let path = self.dir.path().join(name);
            let kept_len = synced_len(name).min(*len) + surviving_bytes.min(len.saturating_sub(synced_len(name)));
            surviving_bytes -= kept_len - synced_len(name).min(*len);
            if kept_len == 0 {
                fs::remove_file(path).expect("removable");
                continue;
            }

            let file = fs::OpenOptions::new().write(true).open(path).expect("writable");
            // If the file keeps its length, data is lost in whole sectors. Round down to a sector boundary, but never
            // below the synced length.
            let kept_len = if zero_fill && kept_len < *len {
                synced_len(name).min(*len).max(kept_len / SECTOR_BYTES * SECTOR_BYTES)
            } else {
                kept_len
            };

            file.set_len(kept_len).expect("truncated");
            if zero_fill && kept_len < *len {
                file.set_len(*len).expect("extended");
            }
        }
    }

    async fn read_contents(&mut self) -> LogContents {
        let log = self.log();
        let vote = log.read_vote().await.expect("readable");
        let purged = log.get_log_state().await.expect("readable").last_purged_log_id;
        let entries = log.try_get_log_entries(..).await.expect("readable").into();
        LogContents { vote, purged, entries }
    }
}

async fn run(steps: Vec<Step>) -> Result<(), TestCaseError> {
    let mut harness = Harness::new().await;
    for step in steps {
        match step {
            Step::Append { entry_count: entries, entry_bytes: bytes, wait_for_sync } => {
                harness.append(entries, bytes, wait_for_sync).await
            }
            Step::Truncate { .. } | Step::Purge { .. } | Step::PurgeBeyondEnd | Step::Vote | Step::Commit => {
                harness.apply_step(&step).await
            }
            Step::PowerFailure { .. } | Step::KillProcess => {
                harness.log = None;
                if let Step::PowerFailure { kept_256ths, zero_fill } = step {
                    harness.lose_unsynced_bytes(kept_256ths, zero_fill);
                } else {
                    harness.possible_contents = vec![harness.current_contents()];
                }

                let possible_contents = std::mem::take(&mut harness.possible_contents);
                harness.possible_contents = vec![LogContents::default()];
                harness.open().await;

                let actual = harness.read_contents().await;
                prop_assert!(
                    possible_contents.contains(&actual),
                    "found {:?}, but the possible contents are {:?}",
                    actual,
                    possible_contents
                );

                harness.possible_contents = vec![actual];
            }
        }

        let actual = harness.read_contents().await;
        let current_contents = harness.current_contents();
        prop_assert_eq!(actual, current_contents);
    }

    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 100, ..ProptestConfig::default() })]

    #[test]
    fn power_failure_keeps_a_prefix_of_unsynced_writes(steps in prop::collection::vec(step(), 1..20)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().expect("a runtime");
        runtime.block_on(run(steps))?;
    }
}
