//! Counts the references to blobs that are shared by undo records or by several rows. A blob without [`BlobRefCounts`]
//! has exactly one reference, from the row that first referenced it.

use super::{blobs::release_unreferenced, transaction::Transaction, undo};
use crate::{
    bookkeeping::BlobState,
    keys,
    record::{BlobId, BucketId, Layout, Object, Segment},
    undo::BlobRefCounts,
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StoreError;

/// Identifies one of an object's blobs by its id and its segment (length and chunk size). The segment is `None` for a
/// body that is stored inline in the index.
pub(super) type BlobRef = (BlobId, Option<Segment>);

pub fn blob_refs(layout: &Layout) -> Vec<BlobRef> {
    match layout {
        Layout::Inline(blob) => vec![(*blob, None)],
        Layout::Segments(segments) => segments.iter().map(|segment| (segment.blob, Some(*segment))).collect(),
    }
}

/// Drops a row's reference to a blob.
pub(super) fn drop_row_reference(transaction: &mut Transaction<'_>, blob: BlobRef) -> Result<(), StoreError> {
    let blob_ref_counts = if transaction.cell_state.undo_logs.ref_count_rows == 0 {
        None
    } else {
        transaction.get(&keys::undo::ref_counts(blob.0))?
    };

    match blob_ref_counts {
        Some(old_counts) => store_or_release_ref_counts(
            transaction,
            blob,
            Some(old_counts),
            BlobRefCounts { live_refs: old_counts.live_refs.saturating_sub(1), ..old_counts },
        ),
        None => {
            release_unreferenced(transaction, blob);
            Ok(())
        }
    }
}

/// Adds a reference from another row to an existing blob of size `bytes`.
pub(super) fn add_shared_row_reference(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    blob: BlobRef,
    bytes: u64,
) -> Result<(), StoreError> {
    let old_counts = transaction.get(&keys::undo::ref_counts(blob.0))?;
    let counts = old_counts.unwrap_or(BlobRefCounts { account, bytes, live_refs: 1, undo_refs: 0 });
    store_or_release_ref_counts(
        transaction,
        blob,
        old_counts,
        BlobRefCounts { live_refs: counts.live_refs + 1, ..counts },
    )
}

/// Adds an undo record's references to the blobs of `object`, the value that a row had before this command. If the
/// command has already released those blobs, the release is reverted.
pub(super) fn add_undo_references(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    object: &Object,
) -> Result<(), StoreError> {
    for blob @ (id, segment) in blob_refs(&object.layout) {
        let old_counts = transaction.get(&keys::undo::ref_counts(id))?;
        let counts = old_counts.unwrap_or_else(|| {
            let was_released = match segment {
                None => transaction.revert(keys::inline::FAMILY, keys::inline::key(id)),
                Some(_) => {
                    transaction.revert(keys::garbage::FAMILY, keys::garbage::row(transaction.time(), id).key)
                        && transaction.revert(keys::blobs::FAMILY, keys::blobs::row(id).key)
                }
            };

            let bytes = segment.map_or(object.len, |segment| segment.len);
            BlobRefCounts { account, bytes, live_refs: u64::from(!was_released), undo_refs: 0 }
        });

        store_or_release_ref_counts(
            transaction,
            blob,
            old_counts,
            BlobRefCounts { undo_refs: counts.undo_refs + 1, ..counts },
        )?;
    }

    Ok(())
}

/// Adds the references of an undo record that is imported from another cell. `is_already_referenced` is true if a row
/// or another undo record references its blobs.
pub(super) fn add_imported_undo_references(
    transaction: &mut Transaction<'_>,
    account: AccountId,
    object: &Object,
    is_already_referenced: bool,
) -> Result<(), StoreError> {
    for blob @ (id, segment) in blob_refs(&object.layout) {
        let old_counts = transaction.get(&keys::undo::ref_counts(id))?;
        let bytes = segment.map_or(object.len, |segment| segment.len);
        let counts = old_counts.unwrap_or(BlobRefCounts {
            account,
            bytes,
            live_refs: is_already_referenced.into(),
            undo_refs: 0,
        });
        store_or_release_ref_counts(
            transaction,
            blob,
            old_counts,
            BlobRefCounts { undo_refs: counts.undo_refs + 1, ..counts },
        )?;
    }
    Ok(())
}

pub(super) fn drop_undo_references(transaction: &mut Transaction<'_>, object: &Object) -> Result<(), StoreError> {
    for blob in blob_refs(&object.layout) {
        let old_counts = load_ref_counts(transaction, blob.0)?;
        store_or_release_ref_counts(
            transaction,
            blob,
            Some(old_counts),
            BlobRefCounts { undo_refs: old_counts.undo_refs.saturating_sub(1), ..old_counts },
        )?;
    }

    Ok(())
}

/// Adds the references of a row that is restored from an undo record.
pub(super) fn add_restored_row_references(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    object: &Object,
) -> Result<(), StoreError> {
    for blob in blob_refs(&object.layout) {
        let old_counts = load_ref_counts(transaction, blob.0)?;
        let row = keys::blobs::row(blob.0);
        store_or_release_ref_counts(
            transaction,
            blob,
            Some(old_counts),
            BlobRefCounts { live_refs: old_counts.live_refs + 1, ..old_counts },
        )?;

        // Update the blob's bucket id, which changes if the bucket was recreated. The repair of chunks uses it to find
        // the blob's account.
        if let Some(BlobState::Referenced { bucket: previous_bucket, key, len, chunk_bytes }) = transaction.get(&row)?
            && previous_bucket != bucket
        {
            transaction.put(row, &BlobState::Referenced { bucket, key, len, chunk_bytes });
        }
    }

    Ok(())
}

/// Loads the reference counts of a blob that an undo record references.
fn load_ref_counts(transaction: &Transaction<'_>, blob: BlobId) -> Result<BlobRefCounts, StoreError> {
    let missing_error = || StoreError::Corrupt { subject: "an undo record", reason: format!("{blob:?} has no shares") };
    transaction.get(&keys::undo::ref_counts(blob))?.ok_or_else(missing_error)
}

fn store_or_release_ref_counts(
    transaction: &mut Transaction<'_>,
    blob: BlobRef,
    old_counts: Option<BlobRefCounts>,
    new_counts: BlobRefCounts,
) -> Result<(), StoreError> {
    let undo_only_bytes = |blob_ref_counts: BlobRefCounts| {
        if blob_ref_counts.live_refs == 0 && blob_ref_counts.undo_refs > 0 { blob_ref_counts.bytes } else { 0 }
    };
    let old_bytes = old_counts.map_or(0, undo_only_bytes);
    let new_bytes = undo_only_bytes(new_counts);

    if old_bytes != new_bytes {
        undo::update_log_size(transaction, new_counts.account, |size| {
            size.bytes = (size.bytes + new_bytes).saturating_sub(old_bytes)
        })?;
    }

    let is_shared = new_counts.live_refs > 1 || new_counts.undo_refs > 0;
    transaction.cell_state.undo_logs.ref_count_rows = (transaction.cell_state.undo_logs.ref_count_rows
        + u64::from(is_shared))
    .saturating_sub(u64::from(old_counts.is_some()));
    if is_shared {
        transaction.put(keys::undo::ref_counts(blob.0), &new_counts);
        return Ok(());
    }

    transaction.delete(keys::undo::ref_counts(blob.0));
    if new_counts.live_refs == 0 {
        release_unreferenced(transaction, blob);
    }
    Ok(())
}
