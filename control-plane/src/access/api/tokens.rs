//! `/v1/tokens`: creates, lists and revokes API tokens. Only their digests are stored.

use crate::{
    context::Context,
    directory::{
        caller::{INITIAL_TOKEN_NAME, without_label},
        command::Command,
        read,
    },
    http::{
        access::token_digest,
        error::{ApiResult, HttpError},
        extract::JsonBody,
        sessions::sso::SSO_CALLER_PREFIX,
    },
    limits::sessions::REVOKED_SESSIONS_MAX,
    secrets,
};
use axum::{
    Extension, Json,
    extract::{Path, State},
};
use bulkhead_api::{CreateToken, CreatedToken, Role, TokenInfo};
use bulkhead_model::{CellId, restrictions::Restriction};
use http::StatusCode;

pub async fn create(
    State(cx): State<Context>,
    JsonBody(request): JsonBody<CreateToken>,
) -> Result<(StatusCode, Json<CreatedToken>), HttpError> {
    // Token names have the same syntax as cell names, so they are parsed as a `CellId`.
    let invalid_name = || {
        HttpError::bad_request(format!(
            "{:?} is not a valid token name; use 1 to 32 characters of a-z, 0-9 and '-'",
            request.name
        ))
    };

    let name: CellId = request.name.parse().map_err(|_| invalid_name())?;
    if [INITIAL_TOKEN_NAME, "machine", crate::directory::caller::INTERNAL_CALLER].contains(&name.as_str()) {
        return Err(HttpError::bad_request(format!("the token name {name} is reserved; choose another name")));
    }

    let token = secrets::generate_token(&cx.env.rng);
    let digest = token_digest(token.as_bytes());
    cx.directory.propose(Command::CreateToken { name: name.to_string(), role: request.role, digest }).await?;
    Ok((StatusCode::CREATED, Json(CreatedToken { name: name.to_string(), role: request.role, token })))
}

pub async fn list(
    State(cx): State<Context>,
    Extension(authenticator): Extension<std::sync::Arc<crate::http::access::Authenticator>>,
) -> ApiResult<Vec<TokenInfo>> {
    let view = cx.directory.linearizable_view().await?;
    let tokens = read::tokens(&view)?.into_iter().map(|(name, record)| TokenInfo {
        name,
        role: record.role,
        created_at: record.created_at,
    });

    let created_at = read::fleet(&view)?.map(|fleet| fleet.id_assigned_at).unwrap_or_default();
    let is_initial_token_valid = !read::is_token_revoked(&view, &authenticator.initial_token_digest())?;
    Ok(Json(
        tokens
            .chain(is_initial_token_valid.then(|| TokenInfo {
                name: INITIAL_TOKEN_NAME.into(),
                role: Role::Admin,
                created_at,
            }))
            .collect(),
    ))
}

pub async fn revoke(
    State(cx): State<Context>,
    Extension(authenticator): Extension<std::sync::Arc<crate::http::access::Authenticator>>,
    Path(name): Path<String>,
) -> Result<StatusCode, HttpError> {
    if name.starts_with(SSO_CALLER_PREFIX) {
        let restriction = Restriction::AllOperatorSessions(without_label(&name).to_owned());
        return super::sessions::revoke(&cx, restriction, REVOKED_SESSIONS_MAX).await;
    }

    if name == INITIAL_TOKEN_NAME && read::hosts::standalone_server(&cx.directory.linearizable_view().await?)?.is_some()
    {
        return Err(HttpError::conflict(
            "the initial token cannot be revoked, because the standalone server needs it to start. To replace it, \
             run `bulkhead secret rotate admin-token`",
        ));
    }

    let command = match name.as_str() {
        INITIAL_TOKEN_NAME if crate::directory::caller::current_name() == INITIAL_TOKEN_NAME => {
            return Err(HttpError::conflict(
                "the initial token cannot revoke itself, because that could lock you out. Create another token with \
                 `bulkhead token create --name NAME --role admin`, then use it to revoke this one",
            ));
        }
        INITIAL_TOKEN_NAME => Command::RevokeInitialToken { digest: authenticator.initial_token_digest() },
        _ => Command::RevokeToken { name },
    };

    cx.directory.propose(command).await?;
    Ok(StatusCode::NO_CONTENT)
}
