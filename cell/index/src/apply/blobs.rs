//! Adds and drops references to blobs, the uploaded data in the chunk store. A blob can get its first reference only
//! while its upload epoch (the period in which a node wrote it) is open. A blob that has lost its last reference is
//! *released*: it is garbage and is never referenced again. A *segment* is a blob's id together with its length and
//! chunk size.

use super::{ApplyResult, ref_counts, transaction::Transaction, write::ObjectRef};
use crate::{
    bookkeeping::BlobState,
    command::Rejection,
    encryption::encrypted_size,
    keys, manifest,
    record::{BucketId, Layout, Object, Segment},
};
use bulkhead_raft_store::StoreError;
use bytes::Bytes;

/// Records that the object or part at `key` references the blobs in `segments`. The command is rejected if the upload
/// epoch of a blob is closed, since garbage collection may free its bytes at any time. It is also rejected if a blob is
/// already referenced, because two objects would then share it without a reference count, or if it was released,
/// because garbage collection would then free the new object's bytes.
pub(super) fn add_references(
    transaction: &mut Transaction<'_>,
    bucket: BucketId,
    key: &str,
    segments: &[Segment],
    is_encrypted: bool,
) -> ApplyResult<()> {
    for &segment in segments {
        let Segment { blob, len, chunk_bytes } = if is_encrypted { segment.with_encrypted_sizes() } else { segment };
        let row = keys::blobs::row(blob);
        let is_epoch_open = transaction.get(&keys::meta::open_upload_epoch(blob.epoch))?.is_some();
        if !is_epoch_open || transaction.get(&row)?.is_some() {
            return Err(Rejection::UploadEpochClosed { blob }.into());
        }
        transaction.put(row, &BlobState::Referenced { bucket, key: key.to_owned(), len, chunk_bytes });
    }

    Ok(())
}

/// Stores the inline body of a new object, or adds references to its blobs. The command is rejected with `BadDigest` if
/// the length of the content does not match that of the object.
pub(super) fn store_content(
    transaction: &mut Transaction<'_>,
    target: ObjectRef<'_>,
    object: &Object,
    body: Option<Bytes>,
) -> ApplyResult<()> {
    let is_encrypted = object.encryption.is_some();
    match &object.layout {
        Layout::Inline(blob) => {
            let body = body.unwrap_or_default();
            let len = u32::try_from(object.len).map_err(|_| Rejection::BadDigest)?;
            if body.len() != if is_encrypted { encrypted_size(len) } else { len } as usize {
                return Err(Rejection::BadDigest.into());
            }
            transaction.put_inline_body(*blob, &body);
            Ok(())
        }
        Layout::Segments(segments) if manifest::is_valid(segments, object.manifest.as_deref(), object.len) => {
            add_references(transaction, target.bucket, target.key, segments, is_encrypted)
        }
        Layout::Segments(_) => Err(Rejection::BadDigest.into()),
    }
}

/// Drops an object's references to its blobs. Blobs that no other row references are released.
pub(super) fn drop_references(transaction: &mut Transaction<'_>, layout: &Layout) -> Result<(), StoreError> {
    ref_counts::blob_refs(layout).into_iter().try_for_each(|blob| ref_counts::drop_row_reference(transaction, blob))
}

/// Releases a blob that has lost its last reference. An inline body, which has no segment, is deleted immediately. Any
/// other blob is queued for garbage collection.
pub(super) fn release_unreferenced(transaction: &mut Transaction<'_>, (blob, segment): ref_counts::BlobRef) {
    match segment {
        Some(segment) => {
            let released_at = transaction.time();
            transaction.put(keys::blobs::row(blob), &BlobState::Released { at: released_at });
            transaction.put(keys::garbage::row(released_at, blob), &segment);
        }
        None => transaction.delete_inline_body(blob),
    }
}

/// Drops a multipart upload part's references to its blobs.
pub(super) fn drop_segment_references(
    transaction: &mut Transaction<'_>,
    segments: &[Segment],
) -> Result<(), StoreError> {
    segments.iter().try_for_each(|segment| ref_counts::drop_row_reference(transaction, (segment.blob, Some(*segment))))
}
