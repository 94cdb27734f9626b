//! Checks that the date of a retention is in the future.

use super::{Caller, NodeContext, OpError, context::replayed};
use bulkhead_cell_index::version::Retention;

/// Accepts a date that is past by this node's clock if it is not by the cell's time, or if the request is a retry of one that was executed
/// before the date.
///
/// # Errors
/// [`OpError::InvalidArgument`].
pub(super) async fn check(cell: &NodeContext, caller: &Caller, retention: Option<Retention>) -> Result<(), OpError> {
    let Some(Retention { until, .. }) = retention else { return Ok(()) };
    if until > cell.env.clock.wall() {
        return Ok(());
    }
    let view = cell.view(caller).await?;
    if until > view.time()? || replayed(&view, caller)?.is_some() {
        return Ok(());
    }
    let why = "The retain until date must be in the future!";
    Err(OpError::InvalidArgument { name: "retention", value: until.0.to_string(), why })
}
