//! Waits until the hosts that have joined a standalone server can take its data.

use super::{describe_progress, poll_hosts_until};
use crate::{CliError, Connection, endpoints::hosts, operation::WaitOption};
use bulkhead_api::hosts::{CONTROL_PLANE_NODE_COUNT, GROWTH_ADVICE};
use bulkhead_hosting::protocol::{Host, HostState};
use bulkhead_model::text::format_count;

/// Waits until three hosts have taken over the control plane, and all hosts have restarted with its new addresses.
pub async fn wait_for_hosts(api: &Connection, wait: WaitOption) -> Result<(), CliError> {
    let count = control_plane_hosts(&api.call(hosts::LIST).await?).count();
    if count < CONTROL_PLANE_NODE_COUNT {
        return Err(CliError::Failed(format!(
            "a standalone server can move only to a fleet whose control plane runs on three hosts, and this one has \
             {}. First {GROWTH_ADVICE}, or give a host that role with `bulkhead host add-role HOST control-plane`",
            format_count(count, "such host")
        )));
    }

    poll_hosts_until(api, wait, describe_pending).await.map(drop)
}

fn control_plane_hosts(all_hosts: &[Host]) -> impl Iterator<Item = &Host> {
    all_hosts.iter().filter(|host| host.roles.control_plane && !host.is_standalone())
}

fn describe_pending(all_hosts: &[Host]) -> Option<String> {
    for host in all_hosts.iter().filter(|host| !host.is_standalone()) {
        let is_absent = matches!(host.state, HostState::Unreachable | HostState::Drained);
        if is_absent && !host.roles.control_plane {
            continue;
        }
        if host.state != HostState::Serving {
            return Some(describe_progress(host));
        }

        let known_addresses = host.report.as_ref().map(|report| report.control_plane_addresses.as_slice());
        if !control_plane_hosts(all_hosts).all(|other| known_addresses.unwrap_or_default().contains(&other.address)) {
            return Some("the control plane is moving to the new hosts".into());
        }
    }
    None
}
