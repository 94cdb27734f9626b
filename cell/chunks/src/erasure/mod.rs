//! Erasure coding of chunks, which must preserve their durability (invariant P1). It works on the stored bytes and
//! needs no encryption key.
//!
//! Shards are stored like chunks, under [their own ids](crate::id). The cell's index decides which chunks are
//! erasure-coded and when their full copies are freed. This module gets that information through
//! [`ErasureLayoutSource`].

mod cache;
mod codec;
mod read;
mod reconstruct;
mod write;

#[cfg(test)]
mod tests;

pub(crate) use cache::ReconstructionCache;
pub use codec::{DecodeError, decode, encode, encode_verified, shard_len};
pub(crate) use codec::{Stripe, concat_parts, is_invalid_shard};
pub(crate) use read::get;
pub(crate) use reconstruct::{reconstruct, reconstruct_without};
pub use write::ErasureCodeError;

use crate::ChunkId;
use async_trait::async_trait;
use bulkhead_model::erasure::ErasureScheme;
use tokio::time::Instant;

/// Describes how an erasure-coded chunk is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ErasureLayout {
    pub scheme: ErasureScheme,
    /// The stored length of the whole chunk in bytes.
    pub chunk_len: u32,
    /// Whether the full copies of the chunk are still kept in addition to its shards.
    pub has_full_copies: bool,
}

impl ErasureLayout {
    pub(crate) fn stripe(self, id: ChunkId) -> Stripe {
        Stripe { chunk_id: id, scheme: self.scheme, chunk_len: self.chunk_len }
    }
}

/// Looks up how a chunk is stored, given the id of the chunk (not of a shard). `None` means that the chunk is not
/// erasure-coded.
#[async_trait]
pub trait ErasureLayoutSource: Send + Sync {
    /// Returns the layout according to this node's index, which may be stale.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    fn local_layout(&self, id: ChunkId) -> Result<Option<ErasureLayout>, String>;

    /// Returns the current layout, according to a linearizable read of the index.
    ///
    /// # Errors
    /// Fails if the index cannot be read or has no quorum.
    async fn linearizable_layout(&self, id: ChunkId, deadline: Instant) -> Result<Option<ErasureLayout>, String>;
}
