//! The copy that stays in the source cell after a move. It receives changes so that the move can be undone, and is
//! deleted only after the new cell's data is verified.

use crate::{
    CellClient, Throttle,
    call::{Call, TransferFailure},
    damage::{DamageCall, Inspection},
    series::{self, ImportSeries, RoundError},
    transfer,
};
use bytes::Bytes;

/// Transfers some pages from the cell that serves the account to the copy. Returns whether the copy has caught up.
///
/// # Errors
/// Stops with [`TransferFailure::Permanent`] if the copy can no longer follow the change feed.
pub async fn update_kept_copy(
    serving: &CellClient,
    copy: &CellClient,
    series: ImportSeries,
    throttle: &Throttle,
) -> Result<bool, RoundError> {
    let started_at = throttle.clock.now();
    let status = series.checked_status(copy, None).await?;
    let step = status.import_step;
    let run_outcome = transfer::copy_pages((serving, copy), series.start_epoch, status, throttle).await;
    let run_outcome = series::downgrade_failure_if_stale(run_outcome, copy, step).await?;
    if run_outcome.is_busy && !run_outcome.has_caught_up {
        throttle.yield_to_tenants(throttle.clock.now() - started_at).await;
    }
    Ok(run_outcome.has_caught_up)
}

/// Asks the cell that serves the account to read the next part of its data.
///
/// # Errors
/// If any data cannot be read.
pub async fn inspect_next_part(
    serving: &CellClient,
    from: Option<Bytes>,
    throttle: &Throttle,
) -> Result<Inspection, TransferFailure> {
    let started_at = throttle.clock.now();
    let inspection = match serving.call_if_supported(&Call::Damage(DamageCall::Inspect { from: from.clone() })).await? {
        Some(inspection) => inspection,
        // Older builds do not report the chunks that they skip. Use the cell's list of lost chunks instead, which
        // includes all of them.
        None => {
            let (next, bytes) = serving.call(&Call::Inspect { from }).await?;
            let skipped =
                serving.lost_chunks().await?.into_iter().map(|chunk| (chunk.id, chunk.portable_name)).collect();
            Inspection { next, bytes, unrecoverable_chunks: skipped }
        }
    };

    tokio::time::sleep_until(started_at + throttle.transfer_time(inspection.bytes)).await;
    Ok(inspection)
}
