//! Deletes garbage rows whose grace period has passed, in bounded batches.

use super::{Decision, draft::Draft};
use crate::{bytes::is_closed, command::Done, keys, record::BlobId};
use bulkhead_cell_limits::GARBAGE_ROWS_PER_COMMAND;
use bulkhead_model::Timestamp;

/// Deletes garbage rows, up to the bound, whose upload epoch is closed; the others stay. The proposer has checked the grace period. The
/// blob is then unknown to the index, and as its epoch is closed it can never be referenced again.
pub(super) fn expire(draft: &mut Draft<'_>, rows: &[(Timestamp, BlobId)]) -> Decision {
    for &(released, blob) in rows.iter().take(GARBAGE_ROWS_PER_COMMAND) {
        let row = keys::garbage::row(released, blob);
        let is_open = draft.get(&keys::meta::epoch(blob.epoch))?.is_some();
        if is_closed(blob.epoch, draft.cell.last_epoch, is_open) && draft.get(&row)?.is_some() {
            draft.delete(row);
            draft.delete(keys::blobs::row(blob));
        }
    }
    Ok(Done::Ok)
}
