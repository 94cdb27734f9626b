//! Decides, from one state of the index, whether bytes in the chunk store are referenced, may still be referenced, or can be freed.
//!
//! Invariant: bytes that are [`Verdict::Free`] in one state are referenced in no later state. Their epoch is closed in that state and so in
//! all later ones, and a reference needs an open epoch. An old state therefore frees too little, never too much.
//! The same holds for the copies of a coded blob, because its phase only advances.

use super::{
    bookkeeping::BlobState,
    coding::{CodedBlob, Phase},
    format,
    keys::{self, within},
    record::{BlobId, Segment, UploadEpoch},
    view::IndexView,
};
use bulkhead_model::Timestamp;
use bulkhead_replica::{Reader, StoreError};
use std::{collections::BTreeSet, ops::Range, time::Duration};

/// Whether blobs of `epoch` can no longer be referenced, in a state whose newest epoch is `last`. A newer epoch is unknown to that state
/// and counts as open.
pub fn is_closed(epoch: UploadEpoch, last: u64, is_open: bool) -> bool {
    epoch.0 <= last && !is_open
}

/// What may be done with a blob's bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// An object or a part references them.
    Needed,
    /// Not referenced, but they may still be, or their grace period has not passed.
    Kept,
    /// Not referenced, and never will be.
    Free,
}

/// The verdicts on the whole copies and on the shards of one blob.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Verdicts {
    pub copies: Verdict,
    pub shards: Verdict,
}

impl Verdicts {
    /// Combines the verdict on a blob with its coding row. Both must come from the same state of the index.
    pub fn new(blob: Verdict, coded: Option<CodedBlob>) -> Self {
        match coded.map(|coded| coded.phase) {
            // A node may be writing the shards, and may already have read some of them back.
            None if blob == Verdict::Needed => Self { copies: blob, shards: Verdict::Kept },
            None | Some(Phase::Coded) => Self { copies: blob, shards: blob },
            Some(Phase::ShardsOnly) => Self { copies: Verdict::Free, shards: blob },
        }
    }

    /// The verdict on one record of the chunk store.
    pub fn of(self, is_shard: bool) -> Verdict {
        if is_shard { self.shards } else { self.copies }
    }
}

/// Position in a scan of the garbage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct GarbageKey {
    pub released: Timestamp,
    /// `None` starts at the first blob released at that time.
    pub blob: Option<BlobId>,
}

/// Answers questions about bytes from one state of the index.
pub struct Bytes<R> {
    view: IndexView<R>,
    now: Timestamp,
    last_epoch: u64,
    open: BTreeSet<UploadEpoch>,
    /// See [`KeptEpochs`](crate::cell_recovery::KeptEpochs).
    kept_epochs: Range<u64>,
    grace: Duration,
    has_coding: bool,
}

impl<R: Reader> Bytes<R> {
    /// Reads `view`. Released bytes are kept for `grace`, measured in the index's own time, which never goes back.
    pub fn new(view: IndexView<R>, grace: Duration) -> Result<Self, StoreError> {
        let cell = keys::meta::cell().get(view.reader())?.unwrap_or_default();
        let open = view.open_epochs()?.into_iter().map(|(epoch, _)| epoch).collect();
        let has_coding = keys::coding::usage().get(view.reader())?.is_some();
        let kept = keys::meta::kept_epochs().get(view.reader())?.filter(|kept| cell.time < kept.until);
        let kept_epochs = kept.map_or(0..0, |kept| kept.epochs);
        Ok(Self { view, now: cell.time, last_epoch: cell.last_epoch, open, kept_epochs, grace, has_coding })
    }

    /// The time of this state.
    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// The state itself.
    pub fn view(&self) -> &IndexView<R> {
        &self.view
    }

    /// Whether blobs of this epoch can no longer be referenced.
    pub fn is_closed(&self, epoch: UploadEpoch) -> bool {
        is_closed(epoch, self.last_epoch, self.open.contains(&epoch))
    }

    /// Whether bytes released at `released` have passed their grace period and `more`.
    pub fn is_past_grace(&self, released: Timestamp, more: Duration) -> bool {
        let kept = u64::try_from((self.grace + more).as_millis()).unwrap_or(u64::MAX);
        released.0.saturating_add(kept) <= self.now.0
    }

    /// The verdict on a blob as a whole. [`Self::verdicts`] distinguishes its copies from its shards.
    pub fn verdict(&self, blob: BlobId) -> Result<Verdict, StoreError> {
        let kept_while = |kept| if kept { Verdict::Kept } else { Verdict::Free };
        Ok(match self.state(blob)? {
            Some(BlobState::Named { .. }) => Verdict::Needed,
            Some(BlobState::Released { at }) => {
                kept_while(!self.is_closed(blob.epoch) || !self.is_past_grace(at, Duration::ZERO))
            }
            None => kept_while(!self.is_closed(blob.epoch) || self.kept_epochs.contains(&blob.epoch.0)),
        })
    }

    /// The verdicts on the copies and the shards of a blob.
    pub fn verdicts(&self, blob: BlobId) -> Result<Verdicts, StoreError> {
        Ok(Verdicts::new(self.verdict(blob)?, self.coding(blob)?))
    }

    /// The scheme and phase of a blob, or `None` if it is not coded.
    pub fn coding(&self, blob: BlobId) -> Result<Option<CodedBlob>, StoreError> {
        if self.has_coding { keys::coding::blob(blob).get(self.view.reader()) } else { Ok(None) }
    }

    /// The recorded state of a blob.
    pub fn state(&self, blob: BlobId) -> Result<Option<BlobState>, StoreError> {
        keys::blobs::row(blob).get(self.view.reader())
    }

    /// Up to `max` rows of garbage from `from` on, the oldest release first.
    pub fn garbage(&self, from: GarbageKey, max: usize) -> Result<Vec<(Timestamp, Segment)>, StoreError> {
        let mut cursor = self.view.reader().cursor(keys::garbage::FAMILY);
        let first = BlobId { epoch: UploadEpoch(0), number: 0 };
        cursor.seek(&keys::garbage::row(from.released, from.blob.unwrap_or(first)).key)?;
        let mut rows = Vec::new();
        while let Some((key, value)) = within(&*cursor, &[]) {
            if rows.len() == max {
                break;
            }
            rows.push((keys::garbage::released(key)?.0, format::decode(value)?));
            cursor.advance()?;
        }
        Ok(rows)
    }

    /// Blobs from `from` on that are referenced or were until recently, in the order of their ids. Stops at `rows_max` rows, or when the
    /// referenced ones have `chunks_max` chunks. Also returns whether the end was reached.
    pub fn blobs(
        &self,
        from: BlobId,
        rows_max: usize,
        chunks_max: u64,
    ) -> Result<(Vec<(BlobId, BlobState)>, bool), StoreError> {
        let mut cursor = self.view.reader().cursor(keys::blobs::FAMILY);
        cursor.seek(&keys::blobs::bytes(from))?;
        let mut rows = Vec::new();
        let mut chunks = 0;
        while let Some((key, value)) = within(&*cursor, &[]) {
            if rows.len() == rows_max || chunks >= chunks_max {
                return Ok((rows, false));
            }
            let state: BlobState = format::decode(value)?;
            if let BlobState::Named { len, chunk_bytes, .. } = state {
                chunks += chunk_count(len, chunk_bytes);
            }
            rows.push((keys::blobs::blob(key)?, state));
            cursor.advance()?;
        }
        Ok((rows, true))
    }
}

/// Number of chunks in `len` bytes.
pub fn chunk_count(len: u64, chunk_bytes: u32) -> u64 {
    len.div_ceil(u64::from(chunk_bytes.max(1)))
}
