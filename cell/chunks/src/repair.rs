//! Makes a missing copy from an intact one, with the bytes and CRCs that entered the cell.
//!
//! The caller knows from the index whether the chunk is needed and which account it belongs to.

use crate::{
    ChunkId, ChunkStore, NodeError, ReadError, Topology,
    erasure::reconstruct,
    pace::Class,
    payload::{Blocks, Chunk, Payload},
    repairs::MissingChunk,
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
    pub chunk: ChunkId,
    pub account: AccountId,
    /// The length of the whole chunk, bytes, even if `chunk` is one of its shards.
    pub len: u32,
}

/// Why a copy was not made.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ChunkRepairError {
    /// Every other replica answered, and none has an intact copy.
    #[error("no node has an intact copy of the chunk: {0}")]
    NoSource(String),
    /// A replica that may have it did not answer.
    #[error("no reachable node has an intact copy of the chunk: {0}")]
    Unavailable(String),
    /// The target node did not store the copy.
    #[error("the target node did not store the copy: {0}")]
    Target(#[from] NodeError),
}

/// Counts the reads for repair that each node is serving, so that the next read goes to the least loaded source.
#[derive(Default)]
pub(super) struct SourceLoads(Mutex<BTreeMap<NodeId, Arc<()>>>);

impl SourceLoads {
    /// Counts a read until the result is dropped.
    pub(super) fn begin(&self, node: NodeId) -> Arc<()> {
        Arc::clone(self.0.lock().entry(node).or_default())
    }

    fn reads(&self, node: NodeId) -> usize {
        self.0.lock().get(&node).map_or(0, |reads| Arc::strong_count(reads) - 1)
    }
}

impl ChunkStore {
    /// The cell's nodes; `None` until they are known.
    pub fn topology(&self) -> Option<Arc<Topology>> {
        self.shared.topology.load_full()
    }

    /// The nodes that should hold this chunk.
    pub fn placed_on(&self, id: ChunkId) -> Vec<Member> {
        self.topology().map(|topology| topology.replicas(id).into_iter().cloned().collect()).unwrap_or_default()
    }

    /// Whether this node should hold the chunk.
    pub fn is_placed_here(&self, id: ChunkId) -> bool {
        let topology = self.topology();
        topology.is_some_and(|topology| topology.replicas(id).iter().any(|member| member.node == self.shared.node))
    }

    /// This node.
    pub fn node(&self) -> NodeId {
        self.shared.node
    }

    /// Which of these chunks a node has, according to its chunk index.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn held_by(&self, member: &Member, ids: &[ChunkId], deadline: Instant) -> Result<Vec<bool>, ReadError> {
        if member.node == self.shared.node {
            return Ok(ids.iter().map(|id| self.shared.local.has(*id)).collect());
        }
        self.shared.remote.held(member, ids, deadline).await
    }

    /// Removes a copy from the repair queue, unless it belongs here and its disk has been lost since it was seen.
    pub fn settle(&self, copy: &MissingChunk) {
        if copy.node != self.node() || self.local().has(copy.chunk) || !self.is_placed_here(copy.chunk) {
            self.repairs().settle(copy);
        }
    }

    /// Notes that no node has this chunk, and queues its copies or shards for repair.
    pub fn note_lost(&self, id: ChunkId, is_unrecoverable: bool) {
        let id = id.whole();
        let layout = self.shared.local_layout(id);
        if layout.is_none_or(|layout| layout.has_copies) {
            self.queue_for_repair(id);
        }
        if let Some(layout) = layout {
            id.shards(layout.scheme)
                .filter(|shard| !self.local().has(*shard))
                .for_each(|shard| self.queue_for_repair(shard));
        }
        self.shared.repairs.note_lost(id, is_unrecoverable);
    }

    pub(crate) fn queue_for_repair(&self, id: ChunkId) {
        self.placed_on(id).iter().for_each(|member| self.shared.lacks(id, member.node));
    }

    /// Copies `wanted` to `to`, which lacks it, from another node. Notes the chunk as lost if every node answers that it has no intact copy.
    /// A shard is [rebuilt](Self::rebuild) on the node where it is placed.
    ///
    /// # Errors
    /// [`ChunkRepairError`] says whether there is an intact copy.
    pub async fn repair(
        &self,
        wanted: RepairRequest,
        to: &Member,
        class: Class,
        deadline: Instant,
    ) -> Result<(), ChunkRepairError> {
        if let Some(shard) = wanted.chunk.as_shard() {
            let stored = self.rebuild(wanted, shard.scheme, &[shard.number], class, deadline).await?;
            return Ok(stored.into_iter().collect::<Result<(), NodeError>>()?);
        }
        let found = match self.find_copy(wanted, Some(to), class, deadline).await {
            Ok((_, chunk)) => Ok(chunk),
            Err(of_copies) => match self.shared.confirmed_layout(wanted.chunk, deadline).await {
                Err(why) => Err(ChunkRepairError::Unavailable(why)),
                Ok(None) => Err(of_copies),
                // The copies were freed after the repair was planned.
                Ok(Some(layout)) if !layout.has_copies => return Ok(()),
                Ok(Some(layout)) => match reconstruct(&self.shared, layout.stripe(wanted.chunk), &[], class, deadline)
                    .await
                {
                    Ok(data) => Ok(Chunk { id: wanted.chunk, account: wanted.account, payload: Payload::seal(data) }),
                    Err(ChunkRepairError::NoSource(_)) => Err(of_copies),
                    Err(error) => Err(error),
                },
            },
        };
        let chunk = self.note_search(wanted, found)?;
        Ok(self.shared.copy_to(to, &chunk, class, deadline).await?)
    }

    /// Reads a whole copy from any node, and returns that node too.
    pub(crate) async fn find_copy(
        &self,
        wanted: RepairRequest,
        target: Option<&Member>,
        class: Class,
        deadline: Instant,
    ) -> Result<(Member, Chunk), ChunkRepairError> {
        let mut why = Vec::new();
        let mut is_certain = true;
        let mut replicas = self.shared.replicas(wanted.chunk);
        let now = self.shared.env.clock.now();
        replicas.sort_by_cached_key(|member| {
            // Without a target the bytes are needed on this node, whose own copy saves a transfer.
            let is_sent = target.is_some() || member.node != self.shared.node;
            (self.shared.breakers.is_suspect(member.node, now), is_sent, self.shared.sources.reads(member.node))
        });
        // After a change of the cell's nodes, the only copy left may be on a node that should no longer hold the chunk.
        let others: Vec<_> = self.topology().map(|topology| topology.members().cloned().collect()).unwrap_or_default();
        let others = others.into_iter().filter(|member| !replicas.contains(member));
        let mut sources: Vec<_> = replicas.iter().cloned().chain(others).collect();
        // The target comes last: its copy may still be readable on a failed disk.
        sources.retain(|source| target.is_none_or(|target| target.node != source.node));
        sources.extend(target.cloned());
        if sources.is_empty() {
            return Err(ChunkRepairError::Unavailable("the cell's nodes are not known yet".to_owned()));
        }
        for source in sources {
            let reading = self.shared.sources.begin(source.node);
            let read = self.shared.read_from(&source, wanted.chunk, 0..wanted.len, class, deadline).await;
            drop(reading);
            match read.and_then(|blocks| whole(blocks, wanted)) {
                Ok(chunk) => return Ok((source, chunk)),
                Err(error) => {
                    if let ReadError::Missing | ReadError::Damaged(_) = error {
                        if replicas.contains(&source) {
                            self.shared.lacks(wanted.chunk, source.node);
                        }
                    } else {
                        is_certain = false;
                    }
                    why.push(format!("node {}: {error}", source.node));
                }
            }
        }
        let why = why.join("; ");
        Err(if is_certain { ChunkRepairError::NoSource(why) } else { ChunkRepairError::Unavailable(why) })
    }

    /// Notes a chunk as found or lost, according to a search of all its copies and shards.
    pub(crate) fn note_search<T>(
        &self,
        wanted: RepairRequest,
        found: Result<T, ChunkRepairError>,
    ) -> Result<T, ChunkRepairError> {
        match &found {
            Ok(_) => self.shared.repairs.note_found(wanted.chunk),
            Err(ChunkRepairError::NoSource(why)) => {
                let RepairRequest { chunk, account, .. } = wanted;
                if !self.shared.repairs.is_lost(chunk) {
                    tracing::error!(%chunk, %account, why, "no node has an intact copy of a chunk");
                }
                self.note_lost(chunk, false);
            }
            Err(ChunkRepairError::Unavailable(_) | ChunkRepairError::Target(_)) => {}
        }
        found
    }

    /// Number of tenants' reads and writes that this node took part in. Never decreases.
    pub fn operations(&self) -> u64 {
        self.shared.operations.load(Ordering::Relaxed)
    }

    /// Counts a tenant's read or write.
    pub fn count_operation(&self) {
        self.shared.operations.fetch_add(1, Ordering::Relaxed);
    }
}

/// The chunk, if these blocks are all of it.
fn whole(blocks: Blocks, wanted: RepairRequest) -> Result<Chunk, ReadError> {
    if blocks.start == 0 && blocks.payload.data().len() == wanted.len as usize {
        return Ok(Chunk { id: wanted.chunk, account: wanted.account, payload: blocks.payload });
    }
    Err(ReadError::Protocol(format!("{} bytes of a chunk of {}", blocks.payload.data().len(), wanted.len)))
}
