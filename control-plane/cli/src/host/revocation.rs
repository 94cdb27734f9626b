//! `bulkhead host revoke`: makes the fleet refuse a host at once.

use super::{describe_progress, hosts_output, poll_hosts_until};
use crate::{CliError, Connection, Output, endpoints::hosts, operation::WaitOption, prompt::TypedConfirmation};
use bulkhead_hosting::protocol::Host;
use bulkhead_model::HostName;

pub(super) async fn revoke(
    api: &Connection,
    name: &HostName,
    force: bool,
    confirmation: TypedConfirmation,
    wait: WaitOption,
) -> Result<Output, CliError> {
    let host = api.call(hosts::SHOW.with_ids(name)).await?;
    let host_table = hosts_output(std::slice::from_ref(&host)).render(false);
    let warning = format!("{host_table}This permanently cuts host {name} off. Its cells lose its nodes.");
    confirmation.confirm(&warning, name.as_str())?;

    api.call(hosts::REVOKE.with_ids(name).with_query("force", force.then_some(true))).await?;
    let is_pending = |host: &&Host| host.lacks_revocations;
    let describe_pending = |hosts: &[Host]| hosts.iter().find(is_pending).map(describe_progress);
    let all_hosts = poll_hosts_until(api, wait, describe_pending).await?;

    let is_unconfirmed = |host: &&Host| !host.is_revoked && (host.lacks_revocations || host.report.is_none());
    let unconfirmed: Vec<_> = all_hosts.iter().filter(is_unconfirmed).collect();
    Ok(Output::new(describe_result(&host, &unconfirmed), &all_hosts).with_exit_status((!unconfirmed.is_empty()).into()))
}

fn describe_result(revoked: &Host, unconfirmed: &[&Host]) -> String {
    let name = &revoked.name;
    let names: Vec<_> = unconfirmed.iter().map(|host| host.name.as_str()).collect();
    let mut text = if unconfirmed.is_empty() {
        format!("Revoked {name}. All other hosts will refuse it within seconds.\n")
    } else {
        format!("Revoked {name}. These hosts have not confirmed that they refuse it: {}.\n", names.join(", "))
    };

    if revoked.roles.control_plane {
        text.push_str("It has the CA's key, so a thief can issue another certificate. Keep it off your network.\n");
    }
    text.push_str("If it was stolen, run `bulkhead secret rotate --all` next.\n");
    text + &format!("To put a new machine in its place, run `bulkhead host replace {name}`.\n")
}
