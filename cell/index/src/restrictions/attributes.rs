//! Tags and names are restrictions only if a policy may test them.
//!
//! Their entries have the text `KEY=VALUE`, where `KEY` is the end of the condition key.

use super::{predecessors, statements::ANY};
use crate::identity::Identity;
use bulkhead_model::{
    Timestamp,
    restrictions::{Restrictions, Subject},
};
use std::collections::BTreeMap;

/// The ends of the scopes.
pub const OF_PRINCIPAL: &str = ":attributes";
pub const OF_RESOURCE: &str = ":tags";
pub const LATEST_VALUE: &str = ":latest";
pub const SESSION_DURATION: &str = ":duration";
pub const VERSIONING: &str = " versioning:latest";
pub const MESSAGE_RETENTION: &str = " retention:latest";
pub const DEAD_LETTERS: &str = " dead letters:latest";
pub const LIFECYCLE: &str = " lifecycle:latest";
pub const CUSTOMER_KEYS: &str = " SSE-C:latest";
pub const UNDO_DAYS: &str = "undo days:latest";
pub const OBJECT_LOCK: &str = " lock:latest";

/// No tag has this key. Its removal records that a request has replaced all tags of a resource.
pub const OTHER_TAGS: &str = "";

pub const NAME: &str = "aws:username=";

pub fn of_principal(Identity { name, path, .. }: &Identity) -> Vec<String> {
    vec![format!("{NAME}{name}"), format!("aws:PrincipalArn={path}{name}")]
}

pub fn of_resource((key, value): &(String, String)) -> String {
    format!("Tag/{}={value}", key.replace('%', "%25").replace('=', "%3D"))
}

/// The tag that `of_resource` has described.
pub fn tag(attribute: &str) -> Option<(String, String)> {
    let (key, value) = attribute.strip_prefix("Tag/")?.split_once('=')?;
    Some((unescape(key), value.into()))
}

fn unescape(key: &str) -> String {
    key.replace("%3D", "=").replace("%25", "%")
}

/// The entries of `selected` that no later change in `all` has replaced. Two cells can each have changed the same tag
/// or attribute, and their entries arrive in any order.
pub fn without_replaced(selected: &Restrictions, all: &Restrictions) -> Restrictions {
    let mut last_changed = BTreeMap::<_, Timestamp>::new();
    let mut last_set = BTreeMap::<_, Timestamp>::new();
    for (subject, entry) in all.entries() {
        let Some(attribute) = single_valued(subject) else { continue };
        let note = |latest: &mut Timestamp| *latest = entry.imposed.max(*latest);
        note(last_changed.entry(attribute).or_default());
        if matches!(subject, Subject::Denial { .. }) && !entry.is_lifted {
            note(last_set.entry(attribute).or_default());
        }
    }

    selected.clone().filter(|subject, entry| {
        if let Subject::Denial { scope, .. } = subject
            && last_changed.get(&(scope.as_str(), OTHER_TAGS)).is_some_and(|at| *at > entry.imposed)
        {
            return false;
        }

        // The removal of a value still applies after the removal of another one.
        let latest = if matches!(subject, Subject::Denial { .. }) { &last_changed } else { &last_set };
        single_valued(subject).and_then(|attribute| latest.get(&attribute)).is_none_or(|at| *at <= entry.imposed)
    })
}

/// For each of the `values`, when its attribute was last changed, if that is recorded.
pub fn last_changes(record: &Restrictions, values: &[Subject]) -> Vec<Option<Timestamp>> {
    let all = record.with_hints_as_denials();
    let mut changed = BTreeMap::<_, Timestamp>::new();
    for (subject, entry) in all.entries() {
        if let Some(attribute) = single_valued(subject) {
            let latest = changed.entry(attribute).or_default();
            *latest = entry.imposed.max(*latest);
        }
    }

    let last_change = |value| {
        let (scope, name) = single_valued(value)?;
        changed.get(&(scope, name)).max(changed.get(&(scope, OTHER_TAGS))).copied()
    };
    values.iter().map(last_change).collect()
}

/// The scope and the name of an attribute that has one value at a time.
fn single_valued(subject: &Subject) -> Option<(&str, &str)> {
    let (Subject::Grant { scope, what } | Subject::Denial { scope, what }) = subject else { return None };
    if predecessors::is_copied(scope) {
        return None;
    }
    if scope.ends_with(LATEST_VALUE) {
        return Some((scope, ""));
    }
    let (key, _) =
        what.trim_start_matches(ANY).strip_prefix("Tag/").filter(|_| scope.ends_with(OF_RESOURCE))?.split_once('=')?;
    Some((scope, key))
}

/// The condition key in lower case, if the subject's scope has this end.
pub fn key(subject: &Subject, kind: &str) -> Option<String> {
    let (Subject::Grant { scope, what } | Subject::Denial { scope, what }) = subject else { return None };
    scope.ends_with(kind).then(|| key_of(what))
}

pub fn key_of(attribute: &str) -> String {
    unescape(attribute.trim_start_matches(ANY).split('=').next().unwrap_or_default()).to_ascii_lowercase()
}

/// Whether a policy, given in lower case, may depend on the attribute with this key. An identity can be the resource
/// of a request as well as its principal.
pub fn is_tested(key: &str, policy: &str) -> bool {
    policy.contains(key) || key == "aws:username" && policy.contains("\"iam:")
}

pub fn is_tag(subject: &Subject) -> bool {
    key(subject, OF_RESOURCE).is_some()
}

/// The policies of any account can test these. The scopes of other resources begin with their kind and a space.
pub fn is_tag_of_identity(subject: &Subject) -> bool {
    let (Subject::Grant { scope, .. } | Subject::Denial { scope, .. }) = subject else { return false };
    is_tag(subject) && !scope.contains(' ')
}
