//! Limits the cores and memory of nodes that share a host. The limits come from each node's blueprint.
//!
//! The agent applies them to running processes, without privileges or control groups, so a node does not have to
//! restart when it gets or loses a neighbour.

use crate::{limits::LOW_MEMORY_PERCENT, machine};
use bulkhead_hosting::{
    error::{HostError, io_error_at},
    host_dir::sorted_dir_entries,
    process::ProcessManager,
    protocol::{HostDesiredState, NodeAction},
};
use bulkhead_model::Blueprint;
use rustix::{
    io::Errno,
    process::{Pid, Signal},
    thread::{CpuSet, sched_getaffinity, sched_setaffinity},
};
use std::{io, path::PathBuf};

#[derive(Debug, Clone, Copy, Default)]
struct Limits {
    cores: Option<usize>,
    memory_bytes: Option<u64>,
    is_being_certified: bool,
}

/// Applies the limits to the running nodes.
pub(super) fn enforce(process_manager: &ProcessManager, desired_state: &HostDesiredState) -> Result<(), HostError> {
    let mut names = Vec::new();
    let mut setups = Vec::new();
    for desired_node in &desired_state.nodes {
        if let NodeAction::Run(setup) = &desired_node.action {
            names.push(desired_node.node.name());
            setups.push(setup);
        }
    }

    let is_shared = setups.len() > 1;
    let limits = setups.iter().map(|setup| {
        let blueprint = is_shared.then(|| Blueprint::parse(&setup.blueprint).ok()).flatten();
        Limits {
            cores: blueprint.as_ref().and_then(|blueprint| blueprint.hardware.cores).map(|cores| cores as usize),
            memory_bytes: blueprint.as_ref().map(Blueprint::memory_bytes),
            is_being_certified: is_shared && setup.is_cell_being_certified,
        }
    });
    let limits: Vec<_> = limits.collect();

    let own_set = sched_getaffinity(None).map_err(io::Error::from).map_err(io_error_at("/proc/self".as_ref()))?;
    let host_cores: Vec<_> = (0..CpuSet::MAX_CPU).filter(|core| own_set.is_set(*core)).collect();
    for ((name, node_limits), cores) in names.iter().zip(&limits).zip(assign_cores(&host_cores, &limits)) {
        let Some(process) = process_manager.find(name)? else { continue };
        let Some(running) = process.inspect_running() else { continue };
        restrict_to_cores(running.instance.pid, &cores)?;

        // A node above its limit harms nobody while memory is available, and the limit is only an estimate.
        if node_limits.memory_bytes.is_some_and(|limit| running.memory_bytes > limit) && is_memory_low() {
            tracing::error!(name, running.memory_bytes, "killing a node that exceeds its memory limit");
            process.send_signal(Signal::KILL)?;
        }
    }

    Ok(())
}

fn is_memory_low() -> bool {
    machine::available_memory_bytes().is_some_and(|bytes| bytes < machine::memory_bytes() / 100 * LOW_MEMORY_PERCENT)
}

/// Returns the cores of each node. Nodes get different cores as far as the host has enough. A load test drives its cell
/// to saturation, so a node that is being certified gets at most half of the cores.
fn assign_cores(host_cores: &[usize], limits: &[Limits]) -> Vec<Vec<usize>> {
    let mut next_cores = host_cores.iter().copied().cycle();
    let assign = |limits: &Limits| {
        let count_max = if limits.is_being_certified { host_cores.len().div_ceil(2) } else { host_cores.len() };
        next_cores.by_ref().take(limits.cores.unwrap_or(count_max).min(count_max)).collect()
    };
    limits.iter().map(assign).collect()
}

fn restrict_to_cores(pid: u32, cores: &[usize]) -> Result<(), HostError> {
    let mut desired_set = CpuSet::new();
    cores.iter().for_each(|core| desired_set.set(*core));

    let threads_dir = PathBuf::from(format!("/proc/{pid}/task"));
    for dir in sorted_dir_entries(&threads_dir)? {
        let Some(thread) = dir.file_name().and_then(|id| Pid::from_raw(id.to_str()?.parse().ok()?)) else { continue };
        let result = match sched_getaffinity(Some(thread)) {
            Ok(current_set) if current_set == desired_set => Ok(()),
            Ok(_) | Err(_) => sched_setaffinity(Some(thread), &desired_set),
        };

        match result {
            // The thread may have exited since it was listed.
            Ok(()) | Err(Errno::SRCH) => {}
            Err(error) => return Err(io_error_at(&dir)(error.into())),
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn declaring(cores: usize) -> Limits {
        Limits { cores: Some(cores), ..Limits::default() }
    }

    #[test]
    fn nodes_get_different_cores_while_the_host_has_enough() {
        let assigned = assign_cores(&[0, 1, 2, 5], &[declaring(2), declaring(1), declaring(2)]);
        assert_eq!(assigned, [vec![0, 1], vec![2], vec![5, 0]]);
    }

    #[test]
    fn node_under_certification_leaves_half_of_the_cores_to_its_neighbours() {
        let being_certified = Limits { is_being_certified: true, ..declaring(4) };
        assert_eq!(assign_cores(&[0, 1, 2, 3], &[Limits::default(), being_certified]), [vec![0, 1, 2, 3], vec![0, 1]]);
    }
}
