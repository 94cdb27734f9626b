//! Erasure coding of chunks, which must preserve their durability (invariant P1). It works on the stored bytes and
//! needs no encryption key.
//!
//! Shards are stored like chunks, under [their own ids](crate::id). The cell's index decides which chunks are
//! erasure-coded and when their full copies are freed. This module gets that information through [`Layouts`].

mod cache;
mod codec;
mod read;
mod reconstruct;
mod write;

#[cfg(test)]
mod tests;

pub(crate) use cache::Reconstructions;
pub use codec::{DecodeError, decode, encode, encode_verified, shard_len};
pub(crate) use codec::{Stripe, is_wrong_shard, join};
pub(crate) use read::get;
pub(crate) use reconstruct::{reconstruct, reconstruct_without};
pub use write::ErasureCodeError;

use crate::ChunkId;
use async_trait::async_trait;
use bulkhead_model::erasure::Scheme;
use tokio::time::Instant;

/// Describes how an erasure-coded chunk is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    pub scheme: Scheme,
    /// The stored length of the whole chunk in bytes.
    pub len: u32,
    /// Whether the full copies of the chunk are still kept in addition to its shards.
    pub has_copies: bool,
}

impl Layout {
    pub(crate) fn stripe(self, id: ChunkId) -> Stripe {
        Stripe { id, scheme: self.scheme, len: self.len }
    }
}

/// Looks up how a chunk is stored, given the id of the chunk (not of a shard). `None` means that the chunk is not
/// erasure-coded.
#[async_trait]
pub trait Layouts: Send + Sync {
    /// Returns the layout according to this node's index, which may be stale.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    fn local(&self, id: ChunkId) -> Result<Option<Layout>, String>;

    /// Returns the layout according to a linearizable read.
    ///
    /// # Errors
    /// Fails if the index cannot be read or has no quorum.
    async fn confirmed(&self, id: ChunkId, deadline: Instant) -> Result<Option<Layout>, String>;
}
