//! Decides whether a standalone server may register, and explains what it cannot do as a host.

use crate::{directory::record::hosts::HostRecord, provision::hosts::rules::GROWTH_ADVICE};
use bulkhead_model::HostName;

/// Returns why a standalone server cannot have this name and record, or `None` if it can.
pub fn identity_rejection_reason(
    all_hosts: &[(HostName, HostRecord)],
    name: &HostName,
    server: &HostRecord,
) -> Option<String> {
    let conflict_with = |(other_name, other): &(HostName, HostRecord)| {
        if !other.is_standalone() {
            let has_same_node = other.control_plane_node_id == server.control_plane_node_id;
            (other_name == name || other.address == server.address || has_same_node).then(|| {
                format!("host {other_name} has this server's name, address or control plane node, and is not replaced")
            })
        } else if other_name != name {
            Some(format!("the control plane's data belongs to the standalone server {other_name}, not to {name}"))
        } else {
            (other.address != server.address && all_hosts.len() > 1).then(|| {
                format!(
                    "the server's address cannot change, because hosts have joined it; start it with --fleet-address \
                     {}",
                    other.address
                )
            })
        }
    };

    all_hosts.iter().find_map(conflict_with)
}

pub fn unsupported_change_reason(name: &HostName) -> String {
    format!(
        "host {name} is a standalone server, so it cannot be drained, revoked or replaced, and its roles cannot \
         change. For maintenance, stop its process. To move to other machines, {GROWTH_ADVICE}, and then run \
         `bulkhead cell replace standalone --blueprint fit`"
    )
}
