//! Transfers pages and their chunks from an account's cell to a copy.
//!
//! One call is a *run*, in which several batches of pages are in different stages. Nothing that a run has read outlives it.
//!
//! ```text
//!  batch 1   export ─► stage ─► chunks ──────► import
//!  batch 2                      export ─► stage ─► chunks ──────► import
//! ```
//!
//! Invariants: pages are exported in order, and a page is imported only after the preceding page of the same run. The source is told only positions
//! that the copy has committed, so it never trims feed entries that the copy needs.

mod chunks;
mod run;

pub use chunks::complete;
pub(crate) use chunks::relay;

use crate::{
    Link, Pace, Presence,
    call::{Call, Exported, Failure, Status},
};
use bulkhead_model::Epoch;
use futures::FutureExt as _;

/// The result of one run.
#[derive(Debug)]
pub struct Transferred {
    /// The copy afterwards.
    pub status: Status,
    /// The copy has everything that the source had when the run began.
    pub has_caught_up: bool,
    pub is_busy: bool,
}

/// Transfers the pages after `status` to the copy `began`, until it has caught up, a cell is busy, or [`crate::limits::RUN_TIME`] has passed.
///
/// # Errors
/// When a cell fails or refuses. The copy may have advanced nevertheless.
pub async fn page(
    (source, target): (&Link, &Link),
    began: Epoch,
    status: Status,
    pace: &Pace,
) -> Result<Transferred, Failure> {
    is_copy(target, began, &status)?;
    let export = Call::Export { follower: target.follower(), position: status.position.clone() };
    import((source, target), began, status, source.call(&export).await?, pace).await
}

fn is_copy(target: &Link, began: Epoch, status: &Status) -> Result<(), Failure> {
    if status.presence == (Presence::Copy { began }) {
        return Ok(());
    }
    Err(Failure::Permanent(status.presence.to_string()).of(&target.cell))
}

/// Like [`page`], for a caller that has just exported the first page.
pub(crate) async fn import(
    (source, target): (&Link, &Link),
    began: Epoch,
    status: Status,
    first: Exported,
    pace: &Pace,
) -> Result<Transferred, Failure> {
    is_copy(target, began, &status)?;
    if first.page.is_none() {
        return Ok(Transferred { status, has_caught_up: true, is_busy: first.is_busy });
    }
    run::Run::new((source, target), began, status, pace).transfer(first).boxed().await
}
