//! `/v1/acme`: stores the encrypted state that routers share about their ACME (automatically issued TLS) certificates.

use super::{command::AcmeCommand, endpoints, read};
use crate::{
    context::Context,
    directory::format::V12,
    http::{
        error::{Failure, Reply},
        extract::{Body, Id},
        routes::Routes,
    },
    limits::{ACME_ID_BYTES_MAX, ACME_STATE_BYTES_MAX},
};
use axum::{Json, extract::State};
use bulkhead_model::api::control_plane::{AcmeState, ReplaceAcmeState};
use http::StatusCode;

pub fn routes(routes: Routes) -> Routes {
    routes.add(endpoints::STATE, state).add(endpoints::REPLACE, replace)
}

async fn state(State(cx): State<Context>, Id(id): Id<String>) -> Reply<AcmeState> {
    require_ready(&cx).await?;
    Ok(Json(AcmeState { sealed: read::encrypted_state(&cx.directory.view().await?, &id)? }))
}

async fn replace(
    State(cx): State<Context>,
    Id(id): Id<String>,
    Body(ReplaceAcmeState { expected, sealed: encrypted_state }): Body<ReplaceAcmeState>,
) -> Result<StatusCode, Failure> {
    if id.len() > ACME_ID_BYTES_MAX
        || expected.iter().chain([&encrypted_state]).any(|state| state.len() > ACME_STATE_BYTES_MAX)
    {
        return Err(Failure::invalid(format!(
            "an ACME state is limited to {ACME_STATE_BYTES_MAX} bytes, and its id to {ACME_ID_BYTES_MAX}"
        )));
    }

    require_ready(&cx).await?;
    cx.directory.propose(AcmeCommand::ReplaceAcmeState { id, expected, sealed: encrypted_state }).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Fails if the directory (the control plane's database) cannot serve ACME states yet. While it is importing a
/// snapshot, it must not report a state as missing, because a router would then order another certificate.
async fn require_ready(cx: &Context) -> Result<(), Failure> {
    cx.require_trusted_directory().await?;
    if cx.directory.replica().version() < V12 {
        return Err(Failure::unavailable(
            "routers cannot share certificates until every control plane node is upgraded",
        ));
    }
    Ok(())
}
