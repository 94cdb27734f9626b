//! Operations that are not tied to a change of a cell's state, such as purges.

use crate::directory::{
    change_set::{ChangeSet, Decision},
    command::{Done, Refusal},
    read,
};
use bulkhead_api::{OperationKind, OperationState};

/// Starts an operation.
pub fn begin(set: &mut ChangeSet<'_>, kind: OperationKind, target: String) -> Decision {
    let operation = set.begin_operation(kind, target, "begun")?;
    Ok(Done::Operation { operation })
}

/// Adds a step, or ends the operation. An operation that has ended does not change.
pub fn note(set: &mut ChangeSet<'_>, operation: u64, step: Option<String>, state: OperationState) -> Decision {
    if read::operation(set.view, operation)?.is_none() {
        return Err(Refusal::NoSuchOperation(operation).into());
    }
    set.note_operation(Some(operation), step, state)?;
    Ok(Done::Ok)
}
