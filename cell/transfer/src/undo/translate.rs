//! Assigns local blob ids to the objects in an incoming page (batch of records) of an undo log. This is called
//! translating the page, and has no side effects. The page is imported into this cell's copy of an account that another
//! cell serves.
//!
//! A record reuses the blobs of any version or earlier record with the same object key and content. Tag changes and
//! overwrites in versioned buckets therefore transfer no object data. An encrypted object also shares the
//! [reusable](ReusableBlobs) blobs of other object keys.

use super::export::UndoTransferPage;
use crate::{error::TransferError, origins::ReusableBlobs};
use bulkhead_cell_index::{
    apply::ref_counts,
    command::Rejection,
    format,
    keys::{self, entry_with_prefix},
    move_state,
    record::{BlobId, Layout, Object, Segment},
    undo::{
        self, PreviousValue, UndoItem, UndoWindow,
        transfer::{UndoLogPage, UndoLogTransfer},
    },
};
use bulkhead_model::{AccountId, Epoch};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{AccountPresence, call::Blob};
use std::collections::BTreeMap;

/// Returns the command that clears the copy's log before an import, if the log has leftover records or is missing
/// records that the source still keeps.
///
/// # Errors
/// Fails if the copy cannot accept the log, for example if this cell would keep it for fewer days than the source.
pub fn build_clear_log_command(
    view: &dyn StateReader,
    (account, copy_start_epoch): (AccountId, Epoch),
    transfer_page: &UndoTransferPage,
) -> Result<Option<UndoLogTransfer>, TransferError> {
    let presence = move_state::load(view, account)?.presence;
    if presence != (AccountPresence::Copy { start_epoch: copy_start_epoch }) {
        return Err(Rejection::UnexpectedAccountState(presence).into());
    }
    if keys::undo::running_rewind_marker(account).get(view)?.is_some() {
        return Err(TransferError::RewindInProgress);
    }

    let local_days = undo::window(view, account)?.map_or(0, |window| window.days);
    if transfer_page.has_records && local_days < transfer_page.retention_days {
        return Err(TransferError::UndoRetentionTooShort {
            account,
            local_days,
            source_days: transfer_page.retention_days,
        });
    }

    let now = keys::meta::cell_state().get(view)?.unwrap_or_default().last_applied_at;
    let earliest_rewind_time =
        UndoWindow { days: transfer_page.retention_days, complete_since: transfer_page.page.complete_since }
            .earliest_time(now);
    let copy_position = keys::undo::log_position(account).get(view)?;
    let log = keys::undo::log(account).get(view)?;

    // Do not clear the log because of a page that does not start at the copy's position in the log. Such a page arrived
    // late from another transfer worker and may be outdated, and the copy's log may already have been verified for the
    // cutover.
    if copy_position.is_some() && copy_position != transfer_page.page.from {
        return Ok(None);
    }

    let must_clear = log.is_some_and(|log| {
        if copy_position.is_some() { log.complete_since > earliest_rewind_time } else { log.size.records > 0 }
    });
    Ok(must_clear.then_some(UndoLogTransfer::Clear { expected_position: copy_position }))
}

/// Returns the maximum number of new blob ids that [`translate_page`] needs for this page.
///
/// # Errors
/// Fails if the page cannot be decoded.
pub fn new_blob_ids_max(page: &UndoLogPage) -> Result<usize, StoreError> {
    let objects = page.records.iter().filter_map(|record| record.object());
    objects.map(|object| Ok(format::decode::<Object>(object)?.layout.blob_count())).sum()
}

/// Translates a page for the copy in `view`, taking new ids from `new_ids`. Also returns the blobs to copy from the
/// source, each with its local id.
pub fn translate_page(
    view: &dyn StateReader,
    mut page: UndoLogPage,
    mut new_ids: Vec<BlobId>,
    mut reusable_blobs: ReusableBlobs,
) -> Result<(UndoLogPage, Vec<(Blob, BlobId)>), StoreError> {
    let account = reusable_blobs.account;
    let mut needed_blobs = Vec::new();
    let mut objects_in_page = BTreeMap::<(String, String), Object>::new();
    for mut record in std::mem::take(&mut page.records) {
        if keys::undo::by_time(account, record.item(), record.time).get(view)?.is_some() {
            continue;
        }

        if let Some(mut object) = record.object().map(|object| format::decode::<Object>(object)).transpose()? {
            let bucket_and_key = (record.bucket.clone(), record.key.clone());
            let mut candidates = reuse_candidates(view, account, record.item(), &object)?
                .into_iter()
                .chain(objects_in_page.remove(&bucket_and_key));
            let is_intact = |local_object: &Object| {
                blob_ids(&local_object.layout).into_iter().all(|blob| reusable_blobs.is_intact(blob))
            };

            let ids = match candidates
                .find(|local_object| has_same_bytes(local_object, &object) && is_intact(local_object))
            {
                Some(local_object) => {
                    record.reuses_existing_blobs = true;
                    record.inline_body = None;
                    blob_ids(&local_object.layout)
                }
                None => {
                    let unused_id_count = new_ids.len();
                    let ids = assign_blob_ids(view, &object, (&mut reusable_blobs, &mut new_ids), &mut needed_blobs)?;
                    // Keep the inline body only if it was given a new id. A reused blob is already stored.
                    record.inline_body = record.inline_body.filter(|_| new_ids.len() < unused_id_count);
                    ids
                }
            };

            replace_blob_ids(&mut object, &ids);
            record.previous_value = Some(format::encode(&object).into());
            objects_in_page.insert(bucket_and_key, object);
        }

        page.records.push(record);
    }

    Ok((page, needed_blobs))
}

/// Returns a reused or new id for each blob of an object, and adds the blobs that must be transferred to
/// `needed_blobs`.
fn assign_blob_ids(
    view: &dyn StateReader,
    object: &Object,
    (reusable_blobs, new_ids): (&mut ReusableBlobs, &mut Vec<BlobId>),
    needed_blobs: &mut Vec<(Blob, BlobId)>,
) -> Result<Vec<BlobId>, StoreError> {
    let stored_blobs = chunk_store_blobs(object);
    let mut ids = Vec::new();
    for (blob, segment) in ref_counts::blob_refs(&object.layout) {
        let (len, chunk_bytes) = segment.map_or((object.len, 0), |segment| (segment.len, segment.chunk_bytes));
        let origin = object.encryption.as_ref().map(|encryption| encryption.origin_blob_id(blob));
        let reused_id =
            origin.map(|blob| reusable_blobs.get(view, Segment { blob, len, chunk_bytes })).transpose()?.flatten();
        let too_few_ids = || StoreError::Corrupt { subject: "a page of an undo log", reason: "too few ids".into() };
        let local_id = reused_id.or_else(|| new_ids.pop()).ok_or_else(too_few_ids)?;
        needed_blobs.extend(
            stored_blobs.get(ids.len()).filter(|_| reused_id.is_none()).map(|stored_blob| (*stored_blob, local_id)),
        );

        origin.into_iter().for_each(|origin| reusable_blobs.add(origin, segment.is_none(), local_id));
        ids.push(local_id);
    }

    Ok(ids)
}

/// Returns the copy's objects that may have the same bytes as `object`: the current object, the version with the same
/// id, and the objects in the first two undo records since `object` was written.
fn reuse_candidates(
    view: &dyn StateReader,
    account: AccountId,
    item: UndoItem<'_>,
    object: &Object,
) -> Result<Vec<Object>, StoreError> {
    let mut objects = Vec::new();
    if let Some(bucket) = keys::buckets::by_name(item.bucket).get(view)?.filter(|bucket| bucket.owner == account) {
        objects.extend(keys::objects::row(bucket.id, item.key).get(view)?);
        objects.extend(keys::versions::object(bucket.id, item.key, object.version().id).get(view)?);
    }

    let mut cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let item_prefix = keys::undo::item_prefix(account, item);
    cursor.seek(&keys::undo::previous_value(account, item, object.modified_at).key)?;

    // Read two records, because the first may have been created by the write of `object` itself, in which case it holds
    // the object that `object` replaced.
    for _ in 0..2 {
        let Some((_, record)) = entry_with_prefix(&*cursor, &item_prefix) else { break };
        objects.extend(
            format::decode::<PreviousValue>(record)?.0.map(|object| format::decode::<Object>(&object)).transpose()?,
        );
        cursor.advance()?;
    }

    Ok(objects)
}

/// Whether two objects with the same object key, in different cells, have the same stored bytes.
fn has_same_bytes(local_object: &Object, source_object: &Object) -> bool {
    let sizes =
        |object| chunk_store_blobs(object).into_iter().map(|blob| (blob.len, blob.chunk_bytes)).collect::<Vec<_>>();
    let is_same_write = match (&local_object.encryption, &source_object.encryption) {
        (Some(_), Some(_)) => origin_blob_ids(local_object) == origin_blob_ids(source_object),
        // An unencrypted blob has no id that is stable across cells, so compare the objects' metadata instead.
        (None, None) => {
            (local_object.modified_at, local_object.version, local_object.layout.blob_count())
                == (source_object.modified_at, source_object.version, source_object.layout.blob_count())
        }
        (Some(_), None) | (None, Some(_)) => false,
    };

    is_same_write
        && (local_object.etag, local_object.len) == (source_object.etag, source_object.len)
        && sizes(local_object) == sizes(source_object)
}

fn blob_ids(layout: &Layout) -> Vec<BlobId> {
    match layout {
        Layout::Inline(blob) => vec![*blob],
        Layout::Segments(segments) => segments.iter().map(|segment| segment.blob).collect(),
    }
}

/// The ids under which an object's blobs were encrypted.
fn origin_blob_ids(object: &Object) -> Vec<BlobId> {
    let origin = |blob| object.encryption.as_ref().map_or(blob, |encryption| encryption.origin_blob_id(blob));
    blob_ids(&object.layout).into_iter().map(origin).collect()
}

/// An object's blobs with their sizes in the chunk store. An inline object has none.
fn chunk_store_blobs(object: &Object) -> Vec<Blob> {
    let Layout::Segments(segments) = &object.layout else { return Vec::new() };
    let stored_segments = segments
        .iter()
        .map(|segment| if object.encryption.is_some() { segment.with_encrypted_sizes() } else { *segment });
    stored_segments.map(|Segment { blob, len, chunk_bytes }| Blob { id: blob.into(), len, chunk_bytes }).collect()
}

/// Replaces the ids of an object's blobs with `ids`, in order.
fn replace_blob_ids(object: &mut Object, ids: &[BlobId]) {
    let origins_by_local_id = ids.iter().copied().zip(origin_blob_ids(object));
    if let Some(encryption) = &mut object.encryption {
        encryption.origin_blob_ids = origins_by_local_id.filter(|(local_id, origin)| local_id != origin).collect();
    }

    let blobs = match &mut object.layout {
        Layout::Inline(blob) => vec![blob],
        Layout::Segments(segments) => segments.iter_mut().map(|segment| &mut segment.blob).collect(),
    };
    blobs.into_iter().zip(ids).for_each(|(blob, id)| *blob = *id);
}
