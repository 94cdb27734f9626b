//! Calls that carry several consecutive pages, and store their chunks before the preceding pages are imported.

use crate::call::{Blob, Exported, Receipt};
use bulkhead_model::Epoch;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Returns the [`Batch`] after `position`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportPages {
    pub follower: String,
    pub position: Bytes,
    /// The position that the copy has committed. The source keeps its feed from there on.
    pub stored: Bytes,
    pub pages_max: u32,
    /// The batch takes no further page once its blobs have this size.
    pub blob_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Batch {
    /// Never empty.
    pub pages: Vec<Exported>,
    pub has_blobs: bool,
}

/// Asks a node which blobs it expects these pages to need. Returns a [`Staged`], or `None` if there are none or it has no room for them yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stage {
    pub began: Epoch,
    pub pages: Vec<Bytes>,
    /// The blobs that are staged for earlier pages.
    pub ahead: Vec<Blob>,
}

/// Blobs whose chunks one node accepts through [`crate::call::Call::WriteChunk`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Staged {
    pub import: u64,
    pub blobs: Vec<Blob>,
}

/// Imports pages in order, if the copy has exactly this step and position. Returns [`ImportedPages`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportPages {
    pub began: Epoch,
    pub step: u64,
    pub position: Bytes,
    pub pages: Vec<Bytes>,
    /// See [`Staged::import`]. A node asks for any blob that it does not find there.
    pub staged: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedPages {
    /// The number of pages that the node accepted, or 0 if the copy is at another position.
    pub count: usize,
    /// The last accepted page may still need chunks.
    pub receipt: Receipt,
}
