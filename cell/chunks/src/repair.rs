//! Restores a missing copy of a chunk from an intact one, with the original bytes and CRCs.
//!
//! The caller must look up in the cell's index whether the chunk is needed and which account it belongs to.

use crate::{
    ChunkId, ChunkStore, ReplicaReadError, ReplicaWriteError, Topology,
    erasure::reconstruct,
    io_pacer::IoClass,
    payload::{Chunk, Payload, VerifiedBlocks},
    repair_queue::MissingCopy,
};
use bulkhead_model::{AccountId, NodeId, api::cell::Member};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::Ordering},
};
use tokio::time::Instant;

/// The chunk to copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairRequest {
    pub chunk_id: ChunkId,
    pub account: AccountId,
    /// The length of the whole chunk in bytes, even if `chunk_id` is one of its shards.
    pub chunk_len: u32,
}

/// Why a copy was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChunkRepairError {
    /// Every other replica responded, and none has an intact copy.
    #[error("no node has an intact copy of the chunk: {0}")]
    NoIntactCopy(String),
    /// A replica that may have the chunk did not respond.
    #[error("no reachable node has an intact copy of the chunk: {0}")]
    SourceUnavailable(String),
    /// The target node did not store the copy.
    #[error("the target node did not store the copy: {0}")]
    TargetWriteFailed(#[from] ReplicaWriteError),
}

/// Counts the repair reads in progress on each node, so that the next read goes to the least loaded source. Each read
/// holds a clone of its node's `Arc`.
#[derive(Default)]
pub(super) struct RepairReadCounts(Mutex<BTreeMap<NodeId, Arc<()>>>);

impl RepairReadCounts {
    /// Counts a read from `node` as in progress until the returned guard is dropped.
    pub(super) fn start_read(&self, node: NodeId) -> Arc<()> {
        Arc::clone(self.0.lock().entry(node).or_default())
    }

    fn read_count(&self, node: NodeId) -> usize {
        self.0.lock().get(&node).map_or(0, |reads| Arc::strong_count(reads) - 1)
    }
}

impl ChunkStore {
    /// The cell's nodes; `None` until they are known.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.inner.topology.load_full()
    }

    /// The nodes that should hold this chunk.
    pub fn replica_nodes(&self, id: ChunkId) -> Vec<Member> {
        self.topology().map(|topology| topology.replica_nodes(id).into_iter().cloned().collect()).unwrap_or_default()
    }

    /// Whether this node should hold the chunk.
    pub fn belongs_on_this_node(&self, id: ChunkId) -> bool {
        let topology = self.topology();
        topology.is_some_and(|topology| topology.replica_nodes(id).iter().any(|member| member.node == self.inner.node))
    }

    /// Returns the id of this node.
    pub fn node(&self) -> NodeId {
        self.inner.node
    }

    /// Returns which of these chunks a node has, according to its chunk index.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn chunk_presence_on(
        &self,
        member: &Member,
        ids: &[ChunkId],
        deadline: Instant,
    ) -> Result<Vec<bool>, ReplicaReadError> {
        if member.node == self.inner.node {
            return Ok(ids.iter().map(|id| self.inner.local_store.has_chunk(*id)).collect());
        }
        self.inner.peer_transport.chunk_presence(member, ids, deadline).await
    }

    /// Removes a copy from the repair queue. The copy stays queued if it belongs on this node and is missing here,
    /// which happens if its disk was lost after the caller checked it.
    pub fn dequeue_repair(&self, copy: &MissingCopy) {
        if copy.node != self.node()
            || self.local_store().has_chunk(copy.chunk_id)
            || !self.belongs_on_this_node(copy.chunk_id)
        {
            self.repair_queue().remove(copy);
        }
    }

    /// Records that no node has this chunk, and queues its copies or shards for repair. `is_unrecoverable` means that
    /// no other cell and no backup has it either.
    pub fn record_lost(&self, id: ChunkId, is_unrecoverable: bool) {
        let id = id.whole_chunk_id();
        let layout = self.inner.local_layout(id);
        if layout.is_none_or(|layout| layout.has_full_copies) {
            self.queue_for_repair(id);
        }

        if let Some(layout) = layout {
            id.shard_ids(layout.scheme)
                .filter(|shard| !self.local_store().has_chunk(*shard))
                .for_each(|shard| self.queue_for_repair(shard));
        }

        self.inner.repair_queue.record_lost(id, is_unrecoverable);
    }

    pub(crate) fn queue_for_repair(&self, id: ChunkId) {
        self.replica_nodes(id).iter().for_each(|member| self.inner.report_missing(id, member.node));
    }

    /// Copies the requested chunk from another node to `target`, which is missing it. Records the chunk as lost if
    /// every node responds that it has no intact copy. A shard is [rebuilt](Self::rebuild_shards) on the node where it
    /// is placed.
    ///
    /// # Errors
    /// Returns a [`ChunkRepairError`], whose variant shows whether an intact copy exists.
    pub async fn repair(
        &self,
        request: RepairRequest,
        target: &Member,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ChunkRepairError> {
        if let Some(shard) = request.chunk_id.as_shard() {
            let results = self.rebuild_shards(request, shard.scheme, &[shard.number], class, deadline).await?;
            return Ok(results.into_iter().collect::<Result<(), ReplicaWriteError>>()?);
        }

        let search_result = match self.find_copy(request, Some(target), class, deadline).await {
            Ok((_, chunk)) => Ok(chunk),
            Err(find_copy_error) => match self.inner.linearizable_layout(request.chunk_id, deadline).await {
                Err(reason) => Err(ChunkRepairError::SourceUnavailable(reason)),
                Ok(None) => Err(find_copy_error),
                // The chunk was erasure-coded and its full copies were freed after the repair was planned, so no repair
                // is needed.
                Ok(Some(layout)) if !layout.has_full_copies => return Ok(()),
                Ok(Some(layout)) => {
                    match reconstruct(&self.inner, layout.stripe(request.chunk_id), &[], class, deadline).await {
                        Ok(data) => Ok(Chunk {
                            id: request.chunk_id,
                            account: request.account,
                            payload: Payload::with_crcs(data),
                        }),
                        Err(ChunkRepairError::NoIntactCopy(_)) => Err(find_copy_error),
                        Err(error) => Err(error),
                    }
                }
            },
        };

        let chunk = self.record_available_or_lost(request, search_result)?;
        Ok(self.inner.write_copy_to(target, &chunk, class, deadline).await?)
    }

    /// Reads a full copy of the chunk from any node that has one. Returns that node and the chunk. `target` is the node
    /// that is being repaired, if any.
    pub(crate) async fn find_copy(
        &self,
        request: RepairRequest,
        target: Option<&Member>,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(Member, Chunk), ChunkRepairError> {
        let mut failures = Vec::new();
        let mut is_confirmed_missing = true;
        let mut replicas = self.inner.replica_nodes(request.chunk_id);
        let now = self.inner.env.clock.now();
        replicas.sort_by_cached_key(|member| {
            // Without a target, the caller needs the bytes on this node. Prefer the local copy then, because it saves a
            // network transfer.
            let needs_network_transfer = target.is_some() || member.node != self.inner.node;
            (
                self.inner.circuit_breakers.is_suspect(member.node, now),
                needs_network_transfer,
                self.inner.repair_read_counts.read_count(member.node),
            )
        });

        // Also try the nodes that are not replicas. After the cell's membership has changed, one of them may have the
        // only remaining copy.
        let members: Vec<_> = self.topology().map(|topology| topology.members().cloned().collect()).unwrap_or_default();
        let non_replicas = members.into_iter().filter(|member| !replicas.contains(member));
        let mut sources: Vec<_> = replicas.iter().cloned().chain(non_replicas).collect();

        // Try the target last. It treats its own copy as missing, but that copy may still be readable on a disk that is
        // out of service.
        sources.retain(|source| target.is_none_or(|target| target.node != source.node));
        sources.extend(target.cloned());
        if sources.is_empty() {
            return Err(ChunkRepairError::SourceUnavailable("the cell's nodes are not known yet".to_owned()));
        }

        for source in sources {
            let read_guard = self.inner.repair_read_counts.start_read(source.node);
            let read_result =
                self.inner.read_from(&source, request.chunk_id, 0..request.chunk_len, class, deadline).await;
            drop(read_guard);
            match read_result.and_then(|blocks| into_whole_chunk(blocks, request)) {
                Ok(chunk) => return Ok((source, chunk)),
                Err(error) => {
                    if let ReplicaReadError::Missing | ReplicaReadError::Damaged(_) = error {
                        if replicas.contains(&source) {
                            self.inner.report_missing(request.chunk_id, source.node);
                        }
                    } else {
                        is_confirmed_missing = false;
                    }
                    failures.push(format!("node {}: {error}", source.node));
                }
            }
        }

        let reason = failures.join("; ");
        Err(if is_confirmed_missing {
            ChunkRepairError::NoIntactCopy(reason)
        } else {
            ChunkRepairError::SourceUnavailable(reason)
        })
    }

    /// Records a chunk as available or lost, according to a search of all its copies and shards.
    pub(crate) fn record_available_or_lost<T>(
        &self,
        request: RepairRequest,
        search_result: Result<T, ChunkRepairError>,
    ) -> Result<T, ChunkRepairError> {
        match &search_result {
            Ok(_) => self.inner.repair_queue.record_available_again(request.chunk_id),
            Err(ChunkRepairError::NoIntactCopy(reason)) => {
                let RepairRequest { chunk_id: chunk, account, .. } = request;
                if !self.inner.repair_queue.is_lost(chunk) {
                    tracing::error!(%chunk, %account, why = reason, "no node has an intact copy of a chunk");
                }
                self.record_lost(chunk, false);
            }
            Err(ChunkRepairError::SourceUnavailable(_) | ChunkRepairError::TargetWriteFailed(_)) => {}
        }

        search_result
    }

    /// Returns the number of tenant reads and writes that this node took part in. The count never decreases.
    pub fn foreground_operation_count(&self) -> u64 {
        self.inner.foreground_operation_count.load(Ordering::Relaxed)
    }

    /// Counts a tenant's read or write.
    pub fn record_foreground_operation(&self) {
        self.inner.foreground_operation_count.fetch_add(1, Ordering::Relaxed);
    }
}

/// Converts the blocks into a chunk. Fails unless they cover the whole chunk.
fn into_whole_chunk(blocks: VerifiedBlocks, request: RepairRequest) -> Result<Chunk, ReplicaReadError> {
    if blocks.start_offset == 0 && blocks.payload.data().len() == request.chunk_len as usize {
        return Ok(Chunk { id: request.chunk_id, account: request.account, payload: blocks.payload });
    }
    Err(ReplicaReadError::Protocol(format!(
        "{} bytes of a chunk of {}",
        blocks.payload.data().len(),
        request.chunk_len
    )))
}
