//! Recognises the restrictions that revoke access, and records in which epochs they were imposed. An epoch is a period
//! in which one cell serves the account.
//!
//! A revocation may not reach the standby before a failover. If the tenant repeats it in the new cell, the newer entry
//! replaces the original one. The new cell can still receive the separate record of the original epoch from the old
//! cell, and thereby learns that the access remained valid for too long.
//!
//! An *epoch marker* records the epoch for a whole kind of revocation. An *epoch hint* records it for a single
//! restriction.

use super::{
    attributes::{LATEST_VALUE_SUFFIX, PRINCIPAL_ATTRIBUTES_SUFFIX, RESOURCE_TAGS_SUFFIX, SESSION_DURATION_SUFFIX},
    grants::{is_key_deletion, value_digest},
    statement_texts::STATEMENT_DIGEST_PREFIX,
    statements,
    withdrawals::{ANY_STATEMENT, withdrawn_grant},
};
use bulkhead_model::{
    Epoch, Timestamp,
    restrictions::{Restriction, Restrictions},
};
use std::collections::{BTreeMap, BTreeSet};

/// The suffix of the scope of a role's trust policy. A scope is the string that identifies a resource in a restriction.
pub const TRUST_SUFFIX: &str = " trust";
/// The suffix of the scope of epoch hints: `Restriction::IndirectDenial` entries that record in which epochs a
/// restriction was imposed.
const EPOCH_HINT_SUFFIX: &str = ":epochs";
const LONGER_SESSION_DURATION_GRANT: &str = "long sessions";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum RevocationKind {
    AccessKey,
    TrustPolicy,
    Other,
}

impl RevocationKind {
    /// Returns the kind of revocation, and the key, role or scope that it affects.
    pub fn from_restriction(restriction: &Restriction) -> Option<(Self, &str)> {
        if let Restriction::DeletedKey(key) | Restriction::DisabledKey(key) = restriction {
            return Some((Self::AccessKey, key.as_str()));
        }
        if let Restriction::RevokedSession(_)
        | Restriction::RevokedShareLinks(_)
        | Restriction::RevokedRoleSessions(_)
        | Restriction::Rekey(_) = restriction
        {
            return Some((Self::Other, ""));
        }

        let (Restriction::RevokedGrant { scope, description } | Restriction::Denial { scope, description }) =
            restriction
        else {
            return None;
        };

        let affects_permissions =
            ["policy ", "group ", "acl ", "client ", LONGER_SESSION_DURATION_GRANT, STATEMENT_DIGEST_PREFIX]
                .iter()
                .any(|kind| description.starts_with(kind))
                || [PRINCIPAL_ATTRIBUTES_SUFFIX, RESOURCE_TAGS_SUFFIX, " acls", " public policies"]
                    .iter()
                    .any(|kind| scope.ends_with(kind))
                || description != ANY_STATEMENT && statements::parse_grant(description)["Effect"].is_string();

        affects_permissions.then(|| {
            scope.strip_suffix(TRUST_SUFFIX).map_or(
                (
                    Self::Other,
                    scope.trim_end_matches(RESOURCE_TAGS_SUFFIX).trim_end_matches(PRINCIPAL_ATTRIBUTES_SUFFIX),
                ),
                |role| (Self::TrustPolicy, role),
            )
        })
    }

    fn epoch_marker(self, epoch: Epoch) -> Restriction {
        Restriction::Denial { scope: self.epoch_marker_scope().into(), description: epoch.0.to_string() }
    }

    pub fn from_epoch_marker(restriction: &Restriction) -> Option<Self> {
        let Restriction::Denial { scope, .. } = restriction else { return None };
        [Self::AccessKey, Self::TrustPolicy, Self::Other].into_iter().find(|kind| kind.epoch_marker_scope() == scope)
    }

    fn epoch_marker_scope(self) -> &'static str {
        match self {
            Self::AccessKey => "revoked keys",
            Self::TrustPolicy => "revoked trust policies",
            Self::Other => "revoked permissions",
        }
    }
}

/// If the changes lower the maximum session duration of a role, returns a restriction that counts as a revocation.
pub fn session_duration_revocation(changes: &[(Restriction, bool)]) -> Option<(Restriction, bool)> {
    let duration = |is_new: bool| {
        changes.iter().filter(|(_, is_imposed)| *is_imposed == is_new).find_map(|(restriction, _)| {
            let Restriction::Denial { scope, description } = restriction else { return None };
            scope.strip_suffix(SESSION_DURATION_SUFFIX).zip(description.parse::<u32>().ok())
        })
    };

    let (role, new_seconds) = duration(true)?;
    let (_, old_seconds) = duration(false)?;
    (new_seconds < old_seconds).then(|| {
        (
            Restriction::RevokedGrant {
                scope: format!("{role}{TRUST_SUFFIX}"),
                description: LONGER_SESSION_DURATION_GRANT.into(),
            },
            true,
        )
    })
}

/// Records in which epoch a command's changes were made: one epoch marker for each kind of revocation, and one epoch
/// hint for each restriction that has an [`epoch_hint_scope`]. Each change is a restriction that the command adds
/// (true) or removes (false).
pub fn record_epoch_markers(
    restrictions: &mut Restrictions,
    changes: &[(Restriction, bool)],
    epoch: Epoch,
    now: Timestamp,
) {
    let added_restrictions = changes.iter().filter(|(_, is_imposed)| *is_imposed);
    let kinds: BTreeSet<_> = added_restrictions
        .filter_map(|(restriction, _)| Some(RevocationKind::from_restriction(restriction)?.0))
        .collect();
    kinds.into_iter().for_each(|kind| restrictions.impose(kind.epoch_marker(epoch), now));

    let mut lifted_scopes = BTreeSet::new();
    for (restriction, is_imposed) in changes {
        let Some(scope) = epoch_hint_scope(restriction) else { continue };
        if restrictions.is_imposed(restriction) == Some(false) {
            lifted_scopes.insert(scope);
        } else if *is_imposed {
            restrictions.impose(Restriction::IndirectDenial { scope, description: epoch.0.to_string() }, now);
        }
    }

    let is_obsolete_hint = |hint: &&Restriction| matches!(hint, Restriction::IndirectDenial { scope, .. } if lifted_scopes.contains(scope));
    let obsolete_hints: Vec<_> = restrictions.imposed().filter(is_obsolete_hint).cloned().collect();
    obsolete_hints.into_iter().for_each(|hint| restrictions.lift(hint));
}

/// Returns the restrictions that one cell imposed while another cell independently imposed and then lifted them.
pub fn lifted_concurrently(restrictions: &Restrictions) -> Vec<Restriction> {
    let mut imposed_at_by_scope = BTreeMap::new();
    for (restriction, entry) in restrictions.entries() {
        if let (Restriction::IndirectDenial { scope, .. }, false) = (restriction, entry.is_lifted) {
            imposed_at_by_scope.insert(scope, entry.imposed_at);
        }
    }

    let mut concurrently_lifted = Vec::new();
    for (restriction, _) in restrictions.entries().filter(|(_, entry)| entry.is_lifted) {
        if let Some(imposed_at) = epoch_hint_scope(restriction).and_then(|scope| imposed_at_by_scope.get(&scope)) {
            concurrently_lifted.push(restriction.clone());
            concurrently_lifted.extend(withdrawals_since(restrictions, restriction, *imposed_at));
        }
    }
    concurrently_lifted
}

/// Returns the `local` entries that repeat a revocation which another cell made earlier, but did not send in time. The
/// local entry has replaced the other cell's, so `received` contains only the epoch hint of that revocation.
pub fn repeated_revocations(local: &Restrictions, received: &Restrictions) -> Restrictions {
    let hint_scopes = BTreeSet::from_iter(received.imposed().filter_map(|restriction| {
        if let Restriction::IndirectDenial { scope, .. } = restriction { Some(scope) } else { None }
    }));
    local
        .clone()
        .filter(|restriction, _| epoch_hint_scope(restriction).is_some_and(|scope| hint_scopes.contains(&scope)))
}

/// Returns the entries that have withdrawn `grant` since the given time and are still in force. If there are none,
/// returns the lifted ones, because one of those has replaced the withdrawal that the account's former cell had not
/// sent.
fn withdrawals_since(restrictions: &Restrictions, grant: &Restriction, since: Timestamp) -> Vec<Restriction> {
    let matching_entries = restrictions.entries().filter(|(restriction, entry)| {
        entry.imposed_at >= since && withdrawn_grant(restriction).as_ref() == Some(grant)
    });
    let (lifted_entries, active_entries): (Vec<_>, Vec<_>) = matching_entries.partition(|(_, entry)| entry.is_lifted);
    let selected_entries = if active_entries.is_empty() { lifted_entries } else { active_entries };
    selected_entries.into_iter().map(|(restriction, _)| restriction.clone()).collect()
}

/// Returns the scope of the hints that record the epochs in which a restriction was imposed. Returns `None` unless the
/// restriction is a disabled key, a withdrawn permission, a `Deny` statement or a setting that blocks access. Such a
/// setting is a denial with an empty description.
fn epoch_hint_scope(restriction: &Restriction) -> Option<String> {
    let is_deny_statement_or_block = |description: &str| {
        description.is_empty() || description.starts_with('{') || description.starts_with(STATEMENT_DIGEST_PREFIX)
    };
    match restriction {
        // Only the latest hints with each scope suffix are kept. Disabled access keys use their own suffix, so that
        // hints for denials cannot evict theirs.
        Restriction::DisabledKey(key) => Some(format!("{key}{EPOCH_HINT_SUFFIX} of key")),
        Restriction::Denial { scope, description }
            if is_deny_statement_or_block(description) && !scope.ends_with(LATEST_VALUE_SUFFIX) =>
        {
            (!is_key_deletion(restriction)).then(|| value_digest(restriction) + EPOCH_HINT_SUFFIX)
        }
        Restriction::RevokedGrant { scope, .. }
            if RevocationKind::from_restriction(restriction).is_some() && !scope.ends_with(RESOURCE_TAGS_SUFFIX) =>
        {
            Some(format!("{}{EPOCH_HINT_SUFFIX} of grant", value_digest(restriction)))
        }
        _ => None,
    }
}
