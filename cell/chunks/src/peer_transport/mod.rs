//! The interface through which the chunk store calls other nodes, independent of the transport.
//!
//! [`crate::peer::PeerClient`] implements it over HTTP. Tests also have an implementation inside one process.

#[cfg(debug_assertions)]
mod loopback;

#[cfg(debug_assertions)]
pub use loopback::{LoopbackTransport, loopback_members};

use crate::{
    ChunkId, ReplicaReadError, ReplicaWriteError,
    io_pacer::IoClass,
    payload::{Chunk, VerifiedBlocks},
};
use async_trait::async_trait;
use bulkhead_model::api::cell::Member;
use std::ops::Range;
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

    /// Runs [`crate::LocalStore::replace_wrong_copies`] on `peer`, which replaces its copy if the bytes differ.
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
