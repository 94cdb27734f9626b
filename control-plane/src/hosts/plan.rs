//! Describes hosts for operators.

use crate::{
    context::Context,
    directory::{read, record::hosts::DesiredState},
    provision::hosts::{
        HostProvisioner,
        maintenance::{FleetState, MaintenanceDecision},
    },
};
use bulkhead_hosting::protocol::{Host, HostState};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::BTreeSet;

/// All hosts as operators see them.
pub fn describe_hosts(
    cx: &Context,
    host_provisioner: &HostProvisioner,
    view: &dyn StateReader,
) -> Result<Vec<Host>, StoreError> {
    let all_hosts = host_provisioner.observed_hosts(view)?;
    let cells = read::cells(view)?;
    let fleet_state = FleetState::new(&all_hosts, &cells, cx.directory.raft_replica().status().members.len());
    let descriptions = all_hosts.iter().map(|host| {
        let record = host.record.clone();
        let report = host.report.clone();
        let wait_reason = match fleet_state.decide_maintenance(host) {
            MaintenanceDecision::Wait(condition) => Some(format!("waiting for {condition}")),
            MaintenanceDecision::ChangeTo(_) => {
                let needed_hosts = host_provisioner.hosts_with_needed_data.lock();
                let entry = needed_hosts.iter().find(|(name, _)| *name == host.name);
                entry.map(|(_, cell)| format!("waiting for the other AZs of cell {cell} to repair their missing data"))
            }
            MaintenanceDecision::NoChange => None,
        };

        let processes = report.iter().flat_map(|report| &report.processes);
        let builds: BTreeSet<_> = processes.filter_map(|process| Some(process.running.clone()?.build)).collect();
        Ok(Host {
            allocations: host_provisioner.allocations(view, host)?,
            name: host.name.clone(),
            roles: record.roles(),
            state: fleet_state.state(host),
            blockers: wait_reason.into_iter().chain(report.iter().flat_map(|report| report.errors.clone())).collect(),
            nodes: record
                .nodes
                .into_iter()
                .filter(|placed_node| placed_node.desired != DesiredState::Remove)
                .map(|placed_node| placed_node.node_ref)
                .collect(),
            az: record.az,
            address: record.address,
            build: if builds.is_empty() { record.build } else { Vec::from_iter(builds).join(", ") },
            hardware: record.machine,
            report,
        })
    });

    descriptions.collect()
}

/// Returns the hosts that are not serving or that report a problem. The result is cached until a host changes or stops
/// reporting.
pub fn hosts_with_problems(cx: &Context, host_provisioner: &HostProvisioner) -> Result<Vec<Host>, StoreError> {
    let revision = (
        host_provisioner.index()?.version,
        host_provisioner.reports.change_count(),
        host_provisioner.reports.reporting_count(),
    );
    if let Some((_, cached)) = host_provisioner
        .cached_hosts_with_problems
        .lock()
        .as_ref()
        .filter(|(cached_revision, _)| *cached_revision == revision)
    {
        return Ok(cached.clone());
    }

    let mut all_hosts = describe_hosts(cx, host_provisioner, &cx.directory.local_view())?;
    all_hosts.retain(|host| host.state != HostState::Serving || !host.blockers.is_empty());
    *host_provisioner.cached_hosts_with_problems.lock() = Some((revision, all_hosts.clone()));
    Ok(all_hosts)
}
