//! Finds an account's encrypted blobs by origin, the id under which a blob was encrypted. Blobs with the same origin
//! have the same stored bytes in all cells. These lookups have no side effects.

use bulkhead_cell_index::{
    bookkeeping::BlobState,
    keys,
    record::{BlobId, BucketId, Segment},
    sharing,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::{BTreeMap, BTreeSet};

/// Finds the local blobs that an incoming page (a batch of index rows) can reference, so that they need not be
/// transferred again.
pub struct ReusableBlobs {
    pub account: AccountId,
    /// Blobs with a chunk that this node knows to be lost.
    damaged_blobs: BTreeSet<BlobId>,
    /// Local blobs that the page already references or replaces, keyed by origin and by whether the blob is inline.
    /// Both forms can exist for one origin, because a cell may have stored an inline body as a chunk.
    page_blobs: BTreeMap<(BlobId, bool), BlobId>,
}

impl ReusableBlobs {
    pub fn new(account: AccountId, damaged_blobs: BTreeSet<BlobId>) -> Self {
        Self { account, damaged_blobs, page_blobs: BTreeMap::new() }
    }

    pub(super) fn is_intact(&self, blob: BlobId) -> bool {
        !self.damaged_blobs.contains(&blob)
    }

    pub(super) fn add(&mut self, origin: BlobId, is_inline: bool, local_id: BlobId) {
        if self.is_intact(local_id) {
            self.page_blobs.insert((origin, is_inline), local_id);
        }
    }

    /// Returns a reusable blob, if there is one. `origin_segment` has the same meaning as in [`find_blobs_by_origin`].
    pub(super) fn get(&self, view: &dyn StateReader, origin_segment: Segment) -> Result<Option<BlobId>, StoreError> {
        if let Some(local_id) = self.page_blobs.get(&(origin_segment.blob, origin_segment.chunk_bytes == 0)) {
            return Ok(Some(*local_id));
        }

        for (blob, referencing_buckets) in find_blobs_by_origin(view, self.account, origin_segment)? {
            if self.is_intact(blob) && self.is_used_by_current_copy(view, blob, &referencing_buckets)? {
                return Ok(Some(blob));
            }
        }

        Ok(None)
    }

    /// Whether a bucket or the undo log of the account's current copy in this cell references the blob. Blobs that
    /// remain from a discarded copy or a purged account must not be reused: they are being deleted, and a restore drill
    /// that reused them would not test the backup's data.
    fn is_used_by_current_copy(
        &self,
        view: &dyn StateReader,
        blob: BlobId,
        referencing_buckets: &[BucketId],
    ) -> Result<bool, StoreError> {
        for bucket in referencing_buckets {
            if keys::buckets::state(*bucket).get(view)?.is_some() {
                return Ok(true);
            }
        }
        let is_in_undo_log = keys::undo::ref_counts(blob).get(view)?.is_some_and(|ref_counts| ref_counts.undo_refs > 0);
        Ok(is_in_undo_log && keys::undo::log_position(self.account).get(view)?.is_some())
    }
}

/// Returns the account's live blobs whose origin is `origin_segment.blob` and whose plaintext sizes match, each with
/// the buckets that reference it. An inline body has `chunk_bytes` 0.
///
/// Two kinds of blobs are found only after an object that uses them has been copied within this cell: inline bodies
/// that were written here, and blobs that were imported before storage format 14.
pub(super) fn find_blobs_by_origin(
    view: &dyn StateReader,
    account: AccountId,
    origin_segment: Segment,
) -> Result<Vec<(BlobId, Vec<BucketId>)>, StoreError> {
    let origin = origin_segment.blob;
    let mut blobs = Vec::new();
    for blob in keys::sharing::blob_by_origin(account, origin).get(view)?.into_iter().chain([origin]) {
        if let Some(shared_blob) = sharing::live_shared_blob(view, account, blob)? {
            let is_matching_segment = shared_blob.to_source_blob(shared_blob.origin_blob_id).segment == origin_segment;
            blobs.extend(is_matching_segment.then(|| (blob, shared_blob.ref_counts_by_bucket.into_keys().collect())));
        } else if let Some(BlobState::Referenced { bucket, len, chunk_bytes, .. }) = keys::blobs::row(blob).get(view)?
            && origin_segment.with_encrypted_sizes() == (Segment { blob, len, chunk_bytes })
        {
            let (owner, referencing_buckets) =
                match keys::undo::ref_counts(blob).get(view)?.filter(|ref_counts| ref_counts.live_refs == 0) {
                    Some(ref_counts) => (Some(ref_counts.account), Vec::new()),
                    None => (keys::buckets::state(bucket).get(view)?.map(|state| state.owner), vec![bucket]),
                };
            blobs.extend((owner == Some(account)).then_some((blob, referencing_buckets)));
        }
    }

    Ok(blobs)
}
