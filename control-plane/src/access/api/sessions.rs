//! `/v1/sessions`: exchanges an API token or an ID token for a session. The handler authenticates the caller itself.

use crate::{
    context::Context,
    directory::format::V12,
    http::{access::Gatekeeper, error::Failure},
    limits::sessions::{SIGN_IN_BYTES_MAX, SIGN_IN_TIMEOUT},
};
use axum::{
    Extension, Json,
    body::{self, Body},
    extract::State,
};
use bulkhead_api::{CreateSession, CreatedSession};
use http::{HeaderMap, StatusCode, header};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

pub async fn create(
    State(cx): State<Context>,
    Extension(gatekeeper): Extension<Arc<Gatekeeper>>,
    headers: HeaderMap,
    body: Body,
) -> Result<(StatusCode, Json<CreatedSession>), Failure> {
    let deadline = cx.env.clock.now() + SIGN_IN_TIMEOUT;
    let session = match read(body, deadline).await?.id_token {
        None => gatekeeper.exchange_token(&headers)?,
        Some(_) if headers.contains_key(header::AUTHORIZATION) => {
            return Err(Failure::invalid("send either an Authorization header or id_token, but not both"));
        }
        Some(id_token) => gatekeeper.tokens.sessions.for_id_token(&id_token, deadline).await?,
    };
    // Nodes of an older build would reject the session.
    if !cx.directory.reads(V12).await {
        return Err(Failure::unavailable("sessions are not available until all control plane nodes are upgraded"));
    }
    tracing::info!(who = session.name, role = %session.role, "an operator signed in");
    Ok((StatusCode::CREATED, Json(session)))
}

async fn read(body: Body, deadline: Instant) -> Result<CreateSession, Failure> {
    let invalid = |why: &dyn std::fmt::Display| Failure::invalid(format!("invalid request body: {why}"));
    let bytes = timeout_at(deadline, body::to_bytes(body, SIGN_IN_BYTES_MAX)).await;
    let bytes = bytes.map_err(|elapsed| invalid(&elapsed))?.map_err(|error| invalid(&error))?;
    if bytes.is_empty() {
        return Ok(CreateSession::default());
    }
    serde_json::from_slice(&bytes).map_err(|error| invalid(&error))
}
