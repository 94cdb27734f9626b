//! Updates the [`DedupSavings`] of buckets and accounts, the bytes saved by deduplication and shared blobs, from the
//! rows that a command has changed.
//!
//! The savings are the sum of two terms. Each version or part with a manifest (a list of the blob ranges that form it)
//! adds its length minus the length of its blobs. Each reference to a blob after the first adds the length of the blob.

use super::{ref_counts, transaction::Transaction};
use crate::{
    account_scan,
    format::{self, V14},
    keys::{self, Row, objects, parts, versions},
    record::{BlobId, BucketId, Layout, Object, Part},
    sharing::{DedupSavings, SharedBlob},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateColumnFamily, StoreError};
use std::collections::BTreeMap;

pub(super) fn update(transaction: &mut Transaction<'_>) -> Result<(), StoreError> {
    let mut reference_deltas = BTreeMap::<(BlobId, BucketId), i64>::new();
    let mut manifest_deltas = BTreeMap::<BucketId, (i64, i64)>::new();
    for ((family, key), new_value) in transaction.pending_writes() {
        let may_affect_savings = transaction.cell_state.blob_sharing.has_ever_shared_blobs
            || new_value.as_ref().is_some_and(|value| value.first() >= Some(&V14));
        if !may_affect_savings || ![objects::FAMILY, versions::FAMILY, parts::FAMILY].contains(family) {
            continue;
        }

        let bucket = keys::buckets::parse_id(key)?;
        let old_value = transaction.get_raw_before_transaction(*family, key)?;
        for (value, sign) in [(old_value.as_deref(), -1), (new_value.as_deref(), 1)] {
            let Some((layout, logical_len)) = decode_layout(*family, key, value)? else { continue };
            let blobs = ref_counts::blob_refs(&layout);
            blobs.iter().for_each(|(blob, _)| *reference_deltas.entry((*blob, bucket)).or_default() += sign);
            if let Some(len) = logical_len {
                let blob_bytes: u64 = blobs.iter().filter_map(|(_, segment)| *segment).map(|segment| segment.len).sum();
                let (bytes, count) = manifest_deltas.entry(bucket).or_default();
                *bytes += sign * (len.cast_signed() - blob_bytes.cast_signed());
                *count += sign;
            }
        }
    }

    for (bucket, (bytes, count)) in manifest_deltas {
        transaction.cell_state.blob_sharing.has_ever_shared_blobs = true;
        // Prefer the owner stored in the savings row, because a deleted bucket's state row is removed before its
        // objects are.
        let recorded_owner = transaction.get(&keys::sharing::bucket_savings(bucket))?.map(|savings| savings.account);
        let owner = transaction.get_or_previous(&keys::buckets::state(bucket))?.map(|state| state.owner);
        if let Some(account) = recorded_owner.or(owner) {
            add_savings(transaction, (account, bytes), (bucket, bytes), count)?;
        }
    }

    for ((blob, bucket), delta) in reference_deltas.into_iter().filter(|(_, delta)| *delta != 0) {
        if let Some(mut shared_blob) = transaction.get(&keys::sharing::shared_blob(blob))? {
            change_reference_count(transaction, &mut shared_blob, bucket, delta)?;
            transaction.put(keys::sharing::shared_blob(blob), &shared_blob);
        }
    }

    Ok(())
}

/// Returns the layout of a version or part, and its length if it has a manifest.
fn decode_layout(
    family: StateColumnFamily,
    key: &[u8],
    value: Option<&[u8]>,
) -> Result<Option<(Layout, Option<u64>)>, StoreError> {
    Ok(match value {
        Some(value) if family == parts::FAMILY => {
            let Part { len, segments, manifest, .. } = format::decode(value)?;
            Some((Layout::Segments(segments), manifest.map(|_| len)))
        }
        Some(value) if account_scan::is_object_row(family, key)? => {
            let Object { len, layout, manifest, .. } = format::decode(value)?;
            Some((layout, manifest.map(|_| len)))
        }
        Some(_) | None => None,
    })
}

/// Changes the number of a bucket's references to a blob. The caller must store `shared_blob`.
pub(super) fn change_reference_count(
    transaction: &mut Transaction<'_>,
    shared_blob: &mut SharedBlob,
    bucket: BucketId,
    delta: i64,
) -> Result<(), StoreError> {
    let old_count = shared_blob.ref_counts_by_bucket.remove(&bucket).unwrap_or(0);
    let new_count = old_count.saturating_add_signed(delta);
    let other_references = shared_blob.ref_counts_by_bucket.values().sum::<u64>();
    shared_blob.ref_counts_by_bucket.extend((new_count > 0).then_some((bucket, new_count)));
    let saved_bytes = |references: u64| (references.saturating_sub(1) * shared_blob.len).cast_signed();
    let account_bytes_delta = saved_bytes(other_references + new_count) - saved_bytes(other_references + old_count);
    add_savings(
        transaction,
        (shared_blob.account, account_bytes_delta),
        (bucket, saved_bytes(new_count) - saved_bytes(old_count)),
        0,
    )
}

fn add_savings(
    transaction: &mut Transaction<'_>,
    (account, account_bytes_delta): (AccountId, i64),
    (bucket, bucket_bytes_delta): (BucketId, i64),
    manifest_count_delta: i64,
) -> Result<(), StoreError> {
    transaction.cell_state.blob_sharing.saved_bytes += account_bytes_delta;
    let rows: [(Row<DedupSavings>, i64); 2] = [
        (keys::sharing::account_savings(account), account_bytes_delta),
        (keys::sharing::bucket_savings(bucket), bucket_bytes_delta),
    ];

    for (row, bytes) in rows.into_iter().filter(|(_, bytes)| (*bytes, manifest_count_delta) != (0, 0)) {
        let no_savings = DedupSavings { account, bytes: 0, manifest_count: 0 };
        let old = transaction.get(&row)?.unwrap_or(no_savings);
        let new = DedupSavings {
            bytes: old.bytes + bytes,
            manifest_count: old.manifest_count.saturating_add_signed(manifest_count_delta),
            ..old
        };
        if new == no_savings { transaction.delete(row) } else { transaction.put(row, &new) }
    }

    Ok(())
}
