//! Decides, from one state of the index, whether bytes in the chunk store are referenced, may still become referenced,
//! or can be freed. Each blob is written during an upload epoch, a period that belongs to one node.
//!
//! Invariant: bytes that are [`GcVerdict::Collectable`] in one state are not referenced in any later state. A first
//! reference requires an open epoch and no record of the blob. A closed epoch stays closed, and the record of a
//! released blob is kept until its epoch is closed. A decision based on a stale state may therefore keep garbage, but
//! never frees live data. The same applies to the full copies of an erasure-coded blob, because a blob never returns to
//! an earlier coding phase.

use super::{
    bookkeeping::BlobState,
    coding::{CodedBlob, CodingPhase},
    format,
    keys::{self, entry_with_prefix},
    record::{BlobId, Segment, UploadEpoch},
    running_reads::UnreadGarbage,
    view::IndexView,
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::env::Clock;
use std::{collections::BTreeSet, ops::Range, sync::Arc, time::Duration};

/// Returns whether `epoch` is closed, so that its blobs cannot get their first reference any more. `last_upload_epoch`
/// is the newest upload epoch in this state of the index. A newer one counts as open.
pub fn is_upload_epoch_closed(epoch: UploadEpoch, last_upload_epoch: u64, is_open: bool) -> bool {
    epoch.0 <= last_upload_epoch && !is_open
}

/// Whether a blob's bytes must be kept or can be freed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GcVerdict {
    /// An object or a part references the bytes.
    Referenced,
    /// Not referenced, but a reference can still be added, or the grace period has not passed.
    NotYetCollectable,
    /// Not referenced, and never will be.
    Collectable,
}

/// The verdicts on the full copies and on the erasure-coded shards of one blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlobGcVerdicts {
    pub copies: GcVerdict,
    pub shards: GcVerdict,
}

impl BlobGcVerdicts {
    /// Combines the verdict on a blob with its erasure coding state. Both must come from the same state of the index.
    pub fn new(blob_verdict: GcVerdict, coded: Option<CodedBlob>) -> Self {
        match coded.map(|coded| coded.phase) {
            // Keep the shards of a referenced blob that is not marked as coded yet. A node may be writing them, and may
            // already have verified some.
            None if blob_verdict == GcVerdict::Referenced => {
                Self { copies: blob_verdict, shards: GcVerdict::NotYetCollectable }
            }
            None | Some(CodingPhase::CopiesAndShards) => Self { copies: blob_verdict, shards: blob_verdict },
            Some(CodingPhase::ShardsOnly) => Self { copies: GcVerdict::Collectable, shards: blob_verdict },
        }
    }

    /// The verdict on one record of the chunk store, which is either a shard or a full copy of a chunk.
    pub fn for_copy_or_shard(self, is_shard: bool) -> GcVerdict {
        if is_shard { self.shards } else { self.copies }
    }
}

/// A position in the list of released blobs, which is ordered by release time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GarbagePosition {
    pub released_at: Timestamp,
    /// `None` starts at the first blob released at that time.
    pub blob: Option<BlobId>,
}

/// Determines from one state of the index whether the bytes of blobs are still needed.
pub struct BlobLiveness<R> {
    view: IndexView<R>,
    now: Timestamp,
    last_upload_epoch: u64,
    open_upload_epochs: BTreeSet<UploadEpoch>,
    /// The upload epochs whose unreferenced blobs are kept after a recovery of the cell. See
    /// [`GcProtectedEpochs`](crate::cell_recovery::GcProtectedEpochs).
    gc_protected_epochs: Range<u64>,
    grace_period: Duration,
    unread_garbage: Option<Arc<UnreadGarbage>>,
    has_erasure_coding: bool,
}

impl<R: StateReader> BlobLiveness<R> {
    /// Reads the state in `view`. Released bytes are kept for `grace_period`, measured in the index's own time.
    pub fn new(view: IndexView<R>, grace_period: Duration) -> Result<Self, StoreError> {
        let cell_state = keys::meta::cell_state().get(view.reader())?.unwrap_or_default();
        let open_upload_epochs = view.open_upload_epochs()?.into_iter().map(|(epoch, _)| epoch).collect();
        let has_erasure_coding = keys::coding::usage().get(view.reader())?.is_some();
        let protection = keys::meta::gc_protected_epochs()
            .get(view.reader())?
            .filter(|protection| cell_state.last_applied_at < protection.expires_at);
        let gc_protected_epochs = protection.map_or(0..0, |protection| protection.epochs);

        Ok(Self {
            view,
            now: cell_state.last_applied_at,
            last_upload_epoch: cell_state.last_upload_epoch,
            open_upload_epochs,
            gc_protected_epochs,
            grace_period,
            unread_garbage: None,
            has_erasure_coding,
        })
    }

    /// Uses the expiry time of `clock`, so that a clock jump cannot end a recovery's protection of chunks early. Jobs
    /// that delete unreferenced chunks must use this.
    ///
    /// # Errors
    /// Fails if the store cannot be read.
    pub fn with_expiry_time_of(self, clock: &Clock) -> Result<Self, StoreError> {
        let protection = keys::meta::gc_protected_epochs().get(self.view.reader())?;
        let protection = protection.filter(|protection| clock.expiry_time_at(self.now) < protection.expires_at);
        Ok(Self { gc_protected_epochs: protection.map_or(0..0, |protection| protection.epochs), ..self })
    }

    /// Ends the grace period of the garbage that no read uses. The set is ignored if the index's time has been set back
    /// since it was determined.
    #[must_use]
    pub fn with_unread_garbage(self, garbage: Arc<UnreadGarbage>) -> Self {
        Self { unread_garbage: Some(garbage).filter(|garbage| garbage.released_before <= self.now), ..self }
    }

    /// Whether it is known for all blobs that were released at this time whether they can be freed.
    pub fn is_release_settled(&self, released_at: Timestamp) -> bool {
        self.is_past_grace_period(released_at, Duration::ZERO)
            || self.unread_garbage.as_ref().is_some_and(|garbage| released_at < garbage.released_before)
    }

    /// Whether the chunks of a released blob can be freed.
    pub fn can_free(&self, blob: BlobId, released_at: Timestamp) -> bool {
        self.is_past_grace_period(released_at, Duration::ZERO)
            || self.unread_garbage.as_ref().is_some_and(|garbage| garbage.contains(blob, released_at))
    }

    /// The index's own time in this state, which is that of its last command.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// The underlying view of the index.
    pub fn view(&self) -> &IndexView<R> {
        &self.view
    }

    /// Whether blobs of this epoch can no longer get their first reference.
    pub fn is_epoch_closed(&self, epoch: UploadEpoch) -> bool {
        is_upload_epoch_closed(epoch, self.last_upload_epoch, self.open_upload_epochs.contains(&epoch))
    }

    /// Whether the grace period plus `extra_time` has passed for bytes that were released at `released_at`.
    pub fn is_past_grace_period(&self, released_at: Timestamp, extra_time: Duration) -> bool {
        let delay_ms = u64::try_from((self.grace_period + extra_time).as_millis()).unwrap_or(u64::MAX);
        released_at.0.saturating_add(delay_ms) <= self.now.0
    }

    /// The verdict on a blob as a whole. [`Self::verdicts`] distinguishes its copies from its shards.
    pub fn verdict(&self, blob: BlobId) -> Result<GcVerdict, StoreError> {
        let kept_if = |is_kept| if is_kept { GcVerdict::NotYetCollectable } else { GcVerdict::Collectable };
        Ok(match self.state(blob)? {
            Some(BlobState::Referenced { .. }) => GcVerdict::Referenced,
            Some(BlobState::Released { at }) => kept_if(!self.can_free(blob, at)),
            None => kept_if(!self.is_epoch_closed(blob.epoch) || self.gc_protected_epochs.contains(&blob.epoch.0)),
        })
    }

    /// The verdicts on the copies and the shards of a blob.
    pub fn verdicts(&self, blob: BlobId) -> Result<BlobGcVerdicts, StoreError> {
        Ok(BlobGcVerdicts::new(self.verdict(blob)?, self.coded_blob(blob)?))
    }

    /// The scheme and phase of a blob, or `None` if it is not coded.
    pub fn coded_blob(&self, blob: BlobId) -> Result<Option<CodedBlob>, StoreError> {
        if self.has_erasure_coding { keys::coding::coded_blob(blob).get(self.view.reader()) } else { Ok(None) }
    }

    /// The recorded state of a blob.
    pub fn state(&self, blob: BlobId) -> Result<Option<BlobState>, StoreError> {
        keys::blobs::row(blob).get(self.view.reader())
    }

    /// Returns up to `max` released blobs starting at `from`, in the order of their release.
    pub fn released_blobs(&self, from: GarbagePosition, max: usize) -> Result<Vec<(Timestamp, Segment)>, StoreError> {
        let mut cursor = self.view.reader().cursor(keys::garbage::FAMILY);
        let first_blob = BlobId { epoch: UploadEpoch(0), number: 0 };
        cursor.seek(&keys::garbage::row(from.released_at, from.blob.unwrap_or(first_blob)).key)?;

        let mut rows = Vec::new();
        while let Some((key, value)) = entry_with_prefix(&*cursor, &[]) {
            if rows.len() == max {
                break;
            }
            rows.push((keys::garbage::parse_key(key)?.0, format::decode(value)?));
            cursor.advance()?;
        }

        Ok(rows)
    }

    /// Returns the blobs starting at `from` that are referenced or were released recently, in the order of their ids.
    /// Stops after `rows_max` rows, or when the referenced blobs have `chunks_max` chunks. Also returns whether the end
    /// was reached.
    pub fn blobs(
        &self,
        from: BlobId,
        rows_max: usize,
        chunks_max: u64,
    ) -> Result<(Vec<(BlobId, BlobState)>, bool), StoreError> {
        let mut cursor = self.view.reader().cursor(keys::blobs::FAMILY);
        cursor.seek(&keys::blobs::encode_id(from))?;
        let mut rows = Vec::new();
        let mut chunks = 0;
        while let Some((key, value)) = entry_with_prefix(&*cursor, &[]) {
            if rows.len() == rows_max || chunks >= chunks_max {
                return Ok((rows, false));
            }

            let state: BlobState = format::decode(value)?;
            if let BlobState::Referenced { len, chunk_bytes, .. } = state {
                chunks += chunk_count(len, chunk_bytes);
            }

            rows.push((keys::blobs::parse_id(key)?, state));
            cursor.advance()?;
        }

        Ok((rows, true))
    }
}

/// Number of chunks in `len` bytes.
pub fn chunk_count(len: u64, chunk_bytes: u32) -> u64 {
    len.div_ceil(u64::from(chunk_bytes.max(1)))
}
