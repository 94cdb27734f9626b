//! Recognises the restrictions that revoke access, and records a marker for each epoch (a period in which one cell
//! serves the account) in which one is imposed. A restriction is imposed when access is removed, and lifted when it is
//! granted again.
//!
//! A revocation may not reach the standby before a failover. If the tenant repeats it in the new cell, the newer entry
//! replaces the first one. The marker of the earlier epoch still arrives, and shows that the access remained valid for
//! too long.

use super::{
    attributes::{LATEST_VALUE_SUFFIX, PRINCIPAL_SUFFIX, RESOURCE_TAGS_SUFFIX, SESSION_DURATION_SUFFIX},
    grants::{is_key_deletion, rule_digest},
    statements,
    texts::REFERENCE_PREFIX,
    withdrawals::{ANY_STATEMENT, withdrawn_grant},
};
use bulkhead_model::{
    Epoch, Timestamp,
    restrictions::{Restriction, Restrictions},
};
use std::collections::{BTreeMap, BTreeSet};

/// The suffix of the scope of a role's trust policy.
pub const TRUST_SUFFIX: &str = " trust";
/// The suffix of the scope of epoch hints: `Restriction::Hint` entries that record in which epochs a restriction was
/// imposed.
const EPOCHS_SUFFIX: &str = ":epochs";
const LONG_SESSIONS_GRANT: &str = "long sessions";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Revocation {
    Key,
    Trust,
    Other,
}

impl Revocation {
    /// Returns the kind of revocation, and the key, role or scope that it affects.
    pub fn from_restriction(subject: &Restriction) -> Option<(Self, &str)> {
        if let Restriction::DeletedKey(key) | Restriction::DisabledKey(key) = subject {
            return Some((Self::Key, key.as_str()));
        }
        if let Restriction::Session(_) | Restriction::Links(_) | Restriction::RoleSessions(_) = subject {
            return Some((Self::Other, ""));
        }

        let (Restriction::Grant { scope, description: detail } | Restriction::Denial { scope, description: detail }) =
            subject
        else {
            return None;
        };

        let is_permission = ["policy ", "group ", "acl ", "client ", LONG_SESSIONS_GRANT, REFERENCE_PREFIX]
            .iter()
            .any(|kind| detail.starts_with(kind))
            || [PRINCIPAL_SUFFIX, RESOURCE_TAGS_SUFFIX, " acls", " public policies"]
                .iter()
                .any(|kind| scope.ends_with(kind))
            || detail != ANY_STATEMENT && statements::parse_grant(detail)["Effect"].is_string();

        is_permission.then(|| {
            scope.strip_suffix(TRUST_SUFFIX).map_or(
                (Self::Other, scope.trim_end_matches(RESOURCE_TAGS_SUFFIX).trim_end_matches(PRINCIPAL_SUFFIX)),
                |role| (Self::Trust, role),
            )
        })
    }

    fn marker(self, epoch: Epoch) -> Restriction {
        Restriction::Denial { scope: self.scope().into(), description: epoch.0.to_string() }
    }

    pub fn from_marker(subject: &Restriction) -> Option<Self> {
        let Restriction::Denial { scope, .. } = subject else { return None };
        [Self::Key, Self::Trust, Self::Other].into_iter().find(|kind| kind.scope() == scope)
    }

    fn scope(self) -> &'static str {
        match self {
            Self::Key => "revoked keys",
            Self::Trust => "revoked trust policies",
            Self::Other => "revoked permissions",
        }
    }
}

/// If the changes lower the maximum session duration of a role, returns a subject that counts as a revocation.
pub fn session_duration_revocation(changes: &[(Restriction, bool)]) -> Option<(Restriction, bool)> {
    let duration = |is_new: bool| {
        changes.iter().filter(|(_, is_imposed)| *is_imposed == is_new).find_map(|(subject, _)| {
            let Restriction::Denial { scope, description: detail } = subject else { return None };
            scope.strip_suffix(SESSION_DURATION_SUFFIX).zip(detail.parse::<u32>().ok())
        })
    };

    let (role, new) = duration(true)?;
    let (_, old) = duration(false)?;
    (new < old).then(|| {
        (Restriction::Grant { scope: format!("{role}{TRUST_SUFFIX}"), description: LONG_SESSIONS_GRANT.into() }, true)
    })
}

/// Records the markers and epoch hints for a command's changes. Each change is a restriction that the command adds
/// (true) or removes (false).
pub fn record_markers(restrictions: &mut Restrictions, changes: &[(Restriction, bool)], epoch: Epoch, now: Timestamp) {
    let added_restrictions = changes.iter().filter(|(_, is_imposed)| *is_imposed);
    let kinds: BTreeSet<_> =
        added_restrictions.filter_map(|(subject, _)| Some(Revocation::from_restriction(subject)?.0)).collect();
    kinds.into_iter().for_each(|kind| restrictions.impose(kind.marker(epoch), now));

    let mut lifted_scopes = BTreeSet::new();
    for (subject, is_imposed) in changes {
        let Some(scope) = epoch_hint_scope(subject) else { continue };
        if restrictions.is_imposed(subject) == Some(false) {
            lifted_scopes.insert(scope);
        } else if *is_imposed {
            restrictions.impose(Restriction::Hint { scope, description: epoch.0.to_string() }, now);
        }
    }

    let is_obsolete =
        |hint: &&Restriction| matches!(hint, Restriction::Hint { scope, .. } if lifted_scopes.contains(scope));
    let obsolete_hints: Vec<_> = restrictions.imposed().filter(is_obsolete).cloned().collect();
    obsolete_hints.into_iter().for_each(|hint| restrictions.lift(hint));
}

/// Returns the restrictions that one cell imposed while another cell independently imposed and then lifted them.
pub fn lifted_concurrently(restrictions: &Restrictions) -> Vec<Restriction> {
    let mut imposed_at_by_scope = BTreeMap::new();
    for (subject, entry) in restrictions.entries() {
        if let (Restriction::Hint { scope, .. }, false) = (subject, entry.is_lifted) {
            imposed_at_by_scope.insert(scope, entry.imposed_at);
        }
    }

    let mut subjects = Vec::new();
    for (subject, _) in restrictions.entries().filter(|(_, entry)| entry.is_lifted) {
        if let Some(imposed_at) = epoch_hint_scope(subject).and_then(|scope| imposed_at_by_scope.get(&scope)) {
            subjects.push(subject.clone());
            subjects.extend(withdrawals_since(restrictions, subject, *imposed_at));
        }
    }
    subjects
}

/// Returns the `local` entries that repeat a revocation which another cell made earlier, but did not send in time. The
/// local entry has replaced the other cell's, so `new` contains only the epoch hint of that revocation.
pub fn repeated_revocations(local: &Restrictions, new: &Restrictions) -> Restrictions {
    let hints = BTreeSet::from_iter(
        new.imposed()
            .filter_map(|subject| if let Restriction::Hint { scope, .. } = subject { Some(scope) } else { None }),
    );
    local.clone().filter(|subject, _| epoch_hint_scope(subject).is_some_and(|scope| hints.contains(&scope)))
}

/// Returns the withdrawals of a statement since the given time that are still in force. If none is, returns the lifted
/// ones, because one of those has replaced the withdrawal that the other cell had not sent.
fn withdrawals_since(restrictions: &Restrictions, grant: &Restriction, since: Timestamp) -> Vec<Restriction> {
    let matching_entries = restrictions
        .entries()
        .filter(|(subject, entry)| entry.imposed_at >= since && withdrawn_grant(subject).as_ref() == Some(grant));
    let (lifted_entries, active_entries): (Vec<_>, Vec<_>) = matching_entries.partition(|(_, entry)| entry.is_lifted);
    let selected_entries = if active_entries.is_empty() { lifted_entries } else { active_entries };
    selected_entries.into_iter().map(|(subject, _)| subject.clone()).collect()
}

/// Returns the scope of the hints that record the epochs in which a subject was imposed. Returns `None` unless the
/// subject is a disabled key, a withdrawn permission, a `Deny` statement or a setting that blocks access. Such a
/// setting is a denial with an empty description.
fn epoch_hint_scope(subject: &Restriction) -> Option<String> {
    let is_denial = |detail: &str| detail.is_empty() || detail.starts_with('{') || detail.starts_with(REFERENCE_PREFIX);
    match subject {
        // Only the latest hints of each kind are kept. Disabled keys use their own suffix, so that hints for denials
        // cannot evict theirs.
        Restriction::DisabledKey(key) => Some(format!("{key}{EPOCHS_SUFFIX} of key")),
        Restriction::Denial { scope, description: detail }
            if is_denial(detail) && !scope.ends_with(LATEST_VALUE_SUFFIX) =>
        {
            (!is_key_deletion(subject)).then(|| rule_digest(subject) + EPOCHS_SUFFIX)
        }
        Restriction::Grant { scope, .. }
            if Revocation::from_restriction(subject).is_some() && !scope.ends_with(RESOURCE_TAGS_SUFFIX) =>
        {
            Some(format!("{}{EPOCHS_SUFFIX} of grant", rule_digest(subject)))
        }
        _ => None,
    }
}
