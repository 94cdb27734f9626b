//! The copy that stays in the source cell after a move. It receives changes so that the move can be undone, and is
//! deleted only after the new cell's data is verified.

use crate::{
    CellClient, Throttle,
    call::{Call, TransferFailure},
    damage::{DamageCall, ReadCheckResult},
    import_session::{self, CopyRoundError, ImportSession},
    transfer,
};
use bytes::Bytes;

/// Transfers some pages (batches of index rows) from the cell that serves the account to the copy. Returns whether the
/// copy has caught up.
///
/// # Errors
/// Stops with [`TransferFailure::Permanent`] if the change feed no longer has the entries that the copy needs.
pub async fn update_kept_copy(
    serving_cell: &CellClient,
    copy: &CellClient,
    import_session: ImportSession,
    throttle: &Throttle,
) -> Result<bool, CopyRoundError> {
    let started_at = throttle.clock.now();
    let status = import_session.copy_status_if_current(copy, None).await?;
    let import_step = status.import_step;
    let copy_outcome = transfer::copy_pages((serving_cell, copy), import_session.start_epoch, status, throttle).await;
    let copy_outcome = import_session::make_transient_if_copy_advanced(copy_outcome, copy, import_step).await?;
    if copy_outcome.is_either_cell_busy && !copy_outcome.has_caught_up {
        throttle.yield_to_tenants(throttle.clock.now() - started_at).await;
    }
    Ok(copy_outcome.has_caught_up)
}

/// Asks the cell that serves the account to read the next batch of its data, to verify that it is readable.
///
/// # Errors
/// If any data cannot be read.
pub async fn verify_next_batch(
    serving_cell: &CellClient,
    from: Option<Bytes>,
    throttle: &Throttle,
) -> Result<ReadCheckResult, TransferFailure> {
    let started_at = throttle.clock.now();
    let read_check: ReadCheckResult = serving_cell.call(&Call::Damage(DamageCall::CheckReadable { from })).await?;
    tokio::time::sleep_until(started_at + throttle.transfer_time(read_check.bytes)).await;
    Ok(read_check)
}
