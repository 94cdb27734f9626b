//! Deletes garbage rows in bounded batches. A garbage row records a blob that is no longer referenced, and is kept for
//! a grace period so that running reads can finish.

use super::{ApplyResult, transaction::Transaction};
use crate::{blob_liveness::is_upload_epoch_closed, command::CommandResponse, keys, record::BlobId};
use bulkhead_cell_limits::GARBAGE_ROWS_PER_COMMAND;
use bulkhead_model::Timestamp;

/// Deletes up to [`GARBAGE_ROWS_PER_COMMAND`] of the given garbage rows, but only those whose upload epoch (the period
/// in which the blob was written) is closed. The node that proposed the command has already checked the grace period.
/// Afterwards the index has no record of the blob, but the closed epoch ensures that it can never be referenced again.
pub(super) fn delete_expired_rows(transaction: &mut Transaction<'_>, rows: &[(Timestamp, BlobId)]) -> ApplyResult {
    for &(released_at, blob) in rows.iter().take(GARBAGE_ROWS_PER_COMMAND) {
        let row = keys::garbage::row(released_at, blob);
        let is_epoch_open = transaction.get(&keys::meta::open_upload_epoch(blob.epoch))?.is_some();
        if is_upload_epoch_closed(blob.epoch, transaction.cell_state.last_upload_epoch, is_epoch_open)
            && transaction.get(&row)?.is_some()
        {
            transaction.delete(row);
            transaction.delete(keys::blobs::row(blob));
        }
    }

    Ok(CommandResponse::Ok)
}
