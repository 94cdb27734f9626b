//! Chunks that are damaged on all nodes of a cell, and the calls that repair them from another cell or a backup.
//!
//! ```text
//!  lost ─┬─► repaired         another cell or a backup has the chunk
//!        └─► unrecoverable    all of them have answered that they do not
//! ```
//!
//! Transfers wait for a lost chunk, and skip only an unrecoverable one. So no transfer can replace the last intact copy of a chunk, or allow its deletion.
//! The target of a transfer stores the object without the skipped chunk: the object is damaged there too, and is reported in the same way.

use crate::call::Chunk;
use bulkhead_model::api::control_plane::DamagedObject;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// The path at which a node lists its [`LostChunk`]s as JSON.
pub const LOST_CHUNKS_PATH: &str = "/admin/v1/lost-chunks";

/// The same for chunks that cannot be read until a disk or node returns. These must never be declared unrecoverable.
pub const UNAVAILABLE_CHUNKS_PATH: &str = "/admin/v1/unavailable-chunks";

/// A chunk of which every node of a cell has reported that it has no intact copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostChunk {
    /// The id of its blob in this cell, and its index in the blob.
    pub id: (u128, u32),
    pub object: DamagedObject,
    /// `None` if the chunk cannot be recognised in another cell.
    pub name: Option<ChunkName>,
}

/// Identifies the stored bytes of a chunk in every cell and backup of its account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChunkName {
    pub bucket: String,
    pub key: String,
    /// Distinguishes the blob from all others that the key has had. Only cells interpret it.
    pub blob: String,
    pub index: u32,
    pub len: u32,
}

impl ChunkName {
    /// Whether another cell or a backup may have the chunk as an inline body: at most 64 KiB, and its encryption.
    pub fn may_be_inline(&self) -> bool {
        self.index == 0 && self.len <= 65 << 10
    }
}

/// Variants are only added at the end.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DamageCall {
    /// Returns the chunk, or `None` if the cell certainly has no intact copy.
    Read(ChunkName),
    /// Returns for each name the id of its blob in this page of a backup, or `None`.
    FindInPage { page: Bytes, names: Vec<ChunkName> },
    /// Stores a lost chunk again under its old id.
    Write { id: (u128, u32), name: ChunkName, chunk: Chunk },
    /// Tells one node the result of a search. The node keeps it in memory.
    Searched { repaired: Vec<(u128, u32)>, unrecoverable: Vec<(u128, u32)> },
    /// Returns for each name the id to look up among the inline bodies that a backup stores beside this page.
    FindBodies { page: Bytes, names: Vec<ChunkName> },
    /// Returns whether [`Self::Read`] would return the chunk.
    Has(ChunkName),
    /// As [`Call::Inspect`](crate::call::Call::Inspect), but returns an [`Inspection`].
    Inspect { from: Option<Bytes> },
    /// Decrypts some more of a copy, and compares its checksums. Returns the same as [`Call::Inspect`](crate::call::Call::Inspect).
    Verify { from: Option<Bytes> },
    /// For each blob from which that of a lost chunk was rewritten, returns the names of the chunks that have its bytes.
    Ancestors { id: (u128, u32) },
    /// Takes the bytes of the lost chunk `id` from one of those chunks. Returns them encrypted with the cell's key.
    Extract { id: (u128, u32), name: ChunkName, chunk: Chunk },
    /// Stores a lost chunk again, from the extracts of all chunks of one ancestor.
    Reassemble { id: (u128, u32), extracts: Vec<Chunk> },
}

/// The result of reading a part of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Inspection {
    /// Where to continue; `None` at the end.
    pub next: Option<Bytes>,
    pub bytes: u64,
    /// The unrecoverable chunks, each with its id and name as in [`LostChunk`].
    pub skipped: Vec<((u128, u32), Option<ChunkName>)>,
}

impl Chunk {
    /// Stands for an unrecoverable chunk. Its checksum is wrong, so that older builds refuse it.
    pub fn skipped() -> Self {
        Self { bytes: Bytes::new(), checksum: 0 }
    }

    /// A real chunk is never empty.
    pub fn is_skipped(&self) -> bool {
        self.bytes.is_empty()
    }
}
