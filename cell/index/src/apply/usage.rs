//! Counts usage, and enforces the quotas of buckets and accounts and the cell's capacity. The bytes and objects of a
//! bucket, its account and the cell are updated together, are exact, and never exceed the capacity.
//!
//! Parts of uploads in progress count as bytes, but not as objects.

use super::{ApplyResult, metering, transaction::Transaction};
use crate::{
    bookkeeping::BucketState,
    command::{CapacityDimension, CommandResponse, Rejection},
    format::V15,
    keys,
    record::{BucketId, BucketQuotaRecord, Usage},
    sharing::stored_size,
};
use bulkhead_model::AccountId;

/// The usage that a command adds and removes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct UsageChange {
    pub added: Usage,
    pub removed: Usage,
    pub uploads_added: u64,
    pub uploads_removed: u64,
    /// The number of added objects that are delete markers hiding a current object. They are exempt from the object
    /// limits, so that a full account can still delete.
    pub exempt_delete_markers: u64,
}

impl UsageChange {
    /// Returns the total after the change. A command removes only usage that was added before.
    fn apply_to(&self, usage: Usage) -> Usage {
        Usage {
            bytes: (usage.bytes + self.added.bytes).saturating_sub(self.removed.bytes),
            objects: (usage.objects + self.added.objects).saturating_sub(self.removed.objects),
        }
    }

    /// Returns the change to apply to the cell's usage. The account that probes use is left out and is limited only by
    /// its own quota, so that probes work in a full cell and an empty cell shows no usage.
    fn counted_in_cell_usage(self, owner: AccountId) -> Self {
        if owner == AccountId::PROBE { Self::default() } else { self }
    }

    /// Counts added usage.
    pub fn add(&mut self, added: Usage) {
        self.added.bytes += added.bytes;
        self.added.objects += added.objects;
    }

    /// Counts removed usage.
    pub fn remove(&mut self, removed: Usage) {
        self.removed.bytes += removed.bytes;
        self.removed.objects += removed.objects;
    }

    /// Returns an upper bound on the growth of the stored size. It is zero for the completion of an upload, which only
    /// reuses the stored parts.
    fn max_stored_size_growth(&self) -> u64 {
        if self.uploads_removed > 0 { 0 } else { self.added.bytes }
    }

    fn apply_to_upload_count(&self, uploads: u64) -> u64 {
        (uploads + self.uploads_added).saturating_sub(self.uploads_removed)
    }
}

/// Loads the state of a bucket. Rejects the command if the bucket does not exist.
pub(super) fn load_bucket_state(transaction: &Transaction<'_>, bucket: BucketId) -> ApplyResult<BucketState> {
    Ok(transaction.get(&keys::buckets::state(bucket))?.ok_or(Rejection::NoSuchBucket)?)
}

/// Checks that a change fits the cell's capacity and the quotas of the account and the bucket. A change with no net
/// growth always fits.
pub(super) fn check_limits(
    transaction: &Transaction<'_>,
    bucket: BucketId,
    state: &BucketState,
    change: UsageChange,
) -> ApplyResult<()> {
    check_account_quota_and_capacity(transaction, state, change)?;

    let Some(BucketQuotaRecord(quota)) = transaction.get(&keys::buckets::quota(bucket))? else { return Ok(()) };
    match exceeded_quota(state.usage, change.apply_to(state.usage), quota.bytes, quota.objects) {
        Some((dimension, used, max)) => Err(Rejection::BucketQuotaExceeded { dimension, used, max }.into()),
        None => Ok(()),
    }
}

/// Like [`check_limits`], but ignores the bucket's quota.
pub(super) fn check_account_quota_and_capacity(
    transaction: &Transaction<'_>,
    state: &BucketState,
    change: UsageChange,
) -> ApplyResult<()> {
    check_capacity(transaction, state, change)?;
    let totals = transaction.get(&keys::accounts::totals(state.owner))?.ok_or(Rejection::NoSuchAccount)?;
    let used = Usage { objects: totals.usage.objects + change.exempt_delete_markers, ..totals.usage };
    check_quota(transaction, state.owner, used, change.apply_to(totals.usage))?;
    check_stored_size_quota(transaction, state.owner, used.bytes, change)
}

/// Checks the account's stored size, which includes the unused bytes of its blobs, against its quota. The stored size
/// can exceed the size of the account's objects, because a small copied range keeps a large blob alive.
fn check_stored_size_quota(
    transaction: &Transaction<'_>,
    account: AccountId,
    logical_bytes: u64,
    change: UsageChange,
) -> ApplyResult<()> {
    if transaction.cell_format < V15
        || !transaction.cell_state.blob_sharing.has_ever_shared_blobs
        || change.max_stored_size_growth() == 0
    {
        return Ok(());
    }

    let Some(max) = transaction.get(&keys::accounts::settings(account))?.and_then(|settings| settings.bytes_max) else {
        return Ok(());
    };
    let used = stored_size(logical_bytes, transaction.get(&keys::sharing::account_savings(account))?);

    // Once the quota is exceeded, reject even an overwrite of the same size, because the replaced object's blobs may be
    // shared and stay in use.
    let usage_after = used + change.added.bytes.saturating_sub(change.removed.bytes);
    if used > logical_bytes && usage_after > max {
        return Err(Rejection::AccountQuotaExceeded { dimension: CapacityDimension::Bytes, used, max }.into());
    }
    Ok(())
}

/// Rejects growth beyond the cell's capacity.
pub(super) fn check_capacity(
    transaction: &Transaction<'_>,
    state: &BucketState,
    change: UsageChange,
) -> ApplyResult<()> {
    let used = transaction.cell_state.usage;
    let usage_after = change.counted_in_cell_usage(state.owner).apply_to(transaction.cell_state.usage);
    let saved_bytes = transaction.cell_state.blob_sharing.saved_bytes;
    let unused_blob_bytes = saved_bytes.min(0).unsigned_abs();
    let (used_bytes, bytes_after) =
        if transaction.cell_format >= V15 && saved_bytes > 0 && usage_after.bytes > transaction.capacity.bytes {
            // The removed bytes may be shared, so they do not count as freed.
            let stored_bytes = transaction.cell_state.stored_bytes();
            (stored_bytes, stored_bytes + change.counted_in_cell_usage(state.owner).max_stored_size_growth())
        } else {
            (used.bytes + unused_blob_bytes, usage_after.bytes + unused_blob_bytes)
        };

    for (dimension, used, usage_after, max) in [
        (CapacityDimension::Bytes, used_bytes, bytes_after, transaction.capacity.bytes),
        (
            CapacityDimension::Objects,
            used.objects + change.exempt_delete_markers,
            usage_after.objects,
            transaction.capacity.objects,
        ),
    ] {
        if usage_after > used && usage_after > max {
            return Err(Rejection::CellFull { dimension, used, max }.into());
        }
    }

    Ok(())
}

/// Checks a change of a bucket's usage against the quotas and the capacity, and applies it.
pub(super) fn check_and_apply(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    state: &BucketState,
    change: UsageChange,
) -> ApplyResult<()> {
    check_limits(transaction, bucket, state, change)?;
    apply_unchecked(transaction, bucket, state, change)
}

/// Applies a change to the usage of a bucket, its account and the cell, without checking any limit.
pub(super) fn apply_unchecked(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    state: &BucketState,
    change: UsageChange,
) -> ApplyResult<()> {
    let mut state = state.clone();
    metering::accrue_storage_usage(transaction, bucket, &mut state)?;
    transaction.cell_state.usage = change.counted_in_cell_usage(state.owner).apply_to(transaction.cell_state.usage);

    let upload_count = change.apply_to_upload_count(state.upload_count);
    let new_state = BucketState { usage: change.apply_to(state.usage), upload_count, ..state };
    transaction.put(keys::buckets::state(bucket), &new_state);

    let row = keys::accounts::totals(new_state.owner);
    let mut totals = transaction.get(&row)?.ok_or(Rejection::NoSuchAccount)?;
    totals.usage = change.apply_to(totals.usage);
    totals.upload_count = change.apply_to_upload_count(totals.upload_count);
    transaction.put(row, &totals);
    Ok(())
}

/// Replaces the cell's simulated usage: usage without data, which makes the cell appear full in load tests. It is not
/// counted for any bucket or account.
pub(super) fn set_simulated_usage(transaction: &mut Transaction<'_>, simulated_usage: Usage) -> ApplyResult {
    let row = keys::meta::simulated_usage();
    let old_simulated_usage = transaction.get(&row)?.unwrap_or_default();
    // Limit the simulated usage to the capacity, at which the cell is already full.
    let simulated_usage = Usage {
        bytes: simulated_usage.bytes.min(transaction.capacity.bytes),
        objects: simulated_usage.objects.min(transaction.capacity.objects),
    };

    let change = UsageChange { added: simulated_usage, removed: old_simulated_usage, ..UsageChange::default() };
    transaction.cell_state.usage = change.apply_to(transaction.cell_state.usage);
    if simulated_usage == Usage::default() {
        transaction.delete(row);
    } else {
        transaction.put(row, &simulated_usage);
    }

    Ok(CommandResponse::Ok)
}

/// Rejects growth beyond the account's quota.
fn check_quota(transaction: &Transaction<'_>, account: AccountId, used: Usage, usage_after: Usage) -> ApplyResult<()> {
    if usage_after.bytes <= used.bytes && usage_after.objects <= used.objects {
        return Ok(());
    }

    let Some(settings) = transaction.get(&keys::accounts::settings(account))? else { return Ok(()) };
    match exceeded_quota(used, usage_after, settings.bytes_max, settings.objects_max) {
        Some((dimension, used, max)) => Err(Rejection::AccountQuotaExceeded { dimension, used, max }.into()),
        None => Ok(()),
    }
}

/// Returns the first dimension that grows beyond its quota, with its current usage and that quota.
fn exceeded_quota(
    used: Usage,
    usage_after: Usage,
    bytes_max: Option<u64>,
    objects_max: Option<u64>,
) -> Option<(CapacityDimension, u64, u64)> {
    for (dimension, used, usage_after, max) in [
        (CapacityDimension::Bytes, used.bytes, usage_after.bytes, bytes_max),
        (CapacityDimension::Objects, used.objects, usage_after.objects, objects_max),
    ] {
        if let Some(max) = max.filter(|max| usage_after > used && usage_after > *max) {
            return Some((dimension, used, max));
        }
    }

    None
}

/// Subtracts a deleted bucket and everything in it from the totals of its account and the cell.
pub(super) fn subtract_bucket(transaction: &mut Transaction<'_>, state: &BucketState) -> ApplyResult<()> {
    let change = UsageChange { removed: state.usage, uploads_removed: state.upload_count, ..UsageChange::default() };
    transaction.cell_state.usage = change.counted_in_cell_usage(state.owner).apply_to(transaction.cell_state.usage);
    transaction.cell_state.bucket_count =
        transaction.cell_state.bucket_count.saturating_sub(u64::from(state.owner != AccountId::PROBE));

    let row = keys::accounts::totals(state.owner);
    let mut totals = transaction.get(&row)?.ok_or(Rejection::NoSuchAccount)?;
    totals.usage = change.apply_to(totals.usage);
    totals.upload_count = change.apply_to_upload_count(totals.upload_count);
    totals.bucket_count = totals.bucket_count.saturating_sub(1);
    transaction.put(row, &totals);
    Ok(())
}
