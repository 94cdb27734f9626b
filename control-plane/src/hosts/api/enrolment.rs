//! The listener for joining machines. They have no TLS certificate yet, so they authenticate with an invitation.

use super::hosts;
use crate::{
    context::Context,
    directory::{
        caller::{self, Caller},
        command::hosts::HostCommand,
        format, read,
        record::hosts::{HostRecord, Turn},
    },
    hosts::{
        endpoints::{ENROL, TERMS},
        record::Invitation,
        rules::usable,
    },
    http::{
        access::digest,
        error::{Failure, Reply},
        extract::Body,
    },
    limits::hosts::ENROLMENT_BYTES_MAX,
};
use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, State},
    routing::post,
};
use bulkhead_api::Role;
use bulkhead_hosting::wire::{AskTerms, Enrol, Enrolled, FleetSecret, Secret, Terms};
use bulkhead_model::NodeId;
use bulkhead_service::{auth::Token, build};
use std::collections::BTreeMap;

/// Bytes of an uncompressed P-256 point.
const PUBLIC_KEY_BYTES: usize = 65;

impl Context {
    pub fn enrolment(self) -> Router {
        let calls = Router::new().route(TERMS.call.path, post(terms)).route(ENROL.call.path, post(enrol));
        calls.layer(DefaultBodyLimit::max(ENROLMENT_BYTES_MAX)).with_state(self)
    }
}

async fn invitation(cx: &Context, invitation: &Secret, token: Option<&Secret>) -> Result<Invitation, Failure> {
    let known = crate::hosts::read::invitation(&cx.directory.view().await?, &digest(invitation.0.as_bytes()))?;
    let by = token.map(|token| digest(token.0.as_bytes()));
    usable(known, by.as_deref(), cx.env.clock.wall()).map_err(Failure::forbidden)
}

async fn terms(State(cx): State<Context>, Body(ask): Body<AskTerms>) -> Reply<Terms> {
    let Invitation { az, roles, .. } = invitation(&cx, &ask.invitation, ask.token.as_ref()).await?;
    let all = hosts(&cx)?.seen(&cx.directory.local_view())?;
    let others = all.into_iter().filter(|host| host.record.az != az && host.report.is_some());
    let others: BTreeMap<_, _> = others.map(|host| (host.record.az, host.record.address)).collect();
    let now = cx.env.clock.machine();
    let build = build::own().into();
    Ok(Json(Terms { az, roles, now, build, others: others.into_iter().collect() }))
}

async fn enrol(State(cx): State<Context>, Body(enrol): Body<Enrol>) -> Reply<Enrolled> {
    let Invitation { az, roles, .. } = invitation(&cx, &enrol.invitation, Some(&enrol.token)).await?;
    let hosts = hosts(&cx)?;
    check(&enrol).map_err(Failure::invalid)?;
    let Enrol { invitation, name, address, token, public_key, build, machine, runs_control_plane } = enrol;
    let group = cx.directory.replica().status();
    let recorded =
        read::hosts::hosts(&cx.directory.local_view())?.into_iter().filter_map(|(_, host)| host.control_plane);
    let last = group.members.iter().chain(&group.learners).map(|member| member.node).chain(recorded).max();
    let node = runs_control_plane.unwrap_or(NodeId(last.map_or(1, |last| last.0 + 1)));
    let record = HostRecord {
        az: az.clone(),
        address,
        token_digest: digest(token.0.as_bytes()),
        public_key,
        machine,
        control_plane: roles.control_plane.then_some(node),
        router: roles.router,
        build,
        turn: Turn::None,
        nodes: Vec::new(),
        version: 1,
    };
    // Everything that can fail comes before the invitation is used up.
    let secrets = FleetSecret::for_roles(roles).iter().map(|secret| Ok((*secret, hosts.secret(*secret)?)));
    let enrolled = Enrolled {
        az,
        certificate: hosts.certificate(&name, &record)?,
        ca: hosts.ca()?,
        secrets: secrets.collect::<Result<_, Failure>>()?,
        control_plane: hosts.control_plane(),
        region: hosts.config.region.clone(),
        domains: hosts.config.domains.clone(),
    };
    let caller = Caller { name: format!("{}{name}", crate::http::access::HOST), role: Role::ReadOnly };
    let invitation = digest(invitation.0.as_bytes());
    let record = Box::new(record);
    let command = match cx.directory.replica().version() >= format::V12 {
        true => HostCommand::EnrolHostV12 { invitation, name, record },
        false => HostCommand::EnrolHost { invitation, name, record },
    };
    caller::scope(caller, cx.directory.propose(command)).await?;
    Ok(Json(enrolled))
}

fn check(enrol: &Enrol) -> Result<(), String> {
    let Enrol { name, address, token, public_key, build, machine, .. } = enrol;
    let secret = token.0.strip_prefix(&format!("{name}."));
    if secret.is_none_or(|secret| Token::new(secret).is_err()) {
        return Err(format!("token must be `{name}.` followed by a secret"));
    }
    if hex::decode(public_key).map_or(true, |key| key.len() != PUBLIC_KEY_BYTES) {
        return Err(format!("public_key must be a P-256 point of {PUBLIC_KEY_BYTES} bytes in hex"));
    }
    if machine.id.as_ref().is_some_and(|id| id.len() > 64) {
        return Err("machine.id must have at most 64 characters".into());
    }
    if address.is_loopback() || address.is_unspecified() || address.is_multicast() {
        return Err(format!("other machines cannot connect to {address}; specify another address with --address"));
    }
    if build != build::own() {
        return Err(format!(
            "the machine has build {build}, but the control plane runs {}; install the same package",
            build::own()
        ));
    }
    Ok(())
}
