//! References to blobs of the chunk store. A blob gets its first reference while its epoch is open. A released blob is garbage and is never
//! referenced again.

use super::{Decision, draft::Draft, shares, write::At};
use crate::{
    bookkeeping::BlobState,
    command::Refusal,
    encryption::stored_bytes,
    keys, manifest,
    record::{BucketId, Layout, Object, Segment},
};
use bulkhead_replica::StoreError;
use bytes::Bytes;

/// Records that the object or part at `key` references these segments. Refused when the epoch of a blob is closed, since garbage collection
/// may free its bytes any time. Also refused when a blob is or was referenced: two objects would share its bytes, or one would lose them.
pub(super) fn name(
    draft: &mut Draft<'_>,
    bucket: BucketId,
    key: &str,
    segments: &[Segment],
    is_encrypted: bool,
) -> Decision<()> {
    for &segment in segments {
        let Segment { blob, len, chunk_bytes } = if is_encrypted { segment.encrypted() } else { segment };
        let row = keys::blobs::row(blob);
        let is_open = draft.get(&keys::meta::epoch(blob.epoch))?.is_some();
        if !is_open || draft.get(&row)?.is_some() {
            return Err(Refusal::EpochClosed { blob }.into());
        }
        draft.put(row, &BlobState::Named { bucket, key: key.to_owned(), len, chunk_bytes });
    }
    Ok(())
}

/// Keeps the bytes of a new object: stores its inline body, or references its segments. Refused unless they have the object's length.
pub(super) fn keep(draft: &mut Draft<'_>, at: At<'_>, object: &Object, body: Option<Bytes>) -> Decision<()> {
    let is_encrypted = object.encryption.is_some();
    match &object.layout {
        Layout::Inline(blob) => {
            let body = body.unwrap_or_default();
            let len = u32::try_from(object.len).map_err(|_| Refusal::BadDigest)?;
            if body.len() != if is_encrypted { stored_bytes(len) } else { len } as usize {
                return Err(Refusal::BadDigest.into());
            }
            draft.put_body(*blob, &body);
            Ok(())
        }
        Layout::Segments(segments) if manifest::is_valid(segments, object.manifest.as_deref(), object.len) => {
            name(draft, at.bucket, at.key, segments, is_encrypted)
        }
        Layout::Segments(_) => Err(Refusal::BadDigest.into()),
    }
}

/// Drops an object's references to its bytes. Those that nothing else [shares] are released.
pub(super) fn release(draft: &mut Draft<'_>, layout: &Layout) -> Result<(), StoreError> {
    shares::blobs(layout).into_iter().try_for_each(|blob| shares::drop_row(draft, blob))
}

/// Releases a blob that has lost its last reference.
pub(super) fn free(draft: &mut Draft<'_>, (blob, segment): shares::Blob) {
    match segment {
        Some(segment) => {
            let at = draft.time();
            draft.put(keys::blobs::row(blob), &BlobState::Released { at });
            draft.put(keys::garbage::row(at, blob), &segment);
        }
        None => draft.delete_body(blob),
    }
}

/// Drops a part's references to its bytes.
pub(super) fn release_segments(draft: &mut Draft<'_>, segments: &[Segment]) -> Result<(), StoreError> {
    segments.iter().try_for_each(|segment| shares::drop_row(draft, (segment.blob, Some(*segment))))
}
