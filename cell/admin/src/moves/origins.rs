//! Finds an account's encrypted blobs by their origins. Blobs with the same origin have the same stored bytes in all cells. Pure.

use bulkhead_cell_index::{
    bookkeeping::BlobState,
    keys,
    record::{BlobId, BucketId, Segment},
    sharing,
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};
use std::collections::{BTreeMap, BTreeSet};

/// The blobs that the records of one incoming page may reference without a transfer.
pub struct Reusable {
    pub account: AccountId,
    /// Blobs with a chunk that this node knows to be lost.
    damaged: BTreeSet<BlobId>,
    /// The blobs that the page already references or replaces, by origin and by whether they are inline. One origin
    /// can have both forms once a cell has stored the body as a chunk.
    in_page: BTreeMap<(BlobId, bool), BlobId>,
}

impl Reusable {
    pub fn new(account: AccountId, damaged: BTreeSet<BlobId>) -> Self {
        Self { account, damaged, in_page: BTreeMap::new() }
    }

    pub(super) fn is_intact(&self, blob: BlobId) -> bool {
        !self.damaged.contains(&blob)
    }

    pub(super) fn add(&mut self, origin: BlobId, is_inline: bool, own: BlobId) {
        if self.is_intact(own) {
            self.in_page.insert((origin, is_inline), own);
        }
    }

    /// Takes `wanted` as [`find`] does.
    pub(super) fn get(&self, view: &dyn Reader, wanted: Segment) -> Result<Option<BlobId>, StoreError> {
        if let Some(own) = self.in_page.get(&(wanted.blob, wanted.chunk_bytes == 0)) {
            return Ok(Some(*own));
        }
        for (blob, holders) in find(view, self.account, wanted)? {
            if self.is_intact(blob) && self.is_in_copy(view, blob, &holders)? {
                return Ok(Some(blob));
            }
        }
        Ok(None)
    }

    /// False for the remains of a discarded copy or a purged account. They are being deleted, and a drill that used them would not test its backup.
    fn is_in_copy(&self, view: &dyn Reader, blob: BlobId, holders: &[BucketId]) -> Result<bool, StoreError> {
        for bucket in holders {
            if keys::buckets::state(*bucket).get(view)?.is_some() {
                return Ok(true);
            }
        }
        let is_logged = keys::undo::shares(blob).get(view)?.is_some_and(|shares| shares.records > 0);
        Ok(is_logged && keys::undo::position(self.account).get(view)?.is_some())
    }
}

/// The account's live blobs with the origin `wanted.blob` and these plain sizes, each with the buckets that reference it. An inline body has `chunk_bytes` 0.
///
/// Until they are first copied in this cell, two kinds are not found: inline bodies that were written here, and blobs that arrived before format 14.
pub(super) fn find(
    view: &dyn Reader,
    account: AccountId,
    wanted: Segment,
) -> Result<Vec<(BlobId, Vec<BucketId>)>, StoreError> {
    let origin = wanted.blob;
    let mut found = Vec::new();
    for blob in keys::sharing::origin(account, origin).get(view)?.into_iter().chain([origin]) {
        if let Some(shared) = sharing::live(view, account, blob)? {
            let is_same = shared.source(shared.origin).segment == wanted;
            found.extend(is_same.then(|| (blob, shared.holders.into_keys().collect())));
        } else if let Some(BlobState::Named { bucket, len, chunk_bytes, .. }) = keys::blobs::row(blob).get(view)?
            && wanted.encrypted() == (Segment { blob, len, chunk_bytes })
        {
            let (owner, holders) = match keys::undo::shares(blob).get(view)?.filter(|shares| shares.rows == 0) {
                Some(shares) => (Some(shares.account), Vec::new()),
                None => (keys::buckets::state(bucket).get(view)?.map(|state| state.owner), vec![bucket]),
            };
            found.extend((owner == Some(account)).then_some((blob, holders)));
        }
    }
    Ok(found)
}
