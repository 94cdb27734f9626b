//! Replacement of a node by a new one. Each step is recorded before the next begins, so that work resumes there after a crash.

use crate::{
    cells::rules::replacement,
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        keys, read,
        record::{Cell, lost_node::LostNode},
        rules::cell,
    },
};
use bulkhead_api::{CellNode, OperationKind, OperationState, ReplaceStep, Replacement};
use bulkhead_model::{CellId, NodeId};

/// Starts replacing `node` by one with the next id.
pub fn begin(set: &mut ChangeSet<'_>, id: CellId, node: NodeId) -> Decision {
    let cell = set.require_cell(&id)?;
    match &cell.replacement {
        Some(under_way) if under_way.old == node => return Ok(Done::Ok),
        Some(Replacement { old, new, .. }) => {
            return Err(Refusal::ReplacementUnderWay { cell: id, old: *old, new: *new }.into());
        }
        None => {}
    }
    if !cell::is_routed(&cell.state) {
        return Err(Refusal::CellNotActive { cell: id, state: cell::name(&cell.state).into() }.into());
    }
    if !cell.nodes.iter().any(|known| known.node == node) {
        return Err(Refusal::NoSuchNode { cell: id, node }.into());
    }
    start(set, id, cell, node)
}

/// Records that the data of `node` is gone, and replaces the node. The replacement of another node is given up, since it may be waiting for this one.
pub fn begin_lost(set: &mut ChangeSet<'_>, id: CellId, node: NodeId) -> Decision {
    let cell = set.require_cell(&id)?;
    let lost = LostNode { cell_created: cell.created, node };
    let done = match &cell.replacement {
        Some(other) if other.old != node && cell.nodes.iter().any(|known| known.node == node) => {
            let why = format!("node {id}-{node} is lost and must be replaced first");
            set.note_operation(cell.operation, None, OperationState::Failed { why })?;
            start(set, id.clone(), cell, node)?
        }
        Some(_) | None => begin(set, id.clone(), node)?,
    };
    set.put(keys::META, keys::lost_node(&id), &lost);
    Ok(done)
}

/// Gives up the new node of a replacement because it is dead, and starts again with the next id. If the dead node is a member already, it is the one
/// that is replaced.
pub fn restart(set: &mut ChangeSet<'_>, id: CellId, node: NodeId) -> Decision {
    let cell = set.require_cell(&id)?;
    let Some(given_up) = cell.replacement.as_ref().filter(|replacement| replacement.new == node) else {
        return Err(Refusal::NoSuchReplacement { cell: id, node }.into());
    };
    let old = match given_up.step {
        ReplaceStep::Joining | ReplaceStep::Swapping => given_up.old,
        ReplaceStep::Repairing => node,
    };
    let why = format!("node {id}-{node} was abandoned");
    set.note_operation(cell.operation, None, OperationState::Failed { why })?;
    start(set, id, cell, old)
}

fn start(set: &mut ChangeSet<'_>, id: CellId, mut cell: Cell, node: NodeId) -> Decision {
    cell.last_node = NodeId(cell.last_node.0 + 1);
    let new = cell.last_node;
    let step = ReplaceStep::Joining;
    let since = set.time();
    cell.replacement = Some(Replacement { old: node, new, planned: None, step, since });
    // Version 1 has no operations.
    if set.names_somebody() {
        let what = format!("replacing node {id}-{node} with node {id}-{new}");
        cell.operation = Some(set.begin_operation(OperationKind::ReplaceNode, id.to_string(), &what)?);
    }
    set.put_cell(&id, &cell)?;
    Ok(Done::Ok)
}

/// Records the new node's addresses, once: a restarted provisioner must find the same process.
pub fn plan(set: &mut ChangeSet<'_>, id: CellId, planned: CellNode) -> Decision {
    let node = planned.node;
    with(set, id, node, |_, cell, mut replacement| {
        if replacement.planned.as_ref().is_some_and(|known| *known != planned) {
            return false;
        }
        replacement.planned = Some(planned);
        cell.replacement = Some(replacement);
        true
    })
}

/// Moves a replacement to its next step. Once the new node is a member, it takes the old one's place in the cell's list of nodes, and routers are told.
pub fn advance(set: &mut ChangeSet<'_>, id: CellId, node: NodeId, to: ReplaceStep) -> Decision {
    let mut published = None;
    with(set, id.clone(), node, |set, cell, mut replacement| {
        let Some(planned) = replacement.planned.clone() else { return false };
        if replacement.step == to {
            return true;
        }
        if !replacement::may_become(replacement.step, to) {
            return false;
        }
        if to == ReplaceStep::Repairing {
            let place = cell.nodes.iter_mut().filter(|known| known.node == replacement.old);
            place.for_each(|place| *place = planned.clone());
            published = Some(cell.nodes.clone());
        }
        replacement.step = to;
        replacement.since = set.time();
        cell.replacement = Some(replacement);
        true
    })?;

    if let Some(nodes) = published {
        super::publish(set, id, nodes)?;
    }
    Ok(Done::Ok)
}

/// Ends a replacement. May be repeated.
pub fn finish(set: &mut ChangeSet<'_>, id: CellId, node: NodeId) -> Decision {
    let known = read::cell(set.view, &id)?;
    if known.is_some_and(|cell| cell.replacement.is_none() && cell.nodes.iter().any(|known| known.node == node)) {
        return Ok(Done::Ok);
    }
    with(set, id, node, |_, cell, replacement| {
        cell.replacement = None;
        replacement.step == ReplaceStep::Repairing
    })
}

/// Changes the replacement by `node`. `change` returns false to refuse.
fn with(
    set: &mut ChangeSet<'_>,
    id: CellId,
    node: NodeId,
    change: impl FnOnce(&mut ChangeSet<'_>, &mut Cell, Replacement) -> bool,
) -> Decision {
    let mut cell = set.require_cell(&id)?;
    let under_way = cell.replacement.clone().filter(|replacement| replacement.new == node);
    let changed = under_way.is_some_and(|replacement| change(set, &mut cell, replacement));
    if !changed {
        return Err(Refusal::NoSuchReplacement { cell: id, node }.into());
    }
    let (what, state) = match cell.replacement.as_ref().map(|replacement| replacement.step) {
        Some(ReplaceStep::Joining) => {
            (format!("node {id}-{node} is starting and catching up"), OperationState::Running)
        }
        Some(ReplaceStep::Swapping) => {
            (format!("node {id}-{node} has caught up and is taking over"), OperationState::Running)
        }
        Some(ReplaceStep::Repairing) => {
            (format!("node {id}-{node} has taken over; copying chunks to it"), OperationState::Running)
        }
        None => ("replacement finished".to_owned(), OperationState::Succeeded),
    };
    set.note_operation(cell.operation, Some(what), state)?;
    set.put_cell(&id, &cell)?;
    Ok(Done::Ok)
}
