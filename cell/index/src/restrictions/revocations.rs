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
use bulkhead_model::{Epoch, restrictions::Subject};

/// The end of the scope of a role's trust policy.
pub const TRUST: &str = " trust";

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
            ["policy ", "group ", "acl ", "client ", "tag ", REFERENCE].iter().any(|kind| what.starts_with(kind))
                || [OF_PRINCIPAL, OF_RESOURCE, " acls", " public policies"].iter().any(|kind| scope.ends_with(kind))
                || what != ANY_STATEMENT && statements::parse(what)["Effect"].is_string();
        is_permission.then(|| scope.strip_suffix(TRUST).map_or((Self::Other, &scope[..]), |role| (Self::Trust, role)))
    }

    pub fn marker(self, epoch: Epoch) -> Subject {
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
