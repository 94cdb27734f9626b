//! Makes a missing copy from an intact one, with the bytes and CRCs that entered the cell.
//!
//! The caller knows from the index whether the chunk is needed and which account it belongs to.

use crate::{
    ChunkId, ChunkStore, NodeError, ReadError, Topology,
    payload::{Blocks, Chunk},
};
use bulkhead_model::{AccountId, NodeId, api::cell::Member};
use std::sync::{Arc, atomic::Ordering};
use tokio::time::Instant;

/// The chunk to copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RepairRequest {
    pub chunk: ChunkId,
    pub account: AccountId,
    /// The chunk's length, bytes.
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

    /// Notes that no node has this chunk, and queues its copies for repair.
    pub fn note_lost(&self, id: ChunkId, is_unrecoverable: bool) {
        self.placed_on(id).iter().for_each(|member| self.shared.lacks(id, member.node));
        self.shared.repairs.note_lost(id, is_unrecoverable);
    }

    /// Copies `wanted` to `to`, which lacks it, from another node. Notes the chunk as lost if every other node answers that it has no intact copy.
    ///
    /// # Errors
    /// [`ChunkRepairError`] says whether there is an intact copy.
    pub async fn repair(&self, wanted: RepairRequest, to: &Member, deadline: Instant) -> Result<(), ChunkRepairError> {
        let (mut why, mut is_certain) = (Vec::new(), true);
        let replicas = self.shared.replicas(wanted.chunk);
        // After a change of the cell's nodes, the only copy left may be on a node that should no longer hold the chunk.
        let others: Vec<_> = self.topology().map(|topology| topology.members().cloned().collect()).unwrap_or_default();
        let others = others.into_iter().filter(|member| !replicas.contains(member));
        for source in replicas.iter().cloned().chain(others).filter(|source| source.node != to.node) {
            let read = self.shared.read_from(&source, wanted.chunk, 0..wanted.len, deadline).await;
            match read.and_then(|blocks| whole(blocks, wanted)) {
                Ok(chunk) => {
                    self.shared.repairs.note_found(wanted.chunk);
                    return Ok(self.shared.copy_to(to, &chunk, deadline).await?);
                }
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
        if !is_certain {
            return Err(ChunkRepairError::Unavailable(why));
        }
        if !self.shared.repairs.is_lost(wanted.chunk) {
            tracing::error!(chunk = %wanted.chunk, account = %wanted.account, why, "no node has an intact copy of a chunk");
        }
        self.note_lost(wanted.chunk, false);
        Err(ChunkRepairError::NoSource(why))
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
