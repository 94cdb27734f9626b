//! Counts the references to blobs that undo records or several rows share. A blob without [`Shares`] has one, of the row that named it.

use super::{blobs::free, draft::Draft, undo};
use crate::{
    bookkeeping::BlobState,
    keys,
    record::{BlobId, BucketId, Layout, Object, Segment},
    undo::Shares,
};
use bulkhead_model::AccountId;
use bulkhead_replica::StoreError;

/// A blob of an object. An inline body has no segment.
pub(super) type Blob = (BlobId, Option<Segment>);

pub fn blobs(layout: &Layout) -> Vec<Blob> {
    match layout {
        Layout::Inline(blob) => vec![(*blob, None)],
        Layout::Segments(segments) => segments.iter().map(|segment| (segment.blob, Some(*segment))).collect(),
    }
}

/// Drops a row's reference to a blob.
pub(super) fn drop_row(draft: &mut Draft<'_>, blob: Blob) -> Result<(), StoreError> {
    let shares = if draft.cell.undo.shared == 0 { None } else { draft.get(&keys::undo::shares(blob.0))? };
    match shares {
        Some(old) => settle(draft, blob, Some(old), Shares { rows: old.rows.saturating_sub(1), ..old }),
        None => {
            free(draft, blob);
            Ok(())
        }
    }
}

/// Adds a row's reference to a live blob of `bytes`.
pub(super) fn add_copy(draft: &mut Draft<'_>, account: AccountId, blob: Blob, bytes: u64) -> Result<(), StoreError> {
    let old = draft.get(&keys::undo::shares(blob.0))?;
    let known = old.unwrap_or(Shares { account, bytes, rows: 1, records: 0 });
    settle(draft, blob, old, Shares { rows: known.rows + 1, ..known })
}

/// Adds the references of a record that has an object from before this command. If the command has released its blobs, that is taken back.
pub(super) fn add_record(draft: &mut Draft<'_>, account: AccountId, object: &Object) -> Result<(), StoreError> {
    for blob @ (id, segment) in blobs(&object.layout) {
        let old = draft.get(&keys::undo::shares(id))?;
        let known = old.unwrap_or_else(|| {
            let was_released = match segment {
                None => draft.take_back(keys::inline::FAMILY, keys::inline::key(id)),
                Some(_) => {
                    draft.take_back(keys::garbage::FAMILY, keys::garbage::row(draft.time(), id).key)
                        && draft.take_back(keys::blobs::FAMILY, keys::blobs::row(id).key)
                }
            };
            let bytes = segment.map_or(object.len, |segment| segment.len);
            Shares { account, bytes, rows: u64::from(!was_released), records: 0 }
        });
        settle(draft, blob, old, Shares { records: known.records + 1, ..known })?;
    }
    Ok(())
}

/// Adds the references of a record from another cell. Its blobs are new, unless they are shared with a row or a record.
pub(super) fn add_imported_record(
    draft: &mut Draft<'_>,
    account: AccountId,
    object: &Object,
    is_shared: bool,
) -> Result<(), StoreError> {
    for blob @ (id, segment) in blobs(&object.layout) {
        let old = draft.get(&keys::undo::shares(id))?;
        let bytes = segment.map_or(object.len, |segment| segment.len);
        let known = old.unwrap_or(Shares { account, bytes, rows: is_shared.into(), records: 0 });
        settle(draft, blob, old, Shares { records: known.records + 1, ..known })?;
    }
    Ok(())
}

pub(super) fn drop_record(draft: &mut Draft<'_>, object: &Object) -> Result<(), StoreError> {
    for blob in blobs(&object.layout) {
        let old = recorded(draft, blob.0)?;
        settle(draft, blob, Some(old), Shares { records: old.records.saturating_sub(1), ..old })?;
    }
    Ok(())
}

/// Adds the references of a row that gets the object of a record.
pub(super) fn add_row(draft: &mut Draft<'_>, bucket: BucketId, object: &Object) -> Result<(), StoreError> {
    for blob in blobs(&object.layout) {
        let old = recorded(draft, blob.0)?;
        let row = keys::blobs::row(blob.0);
        settle(draft, blob, Some(old), Shares { rows: old.rows + 1, ..old })?;
        // Repair finds a blob's account by its bucket, which may have been made again.
        if let Some(BlobState::Named { bucket: first, key, len, chunk_bytes }) = draft.get(&row)?
            && first != bucket
        {
            draft.put(row, &BlobState::Named { bucket, key, len, chunk_bytes });
        }
    }
    Ok(())
}

/// The shares of a blob that a record references.
fn recorded(draft: &Draft<'_>, blob: BlobId) -> Result<Shares, StoreError> {
    let absent = || StoreError::Corrupt { what: "an undo record", why: format!("{blob:?} has no shares") };
    draft.get(&keys::undo::shares(blob))?.ok_or_else(absent)
}

fn settle(draft: &mut Draft<'_>, blob: Blob, old: Option<Shares>, new: Shares) -> Result<(), StoreError> {
    let kept = |shares: Shares| if shares.rows == 0 && shares.records > 0 { shares.bytes } else { 0 };
    let before = old.map_or(0, kept);
    let after = kept(new);
    if before != after {
        undo::resize(draft, new.account, |size| size.bytes = (size.bytes + after).saturating_sub(before))?;
    }
    let is_shared = new.rows > 1 || new.records > 0;
    draft.cell.undo.shared = (draft.cell.undo.shared + u64::from(is_shared)).saturating_sub(u64::from(old.is_some()));
    if is_shared {
        draft.put(keys::undo::shares(blob.0), &new);
        return Ok(());
    }
    draft.delete(keys::undo::shares(blob.0));
    if new.rows == 0 {
        free(draft, blob);
    }
    Ok(())
}
