//! Revokes the sessions that were issued while the cell was missing a revocation, for example after a failover. Earlier
//! and later sessions stay valid.

use super::{load, load_state};
use bulkhead_model::{AccountId, Timestamp, restrictions::Restriction};
use bulkhead_raft_store::{StateReader, StoreError};

/// The issuer of all role sessions that were obtained with a user's temporary credentials.
pub const USER_SESSIONS_ISSUER: &str = "sessions of users";
/// The issuer of all share links that role sessions have created.
pub const ROLE_LINKS_ISSUER: &str = "links of roles";

fn prefix(issuer: &str) -> String {
    format!("{issuer} since ")
}

/// Returns the restrictions that revoke the issuer's sessions that were issued between `since` and the time at which
/// the restrictions are added. The first one does not contain `since`, so a request can check it with a single lookup
/// before it loads all restrictions.
pub(crate) fn subjects(issuer: &str, since: Timestamp) -> [Restriction; 2] {
    [prefix(issuer), format!("{}{}", prefix(issuer), since.0)].map(Restriction::RoleSessions)
}

pub fn is_revoked(
    view: &dyn StateReader,
    account: AccountId,
    issuer: &str,
    issued_at: Timestamp,
) -> Result<bool, StoreError> {
    let prefix = prefix(issuer);
    if load_state(view, account, &Restriction::RoleSessions(prefix.clone()))?
        .is_none_or(|latest_entry| latest_entry.imposed_at < issued_at)
    {
        return Ok(false);
    }

    Ok(load(view, account)?.entries().any(|(subject, entry)| {
        let Restriction::RoleSessions(text) = subject else { return false };
        let since = text.strip_prefix(&prefix).and_then(|since| since.parse().ok());
        since.is_some_and(|since| (Timestamp(since)..=entry.imposed_at).contains(&issued_at))
    }))
}
