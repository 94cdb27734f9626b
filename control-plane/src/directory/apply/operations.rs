//! Applies the command that updates an operation, which is the progress record of long-running work such as a purge.
//! The operations of a cell's lifecycle are updated by the cell commands instead.

use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::{CommandResult, Rejection},
    read,
    reason::Reason,
};
use bulkhead_api::OperationState;

/// Adds a progress message (a step) to an operation, or finishes the operation. A finished operation does not change.
pub fn record_step(
    changes: &mut ChangeSet<'_>,
    operation: u64,
    step: Option<Reason>,
    state: OperationState,
) -> ApplyResult {
    if read::operation(changes.view, operation)?.is_none() {
        return Err(Rejection::NoSuchOperation(operation).into());
    }
    changes.add_operation_step(operation, step, state)?;
    Ok(CommandResult::Ok)
}
