//! Applies the cell commands of version 1 of the directory's format. A cell is recorded before it is provisioned, and
//! published to routers when it becomes active.
//!
//! `stamp` and `change_state` apply stored commands of that version, so their behaviour must not change. The commands
//! that version 2 added are applied by [`lifecycle`].

pub mod lifecycle;
#[cfg(test)]
mod lifecycle_tests;
pub mod replacements;
#[cfg(test)]
mod replacements_tests;

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        read,
        record::Cell,
        rules::cell,
    },
    limits::CELLS_MAX,
};
use bulkhead_api::{CellNode, CellState, OperationState};
use bulkhead_model::{CellId, routing::RoutingChange};
use bulkhead_raft_store::StoreError;

/// Records a cell to be stamped. If a failed cell has the same name and blueprint, stamping is retried with the same
/// node addresses.
pub fn stamp(
    changes: &mut ChangeSet<'_>,
    id: CellId,
    blueprint: String,
    blueprint_hash: String,
    accounts_max: u64,
) -> ApplyResult {
    if let Some(mut cell) = read::cell(changes.view, &id)? {
        if cell.blueprint_hash != blueprint_hash {
            let blueprint = cell.blueprint;
            let blueprint_hash = cell.blueprint_hash;
            return Err(Rejection::CellExists { cell: id, blueprint, blueprint_hash }.into());
        }

        if cell::v1::is_valid_transition(&cell.state, &CellState::Provisioning) {
            cell.state = CellState::Provisioning;
            cell.state_entered_at = changes.command_time();
            changes.put_cell(&id, &cell)?;
        }

        return Ok(CommandResult::Ok);
    }

    if changes.meta.cell_count >= CELLS_MAX {
        return Err(Rejection::TooManyCells { cells: changes.meta.cell_count, max: CELLS_MAX }.into());
    }

    let cell = Cell::new(blueprint, blueprint_hash, CellState::Provisioning, accounts_max, changes.command_time());
    changes.put_cell(&id, &cell)?;
    changes.meta.cell_count += 1;
    Ok(CommandResult::Ok)
}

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

/// Changes the state of a cell. Idempotent.
pub fn change_state(changes: &mut ChangeSet<'_>, id: CellId, to: CellState) -> ApplyResult {
    let mut cell = changes.require_cell(&id)?;
    if cell.state == to {
        return Ok(CommandResult::Ok);
    }

    if !cell::v1::is_valid_transition(&cell.state, &to) {
        let from = cell::state_name(&cell.state).into();
        let to = cell::state_name(&to).into();
        return Err(Rejection::InvalidCellTransition { cell: id, from, to }.into());
    }

    cell.state = to;
    cell.state_entered_at = changes.command_time();
    changes.put_cell(&id, &cell)?;
    if cell.state == CellState::Active {
        publish_to_routers(changes, id, cell.nodes)?;
    }
    Ok(CommandResult::Ok)
}

/// Publishes the S3 addresses of a cell's nodes to routers.
pub fn publish_to_routers(changes: &mut ChangeSet<'_>, id: CellId, nodes: Vec<CellNode>) -> Result<(), StoreError> {
    let nodes = cell::node_routes(&id, nodes, &read::restrictions(changes.view, None)?);
    changes.publish_routing_change(&RoutingChange::Cell { cell: id, nodes });
    Ok(())
}
