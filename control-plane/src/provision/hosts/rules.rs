//! Decides whether a host can join or leave the fleet. Performs no I/O.

use crate::directory::record::hosts::HostRecord;
use bulkhead_hosting::protocol::HostReport;
use bulkhead_model::{Az, HostName};

pub use bulkhead_api::hosts::{
    CONTROL_PLANE_NODE_COUNT, GROWTH_ADVICE, HOST_REMOVED_MESSAGE, standalone_data_reason, standalone_rollout_reason,
};

pub const INVITATION_USED_MESSAGE: &str =
    "this token has already been used; create one for each machine with `bulkhead host invite`";

/// A host with its last report, which is `None` while the host is not reporting.
#[derive(Debug, Clone)]
pub struct ObservedHost {
    pub name: HostName,
    pub record: HostRecord,
    pub report: Option<HostReport>,
}

impl ObservedHost {
    /// Returns the host's report, but only if the host had applied its latest desired state when it sent the report.
    pub fn up_to_date_report(&self) -> Option<&HostReport> {
        self.report.as_ref().filter(|report| report.desired_state_version == self.record.version)
    }
}

/// Returns why no further host in this AZ may run the control plane, or `None` if one may.
pub fn control_plane_rejection_reason(hosts: &[(HostName, HostRecord)], az: &Az) -> Option<String> {
    let control_plane_hosts: Vec<_> = hosts.iter().filter(|(_, record)| record.is_voter_candidate()).collect();
    let (name, _) = control_plane_hosts
        .iter()
        .find(|(_, record)| record.az == *az)
        .or(control_plane_hosts.get(CONTROL_PLANE_NODE_COUNT - 1))?;

    Some(format!(
        "host {name} already runs a control plane node, and the limit is one in each of three AZs; choose another AZ, \
         run `bulkhead host replace {name}`, or first run `bulkhead host remove-role {name} control-plane`"
    ))
}

/// Returns why a machine cannot become a host, or `None` if it can.
pub fn join_rejection_reason(hosts: &[(HostName, HostRecord)], name: &HostName, new: &HostRecord) -> Option<String> {
    let conflict_with = |(existing_name, record): &(HostName, HostRecord)| {
        let replace_command = format!("the command that `bulkhead host replace {existing_name}` prints");
        if record.token_digest == new.token_digest {
            Some(format!("this machine has already joined as host {existing_name}"))
        } else if record.address == new.address {
            Some(format!(
                "host {existing_name} already has the address {}. If this machine replaces it, join with \
                 {replace_command}",
                new.address
            ))
        } else if record.has_machine_id_of(new) {
            Some(format!(
                "this machine has the same /etc/machine-id as host {existing_name}. If it is the same machine, \
                 join with {replace_command}. If it is a clone, run: sudo rm /etc/machine-id && sudo \
                 systemd-machine-id-setup"
            ))
        } else if existing_name == name {
            Some(format!(
                "host {name} already exists at {}; choose another --name, or join with {replace_command}",
                record.address
            ))
        } else {
            let is_taken =
                new.control_plane_node_id.is_some() && record.control_plane_node_id == new.control_plane_node_id;
            is_taken
                .then(|| format!("host {existing_name} was just assigned the same control plane node id; try again"))
        }
    };

    hosts
        .iter()
        .find_map(conflict_with)
        .or_else(|| new.control_plane_node_id.and_then(|_| control_plane_rejection_reason(hosts, &new.az)))
}

/// Returns why a host cannot be removed, or `None` if it can.
pub fn removal_rejection_reason(
    hosts: &[(HostName, HostRecord)],
    name: &HostName,
    record: &HostRecord,
) -> Option<String> {
    if record.is_standalone() && record.nodes_desired_to_run().next().is_some() {
        return Some(standalone_data_reason(name));
    }
    if record.is_standalone() && !hosts.iter().any(|(other, host)| other != name && host.runs_router) {
        return Some(format!(
            "host {name} runs the only router; first run `bulkhead host add-role HOST router` for another host"
        ));
    }

    if let Some(node) = record.nodes_desired_to_run().next() {
        let cell = &node.cell;
        let number = node.node.node;
        return Some(format!(
            "host {name} still has node {cell}-{number}; run `bulkhead node replace {cell}-{number}` first, or \
             move everything to a new machine with `bulkhead host replace {name}`"
        ));
    }

    control_plane_removal_rejection_reason(hosts, name, record)
}

/// Returns why the control plane cannot do without the node on this host, or `None` if it can or the host has none.
pub fn control_plane_removal_rejection_reason(
    hosts: &[(HostName, HostRecord)],
    name: &HostName,
    record: &HostRecord,
) -> Option<String> {
    let control_plane_count = hosts.iter().filter(|(_, record)| record.is_voter_candidate()).count();
    (record.control_plane_node_id.is_some() && control_plane_count < CONTROL_PLANE_NODE_COUNT).then(|| {
        format!(
            "host {name} must keep its control plane node until the control plane runs on three hosts; add one with \
             `bulkhead host add-role HOST control-plane` or `bulkhead host invite --control-plane`"
        )
    })
}
