//! Applies the commands that create and revoke API tokens. A token's record has a name, a role and the digest of the
//! secret.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        read,
        record::TokenRecord,
    },
    limits::TOKENS_MAX,
};
use bulkhead_api::Role;

/// Stores a new token.
pub fn create(changes: &mut ChangeSet<'_>, name: String, role: Role, digest: String) -> ApplyResult {
    if read::token(changes.view, &name)?.is_some() {
        return Err(Rejection::TokenExists(name).into());
    }

    let token_count = read::tokens(changes.view)?.len() as u64;
    if token_count >= TOKENS_MAX {
        return Err(Rejection::TooManyTokens { tokens: token_count, max: TOKENS_MAX }.into());
    }

    let created_at = changes.command_time();
    changes.put_token(&name, &TokenRecord { role, digest, created_at })?;
    Ok(CommandResult::Ok)
}

/// Deletes a token: requests that carry it are no longer authenticated.
pub fn revoke(changes: &mut ChangeSet<'_>, name: String) -> ApplyResult {
    if read::token(changes.view, &name)?.is_none() {
        return Err(Rejection::NoSuchToken(name).into());
    }
    changes.delete_token(&name)?;
    Ok(CommandResult::Ok)
}
