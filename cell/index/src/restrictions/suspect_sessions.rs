//! Revokes the sessions that were issued while the cell was missing a revocation, for example after a failover. Earlier
//! and later sessions stay valid.

use super::{entry, load};
use bulkhead_model::{AccountId, Timestamp, restrictions::Restriction};
use bulkhead_raft_store::{Reader, StoreError};

/// The issuer of all role sessions that were obtained with a user's temporary credentials.
pub const USER_SESSIONS: &str = "sessions of users";
/// The issuer of all share links that role sessions have created.
pub const LINKS_OF_ROLES: &str = "links of roles";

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
    view: &dyn Reader,
    account: AccountId,
    issuer: &str,
    issued_at: Timestamp,
) -> Result<bool, StoreError> {
    let prefix = prefix(issuer);
    if entry(view, account, &Restriction::RoleSessions(prefix.clone()))?
        .is_none_or(|latest_entry| latest_entry.imposed < issued_at)
    {
        return Ok(false);
    }

    Ok(load(view, account)?.entries().any(|(subject, entry)| {
        let Restriction::RoleSessions(text) = subject else { return false };
        let since = text.strip_prefix(&prefix).and_then(|since| since.parse().ok());
        since.is_some_and(|since| (Timestamp(since)..=entry.imposed).contains(&issued_at))
    }))
}
