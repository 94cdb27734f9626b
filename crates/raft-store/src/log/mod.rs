//! The Raft log on `raft-log`: append-only files, one flush thread, and one `fdatasync` for all appends that wait for
//! it.
//!
//! Invariants:
//! - An append's callback runs, and `save_vote` returns, only after all earlier writes are synced. A failed sync is
//!   never retried: the flush thread exits, every later call fails, and consensus stops on this node.
//! - No tokio thread waits for the disk. A dedicated thread writes the files ([`writer`]), the newest entries are read
//!   from memory ([`tail`]), and older ones on a blocking thread.
//! - Entries written before a restart are read only after they are on stable storage (see [`page_cache`]).
//! - The log is purged only up to the entry that the state store holds durably, which the [`BeforePurgeHook`] ensures
//!   first.
//!
//! This module must treat commands as opaque, and must not depend on the state store.

#[cfg(test)]
mod model;
mod page_cache;
pub(crate) mod record;
pub(crate) mod salvage;
mod sync_delay;
mod tail;
#[cfg(test)]
mod tests;
mod torn_tail;
mod writer;

pub(crate) use record::payload_bytes;

use crate::{
    limits::{APPEND_BYTES_MAX, LOG_CACHE_BYTES_MAX, LOG_FILE_BYTES_MAX, LOG_QUEUE_BYTES_MAX, LOG_READ_BUFFER_BYTES},
    types::{Entry, LogId, TypeConfig, Vote, position_after},
};
use bulkhead_service::env::{Clock, Tasks};
use futures::{Stream, StreamExt, stream};
use openraft::{
    LogState, OptionalSend,
    entry::RaftEntry,
    storage::{IOFlushed, RaftLogReader, RaftLogStorage},
};
use parking_lot::Mutex;
use raft_log::{RaftLog, codeq};
use record::{LogPayload, StoredLogId, StoredVote};
use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};
use tail::{EntryLookup, Tail};
use tokio::sync::{Semaphore, oneshot};
use writer::{LogChange, LogFiles, QueuedWrite, SyncBatch, SyncCallback, WriteCompletion, Writer};

/// The queue space in bytes that is reserved for a write without entries.
const QUEUE_RESERVATION_BYTES_MIN: usize = 64;

/// Called before entries are purged: makes sure that the state store holds them durably.
pub(crate) type BeforePurgeHook = Box<dyn Fn(&LogId) -> io::Result<()> + Send + Sync>;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct LogTypes;

impl raft_log::Types for LogTypes {
    type LogId = StoredLogId;
    type LogPayload = LogPayload;
    type Vote = StoredVote;
    type Callback = SyncBatch;
    type UserData = NoUserData;

    fn log_index(id: &StoredLogId) -> u64 {
        id.0.index()
    }

    fn payload_size(payload: &LogPayload) -> u64 {
        payload.size() as u64
    }
}

/// The user data of `raft-log`, which this crate does not use.
#[derive(Debug, Clone, PartialEq, Eq)]
struct NoUserData;

impl codeq::Encode for NoUserData {
    fn encode<W: io::Write>(&self, _to: W) -> Result<usize, io::Error> {
        Ok(0)
    }
}

impl codeq::Decode for NoUserData {
    fn decode<R: io::Read>(_from: R) -> Result<Self, io::Error> {
        Ok(Self)
    }
}

struct Inner {
    tail: Mutex<Tail>,
    // Keep this field before `files`. Fields drop in declaration order, and the writer must stop before the files are
    // closed.
    writer: Writer,
    files: Arc<LogFiles>,
    /// The free space in the write queue, in bytes.
    queue_space: Arc<Semaphore>,
    clock: Clock,
    tasks: Tasks,
    /// Bytes of entries appended since the process started, plus the size of the files at that time.
    appended_bytes: AtomicU64,
    hides_committed: AtomicBool,
}

/// The log of one node. Clones share it.
#[derive(Clone)]
pub(crate) struct LogStore {
    inner: Arc<Inner>,
}

impl LogStore {
    /// Opens the log in `dir`, which must exist.
    ///
    /// Syncs the existing files before it returns, because a follower acknowledges existing entries by responding to a
    /// heartbeat, without writing anything more.
    pub async fn open(dir: &Path, file_bytes_max: usize, before_purge: BeforePurgeHook) -> io::Result<Self> {
        let dir = dir.to_owned();
        let tasks = Tasks::default();
        let log = tasks.run_blocking_work(move || open(&dir, file_bytes_max)).await.map_err(io::Error::other)??;
        let state = log.log_state();
        let tail = Tail::new(
            state.vote().map(|vote| vote.0),
            state.committed().map(|log_id| log_id.0),
            state.purged().map(|log_id| log_id.0),
            state.last().map(|log_id| log_id.0),
        );

        let appended_bytes = AtomicU64::new(log.on_disk_size());
        let files = Arc::new(LogFiles::new(log, before_purge));
        let tail = Mutex::new(tail);
        let writer = Writer::start(Arc::clone(&files))?;
        let queue_space = Arc::new(Semaphore::new(LOG_QUEUE_BYTES_MAX));
        let clock = Clock::system();
        let hides_committed = AtomicBool::new(false);
        let inner = Inner { tail, writer, files, queue_space, clock, tasks, appended_bytes, hides_committed };
        let store = Self { inner: Arc::new(inner) };
        store.sync().await?;
        Ok(store)
    }

    /// Keeps openraft from applying entries at startup, before a leader has reported them as committed.
    pub fn hide_committed(&self) {
        self.inner.hides_committed.store(true, Ordering::Relaxed);
    }

    /// Bytes of all log files.
    pub fn disk_bytes(&self) -> u64 {
        self.inner.files.disk_bytes()
    }

    /// Returns the number of syncs since the process started. Many appends share one sync.
    pub fn sync_count(&self) -> u64 {
        self.inner.files.sync_count()
    }

    /// A counter that grows by the bytes of every entry appended.
    pub fn appended_bytes(&self) -> u64 {
        self.inner.appended_bytes.load(Ordering::Relaxed)
    }

    /// Waits until everything written so far is on stable storage.
    pub async fn sync(&self) -> io::Result<()> {
        self.write_and_sync(|_| LogChange::NoOp).await
    }

    /// Writes and waits until that write is on stable storage.
    async fn write_and_sync(&self, change: impl FnOnce(&mut Tail) -> LogChange) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        // Ignore a send error, which only means that the caller is no longer waiting.
        self.write(0, |tail, _| change(tail), Box::new(move |result| drop(sender.send(result)))).await?;
        receiver.await.map_err(io::Error::other)?
    }

    /// Queues a change once the queue has space for its `bytes`. `change` receives the sequence number of the write.
    async fn write(
        &self,
        bytes: usize,
        change: impl FnOnce(&mut Tail, u64) -> LogChange,
        callback: SyncCallback,
    ) -> io::Result<()> {
        let inner = &*self.inner;
        let bytes =
            u32::try_from(bytes.clamp(QUEUE_RESERVATION_BYTES_MIN, LOG_QUEUE_BYTES_MAX)).map_err(io::Error::other)?;
        let permit = Arc::clone(&inner.queue_space).acquire_many_owned(bytes).await.map_err(io::Error::other)?;
        let mut tail = inner.tail.lock();
        let (sequence_number, committed) = tail.allocate_write_sequence();
        let change = change(&mut tail, sequence_number);
        let completion = WriteCompletion { callback: Some(callback), _queue_permit: permit };

        // Sent under the lock, so that the files change in the same order as the tail.
        inner.writer.write(QueuedWrite { sequence_number, committed, change, completion })
    }

    /// Returns entries from `start` to before `end`: about `bytes_max` at most, but at least one entry if the range has
    /// any.
    async fn read(&self, mut start: u64, end: u64, bytes_max: usize) -> io::Result<Vec<Entry>> {
        loop {
            let lookup = self.inner.tail.lock().read(start, end, bytes_max);
            let indexes = match lookup {
                EntryLookup::InMemory(entries) => return Ok(entries),
                EntryLookup::InFiles(indexes) => indexes,
            };

            start = indexes.end;
            let files = Arc::clone(&self.inner.files);
            let read = self.inner.tasks.run_blocking_work(move || read_files(&files.log.read(), indexes, bytes_max));
            let entries = read.await.map_err(io::Error::other)??;

            // The result is empty if the log was purged in the meantime, or starts at a later index.
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
    }
}

/// Opens the log files. If that fails because a power failure left partially written records at the end, removes them
/// and retries.
fn open(dir: &Path, file_bytes_max: usize) -> io::Result<RaftLog<LogTypes>> {
    page_cache::sync_and_evict(dir)?;
    let dir = dir.to_str().ok_or_else(|| io::Error::other("the log's path is not UTF-8"))?;
    let mut config = raft_log::Config::new(dir);
    config.wal.chunk_max_size = Some(file_bytes_max.min(LOG_FILE_BYTES_MAX));

    // Our writer thread already batches writes, so the flush thread of `raft-log` need not wait for more.
    config.wal.flush_batch_wait = Some(Duration::ZERO);
    config.wal.flush_queue_max_bytes = Some(LOG_QUEUE_BYTES_MAX);
    config.wal.read_buffer_size = Some(LOG_READ_BUFFER_BYTES);

    // `raft-log` reads the entries of its newest file only from this cache, which evicts the oldest entries first. The
    // whole file must therefore fit.
    config.log_cache_max_items = Some(usize::MAX);
    config.log_cache_capacity = Some(LOG_CACHE_BYTES_MAX);

    let config = Arc::new(config);
    let mut log = match RaftLog::open(Arc::clone(&config)) {
        Err(_) if torn_tail::truncate_torn_tail(&config)? => RaftLog::open(config),
        result => result,
    }?;

    // A crash may have interrupted a purge before this step.
    writer::move_end_to_purged_id(&mut log)?;
    Ok(log)
}

fn read_files(log: &RaftLog<LogTypes>, indexes: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
    let mut entries = Vec::new();
    let mut bytes = 0;
    for item in log.read(indexes.start, indexes.end) {
        let (log_id, payload) = item?;
        bytes += payload.size();
        entries.push(Entry::new(log_id.0, payload.0));
        if bytes >= bytes_max {
            break;
        }
    }

    Ok(entries)
}

fn half_open_bounds(range: &impl RangeBounds<u64>) -> (u64, u64) {
    let start = match range.start_bound() {
        Bound::Included(n) => *n,
        Bound::Excluded(n) => n + 1,
        Bound::Unbounded => 0,
    };

    let end = match range.end_bound() {
        Bound::Included(n) => n + 1,
        Bound::Excluded(n) => *n,
        Bound::Unbounded => u64::MAX,
    };

    (start, end.max(start))
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let (mut start, end) = half_open_bounds(&range);
        let mut entries = Vec::new();
        // Several reads may be needed, because older entries come from the files and newer ones from memory.
        loop {
            let batch = self.read(start, end, usize::MAX).await?;
            let Some(last) = batch.last() else { return Ok(entries) };
            start = last.log_id.index() + 1;
            entries.extend(batch);
        }
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> Result<Vec<Entry>, io::Error> {
        self.read(start, end, APPEND_BYTES_MAX).await
    }

    /// Reads in batches, so that a long range does not block the writer.
    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let store = self.clone();
        let batches = stream::unfold(half_open_bounds(&range), move |(start, end)| {
            let store = store.clone();
            async move {
                if start >= end {
                    return None;
                }

                match store.read(start, end, APPEND_BYTES_MAX).await {
                    Ok(entries) => {
                        let next = entries.last().map_or(end, |entry| entry.log_id.index() + 1);
                        Some((entries.into_iter().map(Ok).collect::<Vec<_>>(), (next, end)))
                    }
                    Err(error) => Some((vec![Err(error)], (end, end))),
                }
            }
        });

        batches.fuse().flat_map(stream::iter).boxed()
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.inner.tail.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let tail = self.inner.tail.lock();
        Ok(LogState { last_purged_log_id: tail.purged, last_log_id: tail.last })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        let change = |tail: &mut Tail| {
            tail.vote = Some(vote);
            LogChange::Vote(vote)
        };
        self.write_and_sync(change).await
    }

    /// The committed log id is written with the next write. It is not needed for safety: it only shortens the next
    /// start.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.inner.tail.lock().set_committed(committed);
        self.inner.files.committed_position.store(position_after(committed.as_ref()), Ordering::Relaxed);
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.inner.tail.lock().committed.filter(|_| !self.inner.hides_committed.load(Ordering::Relaxed)))
    }

    /// Waits only while the write queue is full, never for a sync. While this node waits, the Raft group continues
    /// without it.
    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        let bytes = entries.iter().map(|entry| payload_bytes(&entry.payload)).sum();
        self.inner.appended_bytes.fetch_add(bytes as u64, Ordering::Relaxed);

        let clock = self.inner.clock.clone();
        let started_at = self.inner.clock.now();
        let on_synced = move |result| {
            let elapsed = clock.now().saturating_duration_since(started_at);
            metrics::histogram!("bulkhead_replica_log_sync_seconds").record(elapsed.as_secs_f64());
            callback.io_completed(result);
        };

        let last_written_sequence = self.inner.files.last_written_sequence();
        let change = |tail: &mut Tail, sequence_number| {
            tail.append(&entries, sequence_number, last_written_sequence);
            LogChange::Append(entries)
        };
        self.write(bytes, change, Box::new(on_synced)).await
    }

    /// Returns before the sync: the entries that replace the truncated ones are written after the truncation and synced
    /// with it.
    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        let change = |tail: &mut Tail, _| {
            if tail.last <= last {
                return LogChange::NoOp;
            }
            tail.truncate(last);
            LogChange::Truncate(position_after(last.as_ref()))
        };
        self.write(0, change, Box::new(drop)).await
    }

    /// Returns before the purge is done. If the state store cannot make the entries durable, they stay in the log, and
    /// the log accepts no more writes.
    async fn purge(&mut self, up_to: LogId) -> Result<(), io::Error> {
        let change = |tail: &mut Tail, _| {
            tail.purge(up_to);
            LogChange::Purge(up_to)
        };
        self.write(0, change, Box::new(drop)).await
    }
}
