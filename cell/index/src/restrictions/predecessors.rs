//! Keeps the revocations of a deleted bucket or queue when its name is used again.
//!
//! Scopes contain names, so opening the new resource lifts the entries of the old one. Copies of those entries under
//! another scope stay in force, and apply to any state that is older than the original entry.

use super::{attributes::LATEST_VALUE, withdrawals};
use bulkhead_model::restrictions::{Restrictions, Subject};

const PREFIX: &str = "earlier ";

pub fn scope(original: &str) -> String {
    format!("{PREFIX}{original}")
}

/// `None` unless the subject restricts the resource, which is given as in `queue jobs`.
pub fn copy(subject: &Subject, resource: &str) -> Option<Subject> {
    with_scope(subject, |original| {
        let rest = original.strip_prefix(resource)?;
        let is_own = rest.is_empty() || rest.starts_with([' ', ':']);
        (is_own && !rest.ends_with(LATEST_VALUE)).then(|| scope(original))
    })
}

/// Whether the scope holds copies, which may stem from several resources.
pub fn is_copied(scope: &str) -> bool {
    scope.starts_with(PREFIX)
}

/// Whether the copy is an exception that an earlier resource of the same name did not make.
pub fn is_new_exception(record: &Restrictions, copy: &Subject) -> bool {
    let Subject::Remainder { scope, withdrawn, what } = copy else { return false };
    let grant = Subject::Grant { scope: scope.clone(), what: withdrawn.clone() };
    let is_known = record.get(copy).is_some() && !withdrawals::is_outdated(record, copy);
    !what.starts_with('[') && record.get(&grant).is_some() && !is_known
}

pub fn original(copy: &Subject) -> Option<Subject> {
    with_scope(copy, |scope| scope.strip_prefix(PREFIX).map(String::from))
}

fn with_scope(subject: &Subject, change: impl Fn(&str) -> Option<String>) -> Option<Subject> {
    let mut changed = subject.clone();
    let (Subject::Grant { scope, .. } | Subject::Denial { scope, .. } | Subject::Remainder { scope, .. }) =
        &mut changed
    else {
        return None;
    };
    *scope = change(scope)?;
    Some(changed)
}
