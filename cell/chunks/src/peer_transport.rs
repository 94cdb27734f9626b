//! The interface through which the chunk store calls other nodes, independent of the transport.
//!
//! It has two implementations: [`crate::peer::PeerClient`] over HTTP, and [`LoopbackTransport`] for cells that run
//! inside one process.

use crate::{
    ChunkId, ReplicaReadError, ReplicaWriteError,
    io_pacer::IoClass,
    local::LocalStore,
    payload::{Chunk, VerifiedBlocks},
};
use async_trait::async_trait;
use bulkhead_model::{NodeId, api::cell::Member};
use parking_lot::RwLock;
use std::{collections::HashMap, ops::Range, sync::Arc};
use tokio::time::Instant;

/// The chunk stores of the other nodes.
#[async_trait]
pub trait PeerTransport: Send + Sync {
    /// Stores a chunk on `peer`. It is durable there on return.
    ///
    /// # Errors
    /// Returns a [`ReplicaWriteError`] if the peer did not confirm the write. The chunk may still be durable there.
    async fn put(
        &self,
        peer: &Member,
        chunk: &Chunk,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError>;

    /// Runs [`LocalStore::replace_wrong_copies`] on `peer`, which replaces its copy of the chunk if the bytes differ.
    ///
    /// # Errors
    /// Returns a [`ReplicaWriteError`] if the peer did not confirm the call. The copy may still have been replaced.
    async fn replace_wrong_copies(
        &self,
        peer: &Member,
        chunk: &Chunk,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError>;

    /// Reads from `peer` the 64 KiB blocks that cover bytes `range` of a chunk, and verifies their CRCs.
    ///
    /// # Errors
    /// Returns a [`ReplicaReadError`], whose variant shows whether the peer has the chunk.
    async fn get(
        &self,
        peer: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: IoClass,
        deadline: Instant,
    ) -> Result<VerifiedBlocks, ReplicaReadError>;

    /// Makes `peer` read a chunk from its disk, bypassing the page cache, and check every CRC.
    ///
    /// # Errors
    /// Fails unless the chunk is intact on a disk in service.
    async fn verify(
        &self,
        peer: &Member,
        id: ChunkId,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaReadError>;

    /// Returns which of these chunks `peer` has according to its chunk index. Takes at most
    /// [`bulkhead_cell_limits::CHUNK_QUERY_IDS_MAX`] ids.
    ///
    /// # Errors
    /// Fails if the peer does not respond.
    async fn chunk_presence(
        &self,
        peer: &Member,
        ids: &[ChunkId],
        deadline: Instant,
    ) -> Result<Vec<bool>, ReplicaReadError>;
}

/// A [`PeerTransport`] that calls the stores of nodes in the same process directly. A node that was not added, or was
/// removed, is unreachable.
#[derive(Default)]
pub struct LoopbackTransport {
    nodes: RwLock<HashMap<NodeId, Arc<LocalStore>>>,
}

impl LoopbackTransport {
    pub fn add(&self, node: NodeId, store: Arc<LocalStore>) {
        self.nodes.write().insert(node, store);
    }

    /// Removes a node, so that it no longer responds.
    pub fn remove(&self, node: NodeId) {
        self.nodes.write().remove(&node);
    }

    fn store_of(&self, node: NodeId) -> Option<Arc<LocalStore>> {
        self.nodes.read().get(&node).cloned()
    }
}

#[async_trait]
impl PeerTransport for LoopbackTransport {
    async fn replace_wrong_copies(
        &self,
        peer: &Member,
        chunk: &Chunk,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError> {
        let store = self.store_of(peer.node).ok_or_else(|| ReplicaWriteError::Unreachable("it is gone".to_owned()))?;
        store.replace_wrong_copies(chunk, deadline).await
    }

    async fn put(
        &self,
        peer: &Member,
        chunk: &Chunk,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError> {
        match self.store_of(peer.node) {
            Some(store) => store.put_with_class(class, chunk.clone(), deadline).await,
            None => Err(ReplicaWriteError::Unreachable("it is gone".to_owned())),
        }
    }

    async fn get(
        &self,
        peer: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: IoClass,
        deadline: Instant,
    ) -> Result<VerifiedBlocks, ReplicaReadError> {
        match self.store_of(peer.node) {
            Some(store) => match store.read_with_class(class, id, range, deadline).await {
                // Behave like the HTTP client, which reports a protocol error if the node responds but one of its disks
                // is out of service.
                Err(ReplicaReadError::Unavailable(reason)) => Err(ReplicaReadError::Protocol(reason)),
                outcome => outcome,
            },
            None => Err(ReplicaReadError::Unavailable("it is gone".to_owned())),
        }
    }

    async fn verify(
        &self,
        peer: &Member,
        id: ChunkId,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaReadError> {
        match self.store_of(peer.node) {
            Some(store) => store.verify_on_disk(class, id, deadline).await,
            None => Err(ReplicaReadError::Unavailable("it is gone".to_owned())),
        }
    }

    async fn chunk_presence(
        &self,
        peer: &Member,
        ids: &[ChunkId],
        _deadline: Instant,
    ) -> Result<Vec<bool>, ReplicaReadError> {
        match self.store_of(peer.node) {
            Some(store) => Ok(ids.iter().map(|id| store.has_chunk(*id)).collect()),
            None => Err(ReplicaReadError::Unavailable("it is gone".to_owned())),
        }
    }
}
