//! Counts usage: bytes and objects of a bucket, its account and the cell change together, exactly, and never beyond capacity.
//!
//! Parts of uploads in progress count as bytes, not as objects.

use super::{Decision, draft::Draft, metering};
use crate::{
    bookkeeping::BucketState,
    command::{CapacityDimension, Done, Refusal},
    format::V15,
    keys,
    record::{BucketId, Usage},
    sharing::stored_size,
};
use bulkhead_model::AccountId;

/// What a command adds and removes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Change {
    pub added: Usage,
    pub removed: Usage,
    pub uploads_added: u64,
    pub uploads_removed: u64,
    /// Delete markers among the added objects that hide an object. They are never refused, so that a full account can delete.
    pub hiding: u64,
}

impl Change {
    /// The total after the change. Nothing is removed that was not added before.
    fn settle(&self, usage: Usage) -> Usage {
        Usage {
            bytes: (usage.bytes + self.added.bytes).saturating_sub(self.removed.bytes),
            objects: (usage.objects + self.added.objects).saturating_sub(self.removed.objects),
        }
    }

    /// The change for the cell as a whole. Probes count only against their quota: a full cell takes them, and an empty one stays empty.
    fn of_cell(self, owner: AccountId) -> Self {
        if owner == AccountId::PROBE { Self::default() } else { self }
    }

    /// Adds to what is added.
    pub fn add(&mut self, added: Usage) {
        self.added.bytes += added.bytes;
        self.added.objects += added.objects;
    }

    /// Adds to what is removed.
    pub fn remove(&mut self, removed: Usage) {
        self.removed.bytes += removed.bytes;
        self.removed.objects += removed.objects;
    }

    /// The most that the stored size can grow. Completing an upload only reuses its parts.
    fn new_bytes(&self) -> u64 {
        if self.uploads_removed > 0 { 0 } else { self.added.bytes }
    }

    fn settle_uploads(&self, uploads: u64) -> u64 {
        (uploads + self.uploads_added).saturating_sub(self.uploads_removed)
    }
}

/// The state of a bucket.
pub(super) fn bucket(draft: &Draft<'_>, bucket: BucketId) -> Decision<BucketState> {
    Ok(draft.get(&keys::buckets::state(bucket))?.ok_or(Refusal::NoSuchBucket)?)
}

/// Whether a change fits the cell's capacity and the account's quota. A change that adds nothing on balance always does.
pub(super) fn check(draft: &Draft<'_>, state: &BucketState, change: Change) -> Decision<()> {
    within_capacity(draft, state, change)?;
    let totals = draft.get(&keys::accounts::totals(state.owner))?.ok_or(Refusal::NoSuchAccount)?;
    let used = Usage { objects: totals.usage.objects + change.hiding, ..totals.usage };
    within_quota(draft, state.owner, used, change.settle(totals.usage))?;
    within_stored_quota(draft, state.owner, used.bytes, change)
}

/// Counts the unused bytes of an account's blobs against its quota. A small copied range can keep a large blob alive.
fn within_stored_quota(draft: &Draft<'_>, account: AccountId, logical: u64, change: Change) -> Decision<()> {
    if draft.cell_format < V15 || !draft.cell.sharing.is_used || change.new_bytes() == 0 {
        return Ok(());
    }
    let Some(max) = draft.get(&keys::accounts::settings(account))?.and_then(|quota| quota.bytes) else { return Ok(()) };
    let used = stored_size(logical, draft.get(&keys::sharing::account_savings(account))?);
    // An overwrite may free nothing, so it is refused once the quota is exceeded.
    let after = used + change.added.bytes.saturating_sub(change.removed.bytes);
    if used > logical && after > max {
        return Err(Refusal::AccountFull { what: CapacityDimension::Bytes, used, max }.into());
    }
    Ok(())
}

/// Refuses growth beyond the cell's capacity.
pub(super) fn within_capacity(draft: &Draft<'_>, state: &BucketState, change: Change) -> Decision<()> {
    let used = draft.cell.usage;
    let after = change.of_cell(state.owner).settle(draft.cell.usage);
    let saved = draft.cell.sharing.saved;
    let excess = saved.min(0).unsigned_abs();
    let (used_bytes, bytes_after) = if draft.cell_format >= V15 && saved > 0 && after.bytes > draft.capacity.bytes {
        // The removed bytes may be shared, so they do not count as freed.
        let stored = draft.cell.stored_bytes();
        (stored, stored + change.of_cell(state.owner).new_bytes())
    } else {
        (used.bytes + excess, after.bytes + excess)
    };
    for (what, used, after, max) in [
        (CapacityDimension::Bytes, used_bytes, bytes_after, draft.capacity.bytes),
        (CapacityDimension::Objects, used.objects + change.hiding, after.objects, draft.capacity.objects),
    ] {
        if after > used && after > max {
            return Err(Refusal::CellFull { what, used, max }.into());
        }
    }
    Ok(())
}

/// Counts a change of a bucket's usage, if it fits.
pub(super) fn charge(draft: &mut Draft<'_>, bucket: BucketId, state: &BucketState, change: Change) -> Decision<()> {
    check(draft, state, change)?;
    count(draft, bucket, state, change)
}

/// Counts a change of a bucket's usage.
pub(super) fn count(draft: &mut Draft<'_>, bucket: BucketId, state: &BucketState, change: Change) -> Decision<()> {
    let mut state = state.clone();
    metering::advance(draft, bucket, &mut state)?;
    draft.cell.usage = change.of_cell(state.owner).settle(draft.cell.usage);
    let uploads = change.settle_uploads(state.uploads);
    let bucket_after = BucketState { usage: change.settle(state.usage), uploads, ..state };
    draft.put(keys::buckets::state(bucket), &bucket_after);
    let row = keys::accounts::totals(bucket_after.owner);
    let mut totals = draft.get(&row)?.ok_or(Refusal::NoSuchAccount)?;
    totals.usage = change.settle(totals.usage);
    totals.uploads = change.settle_uploads(totals.uploads);
    draft.put(row, &totals);
    Ok(())
}

/// Sets the cell's ballast in place of the previous one. It counts for no bucket and no account.
pub(super) fn set_ballast(draft: &mut Draft<'_>, ballast: Usage) -> Decision {
    let row = keys::meta::ballast();
    let before = draft.get(&row)?.unwrap_or_default();
    // More than the capacity would not make the cell fuller.
    let ballast =
        Usage { bytes: ballast.bytes.min(draft.capacity.bytes), objects: ballast.objects.min(draft.capacity.objects) };
    let change = Change { added: ballast, removed: before, ..Change::default() };
    draft.cell.usage = change.settle(draft.cell.usage);
    if ballast == Usage::default() {
        draft.delete(row);
    } else {
        draft.put(row, &ballast);
    }
    Ok(Done::Ok)
}

/// Refuses growth beyond the account's quota.
fn within_quota(draft: &Draft<'_>, account: AccountId, used: Usage, after: Usage) -> Decision<()> {
    if after.bytes <= used.bytes && after.objects <= used.objects {
        return Ok(());
    }
    let Some(quota) = draft.get(&keys::accounts::settings(account))? else { return Ok(()) };
    for (what, used, after, max) in [
        (CapacityDimension::Bytes, used.bytes, after.bytes, quota.bytes),
        (CapacityDimension::Objects, used.objects, after.objects, quota.objects),
    ] {
        if let Some(max) = max.filter(|max| after > used && after > *max) {
            return Err(Refusal::AccountFull { what, used, max }.into());
        }
    }
    Ok(())
}

/// Subtracts a deleted bucket and everything in it from the totals of its account and the cell.
pub(super) fn forget_bucket(draft: &mut Draft<'_>, state: &BucketState) -> Decision<()> {
    let change = Change { removed: state.usage, uploads_removed: state.uploads, ..Change::default() };
    draft.cell.usage = change.of_cell(state.owner).settle(draft.cell.usage);
    draft.cell.buckets = draft.cell.buckets.saturating_sub(u64::from(state.owner != AccountId::PROBE));
    let row = keys::accounts::totals(state.owner);
    let mut totals = draft.get(&row)?.ok_or(Refusal::NoSuchAccount)?;
    totals.usage = change.settle(totals.usage);
    totals.uploads = change.settle_uploads(totals.uploads);
    totals.buckets = totals.buckets.saturating_sub(1);
    draft.put(row, &totals);
    Ok(())
}
