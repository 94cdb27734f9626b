//! Recognises the restrictions that take access away from somebody, and marks them by epoch.
//!
//! If a tenant repeats an unsent revocation, the newer entry hides the first one. The marker of the earlier epoch still
//! arrives, and shows that the access has worked for too long.

use super::{
    attributes::{LATEST_VALUE, OF_PRINCIPAL, OF_RESOURCE, SESSION_DURATION},
    grants::{digest, is_key_deletion},
    statements,
    texts::REFERENCE,
    withdrawals::{ANY_STATEMENT, withdrawn_grant},
};
use bulkhead_model::{
    Epoch, Timestamp,
    restrictions::{Restrictions, Subject},
};
use std::collections::{BTreeMap, BTreeSet};

/// The end of the scope of a role's trust policy.
pub const TRUST: &str = " trust";
/// The end of the scope of the hints that tell in which epochs a restriction was imposed.
const EPOCHS: &str = ":epochs";
const LONG_SESSIONS: &str = "long sessions";

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Revocation {
    Key,
    Trust,
    Other,
}

impl Revocation {
    /// The kind of revocation, and the key, the role or the scope that it affects.
    pub fn of(subject: &Subject) -> Option<(Self, &str)> {
        if let Subject::DeletedKey(key) | Subject::DisabledKey(key) = subject {
            return Some((Self::Key, key.as_str()));
        }
        if let Subject::Session(_) | Subject::Links(_) | Subject::RoleSessions(_) = subject {
            return Some((Self::Other, ""));
        }

        let (Subject::Grant { scope, what } | Subject::Denial { scope, what }) = subject else { return None };
        let is_permission = ["policy ", "group ", "acl ", "client ", LONG_SESSIONS, REFERENCE]
            .iter()
            .any(|kind| what.starts_with(kind))
            || [OF_PRINCIPAL, OF_RESOURCE, " acls", " public policies"].iter().any(|kind| scope.ends_with(kind))
            || what != ANY_STATEMENT && statements::parse(what)["Effect"].is_string();
        is_permission.then(|| {
            scope
                .strip_suffix(TRUST)
                .map_or((Self::Other, scope.trim_end_matches(OF_RESOURCE).trim_end_matches(OF_PRINCIPAL)), |role| {
                    (Self::Trust, role)
                })
        })
    }

    fn marker(self, epoch: Epoch) -> Subject {
        Subject::Denial { scope: self.scope().into(), what: epoch.0.to_string() }
    }

    pub fn of_marker(subject: &Subject) -> Option<Self> {
        let Subject::Denial { scope, .. } = subject else { return None };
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
pub fn shortened_sessions(changes: &[(Subject, bool)]) -> Option<(Subject, bool)> {
    let duration = |is_new: bool| {
        changes.iter().filter(|(_, is_imposed)| *is_imposed == is_new).find_map(|(subject, _)| {
            let Subject::Denial { scope, what } = subject else { return None };
            scope.strip_suffix(SESSION_DURATION).zip(what.parse::<u32>().ok())
        })
    };

    let (role, new) = duration(true)?;
    let (_, old) = duration(false)?;
    (new < old).then(|| (Subject::Grant { scope: format!("{role}{TRUST}"), what: LONG_SESSIONS.into() }, true))
}

/// Records the markers for the subjects that a command imposes (true) or lifts.
pub fn mark(record: &mut Restrictions, changes: &[(Subject, bool)], epoch: Epoch, now: Timestamp) {
    let imposed = changes.iter().filter(|(_, is_imposed)| *is_imposed);
    let kinds: BTreeSet<_> = imposed.filter_map(|(subject, _)| Some(Revocation::of(subject)?.0)).collect();
    kinds.into_iter().for_each(|kind| record.impose(kind.marker(epoch), now));

    let mut lifted = BTreeSet::new();
    for (subject, is_imposed) in changes {
        let Some(scope) = scope_of_epochs(subject) else { continue };
        if record.is_imposed(subject) == Some(false) {
            lifted.insert(scope);
        } else if *is_imposed {
            record.impose(Subject::Hint { scope, what: epoch.0.to_string() }, now);
        }
    }

    let is_lifted = |hint: &&Subject| matches!(hint, Subject::Hint { scope, .. } if lifted.contains(scope));
    let known: Vec<_> = record.imposed().filter(is_lifted).cloned().collect();
    known.into_iter().for_each(|hint| record.lift(hint));
}

/// The restrictions that one cell has imposed, and another has imposed and lifted without knowing that.
pub fn lifted_unknowingly(all: &Restrictions) -> Vec<Subject> {
    let mut in_force = BTreeMap::new();
    for (subject, entry) in all.entries() {
        if let (Subject::Hint { scope, .. }, false) = (subject, entry.is_lifted) {
            in_force.insert(scope, entry.imposed);
        }
    }

    let mut subjects = Vec::new();
    for (subject, _) in all.entries().filter(|(_, entry)| entry.is_lifted) {
        if let Some(imposed) = scope_of_epochs(subject).and_then(|scope| in_force.get(&scope)) {
            subjects.push(subject.clone());
            subjects.extend(withdrawals_since(all, subject, *imposed));
        }
    }
    subjects
}

/// The `own` entries that have repeated an unsent revocation, of which only the hint is `new`.
pub fn repetitions(own: &Restrictions, new: &Restrictions) -> Restrictions {
    let hints = BTreeSet::from_iter(
        new.imposed().filter_map(|one| if let Subject::Hint { scope, .. } = one { Some(scope) } else { None }),
    );
    own.clone().filter(|subject, _| scope_of_epochs(subject).is_some_and(|scope| hints.contains(&scope)))
}

/// The withdrawals of a statement from the given time on. If all of them were lifted, one has hidden the unsent one.
fn withdrawals_since(all: &Restrictions, grant: &Subject, since: Timestamp) -> Vec<Subject> {
    let found = all
        .entries()
        .filter(|(subject, entry)| entry.imposed >= since && withdrawn_grant(subject).as_ref() == Some(grant));
    let (lifted, in_force): (Vec<_>, Vec<_>) = found.partition(|(_, entry)| entry.is_lifted);
    let selected = if in_force.is_empty() { lifted } else { in_force };
    selected.into_iter().map(|(subject, _)| subject.clone()).collect()
}

/// `None` unless the subject is a disabled key, a withdrawn permission, a `Deny` statement or a block, whose text is empty.
fn scope_of_epochs(subject: &Subject) -> Option<String> {
    let is_denial = |what: &str| what.is_empty() || what.starts_with('{') || what.starts_with(REFERENCE);
    match subject {
        // As a separate kind of hint, these are not displaced by denials.
        Subject::DisabledKey(key) => Some(format!("{key}{EPOCHS} of key")),
        Subject::Denial { scope, what } if is_denial(what) && !scope.ends_with(LATEST_VALUE) => {
            (!is_key_deletion(subject)).then(|| digest(subject) + EPOCHS)
        }
        Subject::Grant { scope, .. } if Revocation::of(subject).is_some() && !scope.ends_with(OF_RESOURCE) => {
            Some(format!("{}{EPOCHS} of grant", digest(subject)))
        }
        _ => None,
    }
}
