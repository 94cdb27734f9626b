//! Observes the replacements of hosts, and describes hosts for operators.

use super::rules::replacement::{ObservedNode, ObservedReplacement};
use crate::{
    context::Context,
    directory::{
        read,
        record::hosts::{DesiredState, PlacedNode},
    },
    provision::hosts::{
        HostProvisioner,
        maintenance::{FleetState, MaintenanceDecision},
    },
};
use bulkhead_hosting::protocol::{Host, HostState, revoked_keys_digest};
use bulkhead_model::HostName;
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::BTreeSet;

const TWO_VOTERS_MESSAGE: &str = "the control plane has only two nodes and cannot tolerate a failure; run `bulkhead \
                                  host add-role HOST control-plane` for a host in the third AZ";

const REVOKED_MESSAGE: &str = "its token and certificate are revoked";
const LACKS_REVOCATIONS_MESSAGE: &str = "it still accepts a revoked host";

/// Returns the replacements whose new host has joined.
pub fn observe_replacements(
    cx: &Context,
    host_provisioner: &HostProvisioner,
    view: &dyn StateReader,
) -> Result<Vec<ObservedReplacement>, StoreError> {
    let mut replacements = Vec::new();
    for (old_name, new_name) in read::hosts::running_replacements(view)? {
        let Some(old) = read::hosts::host(view, &old_name)? else { continue };
        let Some(new) = read::hosts::host(view, &new_name)? else { continue };
        let old = host_provisioner.with_report(&(old_name, old));
        let nodes = old.record.nodes.iter().map(|placed| observe_node(view, placed)).collect::<Result<Vec<_>, _>>()?;

        replacements.push(ObservedReplacement {
            nodes,
            voters: cx.directory.raft_replica().status().members,
            is_old_silent: old.report.is_none() && host_provisioner.reports.has_waited_for_first_reports(),
            is_directory_on_hold: read::is_on_hold(view)?,
            new: host_provisioner.with_report(&(new_name, new)),
            old,
        });
    }

    Ok(replacements)
}

fn observe_node(view: &dyn StateReader, placed: &PlacedNode) -> Result<ObservedNode, StoreError> {
    let id = &placed.node_ref.cell;
    let cell = read::cell(view, id)?;
    let operation_id = cell.as_ref().and_then(|cell| cell.last_operation_id);
    let operation = operation_id.map(|operation_id| read::operation(view, operation_id)).transpose()?.flatten();
    let is_expelled = read::expelled_write_recovery(view, id, placed.node_ref.node.node)?.is_some();

    Ok(ObservedNode {
        placed: placed.clone(),
        cell,
        is_temporary: read::placement::cell_purpose(view, id)?.is_some_and(|purpose| purpose.is_temporary()),
        may_have_unsaved_writes: is_expelled && !read::nodes_with_unsaved_writes(view, id)?.is_empty(),
        progress: operation.and_then(|operation| Some(operation.steps.last()?.description.clone())),
    })
}

/// Describes the progress of the replacements that involve a host.
fn describe_replacements(replacements: &[ObservedReplacement], name: &HostName) -> Vec<String> {
    let mut descriptions = Vec::new();
    for replacement in replacements {
        if replacement.new.name == *name {
            descriptions.push(format!("taking over from host {}", replacement.old.name));
        } else if replacement.old.name == *name {
            descriptions.push(format!("being replaced by host {}", replacement.new.name));
            descriptions.extend(replacement.next_steps().iter().map(ToString::to_string));
        }
    }

    descriptions
}

/// All hosts as operators see them.
pub fn describe_hosts(
    cx: &Context,
    host_provisioner: &HostProvisioner,
    view: &dyn StateReader,
) -> Result<Vec<Host>, StoreError> {
    let all_hosts = host_provisioner.observed_hosts(view)?;
    let cells = read::cells(view)?;
    let fleet_state = FleetState::new(&all_hosts, &cells, cx.directory.raft_replica().status().members.len());
    let replacements = observe_replacements(cx, host_provisioner, view)?;
    let revoked_keys_digest = revoked_keys_digest(&read::hosts::revoked_keys(view)?);

    // A missing third node is shown once, on the first host of the control plane.
    let control_plane_hosts: Vec<_> =
        all_hosts.iter().filter(|host| host.record.is_voter_candidate()).map(|host| &host.name).collect();
    let has_two_voters = control_plane_hosts.len() == 2 && cx.directory.raft_replica().status().members.len() == 2;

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

        let is_revoked = read::hosts::is_revoked(view, &record.token_digest)?;
        let lacks_revocations = !is_revoked
            && revoked_keys_digest.is_some()
            && report.as_ref().is_some_and(|report| report.revoked_keys_digest != revoked_keys_digest);

        let mut blockers = describe_replacements(&replacements, &host.name);
        blockers.extend(is_revoked.then(|| REVOKED_MESSAGE.into()));
        blockers.extend(lacks_revocations.then(|| LACKS_REVOCATIONS_MESSAGE.into()));
        blockers.extend(wait_reason);
        blockers.extend(report.iter().flat_map(|report| report.errors.clone()));
        if has_two_voters && control_plane_hosts.first() == Some(&&host.name) {
            blockers.push(TWO_VOTERS_MESSAGE.into());
        }

        let replacement = replacements.iter().find(|replacement| replacement.old.name == host.name);
        let processes = report.iter().flat_map(|report| &report.processes);
        let builds: BTreeSet<_> = processes.filter_map(|process| Some(process.running.clone()?.build)).collect();
        Ok(Host {
            allocations: host_provisioner.allocations(view, host)?,
            name: host.name.clone(),
            roles: record.roles(),
            state: fleet_state.state(host),
            blockers,
            replaced_by: replacement.map(|replacement| replacement.new.name.clone()),
            is_revoked,
            lacks_revocations,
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
/// reporting, except during a replacement, whose progress depends on the cells.
pub fn hosts_with_problems(cx: &Context, host_provisioner: &HostProvisioner) -> Result<Vec<Host>, StoreError> {
    let revision = (
        host_provisioner.index()?.version,
        host_provisioner.reports.change_count(),
        host_provisioner.reports.reporting_count(),
    );
    let is_replacing = !read::hosts::running_replacements(&cx.directory.local_view())?.is_empty();
    if let Some((_, cached)) = host_provisioner
        .cached_hosts_with_problems
        .lock()
        .as_ref()
        .filter(|(cached_revision, _)| *cached_revision == revision && !is_replacing)
    {
        return Ok(cached.clone());
    }

    let mut all_hosts = describe_hosts(cx, host_provisioner, &cx.directory.local_view())?;
    all_hosts.retain(|host| host.state != HostState::Serving || !host.blockers.is_empty());
    *host_provisioner.cached_hosts_with_problems.lock() = Some((revision, all_hosts.clone()));
    Ok(all_hosts)
}
