//! Calls that pipeline the transfer of an account between cells. Each call carries several consecutive pages (opaque
//! batches of index rows). The chunks that a page references can be stored before the preceding pages are imported. A
//! *position* is an opaque cursor that says how much of the account has been transferred.

use crate::call::{Blob, ExportedPage, ImportReceipt};
use bulkhead_model::Epoch;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

/// Returns the [`PageBatch`] after `position`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportPages {
    pub feed_consumer: String,
    pub position: Bytes,
    /// The position up to which the target cell has committed its imports. The source retains its change feed from this
    /// position onwards.
    pub committed_position: Bytes,
    pub pages_max: u32,
    /// No further page is added to the batch once its blobs reach this size.
    pub blob_bytes_max: u64,
}

impl ExportPages {
    /// Asks for one page after `position`, which the target has committed.
    pub fn single_page(feed_consumer: String, position: Bytes) -> Self {
        Self { feed_consumer, committed_position: position.clone(), position, pages_max: 1, blob_bytes_max: u64::MAX }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PageBatch {
    /// Never empty.
    pub pages: Vec<ExportedPage>,
    pub has_blobs: bool,
}

/// Asks a node of the target cell which blobs these pages will need, so that their chunks can be sent in advance
/// (*staged*). Returns [`StagedBlobs`], or `None` if there are no such blobs or the node has no space for them yet.
/// `start_epoch` identifies the copy.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagePages {
    pub start_epoch: Epoch,
    pub pages: Vec<Bytes>,
    /// The blobs that are staged for earlier pages.
    pub already_staged: Vec<Blob>,
}

/// Blobs whose chunks one node accepts through [`crate::call::Call::WriteChunk`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedBlobs {
    pub import_id: u64,
    pub blobs: Vec<Blob>,
}

/// Imports pages in order, provided that the target's copy is at exactly `expected_import_step` (its counter of
/// imported pages) and `position`. Returns [`ImportedPages`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportPages {
    pub start_epoch: Epoch,
    pub expected_import_step: u64,
    pub position: Bytes,
    pub pages: Vec<Bytes>,
    /// The [`StagedBlobs::import_id`] under which chunks were sent in advance. The node requests any blob that was not
    /// staged.
    pub staged_import_id: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportedPages {
    /// The number of pages that the node accepted, or 0 if the copy is at another position.
    pub count: usize,
    /// The outcome for the last accepted page, which may still need chunks.
    pub receipt: ImportReceipt,
}
