//! `bulkhead host revoke`: makes the fleet refuse a host at once.

use super::{describe_progress, hosts_output, poll_hosts_until};
use crate::{CliError, Connection, Output, endpoints::hosts, operation::WaitOption, prompt::TypedConfirmation};
use bulkhead_hosting::protocol::Host;
use bulkhead_model::HostName;

pub(super) async fn revoke(
    api: &Connection,
    name: &HostName,
    confirmation: TypedConfirmation,
    wait: WaitOption,
) -> Result<Output, CliError> {
    let host = api.call(hosts::SHOW.with_ids(name)).await?;
    let host_table = hosts_output(std::slice::from_ref(&host)).render(false);
    let warning =
        format!("{host_table}This permanently cuts host {name} off. Its cells lose its nodes, even if they need them.");
    confirmation.confirm(&warning, name.as_str())?;

    api.call(hosts::REVOKE.with_ids(name)).await?;
    let describe_pending = |hosts: &[Host]| hosts.iter().find(|host| host.lacks_revocations).map(describe_progress);
    let all_hosts = poll_hosts_until(api, wait, describe_pending).await?;
    Ok(Output::new(describe_result(&host, &all_hosts), &all_hosts))
}

fn describe_result(revoked: &Host, all_hosts: &[Host]) -> String {
    let name = &revoked.name;
    let is_unconfirmed = |host: &&Host| !host.is_revoked && (host.lacks_revocations || host.report.is_none());
    let unconfirmed: Vec<_> = all_hosts.iter().filter(is_unconfirmed).map(|host| host.name.as_str()).collect();
    let mut text = if unconfirmed.is_empty() {
        format!("Revoked {name}. All other hosts will refuse it within seconds.\n")
    } else {
        format!("Revoked {name}. These hosts may accept it until they have reported: {}.\n", unconfirmed.join(", "))
    };

    if revoked.roles.control_plane {
        text.push_str("It has the CA's key, so a thief can issue another certificate. Keep it off your network.\n");
    }
    text + &format!("To put a new machine in its place, run `bulkhead host replace {name}`.\n")
}
