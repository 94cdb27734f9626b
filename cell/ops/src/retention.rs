//! Checks that a retain-until date is in the future.

use super::{Caller, NodeContext, OpError, context::recorded_outcome};
use bulkhead_cell_index::version::Retention;

/// Checks that the retain-until date is in the future. A date that has passed by this node's expiry time is still
/// accepted if it is later than the time of the last command that the index applied, or if the request is a retry of
/// one that was already executed. An import may set any date.
///
/// # Errors
/// Fails with [`OpError::InvalidArgument`] if the date is in the past.
pub(super) async fn check_date_in_future(
    node: &NodeContext,
    caller: &Caller,
    retention: Option<Retention>,
) -> Result<(), OpError> {
    let Some(Retention { until, .. }) = retention else { return Ok(()) };
    if until > node.env.clock.expiry_time() || caller.import_key().is_some() {
        return Ok(());
    }

    let view = node.linearizable_view(caller).await?;
    if until > view.last_command_time()? || recorded_outcome(&view, caller)?.is_some() {
        return Ok(());
    }

    let reason = "The retain until date must be in the future!";
    Err(OpError::InvalidArgument { name: "retention", value: until.0.to_string(), reason })
}
