//! `/v1/hosts` for operators, and `/v1/host` for the agent of each.

mod enrolment;
pub mod servers;

use super::{endpoints, plan::shown};
use crate::{
    context::Context,
    directory::{
        caller,
        command::{Refusal, hosts::HostCommand},
        format, read,
        record::hosts::Turn,
    },
    hosts::endpoints::Invite,
    http::{
        access::{HOST, digest},
        error::{Failure, Reply},
        extract::{self, Body},
        routes::Routes,
    },
    limits::hosts::{CERTIFICATE_RENEWED, INVITATION_SECONDS_MAX},
    provision::{hosts::Hosts, long_poll},
    secrets,
};
use axum::{
    Json,
    extract::{Path, State},
};
use bulkhead_hosting::wire::{Answer, Host, Invited, Report, Secret};
use bulkhead_model::{Az, HostName};
use bulkhead_service::tls;
use bulkhead_worker::limits::workers::LABEL_BYTES_MAX;
use http::StatusCode;
use std::{collections::BTreeSet, time::Duration};

const WORKERS_NEED_UPGRADE: &str = "transfer workers require a finished upgrade; see `bulkhead rollout status`";

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::INVITE, invite)
        .add(endpoints::LIST, list)
        .add(endpoints::SHOW, show)
        .add(endpoints::REMOVE, remove)
        .add(endpoints::DRAIN, drain)
        .add(endpoints::RESUME, resume)
        .add(endpoints::REPORT, report)
        .add(endpoints::BUILD, build)
        .add(endpoints::SERVER_REPORT, servers::report)
        .add(endpoints::SERVER_BUILD, servers::build)
}

pub(super) fn hosts(cx: &Context) -> Result<&Hosts, Failure> {
    let hosts = cx.provisioner.hosts().map(|hosts| &**hosts);
    hosts.ok_or_else(|| {
        Failure::conflict(
            "this fleet does not run on hosts; host commands require a fleet created with `bulkhead init`",
        )
    })
}

async fn propose(cx: &Context, command: HostCommand) -> Result<(), Failure> {
    cx.directory.propose(command).await?;
    cx.wake.notify_waiters();
    Ok(())
}

async fn invite(
    State(cx): State<Context>,
    Body(Invite { az, roles, seconds, worker }): Body<Invite>,
) -> Result<(StatusCode, Json<Invited>), Failure> {
    let hosts = hosts(&cx)?;
    let blueprints = &cx.provisioner.blueprints;
    if !(1..=INVITATION_SECONDS_MAX).contains(&seconds) {
        return Err(Failure::invalid(format!(
            "an invitation must be valid for 1 to {INVITATION_SECONDS_MAX} seconds, not {seconds}"
        )));
    }
    if worker.iter().flat_map(|role| &role.region).any(|region| !(1..=LABEL_BYTES_MAX).contains(&region.len())) {
        return Err(Failure::invalid(format!("a region must have 1 to {LABEL_BYTES_MAX} characters")));
    }
    let known = blueprints.names().into_iter().filter_map(|name| blueprints.fresh(&name).ok());
    let azs: BTreeSet<Az> = known.flat_map(|blueprint| blueprint.topology.azs).collect();
    if !azs.contains(&az) {
        let azs = azs.iter().map(Az::as_str).collect::<Vec<_>>().join(", ");
        return Err(Failure::invalid(format!(
            "AZ {az} is not in any blueprint, so no cell could use the host; choose one of {azs}"
        )));
    }
    let fingerprint =
        tls::fingerprint(&hosts.ca()?).ok_or_else(|| Failure::failed("the CA file contains no certificate"))?;
    let token = secrets::secret(&cx.env.rng);
    let expires_at = cx.env.clock.wall().plus(Duration::from_secs(seconds));
    let digest = digest(token.as_bytes());
    let command = match cx.directory.replica().version() >= format::V12 {
        true => HostCommand::InviteHostV12 { digest, az, roles, seconds, worker },
        false if worker.is_none() => HostCommand::InviteHost { digest, az, roles, seconds },
        false => return Err(Failure::conflict(WORKERS_NEED_UPGRADE)),
    };
    propose(&cx, command).await?;
    let invited = Invited { token: Secret(token), fingerprint, control_plane: hosts.control_plane(), expires_at };
    Ok((StatusCode::CREATED, Json(invited)))
}

async fn list(State(cx): State<Context>) -> Reply<Vec<Host>> {
    Ok(Json(shown(&cx, hosts(&cx)?, &cx.directory.view().await?)?))
}

async fn show(State(cx): State<Context>, Path(name): Path<String>) -> Reply<Host> {
    let name: HostName = extract::id(&name)?;
    let Json(all) = list(State(cx)).await?;
    Ok(Json(all.into_iter().find(|host| host.name == name).ok_or(Refusal::NoSuchHost(name))?))
}

async fn remove(State(cx): State<Context>, Path(name): Path<String>) -> Result<StatusCode, Failure> {
    hosts(&cx)?;
    cx.relies_on_routing().await?;
    propose(&cx, HostCommand::RemoveHost { name: extract::id(&name)? }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn drain(State(cx): State<Context>, Path(name): Path<String>) -> Reply<Host> {
    let Json(host) = show(State(cx.clone()), Path(name.clone())).await?;
    let boot = host.report.map(|report| report.boot);
    turn(cx, name, |turn| match turn {
        Turn::None => Some(Turn::AwaitsDrain),
        // A host that restarts is out already, and needs no turn.
        Turn::Restarting => boot.map(|boot| Turn::Drained { boot }),
        Turn::AwaitsDrain | Turn::Drained { .. } => None,
    })
    .await
}

async fn resume(State(cx): State<Context>, Path(name): Path<String>) -> Reply<Host> {
    turn(cx, name, |turn| match turn {
        Turn::AwaitsDrain => Some(Turn::None),
        Turn::Drained { .. } => Some(Turn::Restarting),
        Turn::None | Turn::Restarting => None,
    })
    .await
}

async fn turn(cx: Context, given: String, next: impl FnOnce(&Turn) -> Option<Turn>) -> Reply<Host> {
    let name: HostName = extract::id(&given)?;
    let known = read::hosts::host(&cx.directory.view().await?, &name)?;
    if let Some(from) = known.map(|record| record.turn)
        && let Some(to) = next(&from)
    {
        propose(&cx, HostCommand::TurnHost { name, from, to }).await?;
    }
    show(State(cx), Path(given)).await
}

async fn report(State(cx): State<Context>, Body(mut report): Body<Report>) -> Reply<Answer> {
    let hosts = hosts(&cx)?;
    let Some(name) = caller::name().strip_prefix(HOST).map(extract::id::<HostName>).transpose()? else {
        return Ok(Json(Answer { orders: hosts.dismissal(), certificate: None, tag: None }));
    };
    let is_due = report.certificate_expires_at.is_some_and(|at| at < cx.env.clock.machine().plus(CERTIFICATE_RENEWED));
    let known = report.known_tag.take().filter(|_| !is_due);
    hosts.reports.hear(name.clone(), report);
    if let Some(known) = known {
        cx.env.tasks.stopping().run_until_cancelled(hosts.wait_for_orders(&name, &known)).await.transpose()?;
    }
    // An old snapshot of the directory might order a living node to stop.
    cx.relies_on_routing().await?;
    let view = cx.directory.view().await?;
    let record = read::hosts::host(&view, &name)?.ok_or_else(|| Refusal::NoSuchHost(name.clone()))?;
    let certificate = is_due.then(|| hosts.certificate(&name, &record)).transpose()?;
    let orders = hosts.orders(&view, &name, &record)?;
    Ok(Json(Answer { tag: Some(long_poll::tag(&orders)), orders, certificate }))
}

async fn build(State(cx): State<Context>, Path(build): Path<String>) -> Result<axum::body::Body, Failure> {
    if !caller::name().starts_with(HOST) {
        return Err(Failure::forbidden("this host was removed"));
    }
    crate::rollouts::api::program(&cx, &build).await
}
