//! `/v1/tokens`: creates, lists and revokes API tokens. Only their digests are stored.

use crate::{
    context::Context,
    directory::{caller::FIRST_TOKEN, command::Command, read},
    http::{
        access::digest,
        error::{Failure, Reply},
        extract::Body,
        sessions::sso::PERSON,
    },
    limits::sessions::REVOKED_SESSIONS_MAX,
    secrets,
};
use axum::{
    Extension, Json,
    extract::{Path, State},
};
use bulkhead_api::{CreateToken, CreatedToken, Role, Token};
use bulkhead_model::{CellId, restrictions::Subject};
use http::StatusCode;

pub async fn create(
    State(cx): State<Context>,
    Body(wanted): Body<CreateToken>,
) -> Result<(StatusCode, Json<CreatedToken>), Failure> {
    // A token's name is a label, like a cell's.
    let accepted = || {
        Failure::invalid(format!(
            "{:?} is not a valid token name; use 1 to 32 characters of a-z, 0-9 and '-'",
            wanted.name
        ))
    };
    let name: CellId = wanted.name.parse().map_err(|_| accepted())?;
    if [FIRST_TOKEN, "machine", crate::directory::caller::ITSELF].contains(&name.as_str()) {
        return Err(Failure::invalid(format!("the token name {name} is reserved; choose another name")));
    }
    let token = secrets::token(&cx.env.rng);
    let digest = digest(token.as_bytes());
    cx.directory.propose(Command::CreateToken { name: name.to_string(), role: wanted.role, digest }).await?;
    Ok((StatusCode::CREATED, Json(CreatedToken { name: name.to_string(), role: wanted.role, token })))
}

/// The admin token in this node's configuration.
#[derive(Clone)]
pub struct FirstToken {
    pub digest: String,
}

pub async fn list(State(cx): State<Context>, Extension(first): Extension<FirstToken>) -> Reply<Vec<Token>> {
    let view = cx.directory.view().await?;
    let shown = read::tokens(&view)?.into_iter().map(|(name, record)| Token {
        name,
        role: record.role,
        created_at: record.created,
    });
    let created_at = read::fleet(&view)?.map(|fleet| fleet.since).unwrap_or_default();
    let is_valid = !read::is_revoked(&view, &first.digest)?;
    Ok(Json(shown.chain(is_valid.then(|| Token { name: FIRST_TOKEN.into(), role: Role::Admin, created_at })).collect()))
}

pub async fn revoke(
    State(cx): State<Context>,
    Extension(first): Extension<FirstToken>,
    Path(name): Path<String>,
) -> Result<StatusCode, Failure> {
    if name.starts_with(PERSON) {
        return super::sessions::revoke(&cx, Subject::Operator(name), REVOKED_SESSIONS_MAX).await;
    }
    let command = match name.as_str() {
        FIRST_TOKEN if crate::directory::caller::name() == FIRST_TOKEN => {
            return Err(Failure::conflict(
                "the initial token cannot revoke itself, because that could lock you out. Create another token with \
                 `bulkhead token create --name NAME --role admin`, then use it to revoke this one",
            ));
        }
        FIRST_TOKEN => Command::RevokeFirstToken { digest: first.digest },
        _ => Command::RevokeToken { name },
    };
    cx.directory.propose(command).await?;
    Ok(StatusCode::NO_CONTENT)
}
