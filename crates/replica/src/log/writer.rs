//! The thread that writes the log's files.
//!
//! `raft-log` blocks its caller while its queue to the disk is full, and while it makes a new
//! file. Consensus runs on a thread that others need too, so it only queues writes for this one.
//!
//! Invariant: after a failed write nothing more is written, and every pending sync is reported as failed.

use super::{LogKey, LogPayload, LogTypes, LogVote, PurgeGuard};
use crate::types::{Entry, LogId, Vote};
use bulkhead_service::{env::Clock, fail_point::FailPoint};
use parking_lot::RwLock;
use raft_log::{Callback, RaftLog, api::raft_log_writer::RaftLogWriter};
use std::{
    cell::Cell,
    io,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc::{self, Receiver, Sender},
    },
    thread::{self, JoinHandle},
};
use tokio::{sync::OwnedSemaphorePermit, time::Instant};

/// A change of the log.
pub(super) enum Change {
    Nothing,
    Append(Vec<Entry>),
    Vote(Vote),
    /// Removes entries from this index on.
    Truncate(u64),
    Purge(LogId),
}

/// One queued change. A sync follows each.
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
    pub clock: Clock,
    /// When the write was queued.
    pub asked: Instant,
    pub tell: Option<Tell>,
    /// The queue space that the write takes.
    pub _room: OwnedSemaphorePermit,
}

pub(super) type Tell = Box<dyn FnOnce(io::Result<()>) + Send>;

impl Callback for Synced {
    fn send(mut self, result: io::Result<()>) {
        FailPoint::LogSynced.pass();
        slowed(&self.clock, self.asked);
        if let Some(tell) = self.tell.take() {
            tell(result);
        }
    }
}

impl Drop for Synced {
    fn drop(&mut self) {
        if let Some(tell) = self.tell.take() {
            tell(Err(ended()));
        }
    }
}

thread_local! {
    /// When the last flush began that an injected fault slowed down, on the thread of one log.
    static SLOW_SINCE: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// Simulates the flush of a slow disk, as an injected fault. As on a real disk, a flush covers everything written before it began.
fn slowed(clock: &Clock, written: Instant) {
    if SLOW_SINCE.get().is_none_or(|begun| begun <= written)
        && !bulkhead_service::faults::injected().flush_delay().is_zero()
    {
        SLOW_SINCE.set(Some(clock.now()));
        bulkhead_service::faults::injected().flushing();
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
        let (bytes, written, syncs) = (AtomicU64::new(log.on_disk_size()), AtomicU64::new(0), AtomicU64::new(0));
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

    fn write(&self, write: Write) -> io::Result<()> {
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
        log.flush(true, Some(write.synced))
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
        let thread = thread::Builder::new().name("log-writer".into()).spawn(move || run(&files, writes))?;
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

fn run(files: &Files, writes: Receiver<Write>) {
    for write in writes {
        if let Err(error) = files.write(write) {
            tracing::error!(%error, "the log takes no more writes");
            return;
        }
    }
}

fn ended() -> io::Error {
    io::Error::other("the Raft log is read-only because an earlier write failed")
}
