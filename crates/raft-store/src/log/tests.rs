//! openraft's conformance suite on the real log and state store, and further tests of the log.

use super::*;
use crate::{
    apply::StateMachineAdapter,
    machine::StateMachine as _,
    snapshot::Checkpoints,
    store::{
        OpenMode,
        tests::{NoopMachine, open_in},
    },
    types::Command,
};
use openraft::{
    EntryPayload, StorageError,
    impls::leader_id_adv::LeaderId,
    storage::RaftLogStorageExt,
    testing::log::{StoreBuilder, Suite},
    type_config::TypeConfigExt,
};
use raft_log::api::raft_log_writer::RaftLogWriter as _;
use std::{
    pin::pin,
    sync::mpsc,
    task::{Context, Wake, Waker},
    time::Duration,
};
use tempfile::TempDir;

struct TestStoreBuilder;

impl StoreBuilder<TypeConfig, LogStore, StateMachineAdapter, TempDir> for TestStoreBuilder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachineAdapter), StorageError<TypeConfig>> {
        let dir = TempDir::new().expect("a directory");
        let machine = Arc::new(NoopMachine);
        let store = open_in(dir.path(), machine.families(), OpenMode::CreateIfMissing).expect("a state");

        let checkpoints = Checkpoints::open(dir.path()).expect("checkpoints");
        let log = open_log(dir.path()).await;
        let store = Arc::new(store);
        let checkpoints = Arc::new(checkpoints);
        let tasks = Tasks::default();
        let state_machine = StateMachineAdapter { store, machine, checkpoints, tasks };
        Ok((dir, log, state_machine))
    }
}

async fn open_log(dir: &Path) -> LogStore {
    let dir = dir.join("log");
    std::fs::create_dir_all(&dir).expect("a directory");
    LogStore::open(&dir, 64 << 10, Box::new(|_| Ok(()))).await.expect("a log")
}

async fn new_log() -> (TempDir, LogStore) {
    let dir = TempDir::new().expect("a directory");
    let log = open_log(dir.path()).await;
    (dir, log)
}

fn entry(index: u64, bytes: usize) -> Entry {
    entry_in_term(1, index, bytes)
}

fn entry_in_term(term: u64, index: u64, bytes: usize) -> Entry {
    let id = LogId::new(LeaderId { term, node_id: 1 }, index);
    Entry::new(id, EntryPayload::Normal(Command(vec![7; bytes].into())))
}

#[test]
fn log_and_state_pass_openraft_suite() {
    TypeConfig::run(async { Suite::test_all(TestStoreBuilder).await }).expect("openraft's suite");
}

#[tokio::test]
async fn acknowledged_writes_survive_reopening() {
    let (dir, mut log) = new_log().await;
    let vote = Vote::new(3, 2);
    log.save_vote(&vote).await.expect("a vote");
    log.blocking_append((1..=200).map(|index| entry(index, 1000))).await.expect("appended");
    log.save_committed(Some(entry(150, 0).log_id)).await.expect("committed");
    log.save_committed(Some(entry(999, 0).log_id)).await.expect("a commit beyond the end of the log is ignored");
    log.truncate_after(Some(entry(190, 0).log_id)).await.expect("truncated");
    log.purge(entry(100, 0).log_id).await.expect("purged");
    log.blocking_append([entry(191, 5)]).await.expect("appended");
    drop(log);

    let mut log = open_log(dir.path()).await;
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
    let (_dir, mut log) = new_log().await;
    let sync_count = |log: &LogStore| log.inner.files.log.read().stat().flush_metrics.sync_batch_count;
    for index in 1..=5 {
        let before = sync_count(&log);
        log.blocking_append([entry(index, 10)]).await.expect("appended");
        let after_append = sync_count(&log);
        log.save_vote(&Vote::new(index, 2)).await.expect("a vote");

        let after_vote = sync_count(&log);
        assert!(
            before < after_append && after_append < after_vote,
            "entry {index}: {before}, {after_append}, {after_vote} syncs"
        );
    }
}

#[tokio::test]
async fn only_the_truncated_last_record_is_dropped() {
    let (dir, mut log) = new_log().await;
    log.blocking_append((1..=3).map(|index| entry(index, 1000))).await.expect("appended");
    drop(log);
    let files = crate::store::files::list_dir(&dir.path().join("log")).expect("listable");
    let newest_file = files.iter().rfind(|path| path.extension().is_some_and(|e| e == "wal")).expect("a log file");
    let file = std::fs::OpenOptions::new().write(true).open(newest_file).expect("writable");
    file.set_len(file.metadata().expect("a length").len() - 10).expect("cut");

    let mut log = open_log(dir.path()).await;
    assert_eq!(log.get_log_state().await.expect("readable").last_log_id.map(|id| id.index()), Some(2));
    log.blocking_append([entry(3, 10)]).await.expect("the log accepts further appends");
    drop(log);
    let mut log = open_log(dir.path()).await;
    assert_eq!(log.try_get_log_entries(3..=3).await.expect("readable"), [entry(3, 10)]);
}

#[tokio::test]
async fn purge_deletes_files_unless_the_before_purge_hook_fails() {
    let dir = TempDir::new().expect("a directory");
    std::fs::create_dir_all(dir.path().join("log")).expect("a directory");
    let before_purge: BeforePurgeHook = Box::new(|up_to| match up_to.index() {
        ..=150 => Ok(()),
        _ => Err(io::Error::other("not durable yet")),
    });

    let mut log = LogStore::open(&dir.path().join("log"), 64 << 10, before_purge).await.expect("a log");
    log.blocking_append((1..=200).map(|index| entry(index, 4096))).await.expect("appended");
    let bytes_before = log.disk_bytes();
    log.purge(entry(150, 0).log_id).await.expect("the purge is queued");
    log.sync().await.expect("purged");

    let bytes_after = log.disk_bytes();
    assert!(bytes_after < bytes_before / 2, "{bytes_after} of {bytes_before} bytes are left");
    log.purge(entry(160, 0).log_id).await.expect("the purge is queued");
    assert!(log.sync().await.is_err(), "a log that cannot be purged takes no more writes");
    assert_eq!(log.disk_bytes(), bytes_after);
    drop(log);
    assert!(open_log(dir.path()).await.try_get_log_entries(151..=160).await.expect("readable").len() == 10);
}

/// A waker that blocks the calling thread until the channel's sender is dropped. The test uses it to block the thread
/// that syncs the log, which simulates a hung disk.
struct BlockingWaker(Mutex<mpsc::Receiver<()>>);

impl Wake for BlockingWaker {
    fn wake(self: Arc<Self>) {
        let _resumed = self.0.lock().recv();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn hung_disk_does_not_block_appends_reads_or_statistics() {
    const ENTRIES: u64 = 5_000;
    let (_dir, mut log) = new_log().await;
    let (resume_sender, resume_receiver) = mpsc::channel::<()>();
    let waker = Waker::from(Arc::new(BlockingWaker(Mutex::new(resume_receiver))));
    let (flushed_sender, mut synced) = TypeConfig::oneshot();
    assert!(pin!(&mut synced).poll(&mut Context::from_waker(&waker)).is_pending());
    log.append([entry(0, 100)], IOFlushed::signal(flushed_sender)).await.expect("the append is queued");

    let mut task_log = log.clone();
    let work = async move {
        // Appends more entries than fit into the queue of `raft-log`, or into one file.
        for index in 1..ENTRIES {
            task_log.append([entry(index, 100)], IOFlushed::noop()).await.expect("the append is queued");
        }
        let entries = task_log.try_get_log_entries(..).await.expect("readable");
        (entries.len() as u64, task_log.disk_bytes() + task_log.sync_count())
    };

    let result = tokio::time::timeout(Duration::from_secs(20), Tasks::default().run_in_task(work)).await;
    drop(resume_sender);
    assert_eq!(result.expect("nothing waits for the disk").expect("no panic").0, ENTRIES);
    log.sync().await.expect("the sync succeeds once the disk resumes");
}

#[tokio::test]
async fn appends_that_arrive_during_a_sync_share_the_next_sync() {
    let (_dir, mut log) = new_log().await;
    let sync_count = |log: &LogStore| log.inner.files.log.read().stat().flush_metrics.sync_batch_count;
    let (resume_sender, resume_receiver) = mpsc::channel::<()>();
    let (paused_sender, paused_receiver) = oneshot::channel();
    let pause = move |result| {
        paused_sender.send(result).expect("the test is waiting for the result");
        let _resumed = resume_receiver.recv();
    };

    log.write(0, |_, _| LogChange::NoOp, Box::new(pause)).await.expect("queued");
    paused_receiver.await.expect("reported").expect("synced");
    let before = sync_count(&log);
    let mut acknowledgements = Vec::new();
    for index in 0..100 {
        let (flushed_sender, acknowledgement) = TypeConfig::oneshot();
        log.append([entry(index, 10)], IOFlushed::signal(flushed_sender)).await.expect("queued");
        acknowledgements.push(acknowledgement);
    }

    drop(resume_sender);
    for acknowledgement in acknowledgements {
        acknowledgement.await.expect("reported").expect("synced");
    }
    assert_eq!(sync_count(&log), before + 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn consensus_does_not_wait_while_the_state_is_synced_for_a_purge() {
    let dir = TempDir::new().expect("a directory");
    let (resume_sender, resume_receiver) = mpsc::channel::<()>();
    let resume_receiver = Mutex::new(resume_receiver);
    let before_purge: BeforePurgeHook = Box::new(move |_| {
        let _resumed = resume_receiver.lock().recv();
        Ok(())
    });

    let mut log = LogStore::open(dir.path(), 64 << 10, before_purge).await.expect("a log");
    log.blocking_append((1..=9).map(|index| entry(index, 10))).await.expect("appended");
    let mut task_log = log.clone();
    let work = async move {
        task_log.purge(entry(5, 0).log_id).await.expect("the purge is queued");
        task_log.append([entry(10, 10)], IOFlushed::noop()).await.expect("the append is queued");
        task_log.try_get_log_entries(..).await.expect("readable").len()
    };

    let result = tokio::time::timeout(Duration::from_secs(20), Tasks::default().run_in_task(work)).await;
    drop(resume_sender);
    assert_eq!(result.expect("nothing waits for the state").expect("no panic"), 5);
    log.sync().await.expect("purged");
}

#[tokio::test]
async fn older_term_entries_after_truncation_across_files_survive_restart() {
    let (dir, mut log) = new_log().await;
    log.blocking_append((0..=50).map(|index| entry_in_term(1, index, 100))).await.expect("appended");
    // This entry fills the file, so the next ones go to a new file.
    log.blocking_append([entry_in_term(2, 51, 64 << 10)]).await.expect("appended");
    log.truncate_after(Some(entry_in_term(1, 50, 0).log_id)).await.expect("truncated");
    log.blocking_append((51..=60).map(|index| entry_in_term(1, index, 100))).await.expect("appended");
    log.blocking_append([entry_in_term(3, 61, 100)]).await.expect("appended");
    drop(log);

    let entries = open_log(dir.path()).await.try_get_log_entries(..).await.expect("readable");
    assert_eq!(entries.len(), 62);
    assert_eq!(entries[60], entry_in_term(1, 60, 100));
}

/// Opens a log that ends with an uncommitted entry of term 5. Also returns the id of a checkpoint from term 3 that
/// covers more entries.
async fn open_log_behind_checkpoint(dir: &Path) -> (LogStore, LogId) {
    let mut log = open_log(dir).await;
    log.blocking_append([entry(0, 10), entry(1, 10), entry_in_term(5, 2, 10)]).await.expect("appended");
    log.save_committed(Some(entry(1, 0).log_id)).await.expect("committed");
    (log, entry_in_term(3, 20, 0).log_id)
}

#[tokio::test]
async fn checkpoint_replaces_a_shorter_log_that_ends_in_a_later_term() {
    let dir = TempDir::new().expect("a directory");
    let (mut log, checkpoint) = open_log_behind_checkpoint(dir.path()).await;
    log.save_committed(Some(checkpoint)).await.expect("a commit beyond the end of the log is ignored");
    assert_eq!(log.read_committed().await.expect("readable"), Some(entry(1, 0).log_id));

    log.purge(checkpoint).await.expect("purged");
    assert_eq!(log.get_log_state().await.expect("readable").last_log_id, Some(checkpoint));

    let next_entries = [entry_in_term(3, 21, 10), entry_in_term(6, 22, 10)];
    log.blocking_append(next_entries.clone()).await.expect("the log continues after the checkpoint");
    assert_eq!(log.try_get_log_entries(..).await.expect("readable"), next_entries);
    drop(log);

    assert_eq!(open_log(dir.path()).await.try_get_log_entries(..).await.expect("readable"), next_entries);
}

#[tokio::test]
async fn opening_finishes_an_interrupted_purge_beyond_the_end_of_the_log() {
    let dir = TempDir::new().expect("a directory");
    let (log, checkpoint) = open_log_behind_checkpoint(dir.path()).await;
    log.inner.files.log.write().purge(StoredLogId(checkpoint)).expect("purged");
    log.sync().await.expect("synced");
    drop(log);

    let mut log = open_log(dir.path()).await;
    assert_eq!(log.get_log_state().await.expect("readable").last_log_id, Some(checkpoint));
    log.blocking_append([entry_in_term(6, 21, 10)]).await.expect("the log continues after the checkpoint");
}

#[tokio::test]
async fn read_for_follower_is_bounded_in_bytes_and_never_empty() {
    let (_dir, mut log) = new_log().await;
    log.blocking_append((1..=12).map(|index| entry(index, 1 << 20))).await.expect("appended");
    let batch = log.limited_get_log_entries(1, 13).await.expect("readable");
    assert!((1..=5).contains(&batch.len()), "{} entries of 1 MiB", batch.len());
    assert_eq!(log.read(7, 13, 1).await.expect("readable").len(), 1);
    let entries: Vec<_> = log.entries_stream(1..13).await.collect().await;
    assert_eq!(entries.len(), 12);
}

#[tokio::test]
async fn concurrent_writes_share_a_slow_flush() {
    const DELAY: Duration = Duration::from_millis(20);
    const WRITES: u32 = 50;
    let dir = TempDir::new().expect("a directory");
    let log = open_log(dir.path()).await;
    bulkhead_service::faults::injected_faults().set_flush_delay(DELAY);

    let started_at = log.inner.clock.now();
    let results = futures::future::join_all((0..WRITES).map(|_| log.sync())).await;
    let elapsed = started_at.elapsed();
    bulkhead_service::faults::injected_faults().set_flush_delay(Duration::ZERO);
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert!((DELAY..DELAY * WRITES / 2).contains(&elapsed), "{WRITES} writes at once took {elapsed:?}");
}
