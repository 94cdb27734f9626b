//! Records and commands for blobs that several objects of an account can share: packs (blobs of deduplicated pieces),
//! and the sources of copied objects.
//!
//! Only [`BlobRefCounts`](crate::undo::BlobRefCounts) decides when a blob is released. The records here are used to
//! find blobs and to measure the space that sharing saves.

use super::{
    bookkeeping::BlobState,
    command::{PutObject, WriteCondition},
    keys::{self, inline},
    manifest::{Manifest, SourceBlob},
    record::{BlobId, BucketId, Etag, Part, Segment, UploadId},
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Marks a bucket in which new objects are deduplicated.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeduplicationEnabled;

/// The row of a blob that is or may become shared. It is deleted together with the blob's `BlobState` row or inline
/// body.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedBlob {
    pub account: AccountId,
    /// The id under which the blob was encrypted.
    pub origin_blob_id: BlobId,
    /// The plaintext sizes of the blob and of each of its chunks, as in a [`Segment`]. An inline body has `chunk_bytes`
    /// 0.
    pub len: u64,
    pub chunk_bytes: u32,
    /// The number of deduplication pieces in the blob: see [`Manifest::piece_counts`].
    pub piece_count: u32,
    /// If the blob is a pack, the prefixes of its pieces' fingerprints under which this cell's fingerprint index lists
    /// it. Empty if it has not been indexed here.
    pub fingerprint_prefixes: Vec<u64>,
    /// The number of references from each bucket's versions and parts.
    pub ref_counts_by_bucket: BTreeMap<BucketId, u64>,
}

impl SharedBlob {
    pub fn to_source_blob(&self, blob: BlobId) -> SourceBlob {
        let Self { origin_blob_id, len, chunk_bytes, piece_count, .. } = *self;
        SourceBlob { segment: Segment { blob, len, chunk_bytes }, origin_blob_id, piece_count }
    }
}

/// The space that sharing saves in a bucket or account: its logical size, minus the size of the distinct blobs that it
/// references.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DedupSavings {
    pub account: AccountId,
    /// Negative if the unused bytes of packs outweigh the sharing.
    pub bytes: i64,
    /// The number of versions and parts that have a manifest.
    pub manifest_count: u64,
}

/// The stored size of a bucket or account with this logical size.
pub fn stored_size(logical_bytes: u64, savings: Option<DedupSavings>) -> u64 {
    logical_bytes.saturating_add_signed(-savings.map_or(0, |savings| savings.bytes))
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellSharingState {
    /// Whether the cell has ever had a [`SharedBlob`] or a manifest.
    pub has_ever_shared_blobs: bool,
    /// The sum of all accounts' savings, in bytes.
    pub saved_bytes: i64,
}

/// Describes where the blobs of a new object or part come from. Every blob that is not new must already be referenced
/// by the same account.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BlobReferences {
    /// The blobs that were newly written for this object or part, each with the [fingerprint
    /// prefixes](SharedBlob::fingerprint_prefixes) under which to index it.
    pub new_blobs: BTreeMap<BlobId, Vec<u64>>,
    /// For a copy, the bucket of the source object. It is needed because a body that is stored in the index does not
    /// record its bucket.
    pub source_bucket: Option<BucketId>,
}

/// Writes that can reference existing blobs. Each is rejected with `NotShareable` if such a blob has been released in
/// the meantime.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum SharedWriteCommand {
    PutObject {
        put: Box<PutObject>,
        manifest: Option<Box<Manifest>>,
        references: BlobReferences,
    },
    PutPart {
        bucket: BucketId,
        key: String,
        upload: UploadId,
        number: u16,
        part: Box<Part>,
        references: BlobReferences,
    },
    CopyObjects {
        bucket: BucketId,
        condition: WriteCondition,
        copies: Vec<ObjectCopy>,
    },
}

/// Copies the current object with the key `from`, which must have this ETag and modification time, to the key `to`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ObjectCopy {
    pub from: String,
    pub to: String,
    pub etag: Etag,
    pub modified_at: Timestamp,
}

/// Returns the record of a blob, if the account can still reference the blob.
pub fn live_shared_blob(
    view: &dyn StateReader,
    account: AccountId,
    blob: BlobId,
) -> Result<Option<SharedBlob>, StoreError> {
    let shared_blob = keys::sharing::shared_blob(blob).get(view)?.filter(|shared_blob| shared_blob.account == account);
    let is_live = match &shared_blob {
        Some(SharedBlob { chunk_bytes: 0, .. }) => view.get(inline::FAMILY, &inline::key(blob))?.is_some(),
        Some(_) => matches!(keys::blobs::row(blob).get(view)?, Some(BlobState::Referenced { .. })),
        None => false,
    };
    Ok(shared_blob.filter(|_| is_live))
}

/// Returns a live pack that probably has a piece with this fingerprint prefix.
pub fn find_pack_by_fingerprint(
    view: &dyn StateReader,
    account: AccountId,
    prefix: u64,
) -> Result<Option<SourceBlob>, StoreError> {
    let Some(blob) = keys::sharing::pack_by_fingerprint(account, prefix).get(view)? else { return Ok(None) };
    Ok(live_shared_blob(view, account, blob)?.map(|shared_blob| shared_blob.to_source_blob(blob)))
}
