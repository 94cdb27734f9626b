//! A node's handle to the cell's chunk store: puts and gets chunks, replicated over the AZs. Cheap to clone.
//!
//! A put succeeds only when two copies in different AZs are durable. A failed put may leave copies, which nothing references: they are
//! garbage.

use crate::{
    ChunkId, GetError, NodeError, OpenError, PutError, ReadError, Topology,
    disk::Disk,
    erasure::{self, Layout, Layouts, Reconstructions},
    get::HedgeDelay,
    local::{LocalConfig, LocalStore},
    pace::Class,
    payload::{Blocks, Chunk, Payload},
    peer_breakers::PeerBreakers,
    remote::Remote,
    repair::SourceLoads,
    repairs::{MissingChunk, Repairs},
    room::DiskSpaceWatch,
};
use arc_swap::ArcSwapOption;
use bulkhead_cell_limits::{COPY_TIMEOUT_MAX, THIRD_COPY_BYTES_MAX};
use bulkhead_model::{AccountId, Blueprint, NodeId, api::cell::Member};
use bulkhead_service::{Env, build};
use bytes::Bytes;
use futures::{FutureExt as _, future::BoxFuture};
use std::{
    ops::Range,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::{sync::Semaphore, time::Instant};

/// Durable copies, each in another AZ, that are needed to acknowledge a chunk.
pub const COPIES_NEEDED: usize = 2;

/// The cell's chunk store, as one node uses it.
#[derive(Clone)]
pub struct ChunkStore {
    pub(super) shared: Arc<Shared>,
}

pub(super) struct Shared {
    pub node: NodeId,
    pub local: Arc<LocalStore>,
    pub remote: Arc<dyn Remote>,
    pub topology: ArcSwapOption<Topology>,
    pub breakers: PeerBreakers,
    pub rooms: DiskSpaceWatch,
    pub repairs: Repairs,
    /// Bounds the bytes of third copies that continue in the background.
    pub third_copies: Arc<Semaphore>,
    /// The size of that bound, and of the bound on bodies from peers.
    buffer_bytes: AtomicUsize,
    pub hedge_delay: HedgeDelay,
    pub sources: SourceLoads,
    /// Set only in cells that code chunks.
    layouts: OnceLock<Arc<dyn Layouts>>,
    pub reconstructions: Reconstructions,
    /// Reads and writes of tenants. Background jobs tell from it whether the disk is idle.
    pub operations: AtomicU64,
    pub env: Env,
}

impl ChunkStore {
    /// Opens the extents on `disk`. `remote` reaches the other nodes.
    ///
    /// # Errors
    /// When the disk cannot be read, or holds another node's extents.
    pub async fn open(
        config: LocalConfig,
        disk: Arc<dyn Disk>,
        remote: Arc<dyn Remote>,
        env: Env,
    ) -> Result<Self, OpenError> {
        Ok(Self::new(LocalStore::open(config, disk, &env).await?, remote, env))
    }

    /// Replicates the chunks of `local`. `remote` reaches the other nodes.
    pub fn new(local: LocalStore, remote: Arc<dyn Remote>, env: Env) -> Self {
        let node = local.node();
        let shared = Shared {
            node,
            local: Arc::new(local),
            remote,
            topology: ArcSwapOption::empty(),
            breakers: PeerBreakers::default(),
            rooms: DiskSpaceWatch::default(),
            repairs: Repairs::new(node),
            third_copies: Arc::new(Semaphore::new(THIRD_COPY_BYTES_MAX)),
            buffer_bytes: AtomicUsize::new(THIRD_COPY_BYTES_MAX),
            hedge_delay: HedgeDelay::default(),
            sources: SourceLoads::default(),
            layouts: OnceLock::new(),
            reconstructions: Reconstructions::default(),
            operations: AtomicU64::new(0),
            env,
        };
        Self { shared: Arc::new(shared) }
    }

    /// Applies a blueprint's buffer sizes and latency objectives. Call it once, before [`crate::peer::routes`].
    pub fn configure(&self, blueprint: &Blueprint) {
        let Shared { local, third_copies, buffer_bytes, .. } = &*self.shared;
        let bytes = usize::try_from(blueprint.peer_buffer_bytes()).expect("at most 2 GiB");
        third_copies.add_permits(bytes.saturating_sub(buffer_bytes.fetch_max(bytes, Ordering::Relaxed)));
        if let Some(budget) = blueprint.raw_budget() {
            local.reserve_for_shards(blueprint.node_share(budget.coder_room() / 3));
        }
        let milliseconds = blueprint.slo.get_p99_ms.min(blueprint.slo.put_p99_ms);
        if milliseconds > 0 {
            local.set_objective(Duration::from_millis(milliseconds));
        }
    }

    /// Bytes of tenants' chunks that peers may be sending at once.
    pub(crate) fn buffer_bytes(&self) -> usize {
        self.shared.buffer_bytes.load(Ordering::Relaxed)
    }

    /// Sets the nodes that hold chunks. Before that, puts fail with [`PutError::NotEnoughReplicas`].
    pub fn set_topology(&self, topology: Topology) {
        self.shared.topology.store(Some(Arc::new(topology)));
    }

    /// Enables reads of coded chunks. Call it before the first read; later calls have no effect.
    pub fn set_layouts(&self, layouts: Arc<dyn Layouts>) {
        self.shared.layouts.get_or_init(|| layouts);
    }

    /// Stores a chunk. On return it is durable on two nodes in different AZs; the third copy continues in the background.
    ///
    /// Repeating a put with the same id and bytes is harmless.
    ///
    /// # Errors
    /// [`PutError`] says what was missing. The bytes may be durable somewhere all the same.
    pub async fn put(&self, id: ChunkId, account: AccountId, data: Bytes, deadline: Instant) -> Result<(), PutError> {
        self.count_operation();
        let local = &self.shared.local;
        // After a rollback, an older build could neither repair nor compact a chunk above the cell's own size.
        let allows_larger = data.len() > local.chunk_bytes() as usize && !build::is_on_trial();
        let max = if allows_larger { local.chunk_bytes_max() } else { local.chunk_bytes() };
        if data.is_empty() || data.len() > max as usize {
            return Err(PutError::Size { bytes: data.len(), max });
        }
        let chunk = Chunk { id, account, payload: Payload::seal(data) };
        super::put::put(&self.shared, chunk, deadline).await
    }

    /// Reads and verifies bytes `range` of a chunk: from this node when its copy is intact, else from another.
    /// A coded chunk is read from its shards.
    ///
    /// # Errors
    /// [`GetError`] says whether the chunk is gone or only out of reach.
    pub async fn get(&self, id: ChunkId, range: Range<u32>, deadline: Instant) -> Result<Bytes, GetError> {
        self.get_parts(id, range, deadline).await.map(|parts| erasure::join(&parts))
    }

    /// Like [`Self::get`], but returns the bytes of each shard separately, which saves a copy.
    ///
    /// # Errors
    /// As [`Self::get`].
    pub fn get_parts(
        &self,
        id: ChunkId,
        range: Range<u32>,
        deadline: Instant,
    ) -> BoxFuture<'_, Result<Vec<Bytes>, GetError>> {
        Box::pin(async move {
            self.count_operation();
            let Some(layouts) = self.shared.layouts.get() else {
                return super::get::get(&self.shared, id, range, deadline).await.map(|bytes| vec![bytes]);
            };
            // Boxed, so that the future stays small in cells that do not code.
            let read = erasure::get(&self.shared, &**layouts, id, range, deadline).boxed();
            tokio::time::timeout_at(deadline, read).await.unwrap_or(Err(GetError::Deadline))
        })
    }

    /// The store of this node's own chunks.
    pub fn local(&self) -> &Arc<LocalStore> {
        &self.shared.local
    }

    /// The queue of missing copies.
    pub fn repairs(&self) -> &Repairs {
        &self.shared.repairs
    }

    /// Notes that this node lacks a chunk. Repair finds out whether the chunk is needed.
    pub fn lacks_here(&self, id: ChunkId) {
        // The search for a lost chunk asks every node repeatedly, so the others would never count as complete.
        if self.topology().is_none() || self.is_placed_here(id) {
            self.shared.lacks(id, self.shared.node);
        }
    }

    /// Writes what is queued and seals the open extent.
    pub async fn shutdown(&self) {
        self.shared.local.shutdown().await;
    }
}

impl Shared {
    /// The nodes that hold `id`: this one first, and those that recently did not answer last.
    pub fn replicas(&self, id: ChunkId) -> Vec<Member> {
        let Some(topology) = self.topology.load_full() else { return Vec::new() };
        let now = self.env.clock.now();
        let mut replicas: Vec<Member> = topology.replicas(id).into_iter().cloned().collect();
        replicas.sort_by_key(|member| (member.node != self.node, self.breakers.is_suspect(member.node, now)));
        replicas
    }

    /// The nodes that can hold `id` while its replica in their AZ is down. Those that recently failed come last.
    pub fn substitutes(&self, id: ChunkId) -> Vec<Member> {
        let Some(topology) = self.topology.load_full() else { return Vec::new() };
        let now = self.env.clock.now();
        let mut substitutes: Vec<Member> = topology.substitutes(id).into_iter().cloned().collect();
        substitutes.sort_by_key(|member| self.breakers.is_suspect(member.node, now));
        substitutes
    }

    /// A hint at the layout of a chunk. `None` does not prove that the chunk is not coded.
    pub fn local_layout(&self, id: ChunkId) -> Option<Layout> {
        self.layouts.get()?.local(id).unwrap_or_else(|error| {
            tracing::warn!(chunk = %id, error, "the layout of a chunk could not be looked up");
            None
        })
    }

    /// The current layout of a chunk, or `None` if it is not coded.
    pub async fn confirmed_layout(&self, id: ChunkId, deadline: Instant) -> Result<Option<Layout>, String> {
        let Some(layouts) = self.layouts.get() else { return Ok(None) };
        layouts.confirmed(id, deadline).await
    }

    /// Stores a copy on one node.
    pub async fn copy_to(
        &self,
        member: &Member,
        chunk: &Chunk,
        class: Class,
        deadline: Instant,
    ) -> Result<(), NodeError> {
        if member.node == self.node {
            return self.local.put_as(class, chunk.clone(), deadline).await;
        }
        let deadline = deadline.min(self.env.clock.now() + COPY_TIMEOUT_MAX);
        let outcome = self.remote.put(member, chunk, class, deadline).await;
        match &outcome {
            Err(NodeError::Deadline) => self.breakers.timed_out(member.node, self.env.clock.now()),
            Err(NodeError::Unreachable(_) | NodeError::Stopping) => {
                self.breakers.failed(member.node, self.env.clock.now());
            }
            Ok(())
            | Err(
                NodeError::Full
                | NodeError::Disk(_)
                | NodeError::Conflict
                | NodeError::Size { .. }
                | NodeError::Damaged(_)
                | NodeError::Protocol(_),
            ) => self.breakers.answered(member.node, self.env.clock.now()),
        }
        outcome
    }

    /// Reads blocks from one node.
    pub async fn read_from(
        &self,
        member: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: Class,
        deadline: Instant,
    ) -> Result<Blocks, ReadError> {
        if member.node == self.node {
            return self.local.read_as(class, id, range, deadline).await;
        }
        let deadline = deadline.min(self.env.clock.now() + COPY_TIMEOUT_MAX);
        let outcome = self.remote.get(member, id, range, class, deadline).await;
        match &outcome {
            Err(ReadError::Deadline) => self.breakers.timed_out(member.node, self.env.clock.now()),
            Err(ReadError::Unreachable(_) | ReadError::Stopping) => {
                self.breakers.failed(member.node, self.env.clock.now());
            }
            Ok(_)
            | Err(ReadError::Missing | ReadError::Damaged(_) | ReadError::Range { .. } | ReadError::Protocol(_)) => {
                self.breakers.answered(member.node, self.env.clock.now());
            }
        }
        outcome
    }

    /// Notes that `node` lacks a copy it should have.
    pub fn lacks(&self, chunk: ChunkId, node: NodeId) {
        self.repairs.add(MissingChunk { chunk, node });
    }
}
