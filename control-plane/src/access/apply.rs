//! API tokens: a name, a role, and the digest of the secret.

use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        read,
        record::TokenRecord,
    },
    limits::TOKENS_MAX,
};
use bulkhead_api::Role;

/// Stores a new token.
pub fn create(set: &mut ChangeSet<'_>, name: String, role: Role, digest: String) -> Decision {
    if read::token(set.view, &name)?.is_some() {
        return Err(Refusal::TokenExists(name).into());
    }
    let tokens = read::tokens(set.view)?.len() as u64;
    if tokens >= TOKENS_MAX {
        return Err(Refusal::TooManyTokens { tokens, max: TOKENS_MAX }.into());
    }
    let created = set.time();
    set.put_token(&name, &TokenRecord { role, digest, created })?;
    Ok(Done::Ok)
}

/// Deletes a token: requests that carry it are no longer authenticated.
pub fn revoke(set: &mut ChangeSet<'_>, name: String) -> Decision {
    if read::token(set.view, &name)?.is_none() {
        return Err(Refusal::NoSuchToken(name).into());
    }
    set.delete_token(&name)?;
    Ok(Done::Ok)
}
