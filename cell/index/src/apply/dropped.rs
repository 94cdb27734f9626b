//! Deletes the rows that are left of deleted buckets, a few per command: uploads, and also objects if the bucket was a copy. Their bytes become garbage.
//!
//! Usage does not change here: it was settled when the bucket was deleted.

use super::{blobs, draft::Draft};
use crate::{
    bookkeeping::DeletedBucket,
    copy, format,
    keys::{self, within},
    record::BucketId,
};
use bulkhead_cell_limits::DROPPED_ROWS_PER_COMMAND;
use bulkhead_replica::{Family, StoreError};

/// Deletes some rows of the oldest deleted bucket that has any left.
pub(super) fn clear_some(draft: &mut Draft<'_>) -> Result<(), StoreError> {
    if draft.cell.dropped == 0 {
        return Ok(());
    }
    let mut cursor = draft.cursor(keys::meta::FAMILY);
    cursor.seek(&keys::meta::DROPS)?;
    // A bucket deleted by this very command is not visible yet: the next command finds it.
    let Some((rest, value)) = within(&*cursor, &keys::meta::DROPS) else { return Ok(()) };
    let bucket = BucketId(keys::meta::number(rest)?);
    let mut dropped: DeletedBucket = format::decode(value)?;
    let mut room = DROPPED_ROWS_PER_COMMAND;
    let mut clear = |family, done_to| clear(draft, family, bucket, done_to, &mut room);
    let all_gone = clear(keys::parts::FAMILY, &mut dropped.parts_to)?
        && clear(keys::uploads::FAMILY, &mut dropped.uploads_to)?
        && (!dropped.has_objects
            || clear(keys::objects::FAMILY, &mut dropped.objects_to)?
                && clear(keys::versions::FAMILY, &mut dropped.versions_to)?);
    if all_gone {
        draft.delete(keys::meta::dropped(bucket));
        draft.cell.dropped -= 1;
    } else {
        draft.put(keys::meta::dropped(bucket), &dropped);
    }
    Ok(())
}

/// Deletes up to `room` rows of one family, starting after `done_to`. Returns whether none are left.
fn clear(
    draft: &mut Draft<'_>,
    family: Family,
    bucket: BucketId,
    done_to: &mut Option<Vec<u8>>,
    room: &mut usize,
) -> Result<bool, StoreError> {
    let of_bucket = bucket.0.to_be_bytes();
    let mut cursor = draft.cursor(family);
    cursor.seek(done_to.as_deref().unwrap_or(&of_bucket))?;
    while let Some((key, value)) = cursor.entry().filter(|(key, _)| key.starts_with(&of_bucket)) {
        if *room == 0 {
            return Ok(false);
        }
        *room -= 1;
        if let Some(layout) = copy::layout(family, key, value)? {
            blobs::release(draft, &layout)?;
        }
        draft.delete_at(family, key.to_vec());
        *done_to = Some(key.to_vec());
        cursor.advance()?;
    }
    Ok(true)
}
