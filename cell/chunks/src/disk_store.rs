//! The chunk store of one disk. Chunks are appended to files called extents, and an acknowledged chunk survives any
//! crash unchanged. Reads and writes first take a permit from the disk's [`Pacer`], which throttles background work.

use crate::{
    ChunkId, LocalStoreConfig, OpenError, ReplicaReadError, ReplicaWriteError,
    disk::{Disk, WatchedDisk},
    extent::{ExtentId, ExtentIdAllocator},
    health::{DiskHealth, DiskOutage, DiskState},
    index::{ChunkIndex, RecordLocation},
    io_pacer::{IoClass, Pacer},
    local::DiskSet,
    payload::{Chunk, VerifiedBlocks},
    pending_writes::{PendingWrite, PendingWrites},
    reader,
    recover::{DiskOpenReport, recover},
    spares::SpareExtents,
    trash::Trash,
    writer::{ExtentWriter, WriteOutcome, WriteRequest, WriterMessage},
};
use bulkhead_cell_limits::{
    CACHED_READ_BYTES_MAX, CHUNK_WRITES_QUEUED_MAX, CONCURRENT_CHUNK_READS_MAX, PENDING_WRITE_BYTES_MAX,
};
use bulkhead_service::{
    env::{Clock, Rng, Tasks},
    simulated_wait,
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

/// The parts of the store that blocking tasks need.
#[derive(Clone)]
pub(super) struct DiskComponents {
    pub disk: Arc<WatchedDisk>,
    pub chunk_index: Arc<ChunkIndex>,
    pub health: Arc<DiskHealth>,
    pub trash: Arc<Trash>,
    pub spare_extents: Arc<SpareExtents>,
}

/// Stores and reads chunks on one disk.
pub struct DiskStore {
    path: PathBuf,
    writes_enabled: bool,
    pub(super) disk_set: Weak<DiskSet>,
    /// Whether a monitor task periodically measures and caches the disk's free space, so that callers need not query
    /// the disk.
    pub(super) is_monitored: bool,
    pub(super) config: LocalStoreConfig,
    pub(super) clock: Clock,
    pub(super) tasks: Tasks,
    pub(super) components: DiskComponents,
    /// Held during compaction and while the trash (the extents that compaction has emptied) is being removed.
    pub(super) compaction_lock: tokio::sync::Mutex<()>,
    pub(super) close_lock: Arc<tokio::sync::Mutex<()>>,
    pub(super) pending_writes: Arc<PendingWrites>,
    extent_id_allocator: Arc<ExtentIdAllocator>,
    rng: Rng,
    pacer: Pacer,
    write_queue: mpsc::Sender<WriterMessage>,
    /// The receiving end of `write_queue`. The writer takes it when it starts.
    write_queue_receiver: Mutex<Option<mpsc::Receiver<WriterMessage>>>,
    write_memory_permits: Arc<Semaphore>,
    read_permits: Arc<Semaphore>,
    writer_thread: Mutex<Option<JoinHandle<()>>>,
    pub(super) open_report: OnceLock<DiskOpenReport>,
}

impl DiskStore {
    /// Creates a store that is out of service and has not accessed its disk yet.
    pub(super) fn new(disk_set: &Arc<DiskSet>, path: &Path, disk: Arc<dyn Disk>, writes_enabled: bool) -> Arc<Self> {
        let config = disk_set.config;
        let env = &disk_set.env;
        let (queue, receiver) = mpsc::channel(CHUNK_WRITES_QUEUED_MAX);
        let components = DiskComponents {
            disk: Arc::new(WatchedDisk::new(disk)),
            chunk_index: Arc::default(),
            health: Arc::new(DiskHealth::new(path, env.clock.now())),
            trash: Arc::default(),
            spare_extents: Arc::new(SpareExtents::new(config.extent_bytes, config.spare_reserve_bytes())),
        };

        let pacer = Pacer::new(env.clock.clone());
        pacer.set_latency_objective(*disk_set.latency_objective.lock());
        Arc::new(Self {
            path: path.to_owned(),
            writes_enabled,
            disk_set: Arc::downgrade(disk_set),
            is_monitored: disk_set.disk_factory.is_some(),
            config,
            clock: env.clock.clone(),
            tasks: env.tasks.clone(),
            components,
            compaction_lock: tokio::sync::Mutex::default(),
            close_lock: Arc::default(),
            pending_writes: Arc::default(),
            extent_id_allocator: Arc::clone(&disk_set.extent_id_allocator),
            rng: env.rng.clone(),
            pacer,
            write_queue: queue,
            write_queue_receiver: Mutex::new(Some(receiver)),
            write_memory_permits: Arc::new(Semaphore::new(PENDING_WRITE_BYTES_MAX)),
            read_permits: Arc::new(Semaphore::new(CONCURRENT_CHUNK_READS_MAX)),
            writer_thread: Mutex::default(),
            open_report: OnceLock::new(),
        })
    }

    /// Attaches the disk, rebuilds the chunk index from its extents and starts the writer thread. If
    /// `create_if_missing` is set, a disk whose files are missing is treated as a new, empty disk.
    pub(super) async fn open(&self, create_if_missing: bool) -> Result<(), OpenError> {
        let components = self.components.clone();
        let config = self.config;
        let is_monitored = self.is_monitored;
        let recovery_task = self.tasks.run_blocking_work(move || {
            components
                .disk
                .attach(create_if_missing)
                .map_err(|source| OpenError::Io { operation: "opening", source })?;
            let result = recover(&*components.disk, config, &components.chunk_index, &components.spare_extents);
            if is_monitored && let Err(error) = components.disk.free_bytes() {
                tracing::warn!(%error, "the free space of a disk is unknown");
            }
            result
        });

        let interrupted_error =
            |reason: String| OpenError::Io { operation: "reading the extents", source: io::Error::other(reason) };
        let open_report = recovery_task.await.map_err(|error| interrupted_error(error.to_string()))??;
        let open_report = self.open_report.get_or_init(|| open_report);
        let DiskComponents { disk, chunk_index, health, spare_extents, .. } = self.components.clone();
        tracing::info!(recovered = ?open_report, extents = chunk_index.extent_count(), "the chunk store is open");
        if open_report.is_disk_suspect {
            health.record_error("opening", &io::Error::other("an extent could not be synced, sealed or removed"));
        }
        if open_report.damaged_extents > 0 {
            health.mark_suspect(&format!("{} extents cannot be read", open_report.damaged_extents));
        }
        if let Some(last_extent) = open_report.next_extent_id.checked_sub(1) {
            self.extent_id_allocator.advance_past(ExtentId(last_extent));
        }

        let queue = self
            .write_queue_receiver
            .lock()
            .take()
            .ok_or_else(|| interrupted_error("the store was closed".to_owned()))?;
        let writer = ExtentWriter {
            disk,
            chunk_index,
            health,
            spare_extents,
            node: config.node,
            extent_bytes: config.extent_bytes,
            reserve_bytes: config.reserve_bytes(),
            compaction_reserve_bytes: config.compaction_reserve_bytes(),
            has_metadata_index: self.has_metadata_index(),
            clock: self.clock.clone(),
            rng: self.rng.clone(),
            queue,
            deferred_writes: Vec::new(),
            deferred_since: None,
            active_extent: None,
            inactive_extent: None,
            is_writing_shards: false,
            extent_id_allocator: Arc::clone(&self.extent_id_allocator),
            had_write_burst: false,
        };

        *self.writer_thread.lock() = start_writer(writer, &self.tasks)?;
        Ok(())
    }

    /// Appends another on-disk record of a chunk that is already stored, for example during compaction. The caller must
    /// hold a pacer permit, and must afterwards verify the new record and point the chunk index to it.
    pub(super) async fn append_record(
        &self,
        chunk: Chunk,
        moved_from: Option<RecordLocation>,
        deadline: Instant,
    ) -> Result<WriteOutcome, ReplicaWriteError> {
        let pending_write = self.pending_writes.add(&chunk);
        self.write(IoClass::Urgent, chunk, moved_from, pending_write, deadline).await
    }

    /// Waits for a pacer permit, queues the chunk, and waits until it is durable.
    pub(super) async fn write(
        &self,
        class: IoClass,
        chunk: Chunk,
        moved_from: Option<RecordLocation>,
        pending_write: PendingWrite,
        deadline: Instant,
    ) -> Result<WriteOutcome, ReplicaWriteError> {
        let bytes = chunk.payload.data().len();
        let max_bytes = self.config.chunk_bytes_max();
        let byte_count = u32::try_from(bytes)
            .ok()
            .filter(|len| (1..=max_bytes).contains(len))
            .ok_or(ReplicaWriteError::InvalidSize { bytes, max: max_bytes })?;

        let write = async {
            let _permit = self.pacer.acquire(class, byte_count.into()).await;
            let memory_permit = Arc::clone(&self.write_memory_permits)
                .acquire_many_owned(byte_count)
                .await
                .map_err(|_| ReplicaWriteError::Stopping)?;

            let (reply, reply_receiver) = oneshot::channel();
            let message =
                WriterMessage::Write(WriteRequest { chunk, deadline, moved_from, reply, memory_permit, pending_write });

            self.write_queue.send(message).await.map_err(|_| ReplicaWriteError::Stopping)?;
            reply_receiver.await.map_err(|_| ReplicaWriteError::Stopping)?
        };

        timeout_at(deadline, self.components.health.while_in_service(write))
            .await
            .map_err(|_| ReplicaWriteError::DeadlineExceeded)??
    }

    /// Seals the extent if it is open for writing: writes its footer, after which it never changes.
    pub(super) async fn seal(&self, extent: ExtentId) -> Result<(), ReplicaWriteError> {
        self.call_writer(|reply| WriterMessage::Seal(extent, reply)).await
    }

    /// After a burst of writes, writes the next batch of zeros into a spare file that will become an extent, so that
    /// syncs are faster during the next burst. Returns whether there was anything to fill.
    pub async fn prefill_spare_extent(&self) -> bool {
        self.call_writer(WriterMessage::Prefill).await == Ok(true)
    }

    async fn call_writer<T>(
        &self,
        message: impl FnOnce(oneshot::Sender<T>) -> WriterMessage,
    ) -> Result<T, ReplicaWriteError> {
        let (reply, response) = oneshot::channel();
        let call = async {
            self.write_queue.send(message(reply)).await.map_err(|_| ReplicaWriteError::Stopping)?;
            response.await.map_err(|_| ReplicaWriteError::Stopping)
        };
        self.components.health.while_in_service(call).await?
    }

    /// Returns the 64 KiB blocks that cover bytes `range` of a chunk, after verifying their CRCs.
    ///
    /// # Errors
    /// Returns a [`ReplicaReadError`]. After [`ReplicaReadError::Damaged`], the chunk counts as missing on this disk.
    pub async fn read(
        &self,
        class: IoClass,
        id: ChunkId,
        range: Range<u32>,
        deadline: Instant,
    ) -> Result<VerifiedBlocks, ReplicaReadError> {
        if !self.has_chunk(id) {
            return Err(ReplicaReadError::Missing);
        }

        let started_at = self.clock.now();
        let outcome = match self.read_cached(id, &range, started_at) {
            Some(blocks) => Ok(blocks),
            None => {
                let permit = self.components.health.while_readable(self.pacer.acquire(class, range.len() as u64));
                let _permit = timeout_at(deadline, permit).await.map_err(|_| ReplicaReadError::DeadlineExceeded)??;
                self.run_read(deadline, move |components| reader::read(components, id, &range)).await
            }
        };

        metrics::histogram!("bulkhead_chunk_read_seconds").record(self.clock.now().duration_since(started_at));
        outcome
    }

    /// Like [`Self::read`], for a chunk that counts as missing on this disk because its record is damaged.
    pub(super) async fn read_intact_blocks(
        &self,
        class: IoClass,
        id: ChunkId,
        range: Range<u32>,
        deadline: Instant,
    ) -> Result<VerifiedBlocks, ReplicaReadError> {
        let permit = self.components.health.while_readable(self.pacer.acquire(class, range.len() as u64));
        let _permit = timeout_at(deadline, permit).await.map_err(|_| ReplicaReadError::DeadlineExceeded)??;
        self.run_read(deadline, move |components| reader::read_intact_blocks(&components.chunk_index, id, &range)).await
    }

    /// Serves a short range from the page cache on the calling thread, which costs less than waking another thread.
    fn read_cached(&self, id: ChunkId, range: &Range<u32>, started_at: Instant) -> Option<VerifiedBlocks> {
        // Skip this in simulations, which must not depend on the page cache. Also skip it if the disk is busy or
        // stalled, because a cache miss starts read-ahead, which could block this thread.
        if range.len() > CACHED_READ_BYTES_MAX
            || self.tasks.simulated_disk_delay().is_some()
            || self.read_permits.available_permits() == 0
            || self.is_stalled()
            || !self.is_in_service()
        {
            return None;
        }

        let blocks = reader::read_cached(&self.components.chunk_index, id, range)?;
        let now = self.clock.now();
        self.components.health.read_latencies.record(now, now.duration_since(started_at));
        Some(blocks)
    }

    /// Runs `work`, which reads from the disk, once a read permit is free.
    pub(super) async fn run_read<T: Send + 'static>(
        &self,
        deadline: Instant,
        work: impl FnOnce(&DiskComponents) -> Result<T, ReplicaReadError> + Send + 'static,
    ) -> Result<T, ReplicaReadError> {
        let read = async {
            let permit =
                Arc::clone(&self.read_permits).acquire_owned().await.map_err(|_| ReplicaReadError::Stopping)?;
            let components = self.components.clone();
            let clock = self.clock.clone();

            // The permit is moved into the task, so that a read still counts until it finishes even if its caller has
            // given up.
            let task = self.tasks.run_blocking_work(move || {
                let started_at = clock.now();
                let outcome = work(&components);
                let now = clock.now();
                components.health.read_latencies.record(now, now.duration_since(started_at));
                if let Err(ReplicaReadError::Damaged(reason)) = &outcome {
                    components.health.mark_suspect(reason);
                }

                simulated_wait::defer_until_simulated_waits_finish(move || drop(permit));
                outcome
            });

            task.await.map_err(|_| ReplicaReadError::Stopping)?
        };

        let outcome = timeout_at(deadline, self.components.health.while_readable(read))
            .await
            .map_err(|_| ReplicaReadError::DeadlineExceeded)??;

        // If the disk went out of service, report that instead of the read error, which then does not prove that the
        // chunk is damaged.
        outcome.map_err(|error| self.outage().map_or(error, ReplicaReadError::from))
    }

    /// Whether the chunk is on this disk, or was when the disk went out of service.
    pub fn has_chunk(&self, id: ChunkId) -> bool {
        self.components.chunk_index.get(id).is_some()
    }

    /// The disk's directory, which identifies it within the node.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns the pacer that admits the disk's background work.
    pub fn pacer(&self) -> &Pacer {
        &self.pacer
    }

    /// Returns whether the disk is configured to accept new chunks.
    pub fn writes_enabled(&self) -> bool {
        self.writes_enabled
    }

    /// Whether the file system is read-only. Such a disk counts as failed, so its chunks are rebuilt elsewhere and read
    /// only as a last resort.
    pub fn is_read_only(&self) -> bool {
        self.components.disk.is_read_only()
    }

    /// Returns the reason that the disk is out of service, or `None` if it is in service.
    pub fn outage(&self) -> Option<DiskOutage> {
        self.components.health.outage()
    }

    pub fn is_in_service(&self) -> bool {
        self.components.health.is_in_service()
    }

    /// Whether calls have been waiting for over a second without the disk finishing any of them.
    pub fn is_stalled(&self) -> bool {
        self.components.disk.is_stalled()
    }

    /// Returns the health of the disk. It counts as failed while it is out of service.
    pub fn state(&self) -> DiskState {
        self.outage().map_or_else(
            || self.components.health.state(),
            |outage| DiskState::Failed { last_error: outage.to_string() },
        )
    }

    /// Writes the queued chunks, seals the open extents, and stops the writer. Later puts fail with
    /// [`ReplicaWriteError::Stopping`].
    pub(super) async fn shutdown(&self) {
        drop(self.write_queue_receiver.lock().take());
        // An error means that the writer has already stopped.
        drop(self.write_queue.send(WriterMessage::Stop).await);

        let writer = self.writer_thread.lock().take();
        if let Some(writer) = writer {
            let join_result = self.tasks.run_blocking_work(move || writer.join()).await;
            if !matches!(join_result, Ok(Ok(()))) {
                tracing::error!("the chunk writer panicked");
            }
        }
    }
}

/// Starts the writer's thread. In a simulation, which has only one thread, the writer is a task.
fn start_writer(writer: ExtentWriter, tasks: &Tasks) -> Result<Option<JoinHandle<()>>, OpenError> {
    if tasks.simulated_disk_delay().is_some() {
        tasks.spawn("chunk-writer", writer.run_as_task(tasks.clone()));
        return Ok(None);
    }
    let thread = std::thread::Builder::new().name("chunk-writer".to_owned()).spawn(move || writer.run());
    thread.map(Some).map_err(|source| OpenError::Io { operation: "starting the writer", source })
}
