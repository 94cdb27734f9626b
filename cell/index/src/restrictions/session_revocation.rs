//! Revokes the sessions that were issued while the cell had not yet learnt that their issuer's access was revoked, for
//! example after a failover. Earlier and later sessions stay valid.

use super::load;
use crate::keys;
use bulkhead_model::{
    AccountId, Timestamp,
    clock::is_far_ahead,
    restrictions::{Restriction, SESSION_REVOCATION_RETENTION},
};
use bulkhead_raft_store::{StateReader, StoreError};

/// The issuer name that stands for all role sessions that were obtained with a user's temporary credentials.
pub const USER_SESSIONS_ISSUER: &str = "sessions of users";
/// The issuer name that stands for all share links that role sessions have created.
pub const ROLE_SHARE_LINKS_ISSUER: &str = "links of roles";

fn entry_prefix(issuer: &str) -> String {
    format!("{issuer} since ")
}

/// Returns the restrictions that revoke the sessions that `issuer` issued between `since` and the time at which the
/// restrictions are imposed. The first entry's text omits `since`, so that a request can find it with a single lookup.
/// The request has to load all restrictions only if that entry exists.
pub(crate) fn revocation_entries(issuer: &str, since: Timestamp) -> [Restriction; 2] {
    [entry_prefix(issuer), format!("{}{}", entry_prefix(issuer), since.0)].map(Restriction::RevokedRoleSessions)
}

/// Returns the time up to which a restriction revokes sessions, or `None` if there is no such entry. An entry that is
/// dated in the future revokes those from before the cell applied it, so that new sessions work.
pub fn revoked_until(
    view: &dyn StateReader,
    account: AccountId,
    restriction: &Restriction,
) -> Result<Option<Timestamp>, StoreError> {
    Ok(keys::restrictions::entry(account, restriction).get(view)?.map(|stored| {
        if is_far_ahead(stored.state.imposed_at, stored.applied_at) {
            stored.applied_at
        } else {
            stored.state.imposed_at
        }
    }))
}

/// Returns the latest time that the index may have had in format 15, where revocations expire by the index's time even
/// if a wrong clock has set it.
pub fn latest_unguarded_time(view: &dyn StateReader) -> Result<Timestamp, StoreError> {
    let state = keys::meta::cell_state().get(view)?.unwrap_or_default();
    Ok(state.dates.time_before_first_jump.unwrap_or(state.last_applied_at))
}

/// Whether the index may have dropped a revocation that was dated `since` or later, while it had format 15.
pub fn may_have_dropped(view: &dyn StateReader, account: AccountId, since: Timestamp) -> Result<bool, StoreError> {
    Ok(since.plus(SESSION_REVOCATION_RETENTION) < latest_unguarded_time(view)?
        && load(view, account)?.may_have_dropped_revocation(since))
}

pub fn is_revoked(
    view: &dyn StateReader,
    account: AccountId,
    issuer: &str,
    issued_at: Timestamp,
) -> Result<bool, StoreError> {
    let prefix = entry_prefix(issuer);
    if revoked_until(view, account, &Restriction::RevokedRoleSessions(prefix.clone()))?
        .is_none_or(|revoked_until| revoked_until < issued_at)
    {
        return Ok(false);
    }

    Ok(load(view, account)?.entries().any(|(restriction, entry)| {
        let Restriction::RevokedRoleSessions(text) = restriction else { return false };
        let since = text.strip_prefix(&prefix).and_then(|since| since.parse().ok());
        since.is_some_and(|since| (Timestamp(since)..=entry.imposed_at).contains(&issued_at))
    }))
}
