//! Recognises the restrictions that take access away from somebody, and marks them by epoch.
//!
//! If a tenant repeats an unsent revocation, the newer entry hides the first one. The marker of the earlier epoch still
//! arrives, and shows that the access has worked for too long.

use super::{
    attributes::{OF_PRINCIPAL, OF_RESOURCE},
    statements,
    texts::REFERENCE,
    withdrawals::ANY_STATEMENT,
};
use bulkhead_model::{
    Epoch, Timestamp,
    restrictions::{Restrictions, Subject},
};
use std::collections::BTreeSet;

/// The end of the scope of a role's trust policy.
pub const TRUST: &str = " trust";
/// Precedes the id in the scope of a disabled key's own markers.
const DISABLED_KEY: &str = "disabled ";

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
        if let Subject::Links(_) | Subject::RoleSessions(_) = subject {
            return Some((Self::Other, ""));
        }

        let (Subject::Grant { scope, what } | Subject::Denial { scope, what }) = subject else { return None };
        let is_permission =
            ["policy ", "group ", "acl ", "client ", REFERENCE].iter().any(|kind| what.starts_with(kind))
                || [OF_PRINCIPAL, OF_RESOURCE, " acls", " public policies"].iter().any(|kind| scope.ends_with(kind))
                || what != ANY_STATEMENT && statements::parse(what)["Effect"].is_string();
        is_permission.then(|| {
            scope
                .strip_suffix(TRUST)
                .map_or((Self::Other, scope.trim_end_matches(OF_RESOURCE)), |role| (Self::Trust, role))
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

/// Records the markers for the subjects that a command imposes (true) or lifts.
pub fn mark(record: &mut Restrictions, changes: &[(Subject, bool)], epoch: Epoch, now: Timestamp) {
    let imposed = changes.iter().filter(|(_, is_imposed)| *is_imposed);
    let kinds: BTreeSet<_> = imposed.filter_map(|(subject, _)| Some(Revocation::of(subject)?.0)).collect();
    kinds.into_iter().for_each(|kind| record.impose(kind.marker(epoch), now));

    for (subject, is_imposed) in changes {
        let Subject::DisabledKey(key) = subject else { continue };
        if *is_imposed {
            record.impose(Subject::Denial { scope: format!("{DISABLED_KEY}{key}"), what: epoch.0.to_string() }, now);
        } else {
            let known: Vec<_> =
                record.imposed().filter(|one| marked_key(one).as_ref() == Some(subject)).cloned().collect();
            known.into_iter().for_each(|marker| record.lift(marker));
        }
    }
}

/// The keys that one cell has disabled, and another has enabled without knowing that.
pub fn enabled_unknowingly(all: &Restrictions) -> Vec<Subject> {
    all.imposed().filter_map(marked_key).filter(|key| all.is_imposed(key) == Some(false)).collect()
}

fn marked_key(marker: &Subject) -> Option<Subject> {
    let Subject::Denial { scope, .. } = marker else { return None };
    scope.strip_prefix(DISABLED_KEY)?.parse().ok().map(Subject::DisabledKey)
}
