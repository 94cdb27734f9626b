//! Lists the processes that a rollout covers.

use super::rules;
use crate::{
    directory::record::Cell,
    provision::{
        ProvisionError,
        rollout_provisioner::{Process, ProcessGroup, RolloutProvisioner},
    },
};
use bulkhead_model::CellId;
use std::collections::BTreeMap;

/// Lists the processes that take part in a rollout. The caller fills in whether each is ready and whether it is a Raft
/// leader.
///
/// # Errors
/// Fails if the provisioner cannot list them.
pub fn list_processes(
    provisioner: &dyn RolloutProvisioner,
    cells: &[(CellId, Cell)],
    build: &str,
) -> Result<Vec<Process>, ProvisionError> {
    let mut fleet_processes = provisioner.processes(build)?;
    let cells: BTreeMap<_, _> = cells.iter().map(|(id, cell)| (id, cell)).collect();
    fleet_processes.retain(|process| match &process.group {
        ProcessGroup::Cell(id) => cells.get(id).is_some_and(|cell| {
            rules::takes_part_in_rollouts(cell) && cell.nodes.iter().any(|node| node.node == process.node_id)
        }),
        ProcessGroup::Routers | ProcessGroup::ControlPlane | ProcessGroup::Workers => true,
    });

    Ok(fleet_processes)
}
