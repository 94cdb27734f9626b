//! The thread that writes the log's files.
//!
//! `raft-log` blocks its caller while its queue to the disk is full, and while it makes a new
//! file. Consensus runs on a thread that others need too, so it only queues writes for this one.
//!
//! Only one sync runs at a time. Writes that arrive during a sync form the next batch, and only the first of them
//! wakes this thread.
//!
//! Invariant: after a failed write nothing more is written, and every pending sync is reported as failed.

use super::{LogKey, LogPayload, LogTypes, LogVote, PurgeGuard};
use crate::types::{Entry, LogId, Vote};
use bulkhead_service::fail_point::FailPoint;
use parking_lot::RwLock;
use raft_log::{Callback, RaftLog, api::raft_log_writer::RaftLogWriter};
use std::{
    convert::Infallible,
    io, iter,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, Receiver, Sender, SyncSender},
    },
    thread::{self, JoinHandle},
};
use tokio::sync::OwnedSemaphorePermit;

/// A change of the log.
pub(super) enum Change {
    Nothing,
    Append(Vec<Entry>),
    Vote(Vote),
    /// Removes entries from this index on.
    Truncate(u64),
    Purge(LogId),
}

/// One queued change.
pub(super) struct Write {
    /// Counted from 1 on.
    pub number: u64,
    /// The committed log id, if the files do not have it yet. Written before the change.
    pub committed: Option<LogId>,
    pub change: Change,
    pub synced: Synced,
}

/// Called when a write is on stable storage, or has failed.
pub(super) struct Synced {
    pub tell: Option<Tell>,
    /// The queue space that the write takes.
    pub _room: OwnedSemaphorePermit,
}

pub(super) type Tell = Box<dyn FnOnce(io::Result<()>) + Send>;

impl Drop for Synced {
    fn drop(&mut self) {
        if let Some(tell) = self.tell.take() {
            tell(Err(ended()));
        }
    }
}

/// The writes that one sync covers.
pub(super) struct Batch {
    writes: Vec<Synced>,
    /// Dropping the batch closes this channel, which allows the next batch to start.
    _in_progress: SyncSender<Infallible>,
}

impl Callback for Batch {
    fn send(self, result: io::Result<()>) {
        FailPoint::LogSynced.pass();
        bulkhead_service::faults::injected().flushing();
        for tell in self.writes.into_iter().filter_map(|mut write| write.tell.take()) {
            tell(result.as_ref().copied().map_err(|error| io::Error::new(error.kind(), error.to_string())));
        }
    }
}

/// The log's files. Locking them may take as long as the disk does.
pub(super) struct Files {
    pub log: RwLock<RaftLog<LogTypes>>,
    guard: PurgeGuard,
    written: AtomicU64,
    bytes: AtomicU64,
    syncs: AtomicU64,
}

impl Files {
    pub fn new(log: RaftLog<LogTypes>, guard: PurgeGuard) -> Self {
        let bytes = AtomicU64::new(log.on_disk_size());
        let written = AtomicU64::new(0);
        let syncs = AtomicU64::new(0);
        Self { log: RwLock::new(log), guard, written, bytes, syncs }
    }

    /// The number of the last write whose entries can be read from the files.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Acquire)
    }

    /// Bytes of all files, as of the last write.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Syncs since the files were opened. While a write is in progress, the number from before it.
    pub fn syncs(&self) -> u64 {
        if let Some(log) = self.log.try_read() {
            self.syncs.store(log.stat().flush_metrics.sync_batch_count, Ordering::Relaxed);
        }
        self.syncs.load(Ordering::Relaxed)
    }

    /// Writes a batch and starts its sync. The returned channel closes when the sync has succeeded or failed.
    fn write_batch(&self, writes: Vec<Write>) -> io::Result<Receiver<Infallible>> {
        let writes = writes.into_iter().map(|write| self.write(write)).collect::<io::Result<_>>()?;
        let (in_progress, finished) = mpsc::sync_channel(0);
        self.log.write().flush(true, Some(Batch { writes, _in_progress: in_progress }))?;
        Ok(finished)
    }

    fn write(&self, write: Write) -> io::Result<Synced> {
        if let Change::Purge(upto) = &write.change {
            (self.guard)(upto)?;
        }
        let mut log = self.log.write();
        if let Some(committed) = write.committed {
            log.commit(LogKey(committed))?;
        }
        match write.change {
            Change::Nothing => {}
            Change::Append(entries) => {
                log.append(entries.into_iter().map(|entry| (LogKey(entry.log_id), LogPayload(entry.payload))))?;
                FailPoint::LogAppended.pass();
            }
            Change::Vote(vote) => drop(log.save_vote(LogVote(vote))?),
            Change::Truncate(from) => drop(log.truncate(from)?),
            Change::Purge(upto) => {
                log.purge(LogKey(upto))?;
                FailPoint::LogPurged.pass();
            }
        }
        self.bytes.store(log.on_disk_size(), Ordering::Relaxed);
        self.written.store(write.number, Ordering::Release);
        Ok(write.synced)
    }
}

/// Sends writes to the thread. Dropping it waits until everything queued is written.
pub(super) struct Writer {
    queue: Option<Sender<Write>>,
    thread: Option<JoinHandle<()>>,
}

impl Writer {
    pub fn start(files: Arc<Files>) -> io::Result<Self> {
        // Bounded by the queue space that each write holds.
        let (queue, writes) = mpsc::channel();
        let thread = thread::Builder::new().name("log-writer".into()).spawn(move || run(&files, &writes))?;
        Ok(Self { queue: Some(queue), thread: Some(thread) })
    }

    /// Queues a write. Does not wait.
    pub fn write(&self, write: Write) -> io::Result<()> {
        self.queue.as_ref().and_then(|queue| queue.send(write).ok()).ok_or_else(ended)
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

fn run(files: &Files, writes: &Receiver<Write>) {
    let mut previous_sync: Option<Receiver<Infallible>> = None;
    for first in writes {
        if let Some(sync) = previous_sync {
            let Err(_finished) = sync.recv();
        }
        // The batch is bounded, because each write holds its queue space until it is synced.
        match files.write_batch(iter::once(first).chain(writes.try_iter()).collect()) {
            Ok(sync) => previous_sync = Some(sync),
            Err(error) => {
                tracing::error!(%error, "the log takes no more writes");
                return;
            }
        }
    }
}

fn ended() -> io::Error {
    io::Error::other("the Raft log is read-only because an earlier write failed")
}
