//! `/v1/sessions`: exchanges an API token or an OpenID Connect ID token for a short-lived operator session, and revokes
//! sessions.

use crate::{
    accounts::command::MergeRestrictions,
    context::Context,
    directory::read,
    http::{
        access::{Authenticator, bearer_token},
        error::HttpError,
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
use bulkhead_model::restrictions::{Restriction, Restrictions};
use http::{HeaderMap, StatusCode, header};
use std::sync::Arc;
use tokio::time::{Instant, timeout_at};

/// Creates a session. The endpoint allows anonymous requests, so this handler authenticates the caller itself.
pub async fn create(
    State(cx): State<Context>,
    Extension(authenticator): Extension<Arc<Authenticator>>,
    headers: HeaderMap,
    body: Body,
) -> Result<(StatusCode, Json<CreatedSession>), HttpError> {
    let deadline = cx.env.clock.now() + SIGN_IN_TIMEOUT;
    let revocations = read::restrictions(&cx.directory.local_view(), None)?;
    let session = match read_request(body, deadline).await?.id_token {
        None => authenticator.exchange_token_for_session(&headers, &revocations)?,
        Some(_) if headers.contains_key(header::AUTHORIZATION) => {
            return Err(HttpError::bad_request("send either an Authorization header or id_token, but not both"));
        }
        Some(id_token) => authenticator.tokens.sessions.issue_for_id_token(&id_token, &revocations, deadline).await?,
    };

    tracing::info!(who = session.name, role = %session.role, "an operator signed in");
    Ok((StatusCode::CREATED, Json(session)))
}

pub async fn sign_out(State(cx): State<Context>, headers: HeaderMap) -> Result<StatusCode, HttpError> {
    let token = bearer_token(&headers)?;
    if !token.starts_with(sessions::TOKEN_PREFIX) {
        return Err(HttpError::bad_request("this token is not a session; use `bulkhead token revoke`"));
    }
    revoke(&cx, sessions::restriction_revoking_session(token), REVOKED_SESSIONS_MAX / 2).await
}

/// Revokes one session, or all sessions of an operator, by recording `restriction`. Fails if `max_revoked` sessions are
/// already revoked.
pub(super) async fn revoke(
    cx: &Context,
    restriction: Restriction,
    max_revoked: usize,
) -> Result<StatusCode, HttpError> {
    let now = cx.env.clock.wall_time();
    let stored = read::restrictions(&cx.directory.linearizable_view().await?, None)?;
    if stored.revoked_session_count(now) >= max_revoked {
        return Err(HttpError::conflict(format!("at most {max_revoked} sessions can be revoked in eight days")));
    }

    let mut restrictions = Restrictions::default();
    restrictions.impose(restriction, stored.next_time(now));
    cx.directory.propose(MergeRestrictions { account: None, restrictions, must_send_to_cell: false }).await?;
    Ok(StatusCode::NO_CONTENT)
}

async fn read_request(body: Body, deadline: Instant) -> Result<CreateSession, HttpError> {
    let invalid_body =
        |reason: &dyn std::fmt::Display| HttpError::bad_request(format!("invalid request body: {reason}"));
    let bytes = timeout_at(deadline, body::to_bytes(body, SIGN_IN_BYTES_MAX)).await;
    let bytes = bytes.map_err(|elapsed| invalid_body(&elapsed))?.map_err(|error| invalid_body(&error))?;
    if bytes.is_empty() {
        return Ok(CreateSession::default());
    }
    serde_json::from_slice(&bytes).map_err(|error| invalid_body(&error))
}
