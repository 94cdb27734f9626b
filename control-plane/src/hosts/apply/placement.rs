//! Applies the commands that place nodes on hosts.

use super::update_host;
use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::placement::PlacementCommand,
    keys, read,
    record::{
        hosts::{DesiredState, HostRecord, PlacedNode},
        placement::StoredAllocation,
    },
};
use bulkhead_hosting::protocol::NodeRef;
use bulkhead_model::HostName;

pub fn apply_placement_command(changes: &mut ChangeSet<'_>, command: PlacementCommand) -> ApplyResult {
    match command {
        PlacementCommand::AddNode { name, expected_host_version, node, allocation } => {
            changes.put_or_delete_meta(keys::allocation(&node.name()), allocation.map(StoredAllocation).as_ref());
            update_host(changes, &name, |record| {
                if record.version != expected_host_version {
                    return Err(format!("host {name} has changed since the node was planned"));
                }
                set_node_state(&name, record, node, Some(DesiredState::Run))
            })
        }
        PlacementCommand::SetNodeState { name, node, desired } => {
            let host = read::hosts::host(changes.view, &name)?;
            let placed_node = host.as_ref().and_then(|host| host.placed_node(&node.cell, node.node.node));
            if desired.is_none() && placed_node.is_some_and(|placed| placed.desired == DesiredState::Remove) {
                changes.delete(keys::META, keys::allocation(&node.name()));
            }
            update_host(changes, &name, |record| set_node_state(&name, record, node, desired))
        }
    }
}

pub fn set_node_state(
    name: &HostName,
    record: &mut HostRecord,
    node: NodeRef,
    desired: Option<DesiredState>,
) -> Result<(), String> {
    let cell = node.cell.clone();
    let is_of_same_cell = |other: &&NodeRef| other.cell == cell;
    let position = record.nodes.iter().position(|placed_node| placed_node.node_ref.name() == node.name());
    match (position.map(|index| (index, record.nodes[index].desired)), desired) {
        (Some((index, DesiredState::Remove)), None) => drop(record.nodes.remove(index)),
        (Some((_, DesiredState::Remove)), Some(DesiredState::Run | DesiredState::Stop)) => {
            return Err(format!("node {} is being removed from host {name}", node.name()));
        }
        (Some((index, _)), Some(desired)) => record.nodes[index].desired = desired,
        (None, Some(desired)) => {
            // A new node may join stopped nodes of its own cell, which it replaces.
            if let Some(other) = record.nodes_desired_to_run().find(is_of_same_cell) {
                return Err(format!("host {name} already has node {}", other.name()));
            }
            record.nodes.push(PlacedNode { node_ref: node, desired });
        }
        (Some(_) | None, None) => {}
    }

    if record.nodes_desired_to_run().filter(is_of_same_cell).count() > 1 {
        return Err(format!("host {name} already runs another node"));
    }
    Ok(())
}
