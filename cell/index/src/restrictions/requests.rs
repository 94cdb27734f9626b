//! Restrictions that follow from a request, and not from the rows that it changes.
//!
//! A request may set an attribute to the value that it already has here. If another cell has an unsent change of that
//! attribute, only a record of the request shows which of the two came later.

use super::{
    Item, ItemKind,
    attributes::{self, LATEST_VALUE, OF_RESOURCE, SESSION_DURATION},
    grants,
    statements::{self, ANY, Document},
    texts,
    withdrawals::{ANY_STATEMENT, remainder},
};
use crate::{identity::Identity, queue::Queue};
use bulkhead_model::restrictions::{Restrictions, Subject};
use std::collections::BTreeSet;

/// The scope of the entries that say which attributes session policies test. Those policies are not stored.
const SESSION_POLICIES: &str = "session policies";
/// Parts of condition keys, each with the beginning of the attributes that it tests.
const CONDITION_KEYS: [(&str, &str); 3] =
    [("resourcetag/", "tag/"), ("buckettag/", "tag/"), ("kms:resourcealiases", "kms:resourcealiases")];

/// `resource` is the kind and the name, such as `queue jobs`, or the id of a user or role.
pub fn tags_set(resource: &str, tags: &[(String, String)]) -> Vec<Subject> {
    let subject =
        |tag| Subject::Denial { scope: format!("{resource}{OF_RESOURCE}"), what: attributes::of_resource(tag) };
    tags.iter().map(subject).collect()
}

pub fn tags_removed(resource: &str, keys: &[String]) -> Vec<Subject> {
    let subject = |key: &String| Subject::Grant {
        scope: format!("{resource}{OF_RESOURCE}"),
        what: format!("{ANY}{}", attributes::of_resource(&(key.clone(), String::new()))),
    };
    keys.iter().map(subject).collect()
}

/// The key of an alias, the path of an identity, or the retention period or `RedriveAllowPolicy` of a queue.
pub fn value_set(resource: &str, value: &str) -> Vec<Subject> {
    vec![Subject::Denial { scope: format!("{resource}{LATEST_VALUE}"), what: value.into() }]
}

pub fn alias_deleted(name: &str) -> Vec<Subject> {
    vec![Subject::Grant { scope: format!("{name}{LATEST_VALUE}"), what: ANY.into() }]
}

/// Withdraws all dead-letter queues but `kept` from a queue, or from a topic's subscription of the queue `subscriber`.
pub fn dead_letters_set(scope: String, subscriber: Option<&str>, kept: Option<&str>) -> Vec<Subject> {
    let prefix = format!("dead letters {}", subscriber.map(|queue| format!("{queue} ")).unwrap_or_default());
    let what = format!("{ANY}{prefix}");
    let kept = kept.map(|queue| remainder(&scope, &what, &format!("{prefix}{queue}")));
    let cleared = subscriber.filter(|_| kept.is_none()).map(|queue| value_set(&format!("{scope} {queue} redrive"), ""));
    kept.into_iter().chain(cleared.unwrap_or_default()).chain([Subject::Grant { scope, what }]).collect()
}

/// Takes the ids of the user and the group.
pub fn member_removed(user: String, group: &str) -> Vec<Subject> {
    vec![Subject::Grant { scope: user, what: format!("group id {group}") }]
}

/// Withdraws the statements that only another cell has in an inline policy. Takes the identity before the request, and
/// the new document, which is empty for a deletion.
pub fn inline_policy_changed(identity: &Identity, name: &str, document: &str) -> Vec<Subject> {
    let earlier = identity.policies.iter().filter(|policy| policy.name == name).map(|policy| &policy.document[..]);
    policy_set(inline_scope(&identity.id, name), earlier.chain([document]))
}

pub fn queue_policy_set(scope: &str, document: &str) -> Vec<Subject> {
    let denials = Document::parse(document).denials().into_iter();
    let mut denials = Vec::from_iter(denials.map(|what| (Subject::Denial { scope: scope.into(), what }, true)));
    texts::shorten(&mut denials);
    denials.into_iter().map(|(denial, _)| denial).chain(policy_set(scope.into(), [document].into_iter())).collect()
}

/// Withdraws all statements of a scope except those in the documents.
fn policy_set<'d>(scope: String, documents: impl Iterator<Item = &'d str>) -> Vec<Subject> {
    let all = documents.flat_map(|text| Document::parse(text).statements);
    let kept = all.filter(|one| !statements::is_denial(one));
    let kept = kept.map(|one| remainder(&scope, ANY_STATEMENT, &statements::canonical(&one)));
    BTreeSet::from_iter(kept)
        .into_iter()
        .chain([Subject::Grant { scope: scope.clone(), what: ANY_STATEMENT.into() }])
        .collect()
}

pub(super) fn inline_scope(id: &str, name: &str) -> String {
    format!("{id} inline/{name}")
}

pub fn session_duration_set(role_id: &str, seconds: u32) -> Vec<Subject> {
    vec![Subject::Denial { scope: format!("{role_id}{SESSION_DURATION}"), what: seconds.to_string() }]
}

/// Withdraws all grants of a group, a topic or an identity provider, including those that only another cell has.
pub fn deleted(resource: &str) -> Vec<Subject> {
    [ANY, ANY_STATEMENT].map(|what| Subject::Grant { scope: resource.into(), what: what.into() }).into()
}

pub fn unsubscribed(topic: &str, id: &str) -> Vec<Subject> {
    let webhook = Item::new(ItemKind::Queue, format!("{}{id}", Queue::WEBHOOK_PREFIX));
    vec![
        Subject::Grant { scope: format!("topic {topic}"), what: format!("subscription id {id}") },
        grants::delivery(&webhook),
    ]
}

pub fn session_issued(policy: &str) -> Vec<Subject> {
    let text = statements::parse(policy).to_string().to_ascii_lowercase();
    let tested = CONDITION_KEYS.into_iter().filter(|(key, _)| text.contains(key));
    tested.map(|(_, prefix)| Subject::Denial { scope: SESSION_POLICIES.into(), what: prefix.into() }).collect()
}

pub(crate) fn is_tested_by_sessions(all: &Restrictions, key: &str) -> bool {
    let mut prefixes = CONDITION_KEYS.into_iter().map(|(_, prefix)| prefix).filter(|prefix| key.starts_with(prefix));
    prefixes.any(|prefix| all.get(&Subject::Denial { scope: SESSION_POLICIES.into(), what: prefix.into() }).is_some())
}
