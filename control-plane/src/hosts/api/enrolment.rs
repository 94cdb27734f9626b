//! The HTTP routes through which machines join the fleet as hosts. They have no TLS certificate yet, so they
//! authenticate with an invitation.

use super::{highest_member_id, require_host_provisioner};
use crate::{
    certificate_authority::host_key_digest,
    context::Context,
    directory::{
        caller::{self, Caller},
        command::hosts::HostCommand,
        read::hosts::revoked_keys,
        record::hosts::{HostRecord, MaintenanceState},
    },
    hosts::{
        read,
        record::Invitation,
        rules::{check_invitation, is_from_future},
    },
    http::{
        access::token_digest,
        error::{ApiResult, HttpError},
        extract::JsonBody,
    },
    limits::hosts::ENROLMENT_BYTES_MAX,
    provision::hosts::rules::HOST_REMOVED_MESSAGE,
};
use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, State},
    routing::post,
};
use bulkhead_api::{
    Role,
    endpoints::hosts::{ENROL, JOIN_REQUIREMENTS},
};
use bulkhead_hosting::protocol::{
    EnrolRequest, EnrolResponse, FleetSecret, JoinRequirements, JoinRequirementsRequest, MachineHardware, Secret,
};
use bulkhead_model::HostName;
use bulkhead_service::{access::Role as CertificateRole, auth::Token, build};
use std::collections::BTreeMap;

/// Bytes of an uncompressed P-256 point.
const PUBLIC_KEY_BYTES: usize = 65;

impl Context {
    pub fn enrolment_routes(self) -> Router {
        let routes = Router::new()
            .route(JOIN_REQUIREMENTS.spec.path, post(join_requirements))
            .route(ENROL.spec.path, post(enrol));
        routes.layer(DefaultBodyLimit::max(ENROLMENT_BYTES_MAX)).with_state(self)
    }
}

async fn invitation(cx: &Context, invitation: &Secret, host_token: Option<&Secret>) -> Result<Invitation, HttpError> {
    let record = read::invitation(&cx.directory.linearizable_view().await?, &token_digest(invitation.0.as_bytes()))?;
    let token_digest = host_token.map(|host_token| token_digest(host_token.0.as_bytes()));
    let now = cx.env.clock.wall_time();
    let record = record.filter(|record| !is_from_future(record.expires_at, now));
    check_invitation(record, token_digest.as_deref(), now).map_err(HttpError::forbidden)
}

async fn join_requirements(
    State(cx): State<Context>,
    JsonBody(request): JsonBody<JoinRequirementsRequest>,
) -> ApiResult<JoinRequirements> {
    let Invitation { az, roles, .. } = invitation(&cx, &request.invitation, request.host_token.as_ref()).await?;
    let all_hosts = require_host_provisioner(&cx)?.observed_hosts(&cx.directory.local_view())?;
    let hosts_in_other_azs = all_hosts.into_iter().filter(|host| host.record.az != az && host.report.is_some());
    let address_by_other_az: BTreeMap<_, _> =
        hosts_in_other_azs.map(|host| (host.record.az, host.record.address)).collect();
    let now = cx.env.clock.machine_time();
    let build = build::current_build().into();
    Ok(Json(JoinRequirements { az, roles, now, build, other_hosts: address_by_other_az.into_iter().collect() }))
}

async fn enrol(State(cx): State<Context>, JsonBody(request): JsonBody<EnrolRequest>) -> ApiResult<EnrolResponse> {
    let Invitation { az, roles, .. } = invitation(&cx, &request.invitation, Some(&request.host_token)).await?;
    let host_provisioner = require_host_provisioner(&cx)?;
    validate_request(&request).map_err(HttpError::bad_request)?;
    if revoked_keys(&cx.directory.local_view())?.contains(&host_key_digest(&request.public_key)) {
        return Err(HttpError::conflict(HOST_REMOVED_MESSAGE));
    }

    let EnrolRequest {
        invitation,
        name,
        address,
        host_token,
        public_key,
        build,
        hardware: machine,
        control_plane_node_id: existing_node_id,
    } = request;
    let unused_node_id = read::unused_node_id(&cx.directory.local_view(), highest_member_id(&cx))?;
    let node = existing_node_id.unwrap_or(unused_node_id);

    let record = HostRecord {
        az: az.clone(),
        address,
        token_digest: token_digest(host_token.0.as_bytes()),
        public_key,
        machine,
        control_plane_node_id: roles.control_plane.then_some(node),
        runs_router: roles.router,
        build,
        maintenance_state: MaintenanceState::None,
        nodes: Vec::new(),
        version: 1,
    };

    let invitation_digest = token_digest(invitation.0.as_bytes());
    check_identity_is_free(&cx, &invitation_digest, &name, &record)?;

    // Do everything that can fail before the invitation is consumed.
    let view = cx.directory.linearizable_view().await?;
    let secrets =
        FleetSecret::for_roles(roles).iter().map(|secret| Ok((*secret, host_provisioner.secret(&view, *secret)?)));
    let role = if roles.control_plane { CertificateRole::ControlPlane } else { CertificateRole::Host };
    let enrol_response = EnrolResponse {
        az,
        certificate: host_provisioner.issue_tls_certificate(&view, (&name, &record), role)?,
        ca: host_provisioner.ca_certificates(&view)?,
        secrets: secrets.collect::<Result<_, HttpError>>()?,
        control_plane_addresses: host_provisioner.control_plane_addresses(),
        region: host_provisioner.config.region.clone(),
        domains: host_provisioner.config.domains.clone(),
    };
    drop(view);

    let caller = Caller { name: format!("{}{name}", crate::http::access::HOST_CALLER_PREFIX), role: Role::ReadOnly };
    let record = Box::new(record);
    let command = HostCommand::EnrolHost { invitation_digest, name, record };
    caller::run_as(caller, cx.directory.propose(command)).await?;
    Ok(Json(enrol_response))
}

/// Fails if the machine has the name, address or machine id of a host that it replaces, and that host may be running.
fn check_identity_is_free(cx: &Context, digest: &str, name: &HostName, new: &HostRecord) -> Result<(), HttpError> {
    let reports = &require_host_provisioner(cx)?.reports;
    for (old_name, old) in read::predecessors(&cx.directory.local_view(), digest)? {
        let shares_identity = old_name == *name || old.address == new.address || old.has_machine_id_of(new);
        let may_be_running = reports.get(&old_name).is_some() || !reports.has_waited_for_first_reports();

        // The machine retries after this status, so it can join a few seconds after the old host has stopped.
        if shares_identity && may_be_running {
            return Err(HttpError::unavailable(format!(
                "this machine has the name, address or /etc/machine-id of host {old_name}, which is still reporting. \
                 Shut that host down and run the command again, or use another name, address and machine id"
            )));
        }
    }

    Ok(())
}

/// Checks the fields with which a machine identifies itself.
pub(super) fn validate_credentials(
    name: &HostName,
    host_token: &Secret,
    public_key: &str,
    machine: &MachineHardware,
) -> Result<(), String> {
    let secret = host_token.0.strip_prefix(&format!("{name}."));
    if secret.is_none_or(|secret| Token::new(secret).is_err()) {
        return Err(format!("token must be `{name}.` followed by a secret"));
    }
    if hex::decode(public_key).map_or(true, |key| key.len() != PUBLIC_KEY_BYTES) {
        return Err(format!("public_key must be a P-256 point of {PUBLIC_KEY_BYTES} bytes in hex"));
    }
    if machine.machine_id_digest.as_ref().is_some_and(|id| id.len() > 64) {
        return Err("machine.id must have at most 64 characters".into());
    }
    Ok(())
}

fn validate_request(request: &EnrolRequest) -> Result<(), String> {
    let EnrolRequest { name, address, host_token, public_key, build, hardware, .. } = request;
    validate_credentials(name, host_token, public_key, hardware)?;
    if address.is_loopback() || address.is_unspecified() || address.is_multicast() {
        return Err(format!("other machines cannot connect to {address}; specify another address with --address"));
    }

    if build != build::current_build() {
        return Err(format!(
            "the machine has build {build}, but the control plane runs {}; install the same package",
            build::current_build()
        ));
    }

    Ok(())
}
