//! The chunk store of one disk. An acknowledged chunk survives any crash, byte for byte.

use crate::{
    ChunkId, NodeError, OpenError, ReadError,
    disk::Disk,
    extent::ExtentId,
    format::{PAGE_BYTES, footer_bytes, record_bytes},
    health::{DiskHealth, DiskState},
    index::{ChunkIndex, Location},
    payload::{Blocks, Chunk},
    reader,
    recover::{Recovered, recover},
    spares::Spares,
    trash::Trash,
    writer::{Message, Stored, WriteRequest, Writer},
};
use bulkhead_cell_limits::{
    CACHED_READ_BYTES_MAX, CHUNK_BYTES_MAX, CHUNK_READS_MAX, CHUNK_WRITE_BYTES_MAX, CHUNK_WRITES_QUEUED_MAX,
    DISK_RESERVE_BYTES,
};
use bulkhead_model::NodeId;
use bulkhead_service::{
    Env,
    env::{Clock, Tasks},
};
use parking_lot::Mutex;
use std::{ops::Range, sync::Arc, thread::JoinHandle};
use tokio::{
    sync::{Semaphore, mpsc, oneshot},
    time::{Instant, timeout_at},
};

/// The node that owns the disk, and the sizes of its files.
#[derive(Debug, Clone, Copy)]
pub struct LocalConfig {
    pub node: NodeId,
    /// Size of one extent file, bytes.
    pub extent_bytes: u64,
    /// The largest chunk, bytes.
    pub chunk_bytes: u32,
}

impl LocalConfig {
    /// Free space that ordinary writes must leave: for Raft and the index, and one extent for compaction.
    pub fn reserve_bytes(&self) -> u64 {
        DISK_RESERVE_BYTES.saturating_add(self.extent_bytes)
    }
}

/// What blocking work needs of the store.
#[derive(Clone)]
pub(super) struct Parts {
    pub disk: Arc<dyn Disk>,
    pub index: Arc<ChunkIndex>,
    pub health: Arc<DiskHealth>,
    pub trash: Arc<Trash>,
    pub spares: Arc<Spares>,
}

/// Stores and reads chunks on one disk.
pub struct LocalStore {
    pub(super) config: LocalConfig,
    pub(super) clock: Clock,
    pub(super) tasks: Tasks,
    pub(super) parts: Parts,
    /// Held during compaction and while the trash is emptied.
    pub(super) compacting: tokio::sync::Mutex<()>,
    queue: mpsc::Sender<Message>,
    write_bytes: Arc<Semaphore>,
    reads: Arc<Semaphore>,
    writer: Mutex<Option<JoinHandle<()>>>,
    recovered: Recovered,
}

impl LocalStore {
    /// Opens the extents of `disk` and starts its writer.
    ///
    /// # Errors
    /// See [`OpenError`].
    pub async fn open(config: LocalConfig, disk: Arc<dyn Disk>, env: &Env) -> Result<Self, OpenError> {
        let chunk = config.chunk_bytes.clamp(1, CHUNK_BYTES_MAX);
        let needed = PAGE_BYTES + record_bytes(chunk) + footer_bytes(1);
        if config.extent_bytes < needed || chunk != config.chunk_bytes {
            return Err(OpenError::ExtentTooSmall { extent: config.extent_bytes, needed, chunk: config.chunk_bytes });
        }
        let index = Arc::new(ChunkIndex::default());
        let spares = Arc::new(Spares::new(config.extent_bytes, config.reserve_bytes()));
        let recovered = {
            let (disk, index, spares) = (Arc::clone(&disk), Arc::clone(&index), Arc::clone(&spares));
            env.tasks.blocking(move || recover(&*disk, config.node, &index, &spares)).await.map_err(|error| {
                OpenError::Io { what: "reading the extents", source: std::io::Error::other(error) }
            })??
        };
        tracing::info!(?recovered, extents = index.extents(), "the chunk store is open");
        let health = Arc::new(DiskHealth::new(env.clock.now()));
        if recovered.suspect {
            health.failed("opening", &std::io::Error::other("an extent could not be synced, sealed or removed"));
        }
        if recovered.damaged_extents > 0 {
            health.damaged(&format!("{} extents cannot be read", recovered.damaged_extents));
        }
        let (queue, receiver) = mpsc::channel(CHUNK_WRITES_QUEUED_MAX);
        let writer = Writer {
            disk: Arc::clone(&disk),
            index: Arc::clone(&index),
            health: Arc::clone(&health),
            spares: Arc::clone(&spares),
            node: config.node,
            extent_bytes: config.extent_bytes,
            reserve_bytes: config.reserve_bytes(),
            clock: env.clock.clone(),
            rng: env.rng.clone(),
            queue: receiver,
            behind: Vec::new(),
            behind_since: None,
            open: None,
            next: recovered.next,
            had_burst: false,
        };
        let thread = start(writer, &env.tasks)?;
        Ok(Self {
            config,
            clock: env.clock.clone(),
            tasks: env.tasks.clone(),
            parts: Parts { disk, index, health, trash: Arc::default(), spares },
            compacting: tokio::sync::Mutex::default(),
            queue,
            write_bytes: Arc::new(Semaphore::new(CHUNK_WRITE_BYTES_MAX)),
            reads: Arc::new(Semaphore::new(CHUNK_READS_MAX)),
            writer: Mutex::new(thread),
            recovered,
        })
    }

    /// Stores a chunk. It is durable on return. Its payload must have been verified, see [`crate::payload`].
    ///
    /// # Errors
    /// [`NodeError`]; the chunk may be durable all the same.
    pub async fn put(&self, chunk: Chunk, deadline: Instant) -> Result<(), NodeError> {
        if bulkhead_service::faults::injected().drops() {
            return Ok(());
        }
        self.store(chunk, None, deadline).await.map(drop)
    }

    /// Stores a chunk. When it is `moved_from` another location, the caller adds it to the chunk index after verifying it.
    pub(super) async fn store(
        &self,
        chunk: Chunk,
        moved_from: Option<Location>,
        deadline: Instant,
    ) -> Result<Stored, NodeError> {
        let bytes = chunk.payload.data().len();
        let size = NodeError::Size { bytes, max: self.config.chunk_bytes };
        let permits =
            u32::try_from(bytes).ok().filter(|len| (1..=self.config.chunk_bytes).contains(len)).ok_or(size)?;
        let write = async {
            let budget =
                Arc::clone(&self.write_bytes).acquire_many_owned(permits).await.map_err(|_| NodeError::Stopping)?;
            let (done, outcome) = oneshot::channel();
            let job = Message::Write(WriteRequest { chunk, deadline, moved_from, done, budget });
            self.queue.send(job).await.map_err(|_| NodeError::Stopping)?;
            outcome.await.map_err(|_| NodeError::Stopping)?
        };
        timeout_at(deadline, write).await.unwrap_or(Err(NodeError::Deadline))
    }

    /// Seals the extent if it is the open one.
    pub(super) async fn seal(&self, extent: ExtentId) -> Result<(), NodeError> {
        let (done, sealed) = oneshot::channel();
        self.queue.send(Message::Seal(extent, done)).await.map_err(|_| NodeError::Stopping)?;
        sealed.await.map_err(|_| NodeError::Stopping)
    }

    /// After a burst of writes, fills a part of a spare extent for the next one. Returns whether there was something to fill.
    pub async fn prefill(&self) -> bool {
        let (done, prefilled) = oneshot::channel();
        // Without a writer the store is stopping.
        self.queue.send(Message::Prefill(done)).await.is_ok() && prefilled.await == Ok(true)
    }

    /// The verified blocks that cover bytes `range` of a chunk.
    ///
    /// # Errors
    /// [`ReadError`]; after [`ReadError::Damaged`] the chunk counts as missing here.
    pub async fn read(&self, id: ChunkId, range: Range<u32>, deadline: Instant) -> Result<Blocks, ReadError> {
        if !self.has(id) {
            return Err(ReadError::Missing);
        }
        let begun = self.clock.now();
        let outcome = match self.read_cached(id, &range, begun) {
            Some(blocks) => Ok(blocks),
            None => self.reading(deadline, move |index| reader::read(index, id, &range)).await,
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
        work: impl FnOnce(&ChunkIndex) -> Result<T, ReadError> + Send + 'static,
    ) -> Result<T, ReadError> {
        let read = async {
            let permit = Arc::clone(&self.reads).acquire_owned().await.map_err(|_| ReadError::Stopping)?;
            let (index, health, clock) =
                (Arc::clone(&self.parts.index), Arc::clone(&self.parts.health), self.clock.clone());
            // The permit goes into the task, so that a read whose caller has left still counts until it ends.
            let blocking = self.tasks.blocking(move || {
                let begun = clock.now();
                let outcome = work(&index);
                let now = clock.now();
                health.reads.record(now, now.duration_since(begun));
                if let Err(ReadError::Damaged(why)) = &outcome {
                    health.damaged(why);
                }
                drop(permit);
                outcome
            });
            blocking.await.map_err(|_| ReadError::Stopping)?
        };
        timeout_at(deadline, read).await.unwrap_or(Err(ReadError::Deadline))
    }

    /// Whether the chunk is durable here.
    pub fn has(&self, id: ChunkId) -> bool {
        self.parts.index.get(id).is_some()
    }

    /// Health of the disk.
    pub fn disk_state(&self) -> DiskState {
        self.parts.health.state()
    }

    /// What the last open found.
    pub fn recovered(&self) -> &Recovered {
        &self.recovered
    }

    /// Size of one extent file, bytes.
    pub fn extent_bytes(&self) -> u64 {
        self.config.extent_bytes
    }

    /// The largest chunk, bytes.
    pub fn chunk_bytes(&self) -> u32 {
        self.config.chunk_bytes
    }

    /// Writes what is queued, seals the open extent, and ends the writer. Later puts fail with [`NodeError::Stopping`].
    pub async fn shutdown(&self) {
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
