//! `/v1/acme`: stores the encrypted state that routers share about their ACME (automatically issued TLS) certificates.
//! `/v1/dns/challenge`: stores their response to a DNS challenge, for the DNS servers to read.

use super::{command::AcmeCommand, read, record::DNS_CHALLENGE_ID};
use crate::{
    context::Context,
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId},
        machines,
        routes::Routes,
    },
    limits::{ACME_ID_BYTES_MAX, ACME_STATE_BYTES_MAX},
};
use axum::{Json, extract::State};
use bulkhead_api::endpoints::acme as endpoints;
use bulkhead_model::api::control_plane::{AcmeState, DnsChallenge, ReplaceAcmeState};
use bulkhead_service::access::Role;
use http::StatusCode;

/// The length of a SHA-256 digest in base64url.
const DNS_CHALLENGE_CHARS: usize = 43;

pub fn routes(routes: Routes) -> Routes {
    routes
        .add(endpoints::GET_STATE, get_state)
        .add(endpoints::REPLACE_STATE, replace_state)
        .add(endpoints::SET_DNS_CHALLENGE, set_dns_challenge)
}

async fn get_state(State(cx): State<Context>, PathId(id): PathId<String>) -> ApiResult<AcmeState> {
    require_ready(&cx).await?;
    Ok(Json(AcmeState { encrypted_state: read::encrypted_state(&cx.directory.linearizable_view().await?, &id)? }))
}

async fn replace_state(
    State(cx): State<Context>,
    PathId(id): PathId<String>,
    JsonBody(ReplaceAcmeState { expected, encrypted_state }): JsonBody<ReplaceAcmeState>,
) -> Result<StatusCode, HttpError> {
    if id.len() > ACME_ID_BYTES_MAX
        || expected.iter().chain([&encrypted_state]).any(|state| state.len() > ACME_STATE_BYTES_MAX)
    {
        return Err(HttpError::bad_request(format!(
            "an ACME state is limited to {ACME_STATE_BYTES_MAX} bytes, and its id to {ACME_ID_BYTES_MAX}"
        )));
    }

    require_ready(&cx).await?;
    cx.directory.propose(AcmeCommand::ReplaceAcmeState { id, expected, encrypted_state }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn set_dns_challenge(
    State(cx): State<Context>,
    JsonBody(DnsChallenge { zone, value }): JsonBody<DnsChallenge>,
) -> Result<StatusCode, HttpError> {
    // The caller can obtain a certificate for the zone, so the machine token, which nodes also have, is not enough.
    if cx.process_reports.uses_mutual_tls() && !machines::has_role(&Role::Router) {
        return Err(HttpError::forbidden("publishing a DNS challenge requires a certificate with the role router"));
    }

    let Some(dns) = cx.dns_config.as_ref().filter(|dns| dns.has_name_servers() && dns.zone == zone) else {
        return Err(HttpError::bad_request(format!(
            "the fleet does not serve the zone {zone:?}; set dns.zone and dns.name_servers in the control plane's \
             configuration"
        )));
    };
    if !dns.allow_acme_challenges {
        return Err(HttpError::bad_request("set dns.allow_acme_challenges in the control plane's configuration"));
    }
    if dns.acme_challenge_cname.is_some() {
        return Err(HttpError::bad_request(
            "challenges are delegated to another ACME client; remove dns.acme_challenge_cname or \
             s3_tls.acme.account_zone",
        ));
    }
    if value.len() != DNS_CHALLENGE_CHARS
        || !value.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte))
    {
        return Err(HttpError::bad_request("value must be a SHA-256 digest in base64url, without padding"));
    }

    require_ready(&cx).await?;
    let expected = read::dns_challenge(&cx.directory.linearizable_view().await?)?;
    let command = AcmeCommand::ReplaceAcmeState { id: DNS_CHALLENGE_ID.into(), expected, encrypted_state: value };
    cx.directory.propose(command).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Fails if the directory (the control plane's database) cannot serve ACME states yet. While the directory is being
/// recovered from a snapshot, it must not report a state as missing, because a router would then order another
/// certificate.
async fn require_ready(cx: &Context) -> Result<(), HttpError> {
    cx.require_directory_verified().await
}
