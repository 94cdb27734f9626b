//! openraft's conformance suite on the real log and state store, and further tests of the log.

use super::*;
use crate::{
    apply::StateMachine,
    machine::{Applied, Family, Machine, Reader, StoreError},
    medium::Medium,
    snapshot::Checkpoints,
    store::{Make, Store},
    types::Command,
};
use openraft::{
    EntryPayload, StorageError,
    impls::leader_id_adv::LeaderId,
    storage::RaftLogStorageExt,
    testing::log::{StoreBuilder, Suite},
    type_config::TypeConfigExt,
};
use std::{
    pin::pin,
    sync::mpsc,
    task::{Context, Wake, Waker},
    time::Duration,
};
use tempfile::TempDir;

struct Nowhere;

impl Machine for Nowhere {
    fn families(&self) -> &'static [Family] {
        &[Family { index: 0, name: "f", large_values: false }]
    }

    fn apply(&self, _view: &dyn Reader, _command: &[u8]) -> Result<Applied, StoreError> {
        Ok(Applied::default())
    }
}

struct Fresh;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Fresh {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let dir = TempDir::new().expect("a directory");
        let machine = Arc::new(Nowhere);
        let store = Store::open(
            dir.path().join("state"),
            machine.families(),
            1 << 20,
            Default::default(),
            Medium::Files,
            Make::Absent,
        )
        .expect("a state");
        let checkpoints = Checkpoints::open(dir.path()).expect("checkpoints");
        let log = open(dir.path()).await;
        let store = Arc::new(store);
        let checkpoints = Arc::new(checkpoints);
        let tasks = Tasks::default();
        let state = StateMachine { store, machine, checkpoints, tasks };
        Ok((dir, log, state))
    }
}

async fn open(dir: &Path) -> LogStore {
    let dir = dir.join("log");
    std::fs::create_dir_all(&dir).expect("a directory");
    LogStore::open(&dir, 64 << 10, Box::new(|_| Ok(()))).await.expect("a log")
}

fn entry(index: u64, bytes: usize) -> Entry {
    let id = LogId::new(LeaderId { term: 1, node_id: 1 }, index);
    Entry::new(id, EntryPayload::Normal(Command(vec![7; bytes].into())))
}

#[test]
fn the_log_and_the_state_pass_openrafts_suite() {
    TypeConfig::run(async { Suite::test_all(Fresh).await }).expect("openraft's suite");
}

#[tokio::test]
async fn what_was_acknowledged_is_there_after_the_process_is_gone() {
    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path()).await;
    let vote = Vote::new(3, 2);
    log.save_vote(&vote).await.expect("a vote");
    log.blocking_append((1..=200).map(|index| entry(index, 1000))).await.expect("appended");
    log.save_committed(Some(entry(150, 0).log_id)).await.expect("committed");
    log.save_committed(Some(entry(999, 0).log_id)).await.expect("beyond the end: skipped");
    log.truncate_after(Some(entry(190, 0).log_id)).await.expect("truncated");
    log.purge(entry(100, 0).log_id).await.expect("purged");
    log.blocking_append([entry(191, 5)]).await.expect("appended");
    drop(log);

    let mut log = open(dir.path()).await;
    assert_eq!(log.read_vote().await.expect("readable"), Some(vote));
    assert_eq!(log.read_committed().await.expect("readable").map(|id| id.index()), Some(150));
    let state = log.get_log_state().await.expect("readable");
    assert_eq!(state.last_purged_log_id.map(|id| id.index()), Some(100));
    assert_eq!(state.last_log_id.map(|id| id.index()), Some(191));
    let entries = log.try_get_log_entries(..).await.expect("readable");
    let indexes: Vec<u64> = entries.iter().map(|entry| entry.log_id.index()).collect();
    assert_eq!(indexes, (101..=191).collect::<Vec<_>>());
    assert_eq!(entries[0].payload, entry(101, 1000).payload);
}

#[tokio::test]
async fn appends_and_votes_are_acknowledged_only_after_a_sync() {
    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path()).await;
    let syncs = |log: &LogStore| log.inner.files.log.read().stat().flush_metrics.sync_batch_count;
    for index in 1..=5 {
        let before = syncs(&log);
        log.blocking_append([entry(index, 10)]).await.expect("appended");
        let between = syncs(&log);
        log.save_vote(&Vote::new(index, 2)).await.expect("a vote");
        let after = syncs(&log);
        assert!(before < between && between < after, "entry {index}: {before}, {between}, {after} syncs");
    }
}

#[tokio::test]
async fn a_record_that_a_crash_cut_off_is_dropped_and_nothing_before_it() {
    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path()).await;
    log.blocking_append((1..=3).map(|index| entry(index, 1000))).await.expect("appended");
    drop(log);
    let newest = crate::store::files::children(&dir.path().join("log")).expect("listable");
    let newest = newest.iter().rfind(|path| path.extension().is_some_and(|e| e == "wal")).expect("a log file");
    let file = std::fs::OpenOptions::new().write(true).open(newest).expect("writable");
    file.set_len(file.metadata().expect("a length").len() - 10).expect("cut");

    let mut log = open(dir.path()).await;
    assert_eq!(log.get_log_state().await.expect("readable").last_log_id.map(|id| id.index()), Some(2));
    log.blocking_append([entry(3, 10)]).await.expect("the log goes on");
    drop(log);
    let mut log = open(dir.path()).await;
    assert_eq!(log.try_get_log_entries(3..=3).await.expect("readable"), [entry(3, 10)]);
}

#[tokio::test]
async fn purged_files_leave_the_disk_and_a_refused_purge_leaves_them() {
    let dir = TempDir::new().expect("a directory");
    std::fs::create_dir_all(dir.path().join("log")).expect("a directory");
    let guard: PurgeGuard = Box::new(|upto| match upto.index() {
        ..=150 => Ok(()),
        _ => Err(io::Error::other("not durable yet")),
    });
    let mut log = LogStore::open(&dir.path().join("log"), 64 << 10, guard).await.expect("a log");
    log.blocking_append((1..=200).map(|index| entry(index, 4096))).await.expect("appended");
    let full = log.disk_bytes();
    log.purge(entry(150, 0).log_id).await.expect("asked");
    log.settle().await.expect("purged");
    let left = log.disk_bytes();
    assert!(left < full / 2, "{left} of {full} bytes are left");
    log.purge(entry(160, 0).log_id).await.expect("asked");
    assert!(log.settle().await.is_err(), "a log that cannot be purged takes no more writes");
    assert_eq!(log.disk_bytes(), left);
    drop(log);
    assert!(open(dir.path()).await.try_get_log_entries(151..=160).await.expect("readable").len() == 10);
}

/// Blocks the thread that wakes it, until the sender is dropped. Here that is the thread that syncs the log, as if its disk hung.
struct Hanging(Mutex<mpsc::Receiver<()>>);

impl Wake for Hanging {
    fn wake(self: Arc<Self>) {
        let _ended = self.0.lock().recv();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_disk_that_hangs_holds_up_no_append_no_read_and_no_gauge() {
    const ENTRIES: u64 = 5_000;
    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path()).await;
    let (go_on, hangs) = mpsc::channel::<()>();
    let waker = Waker::from(Arc::new(Hanging(Mutex::new(hangs))));
    let (told, mut synced) = TypeConfig::oneshot();
    assert!(pin!(&mut synced).poll(&mut Context::from_waker(&waker)).is_pending());
    log.append([entry(0, 100)], IOFlushed::signal(told)).await.expect("taken");
    let mut busy = log.clone();
    let work = async move {
        // More than the queue of `raft-log` takes, and more than one file.
        for index in 1..ENTRIES {
            busy.append([entry(index, 100)], IOFlushed::noop()).await.expect("taken");
        }
        let found = busy.try_get_log_entries(..).await.expect("readable");
        (found.len() as u64, busy.disk_bytes() + busy.syncs())
    };
    let done = tokio::time::timeout(Duration::from_secs(20), Tasks::default().driven(work)).await;
    drop(go_on);
    assert_eq!(done.expect("nothing waits for the disk").expect("no panic").0, ENTRIES);
    log.settle().await.expect("the disk goes on");
}

#[tokio::test]
async fn appends_that_arrive_during_a_sync_share_the_next_sync() {
    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path()).await;
    let syncs = |log: &LogStore| log.inner.files.log.read().stat().flush_metrics.sync_batch_count;
    let (resume, paused) = mpsc::channel::<()>();
    let (report_pause, has_paused) = oneshot::channel();
    let pause = move |result| {
        report_pause.send(result).expect("the test waits");
        let _resumed = paused.recv();
    };
    log.write(0, |_, _| Change::Nothing, Box::new(pause)).await.expect("queued");
    has_paused.await.expect("reported").expect("synced");
    let before = syncs(&log);
    let mut acknowledgements = Vec::new();
    for index in 0..100 {
        let (signal, acknowledged) = TypeConfig::oneshot();
        log.append([entry(index, 10)], IOFlushed::signal(signal)).await.expect("queued");
        acknowledgements.push(acknowledged);
    }
    drop(resume);
    for acknowledged in acknowledgements {
        acknowledged.await.expect("reported").expect("synced");
    }
    assert_eq!(syncs(&log), before + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn consensus_does_not_wait_while_the_state_is_synced_for_a_purge() {
    let dir = TempDir::new().expect("a directory");
    let (go_on, hangs) = mpsc::channel::<()>();
    let hangs = Mutex::new(hangs);
    let guard: PurgeGuard = Box::new(move |_| {
        let _ended = hangs.lock().recv();
        Ok(())
    });
    let mut log = LogStore::open(dir.path(), 64 << 10, guard).await.expect("a log");
    log.blocking_append((1..=9).map(|index| entry(index, 10))).await.expect("appended");
    let mut busy = log.clone();
    let work = async move {
        busy.purge(entry(5, 0).log_id).await.expect("asked");
        busy.append([entry(10, 10)], IOFlushed::noop()).await.expect("taken");
        busy.try_get_log_entries(..).await.expect("readable").len()
    };
    let done = tokio::time::timeout(Duration::from_secs(20), Tasks::default().driven(work)).await;
    drop(go_on);
    assert_eq!(done.expect("nothing waits for the state").expect("no panic"), 5);
    log.settle().await.expect("purged");
}

#[tokio::test]
async fn entries_of_an_older_leader_are_there_after_a_restart_though_a_newer_one_ended_the_last_file() {
    let dir = TempDir::new().expect("a directory");
    let of = |term, index, bytes| {
        let id = LogId::new(LeaderId { term, node_id: 1 }, index);
        Entry::new(id, EntryPayload::Normal(Command(vec![7; bytes].into())))
    };
    let mut log = open(dir.path()).await;
    log.blocking_append((0..=50).map(|index| of(1, index, 100))).await.expect("appended");
    // This entry fills the file, so the next ones go to a new file.
    log.blocking_append([of(2, 51, 64 << 10)]).await.expect("appended");
    log.truncate_after(Some(of(1, 50, 0).log_id)).await.expect("truncated");
    log.blocking_append((51..=60).map(|index| of(1, index, 100))).await.expect("appended");
    log.blocking_append([of(3, 61, 100)]).await.expect("appended");
    drop(log);
    let entries = open(dir.path()).await.try_get_log_entries(..).await.expect("readable");
    assert_eq!(entries.len(), 62);
    assert_eq!(entries[60], of(1, 60, 100));
}

#[tokio::test]
async fn one_read_for_a_follower_is_bounded_in_bytes_and_never_empty() {
    let dir = TempDir::new().expect("a directory");
    let mut log = open(dir.path()).await;
    log.blocking_append((1..=12).map(|index| entry(index, 1 << 20))).await.expect("appended");
    let read = log.limited_get_log_entries(1, 13).await.expect("readable");
    assert!((1..=5).contains(&read.len()), "{} entries of 1 MiB", read.len());
    assert_eq!(log.read(7, 13, 1).await.expect("readable").len(), 1);
    let all: Vec<_> = log.entries_stream(1..13).await.collect().await;
    assert_eq!(all.len(), 12);
}

#[tokio::test]
async fn a_slow_flush_covers_all_that_was_written_before_it_began() {
    const DELAY: Duration = Duration::from_millis(20);
    const WRITES: u32 = 50;
    let dir = TempDir::new().expect("a directory");
    let log = open(dir.path()).await;
    bulkhead_service::faults::injected().set_flush_delay(DELAY);
    let begun = log.inner.clock.now();
    let settled = futures::future::join_all((0..WRITES).map(|_| log.settle())).await;
    let took = begun.elapsed();
    bulkhead_service::faults::injected().set_flush_delay(Duration::ZERO);
    assert!(settled.iter().all(Result::is_ok), "{settled:?}");
    assert!((DELAY..DELAY * WRITES / 2).contains(&took), "{WRITES} writes at once took {took:?}");
}
