//! `/v1/acme`: stores the encrypted state that routers share about their ACME (automatically issued TLS) certificates.

use super::{command::AcmeCommand, endpoints, read};
use crate::{
    context::Context,
    directory::format::V12,
    http::{
        error::{ApiResult, HttpError},
        extract::{JsonBody, PathId},
        routes::Routes,
    },
    limits::{ACME_ID_BYTES_MAX, ACME_STATE_BYTES_MAX},
};
use axum::{Json, extract::State};
use bulkhead_model::api::control_plane::{AcmeState, ReplaceAcmeState};
use http::StatusCode;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::GET_STATE, get_state).add(endpoints::REPLACE_STATE, replace_state)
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

/// Fails if the directory (the control plane's database) cannot serve ACME states yet. While the directory is being
/// recovered from a snapshot, it must not report a state as missing, because a router would then order another
/// certificate.
async fn require_ready(cx: &Context) -> Result<(), HttpError> {
    cx.require_directory_verified().await?;
    if cx.directory.raft_replica().format_version() < V12 {
        return Err(HttpError::unavailable(
            "routers cannot share certificates until every control plane node is upgraded",
        ));
    }
    Ok(())
}
