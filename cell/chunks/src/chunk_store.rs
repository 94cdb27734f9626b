//! A node's handle to the cell's chunk store, which writes and reads chunks that are replicated across the AZs. The
//! handle is cheap to clone.
//!
//! A put succeeds only when two copies in different AZs are durable, or the only copy of a standalone cell. A failed
//! put may leave unreferenced copies, which are garbage.

use crate::{
    ChunkId, GetError, OpenError, PutError, ReplicaReadError, ReplicaWriteError, Topology,
    bulk_turns::BulkTurns,
    disk::Disk,
    disk_space::DiskSpaceTracker,
    erasure::{self, ErasureLayout, ErasureLayoutSource, ReconstructionCache},
    get::HedgeDelay,
    io_pacer::IoClass,
    local::{LocalStore, LocalStoreConfig},
    payload::{Chunk, Payload, VerifiedBlocks},
    peer_circuit_breakers::PeerCircuitBreakers,
    peer_transport::PeerTransport,
    repair::RepairReadCounts,
    repair_queue::{MissingCopy, RepairQueue},
    upload_pacer::UploadPacer,
};
use arc_swap::ArcSwapOption;
use bulkhead_cell_limits::{REPLICA_TIMEOUT_MAX, THIRD_COPY_BYTES_MAX};
use bulkhead_model::{AccountId, Blueprint, NodeId, api::cell::Member};
use bulkhead_service::Env;
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use std::{
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};

/// The number of durable copies, each in a different AZ, that are needed to acknowledge a chunk.
pub const WRITE_QUORUM: usize = 2;

/// The cell's chunk store, as one node uses it.
#[derive(Clone)]
pub struct ChunkStore {
    pub(super) inner: Arc<ChunkStoreInner>,
}

pub(super) struct ChunkStoreInner {
    pub node: NodeId,
    pub local_store: Arc<LocalStore>,
    pub peer_transport: Arc<dyn PeerTransport>,
    pub topology: ArcSwapOption<Topology>,
    /// Set from the blueprint, and never inferred from the number of nodes in `topology`.
    pub is_standalone: AtomicBool,
    pub circuit_breakers: PeerCircuitBreakers,
    pub disk_space: DiskSpaceTracker,
    pub upload_pacer: UploadPacer,
    pub repair_queue: RepairQueue,
    /// Limits the total bytes of the third copies that are still being written after their puts were acknowledged.
    pub third_copy_memory_permits: Arc<Semaphore>,
    /// The total number of `third_copy_memory_permits`, in bytes. The same limit applies to request bodies from peers.
    peer_buffer_bytes: AtomicUsize,
    pub hedge_delay: HedgeDelay,
    bulk_turns: BulkTurns,
    pub repair_read_counts: RepairReadCounts,
    /// Looks up whether and how a chunk is erasure-coded. Set only in cells that use erasure coding.
    layout_source: OnceLock<Arc<dyn ErasureLayoutSource>>,
    pub reconstruction_cache: ReconstructionCache,
    /// The number of tenant reads and writes so far. Background jobs use it to detect whether the disk is idle.
    pub foreground_operation_count: AtomicU64,
    pub env: Env,
}

impl ChunkStore {
    /// Opens a store with the single local disk `disk`. Other nodes are called through `peer_transport`.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or holds another node's extents.
    pub async fn open(
        config: LocalStoreConfig,
        disk: Arc<dyn Disk>,
        peer_transport: Arc<dyn PeerTransport>,
        env: Env,
    ) -> Result<Self, OpenError> {
        Ok(Self::new(LocalStore::open(config, disk, &env).await?, peer_transport, env))
    }

    /// Creates a store that keeps this node's chunks in `local_store` and calls other nodes through `peer_transport`.
    pub fn new(local_store: LocalStore, peer_transport: Arc<dyn PeerTransport>, env: Env) -> Self {
        let node = local_store.node();
        let inner = ChunkStoreInner {
            node,
            local_store: Arc::new(local_store),
            peer_transport,
            topology: ArcSwapOption::empty(),
            is_standalone: AtomicBool::new(false),
            circuit_breakers: PeerCircuitBreakers::default(),
            disk_space: DiskSpaceTracker::default(),
            upload_pacer: UploadPacer::default(),
            repair_queue: RepairQueue::new(node),
            third_copy_memory_permits: Arc::new(Semaphore::new(THIRD_COPY_BYTES_MAX)),
            peer_buffer_bytes: AtomicUsize::new(THIRD_COPY_BYTES_MAX),
            hedge_delay: HedgeDelay::default(),
            bulk_turns: BulkTurns::default(),
            repair_read_counts: RepairReadCounts::default(),
            layout_source: OnceLock::new(),
            reconstruction_cache: ReconstructionCache::default(),
            foreground_operation_count: AtomicU64::new(0),
            env,
        };

        Self { inner: Arc::new(inner) }
    }

    /// Applies a blueprint's number of copies, buffer sizes and latency objectives. Call it once, before
    /// [`crate::peer::routes`].
    pub fn configure(&self, blueprint: &Blueprint) {
        self.inner.is_standalone.store(blueprint.is_standalone(), Ordering::Relaxed);
        let ChunkStoreInner { local_store, third_copy_memory_permits, peer_buffer_bytes, .. } = &*self.inner;
        let bytes = usize::try_from(blueprint.peer_buffer_bytes()).expect("at most 2 GiB");
        third_copy_memory_permits
            .add_permits(bytes.saturating_sub(peer_buffer_bytes.fetch_max(bytes, Ordering::Relaxed)));
        if let Some(budget) = blueprint.raw_space_budget() {
            local_store.reserve_for_shards(blueprint.node_share_of_az_total(budget.erasure_coding_reserve() / 3));
        }

        let objective_ms = blueprint.slo.get_p99_ms.min(blueprint.slo.put_p99_ms);
        if objective_ms > 0 {
            local_store.set_latency_objective(Duration::from_millis(objective_ms));
        }
    }

    /// Returns the limit on the total bytes of foreground request bodies that this node buffers for its peers.
    pub(crate) fn peer_buffer_bytes(&self) -> usize {
        self.inner.peer_buffer_bytes.load(Ordering::Relaxed)
    }

    /// Sets the nodes that hold chunks. Until it is called, puts fail with [`PutError::NotEnoughReplicas`].
    pub fn set_topology(&self, topology: Topology) {
        self.inner.topology.store(Some(Arc::new(topology)));
    }

    /// Enables reads of erasure-coded chunks. Call it before the first read; later calls have no effect.
    pub fn set_layout_source(&self, layout_source: Arc<dyn ErasureLayoutSource>) {
        self.inner.layout_source.get_or_init(|| layout_source);
    }

    /// Stores a chunk. On return it is durable on two nodes in different AZs, and the third copy continues in the
    /// background. In a standalone cell, it is durable on this node.
    ///
    /// Retrying a put with the same id and bytes is harmless.
    ///
    /// # Errors
    /// Returns a [`PutError`] with the cause. The bytes may still be durable on some node.
    pub async fn put(&self, id: ChunkId, account: AccountId, data: Bytes, deadline: Instant) -> Result<(), PutError> {
        self.put_with(Payload::with_crcs, id, account, data, deadline).await
    }

    /// Stores what is left of a chunk that is damaged in another cell or in a backup. Each block of zeros is lost and
    /// never served. The chunk counts as damaged on every node, so a later put can repair it.
    ///
    /// # Errors
    /// Fails like [`Self::put`].
    pub async fn put_remains(
        &self,
        id: ChunkId,
        account: AccountId,
        remains: Bytes,
        deadline: Instant,
    ) -> Result<(), PutError> {
        self.put_with(Payload::with_lost_blocks, id, account, remains, deadline).await
    }

    async fn put_with(
        &self,
        to_payload: fn(Bytes) -> Payload,
        id: ChunkId,
        account: AccountId,
        data: Bytes,
        deadline: Instant,
    ) -> Result<(), PutError> {
        self.record_foreground_operation();
        let max_bytes = self.inner.local_store.chunk_bytes_max();
        if data.is_empty() || data.len() > max_bytes as usize {
            return Err(PutError::InvalidSize { bytes: data.len(), max: max_bytes });
        }

        self.wait_for_bulk_turn(data.len()).await;
        let chunk = Chunk { id, account, payload: to_payload(data) };
        super::put::put(&self.inner, chunk, deadline).await
    }

    /// Reads and verifies bytes `range` of a chunk, from this node if its copy is intact and otherwise from another. An
    /// erasure-coded chunk is read from its shards.
    ///
    /// # Errors
    /// Returns a [`GetError`], whose variant shows whether the chunk is missing or only unreachable.
    pub async fn get(&self, id: ChunkId, range: Range<u32>, deadline: Instant) -> Result<Bytes, GetError> {
        self.get_buffers(id, range, deadline).await.map(|parts| erasure::concat_parts(&parts))
    }

    /// Like [`Self::get`], but returns the bytes of each shard as a separate buffer, which avoids copying them into
    /// one.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::get`].
    pub fn get_buffers(
        &self,
        id: ChunkId,
        range: Range<u32>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Vec<Bytes>, GetError>> {
        Box::pin(async move {
            self.record_foreground_operation();
            self.wait_for_bulk_turn(range.len()).await;
            let Some(layout_source) = self.inner.layout_source.get() else {
                return super::get::get(&self.inner, id, range, deadline).await.map(|bytes| vec![bytes]);
            };
            // Boxed, so that the future stays small in cells without erasure coding.
            let read = erasure::get(&self.inner, &**layout_source, id, range, deadline).boxed();
            tokio::time::timeout_at(deadline, read).await.unwrap_or(Err(GetError::DeadlineExceeded))
        })
    }

    /// Waits for a turn to process `bytes` of chunk data in an async task, so that small requests go first.
    pub async fn wait_for_bulk_turn(&self, bytes: usize) {
        self.inner.bulk_turns.wait(bytes, &self.inner.env.tasks).await;
    }

    /// The store of this node's own chunks.
    pub fn local_store(&self) -> &Arc<LocalStore> {
        &self.inner.local_store
    }

    /// The queue of missing copies.
    pub fn repair_queue(&self) -> &RepairQueue {
        &self.inner.repair_queue
    }

    /// Queues a chunk that is missing on this node for repair. The repair job finds out whether the chunk is needed.
    pub fn report_missing_locally(&self, id: ChunkId) {
        // Queue only chunks that belong on this node. While a chunk is lost, repair repeatedly asks every node for it,
        // so nodes that should not hold the chunk would otherwise keep reporting it as missing.
        if self.topology().is_none() || self.belongs_on_this_node(id) {
            self.inner.report_missing(id, self.inner.node);
        }
    }

    /// Writes the queued chunks and seals the open extents.
    pub async fn shutdown(&self) {
        self.inner.local_store.shutdown().await;
    }
}

impl ChunkStoreInner {
    /// Returns the nodes that should hold `id`. This node comes first, and nodes that recently failed to respond come
    /// last.
    pub fn replica_nodes(&self, id: ChunkId) -> Vec<Member> {
        let Some(topology) = self.topology.load_full() else { return Vec::new() };
        let now = self.env.clock.now();
        let mut replicas: Vec<Member> = topology.replica_nodes(id).into_iter().cloned().collect();
        replicas.sort_by_key(|member| (member.node != self.node, self.circuit_breakers.is_suspect(member.node, now)));
        replicas
    }

    /// The nodes that can hold `id` while its replica in their AZ is down. Those that recently failed come last.
    pub fn substitute_nodes(&self, id: ChunkId) -> Vec<Member> {
        let Some(topology) = self.topology.load_full() else { return Vec::new() };
        let now = self.env.clock.now();
        let mut substitutes: Vec<Member> = topology.substitute_nodes(id).into_iter().cloned().collect();
        substitutes.sort_by_key(|member| self.circuit_breakers.is_suspect(member.node, now));
        substitutes
    }

    /// Returns the erasure coding layout of a chunk according to this node's copy of the cell's index, which may be
    /// stale. `None` does not prove that the chunk is not erasure-coded.
    pub fn local_layout(&self, id: ChunkId) -> Option<ErasureLayout> {
        self.layout_source.get()?.local_layout(id).unwrap_or_else(|error| {
            tracing::warn!(chunk = %id, error, "the layout of a chunk could not be looked up");
            None
        })
    }

    /// Returns the up-to-date erasure coding layout of a chunk, or `None` if the chunk is not erasure-coded.
    pub async fn linearizable_layout(&self, id: ChunkId, deadline: Instant) -> Result<Option<ErasureLayout>, String> {
        let Some(layout_source) = self.layout_source.get() else { return Ok(None) };
        layout_source.linearizable_layout(id, deadline).await
    }

    /// Stores a copy on one node.
    pub async fn write_copy_to(
        &self,
        member: &Member,
        chunk: &Chunk,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError> {
        if member.node == self.node {
            return self.local_store.put_with_class(class, chunk.clone(), deadline).await;
        }

        let deadline = deadline.min(self.env.clock.now() + REPLICA_TIMEOUT_MAX);
        let outcome = self.peer_transport.put(member, chunk, class, deadline).await;
        match &outcome {
            Err(ReplicaWriteError::DeadlineExceeded) => {
                self.circuit_breakers.record_timeout(member.node, self.env.clock.now())
            }
            Err(ReplicaWriteError::Unreachable(_) | ReplicaWriteError::Stopping) => {
                self.circuit_breakers.record_failure(member.node, self.env.clock.now());
            }
            Ok(())
            | Err(
                ReplicaWriteError::DiskFull
                | ReplicaWriteError::DiskFailed(_)
                | ReplicaWriteError::ContentConflict
                | ReplicaWriteError::InvalidSize { .. }
                | ReplicaWriteError::DamagedInTransit(_)
                | ReplicaWriteError::Protocol(_),
            ) => self.circuit_breakers.record_response(member.node, self.env.clock.now()),
        }

        outcome
    }

    /// Reads from one node the blocks that cover bytes `range` of a chunk.
    pub async fn read_from(
        &self,
        member: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: IoClass,
        deadline: Instant,
    ) -> Result<VerifiedBlocks, ReplicaReadError> {
        if member.node == self.node {
            if let Some(location) = self.damaged_only_copy(id, class) {
                // Read the whole record again only if necessary, because a bad sector can take seconds to fail.
                if let Ok(blocks) = Box::pin(self.local_store.read_with_class(class, id, range.clone(), deadline)).await
                {
                    return Ok(blocks);
                }
                Box::pin(self.local_store.first_disk().restore_if_intact(id, location, deadline)).await;
            }
            return self.local_store.read_with_class(class, id, range, deadline).await;
        }

        let deadline = deadline.min(self.env.clock.now() + REPLICA_TIMEOUT_MAX);
        let outcome = self.peer_transport.get(member, id, range, class, deadline).await;
        match &outcome {
            Err(ReplicaReadError::DeadlineExceeded) => {
                self.circuit_breakers.record_timeout(member.node, self.env.clock.now())
            }
            Err(ReplicaReadError::Unavailable(_) | ReplicaReadError::Stopping) => {
                self.circuit_breakers.record_failure(member.node, self.env.clock.now());
            }
            Ok(_)
            | Err(
                ReplicaReadError::Missing
                | ReplicaReadError::Damaged(_)
                | ReplicaReadError::InvalidRange { .. }
                | ReplicaReadError::Protocol(_),
            ) => {
                self.circuit_breakers.record_response(member.node, self.env.clock.now());
            }
        }

        outcome
    }

    /// Queues for repair a copy that `node` should have but is missing.
    pub fn report_missing(&self, chunk: ChunkId, node: NodeId) {
        self.repair_queue.add(MissingCopy { chunk_id: chunk, node });
    }
}
