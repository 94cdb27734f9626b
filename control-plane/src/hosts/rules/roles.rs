//! Decides from the hosts' reports whether a role may be changed now. The rules that need only the hosts' records are
//! checked when the command is applied.

use crate::{
    directory::record::hosts::{HostRole, MaintenanceState},
    provision::hosts::{
        maintenance::is_process_ready,
        rules::{CONTROL_PLANE_NODE_COUNT, ObservedHost},
    },
};
use bulkhead_hosting::protocol::{CONTROL_PLANE_PROCESS, ROUTER_PROCESS};
use bulkhead_model::NodeId;

/// Returns why the host cannot be given the role now, or `None` if it can.
pub fn addition_rejection_reason(host: &ObservedHost, role: HostRole) -> Option<String> {
    let name = &host.name;
    if host.report.is_none() {
        return Some(format!(
            "host {name} is not reporting; start it, or check `systemctl status bulkhead-host` on it"
        ));
    }
    if let Some(reason) = agent_rejection_reason(host, role) {
        return Some(reason);
    }

    // A new control plane node has a new id, and cannot use the data of an earlier one.
    let is_new_node = role == HostRole::ControlPlane && host.record.control_plane_node_id.is_none();
    let may_have_old_node =
        host.up_to_date_report().is_none_or(|report| report.process(CONTROL_PLANE_PROCESS).is_some());
    (is_new_node && may_have_old_node).then(|| {
        format!(
            "host {name} may still have an earlier control plane node; run `bulkhead host remove-role {name} \
             control-plane`, which waits until that node is gone, and try again"
        )
    })
}

/// Returns why the role cannot be removed from the host now, or `None` if it can. The host itself may be down.
pub fn removal_rejection_reason(
    host: &ObservedHost,
    role: HostRole,
    all_hosts: &[ObservedHost],
    voters: &[NodeId],
) -> Option<String> {
    let name = &host.name;
    let others = || all_hosts.iter().filter(|other| other.name != *name);
    let is_serving = |other: &ObservedHost| {
        !other.record.maintenance_state.is_out_of_service() && is_process_ready(other, role.process())
    };

    let missing = match role {
        HostRole::ControlPlane => {
            let is_voter =
                |other: &ObservedHost| other.record.control_plane_node_id.is_some_and(|id| voters.contains(&id));
            let ready_voter_count = others().filter(|other| is_voter(other) && is_serving(other)).count();
            let is_needed = is_voter(host) && ready_voter_count + 1 < CONTROL_PLANE_NODE_COUNT;
            is_needed.then_some("two other voters of the control plane are")
        }
        HostRole::Router => {
            let has_other_router = others().any(|other| other.record.runs_router && is_serving(other));
            let is_needed = host.record.runs_router && is_process_ready(host, ROUTER_PROCESS) && !has_other_router;
            is_needed.then_some("another router is")
        }
        HostRole::Worker => None,
    };

    agent_rejection_reason(host, role).or(missing.map(|missing| {
        format!(
            "host {name} must keep the role until {missing} ready; see `bulkhead host list`, or give another host \
             the role with `bulkhead host add-role HOST {role}`"
        )
    }))
}

/// Returns why the host's agent could not carry out a change of the role.
fn agent_rejection_reason(host: &ObservedHost, role: HostRole) -> Option<String> {
    let name = &host.name;
    if host.record.is_standalone() {
        return Some(super::standalone::unsupported_change_reason(name));
    }

    // A drained host does not report its stopped control plane node, and would not delete that node's data.
    let is_drained =
        matches!(host.record.maintenance_state, MaintenanceState::DrainRequested | MaintenanceState::Drained { .. });
    (is_drained && role == HostRole::ControlPlane)
        .then(|| format!("host {name} is drained; run `bulkhead host resume {name}` first"))
}
