//! Chunks that are damaged on all nodes of a cell, and the calls that repair them from another cell or a backup.
//!
//! ```text
//!  lost ─┬─► repaired         another cell or a backup has the chunk
//!        └─► unrecoverable    all of them have reported that they do not have it
//! ```
//!
//! A transfer waits while a chunk is lost, and skips the chunk only once it is unrecoverable. No transfer can therefore
//! replace the last intact copy of a chunk, or allow its deletion.
//!
//! In place of a skipped chunk, a transfer carries its *remains*: the blocks of 64 KiB that can still be read, and
//! zeros for the others. Every block of zeros counts as lost. Encrypted data has no such blocks, so no list of lost
//! blocks is needed. The chunk is damaged in the target too, and is reported in the same way.

use crate::{call::Chunk, signing::SignedPage};
use bulkhead_model::api::control_plane::DamagedObject;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// A chunk for which every node of a cell has reported that it has no intact copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostChunk {
    /// The id of its blob in this cell, and its index in the blob.
    pub id: (u128, u32),
    pub object: DamagedObject,
    /// The name by which the chunk can be found in another cell or a backup, or `None` if it has none.
    #[serde(rename = "name")]
    pub portable_name: Option<PortableChunkName>,
    /// Nothing needs the chunk, not even the undo log. It remains only because other chunks of its blob are in use, and
    /// `object` is the deleted one that first stored the blob. The chunk is repaired if possible, but not reported.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_unused: bool,
}

/// Identifies the stored bytes of a chunk in every cell and backup of its account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortableChunkName {
    pub bucket: String,
    pub key: String,
    /// Distinguishes the blob from all other blobs that were stored under the object's key. Only cells interpret it.
    pub blob: String,
    pub index: u32,
    pub len: u32,
}

impl PortableChunkName {
    /// Whether another cell or a backup may store the chunk as an inline body, which is at most 64 KiB plus encryption
    /// overhead.
    pub fn may_be_inline(&self) -> bool {
        self.index == 0 && self.len <= 65 << 10
    }
}

/// The calls that find and repair lost chunks. Add new variants only at the end, because cells running other builds
/// decode them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DamageCall {
    /// Returns the chunk, or `None` if the cell certainly has no intact copy.
    Read(PortableChunkName),
    /// Returns, for each name, the id of its blob in this page (batch of metadata) of a backup, or `None`.
    FindBlobsInPage { page: Bytes, names: Vec<PortableChunkName> },
    /// Stores a lost chunk again under its old id.
    Write { id: (u128, u32), name: PortableChunkName, chunk: Chunk },
    /// Reports to one node the result of searching other cells and backups for lost chunks. The node keeps the result
    /// in memory.
    ReportRepairResults { repaired: Vec<(u128, u32)>, unrecoverable: Vec<(u128, u32)> },
    /// For each name, returns the id under which the chunk can be looked up among the inline bodies that a backup
    /// stores with this page.
    FindInlineBodies { page: Bytes, names: Vec<PortableChunkName> },
    /// Returns whether [`Self::Read`] would return the chunk.
    HasChunk(PortableChunkName),
    /// Reads the data of the next batch of objects and parts, to check that it is readable. Returns
    /// [`ReadCheckResult`].
    CheckReadable { from: Option<Bytes> },
    /// Decrypts the next batch of data in this cell's copy of the account, and verifies its checksums. Returns the next
    /// position (`None` at the end) and the number of bytes read.
    Verify { from: Option<Bytes> },
    /// A blob's ancestors are the earlier blobs from which it was rewritten, and which a backup may still have. For
    /// each ancestor of the lost chunk's blob, returns the names of the chunks that contain the lost bytes.
    ListAncestorChunks { id: (u128, u32) },
    /// Extracts the bytes of the lost chunk `id` from a chunk of an ancestor. Returns them encrypted with the cell's
    /// key.
    ExtractFromAncestor { id: (u128, u32), name: PortableChunkName, chunk: Chunk },
    /// Rebuilds and stores a lost chunk from the results of [`Self::ExtractFromAncestor`] for all chunks of one
    /// ancestor.
    Reassemble { id: (u128, u32), extracted_parts: Vec<Chunk> },
    /// Like [`Self::Write`], for a chunk from a signed backup chain. The page proves that the chunk has this name.
    WriteFromSignedPage { id: (u128, u32), name: PortableChunkName, chunk: Chunk, page: SignedPage },
}

/// The result of reading one batch of an account's data to check that it is readable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReadCheckResult {
    /// Where to continue; `None` at the end.
    pub next: Option<Bytes>,
    pub bytes: u64,
    /// The unrecoverable chunks, each with its id and name as in [`LostChunk`].
    pub unrecoverable_chunks: Vec<((u128, u32), Option<PortableChunkName>)>,
}

impl Chunk {
    /// A placeholder for an unrecoverable chunk. Its checksum is deliberately wrong, so that it is never stored as
    /// data.
    pub fn unrecoverable_placeholder() -> Self {
        Self { bytes: Bytes::new(), checksum: 0 }
    }

    /// Stands for an unrecoverable chunk with these remains, and is the placeholder if nothing is left. It has an
    /// additional byte, which a signature covers, and an inverted checksum. No build accepts it as an intact chunk.
    pub fn from_remains(remains: &[u8]) -> Self {
        if remains.iter().all(|byte| *byte == 0) {
            return Self::unrecoverable_placeholder();
        }
        let Self { bytes, checksum } = Self::new([remains, &[0]].concat().into());
        Self { bytes, checksum: !checksum }
    }

    /// Returns the remains if this stands for an unrecoverable chunk of `len` bytes, and `None` for any other chunk.
    pub fn remains(&self, len: u32) -> Option<Bytes> {
        if self.is_unrecoverable_placeholder() {
            return Some(vec![0; len as usize].into());
        }
        (self.bytes.len() == len as usize + 1).then(|| self.bytes.slice(..len as usize))
    }

    /// Like [`Self::is_intact`], but also accepts what stands for an unrecoverable chunk of `len` bytes.
    pub fn is_intact_or_remains(&self, len: u32) -> bool {
        self.remains(len).map_or_else(
            || self.is_intact(),
            |remains| self.is_unrecoverable_placeholder() || *self == Self::from_remains(&remains),
        )
    }

    /// Whether this is the placeholder from [`Self::unrecoverable_placeholder`]. A real chunk is never empty.
    pub fn is_unrecoverable_placeholder(&self) -> bool {
        self.bytes.is_empty()
    }
}
