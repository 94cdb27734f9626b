//! Keeps the revocations of a deleted bucket or queue when its name is used again.
//!
//! Scopes contain names, so opening the new resource lifts the entries of the old one. Copies of those entries under
//! another scope stay in force, and apply to any state that is older than the original entry.

use super::{attributes, revocations::Revocation};
use bulkhead_model::restrictions::Subject;

const PREFIX: &str = "earlier ";

pub fn scope(original: &str) -> String {
    format!("{PREFIX}{original}")
}

/// `None` unless the subject revokes a permission on the resource, which is given as in `queue jobs`.
pub fn copy(subject: &Subject, resource: &str) -> Option<Subject> {
    let copy = with_scope(subject, |original| {
        let rest = original.strip_prefix(resource)?;
        (rest.is_empty() || rest.starts_with(' ')).then(|| scope(original))
    })?;
    let is_revocation = Revocation::of(subject).is_some() && !attributes::is_tag(subject);
    (is_revocation || matches!(subject, Subject::Remainder { .. })).then_some(copy)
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
