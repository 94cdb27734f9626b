//! Applies cell commands. A cell is recorded before it is provisioned, and published to routers when it becomes active.

pub mod lifecycle;
#[cfg(test)]
mod lifecycle_tests;
pub mod replacements;
#[cfg(test)]
mod replacements_tests;

use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::{CommandResult, Rejection},
    read,
    rules::cell,
};
use bulkhead_api::{CellNode, OperationState};
use bulkhead_model::{CellId, routing::RoutingChange};
use bulkhead_raft_store::StoreError;

/// Records the addresses of a cell's nodes. They cannot change afterwards, because a restarted provisioner must find
/// the same processes.
pub fn record_planned_nodes(changes: &mut ChangeSet<'_>, id: CellId, nodes: Vec<CellNode>) -> ApplyResult {
    let mut cell = changes.require_cell(&id)?;
    if cell.nodes == nodes {
        return Ok(CommandResult::Ok);
    }
    if !cell.nodes.is_empty() {
        return Err(Rejection::CellAddressesAlreadyAssigned(id).into());
    }

    cell.last_node_id = nodes.iter().map(|node| node.node).max().unwrap_or(cell.last_node_id);
    cell.nodes = nodes;
    changes.put_cell(&id, &cell)?;

    let node_list =
        cell.nodes.iter().map(|node| format!("node {id}-{} in {}", node.node, node.az)).collect::<Vec<_>>().join(", ");
    changes.update_operation(
        cell.last_operation_id,
        Some(format!("assigned addresses: {node_list}")),
        OperationState::Running,
    )?;
    Ok(CommandResult::Ok)
}

/// Publishes the S3 addresses of a cell's nodes to routers.
pub fn publish_to_routers(changes: &mut ChangeSet<'_>, id: CellId, nodes: Vec<CellNode>) -> Result<(), StoreError> {
    let nodes = cell::node_routes(&id, nodes, &read::restrictions(changes.view, None)?);
    changes.publish_routing_change(&RoutingChange::Cell { cell: id, nodes });
    Ok(())
}
