//! The interface through which the chunk store calls other nodes, independent of the transport.
//!
//! It has two implementations: [`crate::peer::PeerClient`] over HTTP, and [`Loopback`] for cells that run inside one
//! process.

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
    /// Returns a [`NodeError`] if the peer did not confirm the write. The chunk may still be durable there.
    async fn put(&self, peer: &Member, chunk: &Chunk, class: Class, deadline: Instant) -> Result<(), NodeError>;

    /// Runs [`LocalStore::replace_wrong_copies`] on `peer`.
    ///
    /// # Errors
    /// Returns a [`NodeError`] if the peer did not confirm the call. The record may still have been replaced.
    async fn replace_wrong_copies(&self, peer: &Member, chunk: &Chunk, deadline: Instant) -> Result<(), NodeError>;

    /// Reads from `peer` the verified blocks that cover bytes `range` of a chunk.
    ///
    /// # Errors
    /// Returns a [`ReadError`], whose variant shows whether the peer has the chunk.
    async fn get(
        &self,
        peer: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: Class,
        deadline: Instant,
    ) -> Result<Blocks, ReadError>;

    /// Makes `peer` read a chunk from its disk, bypassing the page cache, and check every CRC.
    ///
    /// # Errors
    /// Fails unless the chunk is intact on a disk in service.
    async fn verify(&self, peer: &Member, id: ChunkId, class: Class, deadline: Instant) -> Result<(), ReadError>;

    /// Returns which of these chunks `peer` has according to its chunk index. Takes at most
    /// [`bulkhead_cell_limits::CHUNK_QUERY_IDS_MAX`] ids.
    ///
    /// # Errors
    /// Fails if the peer does not respond.
    async fn chunk_presence(&self, peer: &Member, ids: &[ChunkId], deadline: Instant) -> Result<Vec<bool>, ReadError>;
}

/// A [`Remote`] that calls the stores of nodes in the same process directly. A node that was not added, or was removed,
/// is unreachable.
#[derive(Default)]
pub struct Loopback {
    nodes: RwLock<HashMap<NodeId, Arc<LocalStore>>>,
}

impl Loopback {
    pub fn add(&self, node: NodeId, store: Arc<LocalStore>) {
        self.nodes.write().insert(node, store);
    }

    /// Removes a node, so that it no longer responds.
    pub fn remove(&self, node: NodeId) {
        self.nodes.write().remove(&node);
    }

    fn store_of(&self, store_of: NodeId) -> Option<Arc<LocalStore>> {
        self.nodes.read().get(&store_of).cloned()
    }
}

#[async_trait]
impl Remote for Loopback {
    async fn replace_wrong_copies(&self, peer: &Member, chunk: &Chunk, deadline: Instant) -> Result<(), NodeError> {
        let store = self.store_of(peer.node).ok_or_else(|| NodeError::Unreachable("it is gone".to_owned()))?;
        store.replace_wrong_copies(chunk, deadline).await
    }

    async fn put(&self, peer: &Member, chunk: &Chunk, class: Class, deadline: Instant) -> Result<(), NodeError> {
        match self.store_of(peer.node) {
            Some(store) => store.put_with_class(class, chunk.clone(), deadline).await,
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
        match self.store_of(peer.node) {
            Some(store) => match store.read_with_class(class, id, range, deadline).await {
                // Match the HTTP client, which does not report the node as unreachable if only one of its disks is.
                Err(ReadError::Unreachable(reason)) => Err(ReadError::Protocol(reason)),
                outcome => outcome,
            },
            None => Err(ReadError::Unreachable("it is gone".to_owned())),
        }
    }

    async fn verify(&self, peer: &Member, id: ChunkId, class: Class, deadline: Instant) -> Result<(), ReadError> {
        match self.store_of(peer.node) {
            Some(store) => store.read_back(class, id, deadline).await,
            None => Err(ReadError::Unreachable("it is gone".to_owned())),
        }
    }

    async fn chunk_presence(&self, peer: &Member, ids: &[ChunkId], _deadline: Instant) -> Result<Vec<bool>, ReadError> {
        match self.store_of(peer.node) {
            Some(store) => Ok(ids.iter().map(|id| store.has(*id)).collect()),
            None => Err(ReadError::Unreachable("it is gone".to_owned())),
        }
    }
}
