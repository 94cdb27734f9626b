//! Decides when a host may stop its processes for a restart or a drain, and when it is back in service. The permission
//! to do so is called a *permit*. Performs no I/O.
//!
//! A host gets a permit only while its peers in the other AZs are ready. A cell, the control plane and the routers
//! therefore lose at most one AZ, and a bad configuration does not spread beyond one host.

use super::rules::{CONTROL_PLANE_NODE_COUNT, ObservedHost};
use crate::directory::{
    record::{Cell, hosts::MaintenanceState},
    rules::cell,
};
use bulkhead_hosting::protocol::{CONTROL_PLANE_PROCESS, HostState, ROUTER_PROCESS};
use bulkhead_model::CellId;
use std::collections::{BTreeMap, BTreeSet};

/// The hosts and cells of a fleet, indexed so that the decision about one host does not scan all others.
#[derive(Debug)]
pub struct FleetState<'a> {
    /// The hosts that are out of service or run a router or the control plane.
    relevant_hosts: Vec<&'a ObservedHost>,
    /// The names of the processes that are ready.
    ready_processes: BTreeSet<&'a str>,
    cells: BTreeMap<&'a CellId, &'a Cell>,
    /// The number of voters in the control plane.
    voter_count: usize,
}

/// The decision about a host's maintenance state: keep it, wait for the described condition, or change it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MaintenanceDecision {
    NoChange,
    Wait(String),
    ChangeTo(MaintenanceState),
}

impl<'a> FleetState<'a> {
    pub fn new(hosts: &'a [ObservedHost], cells: &'a [(CellId, Cell)], voter_count: usize) -> Self {
        let is_relevant = |host: &&ObservedHost| {
            host.record.maintenance_state.is_out_of_service()
                || host.record.runs_router
                || host.record.control_plane_node_id.is_some()
        };
        let processes = hosts.iter().flat_map(|host| &host.report).flat_map(|report| &report.processes);
        Self {
            relevant_hosts: hosts.iter().filter(is_relevant).collect(),
            ready_processes: processes
                .filter(|process| process.is_ready)
                .map(|process| process.name.as_str())
                .collect(),
            cells: cells.iter().map(|(id, cell)| (id, cell)).collect(),
            voter_count,
        }
    }

    pub fn decide_maintenance(&self, host: &ObservedHost) -> MaintenanceDecision {
        let Some(report) = &host.report else { return MaintenanceDecision::NoChange };
        let change_or_wait =
            |reason: Option<String>, to| reason.map_or(MaintenanceDecision::ChangeTo(to), MaintenanceDecision::Wait);
        match &host.record.maintenance_state {
            MaintenanceState::None if !report.processes.iter().any(|process| process.is_outdated) => {
                MaintenanceDecision::NoChange
            }
            MaintenanceState::None => {
                change_or_wait(self.wait_reason_before_stop(host, true), MaintenanceState::Restarting)
            }
            MaintenanceState::DrainRequested => change_or_wait(
                self.wait_reason_before_stop(host, false),
                MaintenanceState::Drained { boot_id: report.boot_id.clone() },
            ),
            MaintenanceState::Drained { boot_id: boot_id_at_drain } if *boot_id_at_drain == report.boot_id => {
                MaintenanceDecision::NoChange
            }
            MaintenanceState::Drained { .. } => MaintenanceDecision::ChangeTo(MaintenanceState::Restarting),
            MaintenanceState::Restarting => {
                change_or_wait(self.wait_reason_after_restart(host), MaintenanceState::None)
            }
        }
    }

    /// Returns the host's state as it is displayed to operators.
    pub fn state(&self, host: &ObservedHost) -> HostState {
        match &host.record.maintenance_state {
            // A drained host is expected to go down, so it is not displayed as unreachable.
            MaintenanceState::Drained { .. } if host.report.is_none() || host.up_to_date_report().is_some() => {
                HostState::Drained
            }
            MaintenanceState::Drained { .. } => HostState::Stopping,
            _ if host.report.is_none() => HostState::Unreachable,
            MaintenanceState::Restarting => HostState::Starting,
            MaintenanceState::None if self.decide_maintenance(host) == MaintenanceDecision::NoChange => {
                HostState::Serving
            }
            MaintenanceState::None | MaintenanceState::DrainRequested => HostState::AwaitingPermission,
        }
    }

    /// Returns the processes that a host should run.
    fn expected_processes(&self, host: &ObservedHost) -> Vec<String> {
        // A router cannot become ready until a cell exists.
        let runs_router = host.record.runs_router && self.cells.values().any(|cell| cell::is_routed(&cell.state));
        let roles =
            [host.record.control_plane_node_id.map(|_| CONTROL_PLANE_PROCESS), runs_router.then_some(ROUTER_PROCESS)];
        roles
            .into_iter()
            .flatten()
            .map(str::to_owned)
            .chain(host.record.nodes_desired_to_run().map(|node| node.name()))
            .collect()
    }

    /// Describes the condition that a restarting host is still waiting for, if any.
    fn wait_reason_after_restart(&self, host: &ObservedHost) -> Option<String> {
        let Some(report) = host.up_to_date_report() else {
            return Some("the host to apply its new configuration".into());
        };
        // Also wait while the host reports an error, because a process may then still have its old configuration.
        let unready_process = self.expected_processes(host).into_iter().find(|name| !is_process_ready(host, name));
        unready_process
            .map(|name| format!("{name} to be ready"))
            .or_else(|| report.errors.first().map(|_| "the host's reported problem to be fixed".into()))
    }

    /// Describes the condition that must be met before a host can be stopped, if any. `one_host_at_a_time` is set for
    /// restarts, because they happen without an operator. For drains it is not set, so several hosts of one AZ may be
    /// stopped together.
    fn wait_reason_before_stop(&self, host: &ObservedHost, one_host_at_a_time: bool) -> Option<String> {
        let others = || self.relevant_hosts.iter().copied().filter(|other| other.name != host.name);
        if let Some(out_of_service) = others().find(|other| {
            other.record.maintenance_state.is_out_of_service()
                && (one_host_at_a_time || other.record.az != host.record.az)
        }) {
            return Some(format!("host {} to return to service", out_of_service.name));
        }

        if host.record.control_plane_node_id.is_some() {
            if let Some((id, _)) = self.cells.iter().find(|(_, cell)| cell::is_being_stamped(&cell.state)) {
                return Some(format!("cell {id} to be certified"));
            }
            let ready_peers = others().filter(|other| {
                other.record.control_plane_node_id.is_some() && is_process_ready(other, CONTROL_PLANE_PROCESS)
            });
            if self.voter_count > 1 && ready_peers.count() + 1 < CONTROL_PLANE_NODE_COUNT {
                return Some("the other nodes of the control plane to be ready".into());
            }
        }

        let mut routers = others().filter(|other| other.record.runs_router).peekable();
        let is_serving = |other: &ObservedHost| {
            !other.record.maintenance_state.is_out_of_service() && is_process_ready(other, ROUTER_PROCESS)
        };
        if is_process_ready(host, ROUTER_PROCESS) && routers.peek().is_some() && !routers.any(is_serving) {
            return Some("another router to be ready".into());
        }
        host.record.nodes_desired_to_run().find_map(|node| self.wait_reason_for_cell(host, &node.cell))
    }

    fn wait_reason_for_cell(&self, host: &ObservedHost, id: &CellId) -> Option<String> {
        let cell = self.cells.get(id)?;
        if cell::is_being_stamped(&cell.state) {
            return Some(format!("cell {id} to be certified"));
        }
        if cell.replacement.is_some() {
            return Some(format!("a node replacement in cell {id} to finish"));
        }

        let other_az_node_names =
            cell.nodes.iter().filter(|node| node.az != host.record.az).map(|node| format!("{id}-{}", node.node));
        other_az_node_names
            .into_iter()
            .find(|name| !self.ready_processes.contains(name.as_str()))
            .map(|name| format!("node {name} to be ready"))
    }
}

/// Whether a host reports that one of its processes is ready.
pub fn is_process_ready(host: &ObservedHost, process: &str) -> bool {
    host.report.as_ref().and_then(|report| report.process(process)).is_some_and(|process| process.is_ready)
}
