//! The Raft log of a simulated node, with the guarantees of the real one: a write is acknowledged only after a sync
//! that began after it.

use super::disk::{LogRecord, LogState, MemoryDisk};
use crate::{
    log::{BeforePurgeHook, payload_bytes},
    types::{Entry, LogId, TypeConfig, Vote},
};
use bulkhead_service::{Env, env::Tasks};
use futures::{Stream, stream};
use openraft::{
    LogState as RaftLogState, OptionalSend,
    storage::{IOFlushed, RaftLogReader, RaftLogStorage},
};
use parking_lot::Mutex;
use std::{
    fmt::Debug,
    io,
    ops::RangeBounds,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::sync::{Notify, oneshot};

/// A caller that waits for the result of a sync.
enum SyncWaiter {
    OpenraftCallback(IOFlushed<TypeConfig>),
    Channel(oneshot::Sender<()>),
}

struct Inner {
    disk: MemoryDisk,
    state: Mutex<LogState>,
    waiters: Mutex<Vec<SyncWaiter>>,
    write_signal: Notify,
    before_purge: BeforePurgeHook,
    appended_bytes: AtomicU64,
    sync_count: AtomicU64,
}

/// The log of one node. Clones share it.
#[derive(Clone)]
pub(crate) struct MemoryLog {
    inner: Arc<Inner>,
}

impl MemoryLog {
    /// Opens the log on `disk` in the same way as the real log: syncs the writes that an earlier process left unsynced,
    /// then drops the page cache.
    ///
    /// # Errors
    /// Fails if the sync fails.
    pub fn open(disk: &MemoryDisk, before_purge: BeforePurgeHook, env: &Env) -> io::Result<Self> {
        disk.clear_log_failure();
        disk.sync_log(usize::MAX)?;
        disk.drop_log_page_cache();

        let inner = Inner {
            disk: disk.clone(),
            state: Mutex::new(disk.read_log()),
            waiters: Mutex::default(),
            write_signal: Notify::new(),
            before_purge,
            appended_bytes: AtomicU64::new(0),
            sync_count: AtomicU64::new(0),
        };

        let log = Self { inner: Arc::new(inner) };
        env.tasks.spawn("log.sync", log.clone().run_sync_loop(env.tasks.clone()));
        Ok(log)
    }

    pub fn disk_bytes(&self) -> u64 {
        self.inner.state.lock().entries.values().map(|entry| payload_bytes(&entry.payload) as u64).sum()
    }

    pub fn sync_count(&self) -> u64 {
        self.inner.sync_count.load(Ordering::Relaxed)
    }

    pub fn appended_bytes(&self) -> u64 {
        self.inner.appended_bytes.load(Ordering::Relaxed)
    }

    pub async fn sync(&self) -> io::Result<()> {
        let (sender, receiver) = oneshot::channel();
        self.write(Vec::new(), Some(SyncWaiter::Channel(sender)));
        receiver.await.map_err(|_| io::Error::other("the log's sync failed"))
    }

    /// Runs one sync after another. Each covers all writes that are waiting when it starts.
    async fn run_sync_loop(self, tasks: Tasks) {
        // Do not stop on shutdown, because Raft may still store a vote while the node is stopping. The loop ends with
        // its runtime.
        loop {
            self.inner.write_signal.notified().await;
            let waiters = std::mem::take(&mut *self.inner.waiters.lock());
            let disk = self.inner.disk.clone();
            let record_count = self.inner.disk.unsynced_record_count();
            let result =
                tasks.run_blocking_work(move || disk.sync_log(record_count)).await.map_err(io::Error::other).flatten();
            self.inner.sync_count.fetch_add(1, Ordering::Relaxed);

            for waiter in waiters {
                match (waiter, &result) {
                    (SyncWaiter::OpenraftCallback(callback), Ok(())) => callback.io_completed(Ok(())),
                    (SyncWaiter::OpenraftCallback(callback), Err(error)) => {
                        callback.io_completed(Err(io::Error::other(error.to_string())));
                    }
                    // After a failure the sender is dropped, which the receiver sees as an error.
                    (SyncWaiter::Channel(sender), result) => drop(result.as_ref().map(|()| sender.send(()))),
                }
            }
        }
    }

    fn write(&self, records: Vec<LogRecord>, waiter: Option<SyncWaiter>) {
        let mut state = self.inner.state.lock();
        records.iter().cloned().for_each(|record| state.apply(record));
        self.inner.disk.write_log(records);
        self.inner.waiters.lock().extend(waiter);
        self.inner.write_signal.notify_one();
    }
}

impl RaftLogReader<TypeConfig> for MemoryLog {
    async fn try_get_log_entries<RB>(&mut self, range: RB) -> Result<Vec<Entry>, io::Error>
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        Ok(self.inner.state.lock().entries.range(range).map(|(_, entry)| entry.clone()).collect())
    }

    async fn entries_stream<RB>(&mut self, range: RB) -> impl Stream<Item = Result<Entry, io::Error>> + OptionalSend
    where
        RB: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let entries: Vec<_> =
            self.inner.state.lock().entries.range(range).map(|(_, entry)| Ok(entry.clone())).collect();
        stream::iter(entries)
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.inner.state.lock().vote)
    }
}

impl RaftLogStorage<TypeConfig> for MemoryLog {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<RaftLogState<TypeConfig>, io::Error> {
        let state = self.inner.state.lock();
        Ok(RaftLogState { last_purged_log_id: state.purged, last_log_id: state.last_log_id() })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let (sender, receiver) = oneshot::channel();
        self.write(vec![LogRecord::Vote(*vote)], Some(SyncWaiter::Channel(sender)));
        receiver.await.map_err(|_| io::Error::other("the log's sync failed"))
    }

    /// As in the real log, saving the committed log id does not start a sync.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        let Some(committed) = committed else { return Ok(()) };
        let should_skip = {
            let state = self.inner.state.lock();
            let is_beyond_end = state.last_log_id().is_none_or(|last| last < committed || last.index < committed.index);
            is_beyond_end || state.committed >= Some(committed)
        };

        if !should_skip {
            self.inner.state.lock().apply(LogRecord::Commit(committed));
            self.inner.disk.write_log([LogRecord::Commit(committed)]);
        }
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.inner.state.lock().committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let mut bytes = 0;
        let records = entries.into_iter().map(|entry| {
            bytes += payload_bytes(&entry.payload) as u64;
            LogRecord::Append(entry)
        });
        self.write(records.collect(), Some(SyncWaiter::OpenraftCallback(callback)));
        self.inner.appended_bytes.fetch_add(bytes, Ordering::Relaxed);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> Result<(), io::Error> {
        self.write(vec![LogRecord::Truncate(last.map_or(0, |id| id.index() + 1))], None);
        Ok(())
    }

    async fn purge(&mut self, up_to: LogId) -> Result<(), io::Error> {
        (self.inner.before_purge)(&up_to)?;
        self.write(vec![LogRecord::Purge(up_to)], None);
        Ok(())
    }
}
