//! `bulkhead host add-role` and `bulkhead host remove-role`: change a host's roles, and wait for its agent.

use super::{describe_progress, poll_hosts_until};
use crate::{CliError, Connection, Output, endpoints::hosts, operation::WaitOption};
use bulkhead_api::hosts::{CONTROL_PLANE_NODE_COUNT, HostRole};
use bulkhead_hosting::protocol::Host;
use bulkhead_model::HostName;

pub(super) async fn add(
    api: &Connection,
    name: &HostName,
    role: HostRole,
    wait: WaitOption,
) -> Result<Output, CliError> {
    api.call(hosts::ADD_ROLE.with_ids(name, &role)).await?;
    let hosts = poll_hosts_until(api, wait, |hosts| pending_start(hosts, name, role)).await?;

    let host = find_host(&hosts, name)?;
    let text = match pending_start(&hosts, name, role) {
        Some(progress) => format!("Added the role {role} to {name}; {progress}.\n"),
        None if role == HostRole::ControlPlane && !has_full_control_plane(&hosts) => {
            format!("Added the role {role} to {name}. Its node will vote once three hosts have the role.\n")
        }
        None => format!("Added the role {role} to {name}.\n"),
    };
    Ok(Output::new(text, host))
}

pub(super) async fn remove(
    api: &Connection,
    name: &HostName,
    role: HostRole,
    wait: WaitOption,
) -> Result<Output, CliError> {
    api.call(hosts::REMOVE_ROLE.with_ids(name, &role)).await?;
    let hosts = poll_hosts_until(api, wait, |hosts| pending_stop(hosts, name, role)).await?;

    let host = find_host(&hosts, name)?;
    let mut text = match pending_stop(&hosts, name, role) {
        Some(progress) => format!("Removed the role {role} from {name}; {progress}.\n"),
        None if host.report.is_none() => {
            format!("Removed the role {role} from {name}. The host will stop the process when it reports again.\n")
        }
        None => format!("Removed the role {role} from {name}.\n"),
    };

    if role == HostRole::ControlPlane && !has_full_control_plane(&hosts) {
        text +=
            "The control plane cannot tolerate a failure until you run `bulkhead host add-role HOST control-plane`.\n";
    }
    Ok(Output::new(text, host))
}

fn find_host<'h>(hosts: &'h [Host], name: &HostName) -> Result<&'h Host, CliError> {
    let host = hosts.iter().find(|host| host.name == *name);
    host.ok_or_else(|| CliError::Failed(format!("host {name} was removed from the fleet in the meantime")))
}

fn has_full_control_plane(hosts: &[Host]) -> bool {
    hosts.iter().filter(|host| host.roles.control_plane).count() >= CONTROL_PLANE_NODE_COUNT
}

/// Describes what the process of a new role still has to do, if anything.
fn pending_start(hosts: &[Host], name: &HostName, role: HostRole) -> Option<String> {
    let host = find_host(hosts, name).ok()?;
    let process = host.report.as_ref().and_then(|report| report.process(role.process()));

    // A router cannot become ready until a cell exists.
    let is_running_enough = role == HostRole::Router && hosts.iter().all(|host| host.nodes.is_empty());
    if !process.is_some_and(|process| process.is_ready || (is_running_enough && process.running.is_some())) {
        return Some(format!("waiting for the {role} process to be ready ({})", describe_progress(host)));
    }

    let is_voter = host.report.as_ref().is_some_and(|report| report.control_plane_addresses.contains(&host.address));
    (role == HostRole::ControlPlane && has_full_control_plane(hosts) && !is_voter)
        .then(|| "waiting for the new node to become a voter, which requires three ready nodes".into())
}

/// Describes the process of a removed role if the host still reports it.
fn pending_stop(hosts: &[Host], name: &HostName, role: HostRole) -> Option<String> {
    let host = find_host(hosts, name).ok()?;
    let process = host.report.as_ref()?.process(role.process());
    process.map(|_| format!("waiting for the {role} process to stop ({})", describe_progress(host)))
}
