//! The chunk store of one disk. An acknowledged chunk survives any crash, byte for byte.

use crate::{
    ChunkId, LocalConfig, NodeError, OpenError, ReadError,
    disk::{Disk, WatchedDisk},
    extent::{ExtentId, ExtentNumbers},
    health::{DiskHealth, DiskState, Outage},
    index::{ChunkIndex, Location},
    local::DiskSet,
    pace::{Class, Pacer},
    payload::{Blocks, Chunk},
    pending::{PendingWrite, PendingWrites},
    reader,
    recover::{Recovered, recover},
    spares::Spares,
    trash::Trash,
    writer::{Message, Stored, WriteRequest, Writer},
};
use bulkhead_cell_limits::{CACHED_READ_BYTES_MAX, CHUNK_READS_MAX, CHUNK_WRITE_BYTES_MAX, CHUNK_WRITES_QUEUED_MAX};
use bulkhead_service::{
    env::{Clock, Rng, Tasks},
    stall,
};
use parking_lot::Mutex;
use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock, Weak},
    thread::JoinHandle,
};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::{Instant, timeout_at},
};

/// What blocking work needs of the store.
#[derive(Clone)]
pub(super) struct Parts {
    pub disk: Arc<WatchedDisk>,
    pub index: Arc<ChunkIndex>,
    pub health: Arc<DiskHealth>,
    pub trash: Arc<Trash>,
    pub spares: Arc<Spares>,
}

/// Stores and reads chunks on one disk.
pub struct DiskStore {
    path: PathBuf,
    takes_writes: bool,
    pub(super) set: Weak<DiskSet>,
    /// Whether a monitor keeps the free space up to date, so that callers need not ask the disk.
    pub(super) is_monitored: bool,
    pub(super) config: LocalConfig,
    pub(super) clock: Clock,
    pub(super) tasks: Tasks,
    pub(super) parts: Parts,
    /// Held during compaction and while the trash is emptied.
    pub(super) compacting: tokio::sync::Mutex<()>,
    pub(super) closing: Arc<tokio::sync::Mutex<()>>,
    pub(super) pending: Arc<PendingWrites>,
    numbers: Arc<ExtentNumbers>,
    rng: Rng,
    pacer: Pacer,
    queue: mpsc::Sender<Message>,
    /// The other end of the queue, until the writer starts.
    receiver: Mutex<Option<mpsc::Receiver<Message>>>,
    write_bytes: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    writer: Mutex<Option<JoinHandle<()>>>,
    pub(super) recovered: OnceLock<Recovered>,
}

impl DiskStore {
    /// A store that is out of service, and has not touched its disk yet.
    pub(super) fn new(set: &Arc<DiskSet>, path: &Path, disk: Arc<dyn Disk>, takes_writes: bool) -> Arc<Self> {
        let config = set.config;
        let env = &set.env;
        let (queue, receiver) = mpsc::channel(CHUNK_WRITES_QUEUED_MAX);
        let parts = Parts {
            disk: Arc::new(WatchedDisk::new(disk)),
            index: Arc::default(),
            health: Arc::new(DiskHealth::new(path, env.clock.now())),
            trash: Arc::default(),
            spares: Arc::new(Spares::new(config.extent_bytes, config.reserve_bytes())),
        };
        let pacer = Pacer::new(env.clock.clone());
        pacer.set_objective(*set.objective.lock());
        Arc::new(Self {
            path: path.to_owned(),
            takes_writes,
            set: Arc::downgrade(set),
            is_monitored: set.opener.is_some(),
            config,
            clock: env.clock.clone(),
            tasks: env.tasks.clone(),
            parts,
            compacting: tokio::sync::Mutex::default(),
            closing: Arc::default(),
            pending: Arc::default(),
            numbers: Arc::clone(&set.numbers),
            rng: env.rng.clone(),
            pacer,
            queue,
            receiver: Mutex::new(Some(receiver)),
            write_bytes: Arc::new(Semaphore::new(CHUNK_WRITE_BYTES_MAX)),
            reads: Arc::new(Semaphore::new(CHUNK_READS_MAX)),
            writer: Mutex::default(),
            recovered: OnceLock::new(),
        })
    }

    /// Attaches the disk, reads its extents and starts the writer. See [`Disk::attach`] for `create`.
    pub(super) async fn open(&self, create: bool) -> Result<(), OpenError> {
        let parts = self.parts.clone();
        let config = self.config;
        let is_monitored = self.is_monitored;
        let reading = self.tasks.blocking(move || {
            parts.disk.attach(create).map_err(|source| OpenError::Io { what: "opening", source })?;
            let recovered = recover(&*parts.disk, config.node, &parts.index, &parts.spares);
            if is_monitored && let Err(error) = parts.disk.free_bytes() {
                tracing::warn!(%error, "the free space of a disk is unknown");
            }
            recovered
        });
        let interrupted = |why: String| OpenError::Io { what: "reading the extents", source: io::Error::other(why) };
        let recovered = reading.await.map_err(|error| interrupted(error.to_string()))??;
        let recovered = self.recovered.get_or_init(|| recovered);
        let Parts { disk, index, health, spares, .. } = self.parts.clone();
        tracing::info!(?recovered, extents = index.extents(), "the chunk store is open");
        if recovered.suspect {
            health.failed("opening", &io::Error::other("an extent could not be synced, sealed or removed"));
        }
        if recovered.damaged_extents > 0 {
            health.damaged(&format!("{} extents cannot be read", recovered.damaged_extents));
        }
        if let Some(last) = recovered.next.checked_sub(1) {
            self.numbers.skip(ExtentId(last));
        }
        let queue = self.receiver.lock().take().ok_or_else(|| interrupted("the store was closed".to_owned()))?;
        let writer = Writer {
            disk,
            index,
            health,
            spares,
            node: config.node,
            extent_bytes: config.extent_bytes,
            reserve_bytes: config.reserve_bytes(),
            has_index: self.has_index(),
            clock: self.clock.clone(),
            rng: self.rng.clone(),
            queue,
            behind: Vec::new(),
            behind_since: None,
            open: None,
            parked: None,
            writes_shards: false,
            numbers: Arc::clone(&self.numbers),
            had_burst: false,
        };
        *self.writer.lock() = start(writer, &self.tasks)?;
        Ok(())
    }

    /// Writes another record of a chunk. The caller holds a turn, verifies the copy and switches the index to it.
    pub(super) async fn store(
        &self,
        chunk: Chunk,
        moved_from: Option<Location>,
        deadline: Instant,
    ) -> Result<Stored, NodeError> {
        let pending = self.pending.add(&chunk);
        self.write(Class::Urgent, chunk, moved_from, pending, deadline).await
    }

    /// Waits for a turn, queues the chunk, and waits until it is durable.
    pub(super) async fn write(
        &self,
        class: Class,
        chunk: Chunk,
        moved_from: Option<Location>,
        pending: PendingWrite,
        deadline: Instant,
    ) -> Result<Stored, NodeError> {
        let bytes = chunk.payload.data().len();
        let max = self.config.chunk_bytes_max();
        let permits =
            u32::try_from(bytes).ok().filter(|len| (1..=max).contains(len)).ok_or(NodeError::Size { bytes, max })?;
        let write = async {
            let _turn = self.pacer.turn(class, permits.into()).await;
            let budget =
                Arc::clone(&self.write_bytes).acquire_many_owned(permits).await.map_err(|_| NodeError::Stopping)?;
            let (done, outcome) = oneshot::channel();
            let job = Message::Write(WriteRequest { chunk, deadline, moved_from, done, budget, pending });
            self.queue.send(job).await.map_err(|_| NodeError::Stopping)?;
            outcome.await.map_err(|_| NodeError::Stopping)?
        };
        timeout_at(deadline, self.parts.health.while_in_service(write)).await.map_err(|_| NodeError::Deadline)??
    }

    /// Seals the extent if it is open.
    pub(super) async fn seal(&self, extent: ExtentId) -> Result<(), NodeError> {
        self.ask_writer(|done| Message::Seal(extent, done)).await
    }

    /// After a burst of writes, fills a part of a spare extent for the next one. Returns whether there was something to fill.
    pub async fn prefill(&self) -> bool {
        self.ask_writer(Message::Prefill).await == Ok(true)
    }

    async fn ask_writer<T>(&self, message: impl FnOnce(oneshot::Sender<T>) -> Message) -> Result<T, NodeError> {
        let (done, answer) = oneshot::channel();
        let asked = async {
            self.queue.send(message(done)).await.map_err(|_| NodeError::Stopping)?;
            answer.await.map_err(|_| NodeError::Stopping)
        };
        self.parts.health.while_in_service(asked).await?
    }

    /// The verified blocks that cover bytes `range` of a chunk.
    ///
    /// # Errors
    /// [`ReadError`]; after [`ReadError::Damaged`] the chunk counts as missing here.
    pub async fn read(
        &self,
        class: Class,
        id: ChunkId,
        range: Range<u32>,
        deadline: Instant,
    ) -> Result<Blocks, ReadError> {
        if !self.has(id) {
            return Err(ReadError::Missing);
        }
        let begun = self.clock.now();
        let outcome = match self.read_cached(id, &range, begun) {
            Some(blocks) => Ok(blocks),
            None => {
                let turn = self.parts.health.while_readable(self.pacer.turn(class, range.len() as u64));
                let _turn = timeout_at(deadline, turn).await.map_err(|_| ReadError::Deadline)??;
                self.reading(deadline, move |parts| reader::read(parts, id, &range)).await
            }
        };
        metrics::histogram!("bulkhead_chunk_read_seconds").record(self.clock.now().duration_since(begun));
        outcome
    }

    /// Serves a short range from the page cache on the calling thread, which costs less than waking another thread.
    fn read_cached(&self, id: ChunkId, range: &Range<u32>, begun: Instant) -> Option<Blocks> {
        // A simulation must not depend on the page cache. A miss starts read-ahead, which a saturated disk can block.
        if range.len() > CACHED_READ_BYTES_MAX
            || self.tasks.simulated().is_some()
            || self.reads.available_permits() == 0
            || self.is_stalled()
            || !self.is_in_service()
        {
            return None;
        }
        let blocks = reader::read_cached(&self.parts.index, id, range)?;
        let now = self.clock.now();
        self.parts.health.reads.record(now, now.duration_since(begun));
        Some(blocks)
    }

    /// Runs `work`, which reads from the disk, once a read permit is free.
    pub(super) async fn reading<T: Send + 'static>(
        &self,
        deadline: Instant,
        work: impl FnOnce(&Parts) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let read = async {
            let permit = Arc::clone(&self.reads).acquire_owned().await.map_err(|_| ReadError::Stopping)?;
            let parts = self.parts.clone();
            let clock = self.clock.clone();
            // The permit goes into the task, so that a read whose caller has left still counts until it ends.
            let blocking = self.tasks.blocking(move || {
                let begun = clock.now();
                let outcome = work(&parts);
                let now = clock.now();
                parts.health.reads.record(now, now.duration_since(begun));
                if let Err(ReadError::Damaged(why)) = &outcome {
                    parts.health.damaged(why);
                }
                stall::then(move || drop(permit));
                outcome
            });
            blocking.await.map_err(|_| ReadError::Stopping)?
        };
        let outcome =
            timeout_at(deadline, self.parts.health.while_readable(read)).await.map_err(|_| ReadError::Deadline)??;
        // The failure of a disk that is out says nothing about the chunk.
        outcome.map_err(|error| self.outage().map_or(error, ReadError::from))
    }

    /// Whether the chunk is on this disk, or was when the disk went out of service.
    pub fn has(&self, id: ChunkId) -> bool {
        self.parts.index.get(id).is_some()
    }

    /// The disk's directory, which identifies it within the node.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Admits the disk's background work.
    pub fn pacer(&self) -> &Pacer {
        &self.pacer
    }

    /// Whether the disk is configured to get new chunks.
    pub fn takes_writes(&self) -> bool {
        self.takes_writes
    }

    /// A read-only disk counts as failed, so its chunks are rebuilt elsewhere and read only as a last resort.
    pub fn is_read_only(&self) -> bool {
        self.parts.disk.is_read_only()
    }

    /// Why the disk is out of service, if it is.
    pub fn outage(&self) -> Option<Outage> {
        self.parts.health.outage()
    }

    pub fn is_in_service(&self) -> bool {
        self.parts.health.is_in_service()
    }

    /// Whether calls have been waiting for over a second without the disk finishing any of them.
    pub fn is_stalled(&self) -> bool {
        self.parts.disk.is_stalled()
    }

    /// Health of the disk. It counts as failed while it is out of service.
    pub fn state(&self) -> DiskState {
        self.outage().map_or_else(|| self.parts.health.state(), |outage| DiskState::Failed { last: outage.to_string() })
    }

    /// Writes what is queued, seals the open extents, and ends the writer. Later puts fail with [`NodeError::Stopping`].
    pub(super) async fn shutdown(&self) {
        drop(self.receiver.lock().take());
        // An error means that the writer has ended already.
        drop(self.queue.send(Message::Stop).await);
        let writer = self.writer.lock().take();
        if let Some(writer) = writer {
            let joined = self.tasks.blocking(move || writer.join()).await;
            if !matches!(joined, Ok(Ok(()))) {
                tracing::error!("the chunk writer panicked");
            }
        }
    }
}

/// Starts the writer's thread. In a simulation, which has only one thread, the writer is a task.
fn start(writer: Writer, tasks: &Tasks) -> Result<Option<JoinHandle<()>>, OpenError> {
    if tasks.simulated().is_some() {
        tasks.spawn("chunk-writer", writer.run_as_task(tasks.clone()));
        return Ok(None);
    }
    let thread = std::thread::Builder::new().name("chunk-writer".to_owned()).spawn(move || writer.run());
    thread.map(Some).map_err(|source| OpenError::Io { what: "starting the writer", source })
}
