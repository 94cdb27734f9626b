//! Replacement of a node by a new one. Each step is recorded before the next begins, so that work resumes there after a
//! crash.

use crate::{
    cells::rules::replacement,
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        keys, read,
        record::{Cell, lost_node::LostNode},
        rules::cell,
    },
};
use bulkhead_api::{CellNode, NodeReplacement, OperationKind, OperationState, ReplaceStep};
use bulkhead_model::{CellId, NodeId};

/// Starts replacing `node` with a new node that has the next unused id.
pub fn start(changes: &mut ChangeSet<'_>, id: CellId, node: NodeId) -> ApplyResult {
    let cell = changes.require_cell(&id)?;
    if cell.is_standalone() {
        let reason = format!(
            "cell {id} is standalone, so its node cannot be replaced; move its accounts with `bulkhead cell replace \
             {id}`, or restore their backups on a new server"
        );
        return Err(Rejection::Conflict { reason }.into());
    }

    match &cell.replacement {
        Some(current) if current.old == node => return Ok(CommandResult::Ok),
        Some(NodeReplacement { old, new, .. }) => {
            return Err(Rejection::ReplacementInProgress { cell: id, old: *old, new: *new }.into());
        }
        None => {}
    }

    if !cell::is_routed(&cell.state) {
        return Err(Rejection::CellNotActive { cell: id, state: cell::state_name(&cell.state).into() }.into());
    }
    if !cell.nodes.iter().any(|member| member.node == node) {
        return Err(Rejection::NoSuchNode { cell: id, node }.into());
    }
    record_new_replacement(changes, id, cell, node)
}

/// Records that the data of `node` is lost, and replaces the node. Any replacement of another node is abandoned, since
/// it may be waiting for the lost node.
pub fn start_for_lost_node(changes: &mut ChangeSet<'_>, id: CellId, node: NodeId) -> ApplyResult {
    let cell = changes.require_cell(&id)?;
    let lost = LostNode { cell_created: cell.created, node };
    let outcome = match &cell.replacement {
        Some(other) if other.old != node && cell.nodes.iter().any(|member| member.node == node) => {
            let reason = format!("node {id}-{node} is lost and must be replaced first");
            changes.update_operation(cell.last_operation_id, None, OperationState::Failed { reason })?;
            record_new_replacement(changes, id.clone(), cell, node)?
        }
        Some(_) | None => start(changes, id.clone(), node)?,
    };

    changes.put(keys::META, keys::lost_node(&id), &lost);
    Ok(outcome)
}

/// Abandons the new node of a replacement because it is dead, and starts again with the next node id. If the dead node
/// is already a member of the cell, it becomes the node to replace.
pub fn restart(changes: &mut ChangeSet<'_>, id: CellId, node: NodeId) -> ApplyResult {
    let cell = changes.require_cell(&id)?;
    let Some(abandoned) = cell.replacement.as_ref().filter(|replacement| replacement.new == node) else {
        return Err(Rejection::WrongReplacementStep { cell: id, node }.into());
    };
    let old = match abandoned.step {
        ReplaceStep::Joining | ReplaceStep::TakingOver => abandoned.old,
        ReplaceStep::Repairing => node,
    };

    let reason = format!("node {id}-{node} was abandoned");
    changes.update_operation(cell.last_operation_id, None, OperationState::Failed { reason })?;
    record_new_replacement(changes, id, cell, old)
}

fn record_new_replacement(changes: &mut ChangeSet<'_>, id: CellId, mut cell: Cell, node: NodeId) -> ApplyResult {
    cell.last_node_id = NodeId(cell.last_node_id.0 + 1);
    let new = cell.last_node_id;
    let step = ReplaceStep::Joining;
    let now = changes.command_time();
    cell.replacement = Some(NodeReplacement { old: node, new, planned_node: None, step, step_entered_at: now });

    // Track the replacement in an operation record. A command that does not record who sent it was logged under version
    // 1 of the directory's format, which has no operation records.
    if changes.has_caller() {
        let description = format!("replacing node {id}-{node} with node {id}-{new}");
        cell.last_operation_id =
            Some(changes.start_operation(OperationKind::ReplaceNode, id.to_string(), &description)?);
    }

    changes.put_cell(&id, &cell)?;
    Ok(CommandResult::Ok)
}

/// Records the new node's addresses. They cannot change afterwards, because a restarted provisioner must find the same
/// process.
pub fn record_planned_node(changes: &mut ChangeSet<'_>, id: CellId, planned: CellNode) -> ApplyResult {
    let node = planned.node;
    update_replacement(changes, id, node, |_, cell, mut replacement| {
        if replacement.planned_node.as_ref().is_some_and(|existing| *existing != planned) {
            return false;
        }
        replacement.planned_node = Some(planned);
        cell.replacement = Some(replacement);
        true
    })
}

/// Moves a replacement to its next step. Once the new node is a member, it takes the old node's place in the cell's
/// list of nodes, and routers are notified.
pub fn advance(changes: &mut ChangeSet<'_>, id: CellId, node: NodeId, to: ReplaceStep) -> ApplyResult {
    let mut nodes_to_publish = None;
    update_replacement(changes, id.clone(), node, |changes, cell, mut replacement| {
        let Some(planned) = replacement.planned_node.clone() else { return false };
        if replacement.step == to {
            return true;
        }
        if !replacement::is_valid_transition(replacement.step, to) {
            return false;
        }

        if to == ReplaceStep::Repairing {
            let slot = cell.nodes.iter_mut().filter(|member| member.node == replacement.old);
            slot.for_each(|slot| *slot = planned.clone());
            nodes_to_publish = Some(cell.nodes.clone());
        }

        replacement.step = to;
        replacement.step_entered_at = changes.command_time();
        cell.replacement = Some(replacement);
        true
    })?;

    if let Some(nodes) = nodes_to_publish {
        super::publish_to_routers(changes, id, nodes)?;
    }
    Ok(CommandResult::Ok)
}

/// Finishes a replacement. Idempotent.
pub fn finish(changes: &mut ChangeSet<'_>, id: CellId, node: NodeId) -> ApplyResult {
    let existing = read::cell(changes.view, &id)?;
    if existing.is_some_and(|cell| cell.replacement.is_none() && cell.nodes.iter().any(|member| member.node == node)) {
        return Ok(CommandResult::Ok);
    }
    update_replacement(changes, id, node, |_, cell, replacement| {
        cell.replacement = None;
        replacement.step == ReplaceStep::Repairing
    })
}

/// Updates the replacement whose new node is `node`. `update` returns false to reject the command.
fn update_replacement(
    changes: &mut ChangeSet<'_>,
    id: CellId,
    node: NodeId,
    update: impl FnOnce(&mut ChangeSet<'_>, &mut Cell, NodeReplacement) -> bool,
) -> ApplyResult {
    let mut cell = changes.require_cell(&id)?;
    let current = cell.replacement.clone().filter(|replacement| replacement.new == node);
    let is_accepted = current.is_some_and(|replacement| update(changes, &mut cell, replacement));
    if !is_accepted {
        return Err(Rejection::WrongReplacementStep { cell: id, node }.into());
    }

    let (description, state) = match cell.replacement.as_ref().map(|replacement| replacement.step) {
        Some(ReplaceStep::Joining) => {
            (format!("node {id}-{node} is starting and catching up"), OperationState::Running)
        }
        Some(ReplaceStep::TakingOver) => {
            (format!("node {id}-{node} has caught up and is taking over"), OperationState::Running)
        }
        Some(ReplaceStep::Repairing) => {
            (format!("node {id}-{node} has taken over; copying chunks to it"), OperationState::Running)
        }
        None => ("replacement finished".to_owned(), OperationState::Succeeded),
    };

    changes.update_operation(cell.last_operation_id, Some(description), state)?;
    changes.put_cell(&id, &cell)?;
    Ok(CommandResult::Ok)
}
