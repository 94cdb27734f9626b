//! The copy that stays in the source cell after a move. It receives changes so that the move can be undone, and is deleted only after the new cell's
//! data is verified.

use crate::{
    Link, Pace,
    call::{Call, Failure},
    damage::{DamageCall, Inspection},
    series::{self, Interruption, Series},
    transfer,
};
use bytes::Bytes;

/// Transfers some pages from the account's `home` to the copy. Returns whether the copy has caught up.
///
/// # Errors
/// Stops with [`Failure::Permanent`] when the copy cannot follow any more.
pub async fn follow(home: &Link, copy: &Link, series: Series, pace: &Pace) -> Result<bool, Interruption> {
    let since = pace.clock.now();
    let status = series.status(copy, None).await?;
    let step = status.step;
    let moved = transfer::page((home, copy), series.began, status, pace).await;
    let moved = series::confirm(moved, copy, step).await?;
    if moved.is_busy && !moved.has_caught_up {
        pace.give_way(pace.clock.now() - since).await;
    }
    Ok(moved.has_caught_up)
}

/// Has the account's `home` read some more of its bytes.
///
/// # Errors
/// When something cannot be read.
pub async fn inspect(home: &Link, from: Option<Bytes>, pace: &Pace) -> Result<Inspection, Failure> {
    let since = pace.clock.now();
    let inspection = match home.call_if_known(&Call::Damage(DamageCall::Inspect { from: from.clone() })).await? {
        Some(inspection) => inspection,
        // Older builds do not report the chunks that they skip, but those are among the lost ones.
        None => {
            let (next, bytes) = home.call(&Call::Inspect { from }).await?;
            let skipped = home.lost_chunks().await?.into_iter().map(|chunk| (chunk.id, chunk.name)).collect();
            Inspection { next, bytes, skipped }
        }
    };
    tokio::time::sleep_until(since + pace.of(inspection.bytes)).await;
    Ok(inspection)
}
