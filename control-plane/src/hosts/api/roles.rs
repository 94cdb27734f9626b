//! The handlers of `/v1/hosts/{host}/roles`, which add a role to a host or remove one.

use super::{highest_member_id, require_host_provisioner, show};
use crate::{
    context::Context,
    directory::{
        command::{Rejection, hosts::HostCommand},
        read,
        record::hosts::HostRole,
    },
    hosts::rules::roles::{addition_rejection_reason, removal_rejection_reason},
    http::{
        error::{ApiResult, HttpError},
        extract,
    },
    provision::hosts::rules::ObservedHost,
};
use axum::extract::{Path, State};
use bulkhead_hosting::protocol::Host;
use bulkhead_model::HostName;

pub(super) async fn add(State(cx): State<Context>, Path((name, role)): Path<(String, String)>) -> ApiResult<Host> {
    let role = role.parse::<HostRole>().map_err(HttpError::bad_request)?;
    let (host, _) = observe_hosts(&cx, &name).await?;
    if let Some(reason) = addition_rejection_reason(&host, role) {
        return Err(HttpError::conflict(reason));
    }

    cx.propose_and_wake(HostCommand::AddHostRole { name: host.name, role, highest_member_id: highest_member_id(&cx) })
        .await?;
    show(State(cx), Path(name)).await
}

pub(super) async fn remove(State(cx): State<Context>, Path((name, role)): Path<(String, String)>) -> ApiResult<Host> {
    let role = role.parse::<HostRole>().map_err(HttpError::bad_request)?;
    let (host, all_hosts) = observe_hosts(&cx, &name).await?;
    let voters = cx.directory.raft_replica().status().voters;
    if let Some(reason) = removal_rejection_reason(&host, role, &all_hosts, &voters) {
        return Err(HttpError::conflict(reason));
    }

    cx.propose_and_wake(HostCommand::RemoveHostRole { name: host.name, role }).await?;
    show(State(cx), Path(name)).await
}

/// Returns the named host and all hosts. Fails if no role of that host may be changed now.
async fn observe_hosts(cx: &Context, name: &str) -> Result<(ObservedHost, Vec<ObservedHost>), HttpError> {
    let name: HostName = extract::parse_id(name)?;
    let host_provisioner = require_host_provisioner(cx)?;
    cx.require_directory_verified().await?;
    if !host_provisioner.reports.has_waited_for_first_reports() {
        return Err(HttpError::unavailable("the control plane has just started; try again in a few seconds"));
    }

    let view = cx.directory.linearizable_view().await?;
    let replacements = read::hosts::running_replacements(&view)?;
    if let Some((old, new)) = replacements.iter().find(|(old, new)| *old == name || *new == name) {
        return Err(HttpError::conflict(format!(
            "host {old} is being replaced by {new}; wait until `bulkhead host list` no longer shows {old}"
        )));
    }

    let all_hosts = host_provisioner.observed_hosts(&view)?;
    let host = all_hosts.iter().find(|host| host.name == name).cloned();
    Ok((host.ok_or(Rejection::NoSuchHost(name))?, all_hosts))
}
