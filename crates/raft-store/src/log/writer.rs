//! The thread that writes the files of the Raft log.
//!
//! `raft-log` blocks its caller while its queue to the disk is full, and while it creates a new file. The Raft task
//! runs on a thread that other tasks need too, so it only queues writes for the writer thread.
//!
//! Only one sync runs at a time. Writes that arrive during a sync form the next batch, and only the first of them wakes
//! the writer thread. That batch may start a little later (see [`SyncDelay`]).
//!
//! Invariant: after a failed write nothing more is written, and every pending sync is reported as failed.

use super::{BeforePurgeHook, LogPayload, LogTypes, StoredLogId, StoredVote, sync_delay::SyncDelay, tail::ends_before};
use crate::types::{Entry, LogId, Vote, position_after};
use bulkhead_service::{env::Clock, fail_point::FailPoint};
use parking_lot::RwLock;
use raft_log::{Callback, RaftLog, api::raft_log_writer::RaftLogWriter};
use std::{
    convert::Infallible,
    io, iter,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, Receiver, Sender, SyncSender, TryRecvError},
    },
    thread::{self, JoinHandle},
};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

/// A change of the log.
pub(super) enum LogChange {
    NoOp,
    Append(Vec<Entry>),
    Vote(Vote),
    /// Removes entries from this index on.
    Truncate(u64),
    Purge(LogId),
}

/// One queued change.
pub(super) struct QueuedWrite {
    /// The sequence number of the write, starting at 1.
    pub sequence_number: u64,
    /// The committed log id, if it has not been written to the files yet. It is written before the change.
    pub committed: Option<LogId>,
    pub change: LogChange,
    pub completion: WriteCompletion,
}

/// Notifies the caller when a write is on stable storage, or has failed.
pub(super) struct WriteCompletion {
    pub callback: Option<SyncCallback>,
    /// The write's share of the limit on queued bytes, released on drop.
    pub _queue_permit: OwnedSemaphorePermit,
}

pub(super) type SyncCallback = Box<dyn FnOnce(io::Result<()>) + Send>;

impl Drop for WriteCompletion {
    fn drop(&mut self) {
        if let Some(callback) = self.callback.take() {
            callback(Err(log_failed_error()));
        }
    }
}

/// The writes that one sync covers.
pub(super) struct SyncBatch {
    completions: Vec<WriteCompletion>,
    /// Dropping the batch closes this channel, which allows the next batch to start.
    _in_progress: SyncSender<Infallible>,
}

impl Callback for SyncBatch {
    fn send(self, result: io::Result<()>) {
        FailPoint::LogSynced.hit();
        bulkhead_service::faults::injected_faults().sleep_for_flush_delay();
        for callback in self.completions.into_iter().filter_map(|mut write| write.callback.take()) {
            callback(result.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string())));
        }
    }
}

/// The log's files. Locking them may block for as long as a disk operation takes.
pub(super) struct LogFiles {
    pub log: RwLock<RaftLog<LogTypes>>,
    /// The number of entries that are known to be committed.
    pub committed_position: AtomicU64,
    before_purge: BeforePurgeHook,
    last_written_sequence: AtomicU64,
    disk_bytes: AtomicU64,
    sync_count: AtomicU64,
}

impl LogFiles {
    pub fn new(log: RaftLog<LogTypes>, before_purge: BeforePurgeHook) -> Self {
        let disk_bytes = AtomicU64::new(log.on_disk_size());
        let last_written_sequence = AtomicU64::new(0);
        let sync_count = AtomicU64::new(0);
        let committed_position = AtomicU64::new(0);
        Self { log: RwLock::new(log), committed_position, before_purge, last_written_sequence, disk_bytes, sync_count }
    }

    /// The sequence number of the last write whose entries can be read from the files.
    pub fn last_written_sequence(&self) -> u64 {
        self.last_written_sequence.load(Ordering::Acquire)
    }

    /// Bytes of all files, as of the last write.
    pub fn disk_bytes(&self) -> u64 {
        self.disk_bytes.load(Ordering::Relaxed)
    }

    /// The number of syncs since the files were opened. While a write is in progress, returns the last known value.
    pub fn sync_count(&self) -> u64 {
        if let Some(log) = self.log.try_read() {
            self.sync_count.store(log.stat().flush_metrics.sync_batch_count, Ordering::Relaxed);
        }
        self.sync_count.load(Ordering::Relaxed)
    }

    /// Writes a batch and starts its sync. The returned channel closes when the sync has succeeded or failed.
    fn write_batch(&self, writes: Vec<QueuedWrite>) -> io::Result<Receiver<Infallible>> {
        let writes = writes.into_iter().map(|write| self.write(write)).collect::<io::Result<_>>()?;
        let (in_progress, finished) = mpsc::sync_channel(0);
        self.log.write().flush(true, Some(SyncBatch { completions: writes, _in_progress: in_progress }))?;
        Ok(finished)
    }

    fn write(&self, write: QueuedWrite) -> io::Result<WriteCompletion> {
        if let LogChange::Purge(up_to) = &write.change {
            (self.before_purge)(up_to)?;
        }

        let mut log = self.log.write();
        if let Some(committed) = write.committed {
            log.commit(StoredLogId(committed))?;
        }

        match write.change {
            LogChange::NoOp => {}
            LogChange::Append(entries) => {
                log.append(entries.into_iter().map(|entry| (StoredLogId(entry.log_id), LogPayload(entry.payload))))?;
                FailPoint::LogAppended.hit();
            }
            LogChange::Vote(vote) => drop(log.save_vote(StoredVote(vote))?),
            LogChange::Truncate(from) => drop(log.truncate(from)?),
            LogChange::Purge(up_to) => {
                log.purge(StoredLogId(up_to))?;
                move_end_to_purged_id(&mut log)?;
                FailPoint::LogPurged.hit();
            }
        }

        self.disk_bytes.store(log.on_disk_size(), Ordering::Relaxed);
        self.last_written_sequence.store(write.sequence_number, Ordering::Release);
        Ok(write.completion)
    }
}

/// Makes the log continue after the last purged id, if it ends before that id.
///
/// When openraft installs a checkpoint, it does not truncate a shorter log that ends in a later term. `raft-log` keeps
/// the greater id as its end, and would reject the entry that follows the checkpoint as not consecutive.
pub(super) fn move_end_to_purged_id(log: &mut RaftLog<LogTypes>) -> io::Result<()> {
    let last = log.log_state().last().map(|log_id| log_id.0);
    let purged = log.log_state().purged().map(|log_id| log_id.0);
    if ends_before(last, purged) {
        log.truncate(position_after(purged.as_ref()))?;
    }
    Ok(())
}

/// Sends writes to the thread. Dropping it waits until everything queued is written.
pub(super) struct Writer {
    queue: Option<Sender<QueuedWrite>>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    pub fn start(files: Arc<LogFiles>) -> io::Result<Self> {
        // The channel needs no bound of its own, because each write holds a permit that limits the queued bytes.
        let (queue, writes) = mpsc::channel();
        let thread = thread::Builder::new().name("log-writer".into()).spawn(move || run(&files, &writes))?;
        Ok(Self { queue: Some(queue), thread: Some(thread) })
    }

    /// Queues a write. Does not wait.
    pub fn write(&self, write: QueuedWrite) -> io::Result<()> {
        self.queue.as_ref().and_then(|queue| queue.send(write).ok()).ok_or_else(log_failed_error)
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.queue = None;
        if self.thread.take().is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the thread that writes the log panicked");
        }
    }
}

fn run(files: &LogFiles, writes: &Receiver<QueuedWrite>) {
    let clock = Clock::system();
    let mut sync_delay = SyncDelay::default();
    let mut previous_sync: Option<(Receiver<Infallible>, Instant)> = None;
    for first_write in writes {
        if let Some((sync, started_at)) = previous_sync
            && sync.try_recv() == Err(TryRecvError::Empty)
        {
            let Err(_finished) = sync.recv();
            let committed_position = files.committed_position.load(Ordering::Relaxed);
            if let Some(delay) = sync_delay.after_sync(committed_position, clock.now() - started_at) {
                #[expect(clippy::disallowed_methods, reason = "the delay lets more writes join the batch")]
                thread::sleep(delay);
            }
        }

        // The size of the batch is limited, because each write holds its queue permit until it is synced.
        match files.write_batch(iter::once(first_write).chain(writes.try_iter()).collect()) {
            Ok(sync) => previous_sync = Some((sync, clock.now())),
            Err(error) => {
                tracing::error!(%error, "the log takes no more writes");
                return;
            }
        }
        sync_delay.record_batch(position_after(files.log.read().log_state().last().map(|log_id| &log_id.0)));
    }
}

fn log_failed_error() -> io::Error {
    io::Error::other("the Raft log is read-only because an earlier write failed")
}
