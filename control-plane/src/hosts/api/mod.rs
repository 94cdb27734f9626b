//! The handlers of `/v1/hosts`, which operators call, and of `/v1/host`, which each host's agent calls.

mod enrolment;
mod revocation;
mod roles;
mod standalone;
pub mod supervisors;

use super::plan::describe_hosts;
use crate::{
    context::Context,
    directory::{
        caller,
        command::{Rejection, hosts::HostCommand},
        read,
        record::hosts::MaintenanceState,
    },
    http::{
        access::{HOST_CALLER_PREFIX, token_digest},
        error::{ApiResult, HttpError},
        extract::{self, JsonBody},
        routes::Routes,
    },
    limits::hosts::INVITATION_SECONDS_MAX,
    provision::{
        hosts::{DueCertificates, HostProvisioner, rules::GROWTH_ADVICE},
        long_poll,
    },
    secrets,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_api::endpoints::hosts::{self as endpoints, InviteRequest, ReplaceHostRequest};
use bulkhead_hosting::protocol::{Host, HostReport, InviteResponse, ReportResponse, Secret, is_standalone_az};
use bulkhead_model::{Az, HostName, NodeId};
use bulkhead_service::tls;
use bulkhead_worker::limits::workers::REGION_OR_BUILD_BYTES_MAX;
use http::StatusCode;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::INVITE, invite)
        .add(endpoints::LIST, list)
        .add(endpoints::SHOW, show)
        .add(endpoints::REMOVE, remove)
        .add(endpoints::REPLACE, replace)
        .add(endpoints::REVOKE, revocation::revoke)
        .add(endpoints::REVOKE_MACHINE, revocation::revoke_machine)
        .add(endpoints::MACHINE_REVOCATION, revocation::machine_progress)
        .add(endpoints::ADD_ROLE, roles::add)
        .add(endpoints::REMOVE_ROLE, roles::remove)
        .add(endpoints::DRAIN, drain)
        .add(endpoints::RESUME, resume)
        .add(endpoints::REGISTER_SERVER, standalone::register)
        .add(endpoints::REPORT, report)
        .add(endpoints::DOWNLOAD_BUILD, download_build)
        .add(endpoints::SUPERVISOR_REPORT, supervisors::report)
        .add(endpoints::SUPERVISOR_DOWNLOAD_BUILD, supervisors::build)
}

pub fn require_host_provisioner(cx: &Context) -> Result<&HostProvisioner, HttpError> {
    let hosts = cx.provisioner.host_provisioner().map(|hosts| &**hosts);
    hosts.ok_or_else(|| {
        HttpError::conflict(
            "this fleet does not run on hosts; host commands require a fleet created with `bulkhead init`",
        )
    })
}

async fn invite(
    State(cx): State<Context>,
    JsonBody(InviteRequest { az, roles, lifetime_seconds, worker }): JsonBody<InviteRequest>,
) -> Result<(StatusCode, Json<InviteResponse>), HttpError> {
    require_host_provisioner(&cx)?;
    let blueprints = &cx.provisioner.blueprints;
    if worker
        .iter()
        .flat_map(|role| &role.region)
        .any(|region| !(1..=REGION_OR_BUILD_BYTES_MAX).contains(&region.len()))
    {
        return Err(HttpError::bad_request(format!("a region must have 1 to {REGION_OR_BUILD_BYTES_MAX} characters")));
    }

    let available_blueprints = blueprints.names().into_iter().filter_map(|name| blueprints.load_current(&name).ok());
    let mut azs: BTreeSet<Az> = available_blueprints.flat_map(|blueprint| blueprint.topology.azs).collect();
    azs.retain(|other| !is_standalone_az(other));
    if !azs.contains(&az) {
        let azs = azs.iter().map(Az::as_str).collect::<Vec<_>>().join(", ");
        return Err(HttpError::bad_request(format!(
            "AZ {az} is not in any blueprint, so no cell could use the host; choose one of {azs}"
        )));
    }

    let command =
        |invitation_digest| HostCommand::InviteHost { invitation_digest, az, roles, lifetime_seconds, worker };
    create_invitation(&cx, lifetime_seconds, command).await
}

async fn replace(
    State(cx): State<Context>,
    Path(name): Path<String>,
    JsonBody(ReplaceHostRequest { lifetime_seconds }): JsonBody<ReplaceHostRequest>,
) -> Result<(StatusCode, Json<InviteResponse>), HttpError> {
    let name: HostName = extract::parse_id(&name)?;
    require_host_provisioner(&cx)?;
    cx.require_directory_verified().await?;

    let command = |invitation_digest| HostCommand::InviteReplacement { invitation_digest, name, lifetime_seconds };
    create_invitation(&cx, lifetime_seconds, command).await
}

/// Returns the highest node id in the control plane's Raft group.
fn highest_member_id(cx: &Context) -> NodeId {
    let status = cx.directory.raft_replica().status();
    status.members.iter().chain(&status.learners).map(|member| member.node).max().unwrap_or(NodeId(0))
}

/// Generates a token, and proposes the command that `command` builds from the token's digest.
async fn create_invitation(
    cx: &Context,
    lifetime_seconds: u64,
    command: impl FnOnce(String) -> HostCommand,
) -> Result<(StatusCode, Json<InviteResponse>), HttpError> {
    let host_provisioner = require_host_provisioner(cx)?;
    if !(1..=INVITATION_SECONDS_MAX).contains(&lifetime_seconds) {
        return Err(HttpError::bad_request(format!(
            "an invitation must be valid for 1 to {INVITATION_SECONDS_MAX} seconds, not {lifetime_seconds}"
        )));
    }

    let fingerprint = tls::certificate_fingerprint(&host_provisioner.ca_certificates(&cx.directory.local_view())?)
        .ok_or_else(|| HttpError::execution_failed("the CA file contains no certificate"))?;
    let warnings = check_standalone_server(cx).await?;
    let token = secrets::generate_secret(&cx.env.rng);
    let expires_at = cx.env.clock.wall_time().plus(Duration::from_secs(lifetime_seconds));

    cx.propose_and_wake(command(token_digest(token.as_bytes()))).await?;
    let response = InviteResponse {
        token: Secret(token),
        ca_fingerprint: fingerprint,
        control_plane_addresses: host_provisioner.control_plane_addresses(),
        expires_at,
        warnings,
    };
    Ok((StatusCode::CREATED, Json(response)))
}

/// Fails if the fleet is a standalone server that no host can reach. Returns warnings about what hosts could not use.
async fn check_standalone_server(cx: &Context) -> Result<Vec<String>, HttpError> {
    let view = cx.directory.linearizable_view().await?;
    let Some((_, server)) = read::hosts::standalone_server(&view)? else { return Ok(Vec::new()) };
    // Hosts would switch to the new formats, and nothing could be undone by restarting the server.
    if bulkhead_service::server_upgrade::unfinished().is_some() {
        return Err(HttpError::conflict(
            "no host can join until the server's upgrade is finished; run `bulkhead rollout finish` first",
        ));
    }
    if server.address.is_loopback() {
        return Err(HttpError::conflict(
            "no host can join, because the server has no fleet address; restart it with `--fleet-address IP`, using \
             an address that the hosts can reach",
        ));
    }

    let target = read::backups::backup_config(&view)?.target;
    let warning = target.filter(|target| !target.location.contains("://")).map(|target| {
        format!(
            "Backups go to the directory {}. Once three hosts run the control plane, backups work only if each of \
             them has mounted that same directory. Otherwise, set a bucket with `bulkhead backup target` first.",
            target.location
        )
    });
    Ok(Vec::from_iter(warning))
}

async fn list(State(cx): State<Context>) -> ApiResult<Vec<Host>> {
    Ok(Json(describe_hosts(&cx, require_host_provisioner(&cx)?, &cx.directory.linearizable_view().await?)?))
}

async fn show(State(cx): State<Context>, Path(name): Path<String>) -> ApiResult<Host> {
    let name: HostName = extract::parse_id(&name)?;
    let Json(all_hosts) = list(State(cx)).await?;
    Ok(Json(all_hosts.into_iter().find(|host| host.name == name).ok_or(Rejection::NoSuchHost(name))?))
}

async fn remove(State(cx): State<Context>, Path(name): Path<String>) -> Result<StatusCode, HttpError> {
    let host_provisioner = require_host_provisioner(&cx)?;
    cx.require_directory_verified().await?;
    let name: HostName = extract::parse_id(&name)?;
    let record = read::hosts::host(&cx.directory.linearizable_view().await?, &name)?;
    if record.is_some_and(|record| record.is_standalone()) && host_provisioner.is_standalone_server_voting() {
        return Err(HttpError::conflict(format!(
            "host {name} is a standalone server and still runs the control plane; first {GROWTH_ADVICE}"
        )));
    }

    cx.propose_and_wake(HostCommand::RemoveHost { name }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn drain(State(cx): State<Context>, Path(name): Path<String>) -> ApiResult<Host> {
    let Json(host) = show(State(cx.clone()), Path(name.clone())).await?;
    let boot_id = host.report.map(|report| report.boot_id);
    update_maintenance_state(cx, name, |state| match state {
        MaintenanceState::None => Some(MaintenanceState::DrainRequested),
        // A restarting host is already out of service, so it can be drained at once.
        MaintenanceState::Restarting => boot_id.map(|boot_id| MaintenanceState::Drained { boot_id }),
        MaintenanceState::DrainRequested | MaintenanceState::Drained { .. } => None,
    })
    .await
}

async fn resume(State(cx): State<Context>, Path(name): Path<String>) -> ApiResult<Host> {
    update_maintenance_state(cx, name, |state| match state {
        MaintenanceState::DrainRequested => Some(MaintenanceState::None),
        MaintenanceState::Drained { .. } => Some(MaintenanceState::Restarting),
        MaintenanceState::None | MaintenanceState::Restarting => None,
    })
    .await
}

async fn update_maintenance_state(
    cx: Context,
    raw_name: String,
    next_state: impl FnOnce(&MaintenanceState) -> Option<MaintenanceState>,
) -> ApiResult<Host> {
    let name: HostName = extract::parse_id(&raw_name)?;
    let record = read::hosts::host(&cx.directory.linearizable_view().await?, &name)?;
    if let Some(from) = record.map(|record| record.maintenance_state)
        && let Some(to) = next_state(&from)
    {
        cx.propose_and_wake(HostCommand::SetMaintenanceState { name, from, to }).await?;
    }
    show(State(cx), Path(raw_name)).await
}

async fn report(State(cx): State<Context>, JsonBody(mut report): JsonBody<HostReport>) -> ApiResult<ReportResponse> {
    let host_provisioner = require_host_provisioner(&cx)?;
    let stop_response = || {
        let desired_state = host_provisioner.desired_state_of_removed_host();
        Json(ReportResponse {
            desired_state,
            certificate: None,
            role_certificates: BTreeMap::new(),
            desired_state_etag: None,
        })
    };
    let Some(name) =
        caller::current_name().strip_prefix(HOST_CALLER_PREFIX).map(extract::parse_id::<HostName>).transpose()?
    else {
        return Ok(stop_response());
    };

    let last_etag = report.last_desired_state_etag.take();
    let config_changed_at = report.config_changed_at;
    host_provisioner.reports.record(name.clone(), report.clone());

    let view = cx.directory.local_view();
    let record = read::hosts::host(&view, &name)?;
    let due = record.map(|record| host_provisioner.due_certificates(&view, (&name, &record), &report)).transpose()?;
    drop(view);
    if let Some(last_etag) = last_etag.filter(|_| due.unwrap_or_default() == DueCertificates::default()) {
        cx.env
            .tasks
            .stop_token()
            .run_until_cancelled(host_provisioner.wait_for_desired_state_change(&name, &last_etag))
            .await
            .transpose()?;
    }

    // Send the host its desired state (the processes and builds that it should run) only once the directory is known to
    // be up to date. A directory restored from an old snapshot might tell a running node to stop.
    cx.require_directory_verified().await?;
    if config_changed_at > read::host_config::changed_at(&cx.directory.local_view())?
        && let Err(error) = host_provisioner.restore_host_config(&cx.env.rng).await
    {
        tracing::warn!(%error, "cannot restore the configuration of the hosts yet");
    }

    let view = cx.directory.linearizable_view().await?;
    let record = read::hosts::host(&view, &name)?.ok_or_else(|| Rejection::NoSuchHost(name.clone()))?;
    if read::hosts::is_revoked(&view, &record.token_digest)? {
        return Ok(stop_response());
    }

    let due = host_provisioner.due_certificates(&view, (&name, &record), &report)?;
    let issue = |role| host_provisioner.issue_tls_certificate(&view, (&name, &record), role);
    let certificate = due.own.map(issue).transpose()?;
    let mut role_certificates = BTreeMap::new();
    for role in due.processes {
        role_certificates.insert(role.to_string(), issue(role)?);
    }

    let desired_state = host_provisioner.build_desired_state(&view, &name, &record)?;
    Ok(Json(ReportResponse {
        desired_state_etag: Some(long_poll::desired_state_etag(&desired_state)),
        desired_state,
        certificate,
        role_certificates,
    }))
}

async fn download_build(State(cx): State<Context>, Path(build): Path<String>) -> Result<axum::body::Body, HttpError> {
    if !caller::current_name().starts_with(HOST_CALLER_PREFIX) {
        return Err(HttpError::forbidden("this host was removed"));
    }
    crate::rollouts::api::download_program(&cx, &build).await
}
