//! The operations of the chunk store on other nodes. Knows no HTTP.
//!
//! Two implementations: [`crate::peer::PeerClient`], and [`Loopback`] for cells inside one process.

use crate::{
    ChunkId, NodeError, ReadError,
    local::LocalStore,
    pace::Class,
    payload::{Blocks, Chunk},
};
use async_trait::async_trait;
use bulkhead_model::{NodeId, api::cell::Member};
use parking_lot::RwLock;
use std::{collections::HashMap, ops::Range, sync::Arc};
use tokio::time::Instant;

/// The chunk stores of the other nodes.
#[async_trait]
pub trait Remote: Send + Sync {
    /// Stores a chunk on `peer`. It is durable there on return.
    ///
    /// # Errors
    /// [`NodeError`]; the chunk may be durable there all the same.
    async fn put(&self, peer: &Member, chunk: &Chunk, class: Class, deadline: Instant) -> Result<(), NodeError>;

    /// Runs [`LocalStore::correct`] on `peer`.
    ///
    /// # Errors
    /// [`NodeError`]; the record may have been replaced all the same.
    async fn correct(&self, peer: &Member, chunk: &Chunk, deadline: Instant) -> Result<(), NodeError>;

    /// The verified blocks of a chunk of `peer` that cover bytes `range`.
    ///
    /// # Errors
    /// [`ReadError`] says whether the peer has the chunk.
    async fn get(
        &self,
        peer: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: Class,
        deadline: Instant,
    ) -> Result<Blocks, ReadError>;

    /// Makes `peer` read a chunk from the medium and check every CRC.
    ///
    /// # Errors
    /// [`ReadError`] unless the chunk is intact on a disk in service.
    async fn verify(&self, peer: &Member, id: ChunkId, class: Class, deadline: Instant) -> Result<(), ReadError>;

    /// Which of these chunks, at most [`bulkhead_cell_limits::HELD_IDS_MAX`], `peer` has according to its chunk index.
    ///
    /// # Errors
    /// [`ReadError`] when it does not answer.
    async fn held(&self, peer: &Member, ids: &[ChunkId], deadline: Instant) -> Result<Vec<bool>, ReadError>;
}

/// Nodes in the same process. A node that was not added, or was removed, does not answer.
#[derive(Default)]
pub struct Loopback {
    nodes: RwLock<HashMap<NodeId, Arc<LocalStore>>>,
}

impl Loopback {
    pub fn add(&self, node: NodeId, store: Arc<LocalStore>) {
        self.nodes.write().insert(node, store);
    }

    /// From now on the node does not answer.
    pub fn remove(&self, node: NodeId) {
        self.nodes.write().remove(&node);
    }

    fn node(&self, node: NodeId) -> Option<Arc<LocalStore>> {
        self.nodes.read().get(&node).cloned()
    }
}

#[async_trait]
impl Remote for Loopback {
    async fn correct(&self, peer: &Member, chunk: &Chunk, deadline: Instant) -> Result<(), NodeError> {
        let store = self.node(peer.node).ok_or_else(|| NodeError::Unreachable("it is gone".to_owned()))?;
        store.correct(chunk, deadline).await
    }

    async fn put(&self, peer: &Member, chunk: &Chunk, class: Class, deadline: Instant) -> Result<(), NodeError> {
        match self.node(peer.node) {
            Some(store) => store.put_as(class, chunk.clone(), deadline).await,
            None => Err(NodeError::Unreachable("it is gone".to_owned())),
        }
    }

    async fn get(
        &self,
        peer: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: Class,
        deadline: Instant,
    ) -> Result<Blocks, ReadError> {
        match self.node(peer.node) {
            Some(store) => match store.read_as(class, id, range, deadline).await {
                // As over HTTP: the node has answered, although one of its disks does not.
                Err(ReadError::Unreachable(why)) => Err(ReadError::Protocol(why)),
                outcome => outcome,
            },
            None => Err(ReadError::Unreachable("it is gone".to_owned())),
        }
    }

    async fn verify(&self, peer: &Member, id: ChunkId, class: Class, deadline: Instant) -> Result<(), ReadError> {
        match self.node(peer.node) {
            Some(store) => store.read_back(class, id, deadline).await,
            None => Err(ReadError::Unreachable("it is gone".to_owned())),
        }
    }

    async fn held(&self, peer: &Member, ids: &[ChunkId], _deadline: Instant) -> Result<Vec<bool>, ReadError> {
        match self.node(peer.node) {
            Some(store) => Ok(ids.iter().map(|id| store.has(*id)).collect()),
            None => Err(ReadError::Unreachable("it is gone".to_owned())),
        }
    }
}
