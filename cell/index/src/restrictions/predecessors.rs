//! Keeps the revocations of a deleted bucket or queue in force when its name is used again.
//!
//! A revocation is recorded as a restriction entry, whose scope contains the resource's name. Granting access to the
//! new resource would therefore cancel the entries of the old one. To prevent that, the old entries are copied to a
//! separate predecessor scope. The copies apply whenever a state is restored that is older than the original entry.

use super::{attributes::LATEST_VALUE_SUFFIX, withdrawals};
use bulkhead_model::restrictions::{Restriction, Restrictions};

const PREFIX: &str = "earlier ";

pub fn predecessor_scope(original: &str) -> String {
    format!("{PREFIX}{original}")
}

/// Returns a copy of `subject` in the predecessor scope, or `None` if the subject does not restrict `resource`. The
/// resource is given by kind and name, such as `queue jobs`.
pub fn to_predecessor(subject: &Restriction, resource: &str) -> Option<Restriction> {
    with_scope(subject, |original| {
        let rest = original.strip_prefix(resource)?;
        let is_same_resource = rest.is_empty() || rest.starts_with([' ', ':']);
        (is_same_resource && !rest.ends_with(LATEST_VALUE_SUFFIX)).then(|| predecessor_scope(original))
    })
}

/// Whether this is a predecessor scope. Its entries may come from several earlier resources with the same name.
pub fn is_predecessor_scope(scope: &str) -> bool {
    scope.starts_with(PREFIX)
}

/// Whether `copy` is an exception to a withdrawal (it keeps part of the access), although an earlier resource with the
/// same name has the same withdrawal without that exception.
pub fn is_new_exception(restrictions: &Restrictions, copy: &Restriction) -> bool {
    let Restriction::Remainder { scope, withdrawn, description: detail } = copy else { return false };
    let grant = Restriction::Grant { scope: scope.clone(), description: withdrawn.clone() };
    let is_recorded = restrictions.get(copy).is_some() && !withdrawals::is_outdated_exception(restrictions, copy);
    !detail.starts_with('[') && restrictions.get(&grant).is_some() && !is_recorded
}

pub fn from_predecessor(copy: &Restriction) -> Option<Restriction> {
    with_scope(copy, |scope| scope.strip_prefix(PREFIX).map(String::from))
}

fn with_scope(subject: &Restriction, change: impl Fn(&str) -> Option<String>) -> Option<Restriction> {
    let mut new_subject = subject.clone();
    let (Restriction::Grant { scope, .. } | Restriction::Denial { scope, .. } | Restriction::Remainder { scope, .. }) =
        &mut new_subject
    else {
        return None;
    };
    *scope = change(scope)?;
    Some(new_subject)
}
