//! Records which sessions were issued while a revocation was missing. Earlier and later ones stay valid.

use super::{entry, of};
use bulkhead_model::{AccountId, Timestamp, restrictions::Subject};
use bulkhead_replica::{Reader, StoreError};

/// The issuer of all role sessions that were obtained with a user's temporary credentials.
pub const USER_SESSIONS: &str = "sessions of users";
/// The issuer of all share links that role sessions have created.
pub const LINKS_OF_ROLES: &str = "links of roles";

fn prefix(issuer: &str) -> String {
    format!("{issuer} since ")
}

/// The subjects that end the issuer's sessions from `since` until they are imposed. The first one has no time, so that
/// requests can look it up.
pub(crate) fn subjects(issuer: &str, since: Timestamp) -> [Subject; 2] {
    [prefix(issuer), format!("{}{}", prefix(issuer), since.0)].map(Subject::RoleSessions)
}

pub fn is_ended(view: &dyn Reader, account: AccountId, issuer: &str, issued: Timestamp) -> Result<bool, StoreError> {
    let prefix = prefix(issuer);
    if entry(view, account, &Subject::RoleSessions(prefix.clone()))?.is_none_or(|last| last.imposed < issued) {
        return Ok(false);
    }

    Ok(of(view, account)?.entries().any(|(subject, entry)| {
        let Subject::RoleSessions(text) = subject else { return false };
        let since = text.strip_prefix(&prefix).and_then(|since| since.parse().ok());
        since.is_some_and(|since| (Timestamp(since)..=entry.imposed).contains(&issued))
    }))
}
