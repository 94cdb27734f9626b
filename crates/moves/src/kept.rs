//! The copy that stays in the source cell after a move. It receives changes so that the move can be undone, and is deleted only after the new cell's
//! data is verified.

use crate::{
    Link, Pace,
    call::{Call, Failure},
    transfer,
};
use bulkhead_model::Epoch;
use bytes::Bytes;

/// Transfers one page from the account's `home` to the copy `began`. Returns whether that has caught up.
///
/// # Errors
/// [`Failure::Permanent`] when the copy cannot follow any more.
pub async fn follow(home: &Link, copy: &Link, began: Epoch, pace: &Pace) -> Result<bool, Failure> {
    let since = pace.clock.now();
    let moved = transfer::page((home, copy), began, copy.status().await?, Some(pace)).await?;
    if moved.is_busy && !moved.has_caught_up {
        pace.give_way(pace.clock.now() - since).await;
    }
    Ok(moved.has_caught_up)
}

/// Has the account's `home` read some more of its bytes. Returns where to continue; `None` when it has found everything.
///
/// # Errors
/// When something cannot be read.
pub async fn inspect(home: &Link, from: Option<Bytes>, pace: &Pace) -> Result<Option<Bytes>, Failure> {
    let since = pace.clock.now();
    let (next, bytes): (Option<Bytes>, u64) = home.call(&Call::Inspect { from }).await?;
    tokio::time::sleep_until(since + pace.of(bytes)).await;
    Ok(next)
}
