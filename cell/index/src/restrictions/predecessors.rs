//! Keeps the revocations of a deleted bucket or queue when its name is used again.
//!
//! Scopes contain names, so opening the new resource lifts the entries of the old one. Copies of those entries under
//! another scope stay in force, and apply to any state that is older than the original entry.

use super::attributes::LATEST_VALUE;
use bulkhead_model::restrictions::Subject;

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
