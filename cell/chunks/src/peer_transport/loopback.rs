//! Connects the chunk stores of a test inside one process.

use super::PeerTransport;
use crate::{
    ChunkId, ReplicaReadError, ReplicaWriteError,
    io_pacer::IoClass,
    local::LocalStore,
    payload::{Chunk, VerifiedBlocks},
};
use async_trait::async_trait;
use bulkhead_model::{NodeId, api::cell::Member};
use parking_lot::{Mutex, RwLock};
use std::{collections::HashMap, future::pending, ops::Range, sync::Arc};
use tokio::time::Instant;

/// A [`PeerTransport`] that calls the stores of nodes in the same process directly. A node that was not added, or was
/// removed, is unreachable.
#[derive(Default)]
pub struct LoopbackTransport {
    nodes: RwLock<HashMap<NodeId, Arc<LocalStore>>>,
    /// The nodes that accept calls and never respond.
    pub hung_nodes: Mutex<Vec<NodeId>>,
    /// One `Arc` for each call to a hung node. The call holds a clone until it is cancelled.
    pub hung_calls: Mutex<Vec<Arc<()>>>,
    /// The chunk of each read so far.
    pub read_chunk_ids: Mutex<Vec<ChunkId>>,
}

/// Returns members for a [`LoopbackTransport`]. They are numbered from 1, and assigned to three AZs round-robin.
pub fn loopback_members(count: u64) -> Vec<Member> {
    let member = |(node, az): (u64, &str)| Member {
        node: NodeId(node),
        az: az.parse().expect("the AZ name is valid"),
        peer_address: ([127, 0, 0, 1], 1).into(),
    };
    (1..=count).zip(["az-a", "az-b", "az-c"].into_iter().cycle()).map(member).collect()
}

impl LoopbackTransport {
    pub fn add(&self, node: NodeId, store: Arc<LocalStore>) {
        self.nodes.write().insert(node, store);
    }

    /// Removes a node, so that it no longer responds.
    pub fn remove(&self, node: NodeId) {
        self.nodes.write().remove(&node);
    }

    async fn store_of(&self, peer: &Member) -> Result<Arc<LocalStore>, String> {
        let is_hung = self.hung_nodes.lock().contains(&peer.node);
        if is_hung {
            let call = Arc::new(());
            self.hung_calls.lock().push(Arc::clone(&call));
            return pending().await;
        }
        self.nodes.read().get(&peer.node).cloned().ok_or_else(|| "it is gone".to_owned())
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
        let store = self.store_of(peer).await.map_err(ReplicaWriteError::Unreachable)?;
        store.replace_wrong_copies(chunk, deadline).await
    }

    async fn put(
        &self,
        peer: &Member,
        chunk: &Chunk,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaWriteError> {
        let store = self.store_of(peer).await.map_err(ReplicaWriteError::Unreachable)?;
        store.put_with_class(class, chunk.clone(), deadline).await
    }

    async fn get(
        &self,
        peer: &Member,
        id: ChunkId,
        range: Range<u32>,
        class: IoClass,
        deadline: Instant,
    ) -> Result<VerifiedBlocks, ReplicaReadError> {
        self.read_chunk_ids.lock().push(id);
        let store = self.store_of(peer).await.map_err(ReplicaReadError::Unavailable)?;
        match store.read_with_class(class, id, range, deadline).await {
            // Behave like the HTTP client, which reports a protocol error if the node responds but one of its disks is
            // out of service.
            Err(ReplicaReadError::Unavailable(reason)) => Err(ReplicaReadError::Protocol(reason)),
            outcome => outcome,
        }
    }

    async fn verify(
        &self,
        peer: &Member,
        id: ChunkId,
        class: IoClass,
        deadline: Instant,
    ) -> Result<(), ReplicaReadError> {
        let store = self.store_of(peer).await.map_err(ReplicaReadError::Unavailable)?;
        store.verify_on_disk(class, id, deadline).await
    }

    async fn chunk_presence(
        &self,
        peer: &Member,
        ids: &[ChunkId],
        _deadline: Instant,
    ) -> Result<Vec<bool>, ReplicaReadError> {
        let store = self.store_of(peer).await.map_err(ReplicaReadError::Unavailable)?;
        Ok(ids.iter().map(|id| store.has_chunk(*id)).collect())
    }
}
