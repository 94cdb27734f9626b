//! Operations that are not tied to a change of a cell's state, such as purges.

use crate::directory::{
    change_set::ChangeSet,
    command::{Done, Outcome, Refusal},
    read,
};
use bulkhead_model::api::control_plane::{OperationKind, OperationState};
use bulkhead_replica::StoreError;

/// Starts an operation.
pub fn begin(set: &mut ChangeSet<'_>, kind: OperationKind, target: String) -> Result<Outcome, StoreError> {
    let operation = set.begin_operation(kind, target, "begun")?;
    Ok(Ok(Done::Operation { operation }))
}

/// Adds a step, or ends the operation. An operation that has ended does not change.
pub fn note(
    set: &mut ChangeSet<'_>,
    operation: u64,
    step: Option<String>,
    state: OperationState,
) -> Result<Outcome, StoreError> {
    if read::operation(set.view, operation)?.is_none() {
        return Ok(Err(Refusal::NoSuchOperation(operation)));
    }
    set.note_operation(Some(operation), step, state)?;
    Ok(Ok(Done::Ok))
}
