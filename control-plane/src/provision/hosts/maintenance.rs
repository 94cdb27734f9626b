//! Decides when a host may stop its processes for a restart or a drain, and when it is back in service. The permission
//! to do so is called a *permit*. Performs no I/O.
//!
//! A host gets a permit only while its peers in the other AZs are ready. A cell, the control plane and the routers
//! therefore lose at most one AZ, and a bad configuration does not spread beyond one host.

use super::{rollouts::host_processes, rules::ObservedHost};
use crate::{
    directory::{
        record::{Cell, hosts::MaintenanceState},
        rules::cell,
    },
    provision::{
        restart_safety::{StopBlocker, blocking_work, find_stop_blocker, is_in_service},
        rollout_provisioner::{Process, ProcessGroup},
    },
};
use bulkhead_hosting::protocol::{CONTROL_PLANE_PROCESS, HostState, ROUTER_PROCESS};
use bulkhead_model::CellId;
use std::collections::BTreeMap;

pub type ProcessesByGroup = BTreeMap<ProcessGroup, Vec<Process>>;

/// The hosts and cells of a fleet, indexed so that the decision about one host does not scan all others.
#[derive(Debug)]
pub struct FleetState<'a> {
    out_of_service_hosts: Vec<&'a ObservedHost>,
    groups: ProcessesByGroup,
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
        let mut groups = ProcessesByGroup::new();
        for process in hosts.iter().flat_map(reported_processes) {
            groups.entry(process.group.clone()).or_default().push(process);
        }

        Self {
            out_of_service_hosts: hosts
                .iter()
                .filter(|host| host.record.maintenance_state.is_out_of_service())
                .collect(),
            groups,
            cells: cells.iter().map(|(id, cell)| (id, cell)).collect(),
            voter_count,
        }
    }

    pub fn decide_maintenance(&self, host: &ObservedHost) -> MaintenanceDecision {
        // A standalone server restarts itself.
        let Some(report) = host.report.as_ref().filter(|_| !host.record.is_standalone()) else {
            return MaintenanceDecision::NoChange;
        };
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

    /// Returns the groups to which the host's processes belong, as the hosts have reported them.
    pub fn groups_of(&self, host: &ObservedHost) -> ProcessesByGroup {
        let groups = reported_processes(host).filter_map(|process| self.groups.get_key_value(&process.group));
        groups.map(|(group, processes)| (group.clone(), processes.clone())).collect()
    }

    /// Returns what prevents the host's processes from stopping, given the state of their `groups`. They all stop
    /// together, but each belongs to a different group, so they can be checked separately.
    pub fn stop_blocker(&self, host: &ObservedHost, groups: &ProcessesByGroup) -> Option<StopBlocker> {
        reported_processes(host).find_map(|process| {
            let group = groups.get(&process.group).map(Vec::as_slice).unwrap_or_default();
            let cell = if let ProcessGroup::Cell(id) = &process.group { self.cells.get(id).copied() } else { None };
            find_stop_blocker(&process, group, cell, self.voter_count)
        })
    }

    /// Returns the processes that must be ready for a host to be in service.
    fn expected_processes(&self, host: &ObservedHost) -> Vec<String> {
        // A router cannot become ready until a cell exists.
        let runs_router = host.record.runs_router && self.cells.values().any(|cell| cell::is_routed(&cell.state));
        let roles =
            [host.record.control_plane_node_id.map(|_| CONTROL_PLANE_PROCESS), runs_router.then_some(ROUTER_PROCESS)];
        let nodes = host
            .record
            .nodes_desired_to_run()
            .filter(|node| self.cells.get(&node.cell).is_some_and(|cell| is_in_service(cell)));
        roles.into_iter().flatten().map(str::to_owned).chain(nodes.map(|node| node.name())).collect()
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
        let mut others = self.out_of_service_hosts.iter().filter(|other| other.name != host.name);
        if let Some(other) = others.find(|other| one_host_at_a_time || other.record.az != host.record.az) {
            return Some(format!("host {} to return to service", other.name));
        }

        // The control plane runs the load test of every certification.
        if host.record.control_plane_node_id.is_some()
            && let Some((id, cell)) = self.cells.iter().find(|(_, cell)| cell::is_being_stamped(&cell.state))
        {
            return blocking_work(id, cell);
        }

        let work =
            host.record.nodes_desired_to_run().find_map(|node| blocking_work(&node.cell, self.cells.get(&node.cell)?));
        work.or_else(|| self.stop_blocker(host, &self.groups).map(|blocker| blocker.to_string()))
    }
}

/// Returns a host's processes according to its report. A report does not show missing data, so the controller queries
/// the nodes before it grants a permit.
fn reported_processes(host: &ObservedHost) -> impl Iterator<Item = Process> {
    host_processes(&host.name, &host.record, false).into_iter().map(move |(local_name, process)| Process {
        is_ready: is_process_ready(host, &local_name),
        is_expected_down: host.record.maintenance_state.is_out_of_service(),
        has_all_chunk_replicas: true,
        ..process
    })
}

/// Whether a host reports that one of its processes is ready.
pub fn is_process_ready(host: &ObservedHost, process: &str) -> bool {
    host.report.as_ref().and_then(|report| report.process(process)).is_some_and(|process| process.is_ready)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::record::hosts::{DesiredState, PlacedNode},
        hosts::apply::tests::{node, serving_hosts},
    };
    use bulkhead_api::CellState;

    #[test]
    fn failed_cell_on_the_same_hosts_delays_neither_restart_nor_return_to_service() {
        let (mut hosts, cell) = serving_hosts();
        for (host, n) in hosts.iter_mut().zip(1..) {
            host.record.nodes.push(PlacedNode { node_ref: node("c2", n), desired: DesiredState::Run });
        }
        let decide = |hosts: &[ObservedHost], state: CellState| {
            let cells = [("c1", cell.clone()), ("c2", Cell { state, ..cell.clone() })];
            let cells = cells.map(|(id, cell)| (id.parse::<CellId>().expect("a valid name"), cell));
            FleetState::new(hosts, &cells, 1).decide_maintenance(&hosts[0])
        };
        let failed = || CellState::Failed { reason: "too slow".into() };

        assert_eq!(decide(&hosts, CellState::Active), MaintenanceDecision::Wait("node c2-2 to be ready".into()));
        assert_eq!(decide(&hosts, failed()), MaintenanceDecision::ChangeTo(MaintenanceState::Restarting));

        hosts[0].record.maintenance_state = MaintenanceState::Restarting;
        assert_eq!(decide(&hosts, failed()), MaintenanceDecision::ChangeTo(MaintenanceState::None));
    }
}
