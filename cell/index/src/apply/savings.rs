//! Derives the [`Savings`] of buckets and accounts from the rows that a command has changed.
//!
//! The savings are the sum of two terms. Each record with a manifest adds its length, less that of its blobs. Each reference to a blob after the first adds the
//! length of the blob.

use super::{draft::Draft, shares};
use crate::{
    copy,
    format::{self, V14},
    keys::{self, Row, objects, parts, versions},
    record::{BlobId, BucketId, Layout, Object, Part},
    sharing::{Savings, SharedBlob},
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Family, StoreError};
use std::collections::BTreeMap;

pub(super) fn count(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    let mut references = BTreeMap::<(BlobId, BucketId), i64>::new();
    let mut manifests = BTreeMap::<BucketId, (i64, i64)>::new();
    for ((family, key), after) in draft.writes() {
        let may_count = draft.cell.sharing.is_used || after.as_ref().is_some_and(|after| after.first() >= Some(&V14));
        if !may_count || ![objects::FAMILY, versions::FAMILY, parts::FAMILY].contains(family) {
            continue;
        }
        let bucket = keys::buckets::id(key)?;
        let before = draft.stored(*family, key)?;
        for (value, sign) in [(before.as_deref(), -1), (after.as_deref(), 1)] {
            let Some((layout, with_manifest)) = content(*family, key, value)? else { continue };
            let blobs = shares::blobs(&layout);
            blobs.iter().for_each(|(blob, _)| *references.entry((*blob, bucket)).or_default() += sign);
            if let Some(len) = with_manifest {
                let held: u64 = blobs.iter().filter_map(|(_, segment)| *segment).map(|segment| segment.len).sum();
                let (bytes, count) = manifests.entry(bucket).or_default();
                *bytes += sign * (len.cast_signed() - held.cast_signed());
                *count += sign;
            }
        }
    }
    for (bucket, (bytes, count)) in manifests {
        draft.cell.sharing.is_used = true;
        // The rows of a deleted bucket outlive its state.
        let known = draft.get(&keys::sharing::bucket_savings(bucket))?.map(|savings| savings.account);
        let owner = draft.now_or_before(&keys::buckets::state(bucket))?.map(|state| state.owner);
        if let Some(account) = known.or(owner) {
            add(draft, (account, bytes), (bucket, bytes), count)?;
        }
    }
    for ((blob, bucket), change) in references.into_iter().filter(|(_, change)| *change != 0) {
        if let Some(mut shared) = draft.get(&keys::sharing::blob(blob))? {
            hold(draft, &mut shared, bucket, change)?;
            draft.put(keys::sharing::blob(blob), &shared);
        }
    }
    Ok(())
}

/// The layout of a version or part, and its length if it has a manifest.
fn content(family: Family, key: &[u8], value: Option<&[u8]>) -> Result<Option<(Layout, Option<u64>)>, StoreError> {
    Ok(match value {
        Some(value) if family == parts::FAMILY => {
            let Part { len, segments, manifest, .. } = format::decode(value)?;
            Some((Layout::Segments(segments), manifest.map(|_| len)))
        }
        Some(value) if copy::is_object(family, key)? => {
            let Object { len, layout, manifest, .. } = format::decode(value)?;
            Some((layout, manifest.map(|_| len)))
        }
        Some(_) | None => None,
    })
}

/// Changes the number of a bucket's references to a blob. The caller stores `shared`.
pub(super) fn hold(
    draft: &mut Draft<'_>,
    shared: &mut SharedBlob,
    bucket: BucketId,
    change: i64,
) -> Result<(), StoreError> {
    let before = shared.holders.remove(&bucket).unwrap_or(0);
    let after = before.saturating_add_signed(change);
    let elsewhere = shared.holders.values().sum::<u64>();
    shared.holders.extend((after > 0).then_some((bucket, after)));
    let saved = |references: u64| (references.saturating_sub(1) * shared.len).cast_signed();
    let of_account = saved(elsewhere + after) - saved(elsewhere + before);
    add(draft, (shared.account, of_account), (bucket, saved(after) - saved(before)), 0)
}

fn add(
    draft: &mut Draft<'_>,
    (account, of_account): (AccountId, i64),
    (bucket, of_bucket): (BucketId, i64),
    manifests: i64,
) -> Result<(), StoreError> {
    draft.cell.sharing.saved += of_account;
    let rows: [(Row<Savings>, i64); 2] =
        [(keys::sharing::account_savings(account), of_account), (keys::sharing::bucket_savings(bucket), of_bucket)];
    for (row, bytes) in rows.into_iter().filter(|(_, bytes)| (*bytes, manifests) != (0, 0)) {
        let none = Savings { account, bytes: 0, manifests: 0 };
        let old = draft.get(&row)?.unwrap_or(none);
        let new =
            Savings { bytes: old.bytes + bytes, manifests: old.manifests.saturating_add_signed(manifests), ..old };
        if new == none { draft.delete(row) } else { draft.put(row, &new) }
    }
    Ok(())
}
