//! Lists the processes that a rollout covers.

use super::rules;
use crate::{
    directory::record::Cell,
    provision::{
        ProvisionError,
        programs::{Group, Process, Programs},
    },
};
use bulkhead_model::CellId;
use std::collections::BTreeMap;

/// Lists the processes in a rollout. The caller fills in their readiness and leadership.
///
/// # Errors
/// When the provisioner cannot list them.
pub fn processes(
    programs: &dyn Programs,
    cells: &[(CellId, Cell)],
    build: &str,
) -> Result<Vec<Process>, ProvisionError> {
    let mut all = programs.processes(build)?;
    let cells: BTreeMap<_, _> = cells.iter().map(|(id, cell)| (id, cell)).collect();
    all.retain(|process| match &process.group {
        Group::Cell(id) => cells
            .get(id)
            .is_some_and(|cell| rules::takes_part(cell) && cell.nodes.iter().any(|node| node.node == process.node)),
        Group::Routers | Group::ControlPlane | Group::Workers => true,
    });
    Ok(all)
}
