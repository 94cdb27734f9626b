//! Erasure coding of chunks (P1). Works on the stored bytes, and needs no key.
//!
//! Shards are ordinary records with [ids of their own](crate::id). The cell's index decides which chunks are coded and
//! when their copies are freed. This module learns that through [`Layouts`].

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
pub use write::CodeError;

use crate::ChunkId;
use async_trait::async_trait;
use bulkhead_model::erasure::Scheme;
use tokio::time::Instant;

/// How a coded chunk is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Layout {
    pub scheme: Scheme,
    /// The stored length of the whole chunk, bytes.
    pub len: u32,
    /// Whether the whole copies are still kept.
    pub has_copies: bool,
}

impl Layout {
    pub(crate) fn stripe(self, id: ChunkId) -> Stripe {
        Stripe { id, scheme: self.scheme, len: self.len }
    }
}

/// Looks up the layouts of whole chunks. `None` means that the chunk is not coded.
#[async_trait]
pub trait Layouts: Send + Sync {
    /// The layout according to this node's index, which may be behind.
    ///
    /// # Errors
    /// When the index cannot be read.
    fn local(&self, id: ChunkId) -> Result<Option<Layout>, String>;

    /// The layout according to a linearizable read.
    ///
    /// # Errors
    /// When the index cannot be read or has no quorum.
    async fn confirmed(&self, id: ChunkId, deadline: Instant) -> Result<Option<Layout>, String>;
}
