//! `/v1/sessions`: exchanges an API token or an ID token for a session, and revokes sessions.

use crate::{
    accounts::command::MergeRestrictions,
    context::Context,
    directory::{
        format::{V12, V13},
        read,
    },
    http::{
        access::{Gatekeeper, bearer},
        error::Failure,
        sessions,
    },
    limits::sessions::{REVOKED_SESSIONS_MAX, SIGN_IN_BYTES_MAX, SIGN_IN_TIMEOUT},
};
use axum::{
    Extension, Json,
    body::{self, Body},
    extract::State,
};
use bulkhead_api::{CreateSession, CreatedSession};
use bulkhead_model::restrictions::{Restrictions, Subject};
use http::{HeaderMap, StatusCode, header};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// Authenticates the caller itself.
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

pub async fn sign_out(State(cx): State<Context>, headers: HeaderMap) -> Result<StatusCode, Failure> {
    let token = bearer(&headers)?;
    if !token.starts_with(sessions::PREFIX) {
        return Err(Failure::invalid("this token is not a session; use `bulkhead token revoke`"));
    }
    revoke(&cx, sessions::revocation(token), REVOKED_SESSIONS_MAX / 2).await
}

/// Fails if `max` sessions are revoked already.
pub(super) async fn revoke(cx: &Context, subject: Subject, max: usize) -> Result<StatusCode, Failure> {
    if !cx.directory.reads(V13).await {
        return Err(Failure::unavailable("sessions cannot be revoked until the upgrade is finished"));
    }
    let now = cx.env.clock.wall();
    if read::restrictions(&cx.directory.view().await?, None)?.revoked_sessions(now) >= max {
        return Err(Failure::conflict(format!("at most {max} sessions can be revoked in eight days")));
    }

    let mut restrictions = Restrictions::default();
    restrictions.impose(subject, now);
    cx.directory.propose(MergeRestrictions { account: None, restrictions, needs_delivery: false }).await?;
    Ok(StatusCode::NO_CONTENT)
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
