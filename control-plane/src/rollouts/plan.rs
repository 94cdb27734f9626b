//! Lists the processes that a rollout covers, and plans its trial cells.

use crate::{
    directory::record::Cell,
    provision::{
        ProvisionError, Provisioner,
        restart_safety::is_in_service,
        rollout_provisioner::{Process, ProcessGroup, RolloutProvisioner, TrialCell},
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
        ProcessGroup::Cell(id) => cells
            .get(id)
            .is_some_and(|cell| is_in_service(cell) && cell.nodes.iter().any(|node| node.node == process.node_id)),
        ProcessGroup::Routers | ProcessGroup::ControlPlane | ProcessGroup::Workers => true,
    });

    Ok(fleet_processes)
}

/// Chooses the cell `id`, in which a build is certified before it reaches the cells that are like `template`.
///
/// # Errors
/// Fails if the template's blueprint or the hosts cannot be read.
pub fn plan_trial_cell(
    provisioner: &Provisioner,
    id: &CellId,
    (template_id, template): &(CellId, Cell),
) -> Result<TrialCell, ProvisionError> {
    match provisioner.host_provisioner() {
        Some(hosts) => hosts.plan_trial_cell(id, &provisioner.blueprint(template_id, template)?),
        None => Ok(TrialCell::FullSize),
    }
}
