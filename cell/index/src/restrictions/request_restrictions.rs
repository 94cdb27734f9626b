//! Builds the restrictions (recorded removals of access) that follow from a request itself, and not from the rows that
//! it changes.
//!
//! A request may set an attribute to the value that it already has in this cell. If the account's former cell changed
//! that attribute but did not send the change before a failover, only a record of the request shows which change came
//! later.
//!
//! Each restriction has a scope, which is a string that identifies the resource.

use super::{
    ConfigItem, ConfigItemKind,
    attributes::{self, LATEST_VALUE_SUFFIX, RESOURCE_TAGS_SUFFIX, SESSION_DURATION_SUFFIX},
    grants, statement_texts,
    statements::{self, PolicyDocument, WILDCARD_PREFIX},
    withdrawals::{ANY_STATEMENT, still_allowed_part},
};
use crate::{identity::Identity, queue::Queue};
use bulkhead_model::restrictions::{Restriction, Restrictions};
use std::collections::BTreeSet;

/// The scope of the entries that list the attributes, such as tags, on which the conditions of session policies depend.
/// The session policies themselves are not stored.
const SESSION_POLICIES_SCOPE: &str = "session policies";
/// Substrings of condition keys, each with the prefix of the resource attributes that such a condition tests.
const ATTRIBUTE_PREFIX_BY_CONDITION_KEY: [(&str, &str); 3] =
    [("resourcetag/", "tag/"), ("buckettag/", "tag/"), ("kms:resourcealiases", "kms:resourcealiases")];

/// Returns the restrictions for a request that sets tags. `resource` is the kind and the name, such as `queue jobs`, or
/// the id of a user or role.
pub fn for_tags_set(resource: &str, tags: &[(String, String)]) -> Vec<Restriction> {
    let to_restriction = |tag| Restriction::Denial {
        scope: format!("{resource}{RESOURCE_TAGS_SUFFIX}"),
        description: attributes::encode_tag(tag),
    };
    tags.iter().map(to_restriction).collect()
}

pub fn for_tags_removed(resource: &str, keys: &[String]) -> Vec<Restriction> {
    let to_restriction = |key: &String| Restriction::RevokedGrant {
        scope: format!("{resource}{RESOURCE_TAGS_SUFFIX}"),
        description: format!("{WILDCARD_PREFIX}{}", attributes::encode_tag(&(key.clone(), String::new()))),
    };
    keys.iter().map(to_restriction).collect()
}

/// Returns the restrictions for a request that sets a single value: the target key of an alias, the path of an
/// identity, or the retention period or `RedriveAllowPolicy` of a queue.
pub fn for_value_set(resource: &str, value: &str) -> Vec<Restriction> {
    vec![Restriction::Denial { scope: format!("{resource}{LATEST_VALUE_SUFFIX}"), description: value.into() }]
}

pub fn for_alias_deleted(name: &str) -> Vec<Restriction> {
    vec![Restriction::RevokedGrant {
        scope: format!("{name}{LATEST_VALUE_SUFFIX}"),
        description: WILDCARD_PREFIX.into(),
    }]
}

/// Returns restrictions that withdraw the permission to send to any dead-letter queue except `allowed_queue`. `scope`
/// identifies a queue or a topic. For a topic, `subscriber` is the queue whose subscription is changed.
pub fn for_dead_letter_queue_set(
    scope: String,
    subscriber: Option<&str>,
    allowed_queue: Option<&str>,
) -> Vec<Restriction> {
    let prefix = format!("dead letters {}", subscriber.map(|queue| format!("{queue} ")).unwrap_or_default());
    let description = format!("{WILDCARD_PREFIX}{prefix}");
    let allowed_queue_entry =
        allowed_queue.map(|queue| still_allowed_part(&scope, &description, &format!("{prefix}{queue}")));
    let cleared_redrive_entries = subscriber
        .filter(|_| allowed_queue_entry.is_none())
        .map(|queue| for_value_set(&format!("{scope} {queue} redrive"), ""));

    allowed_queue_entry
        .into_iter()
        .chain(cleared_redrive_entries.unwrap_or_default())
        .chain([Restriction::RevokedGrant { scope, description }])
        .collect()
}

/// Withdraws a group membership. `user` and `group` are ids.
pub fn for_member_removed(user: String, group: &str) -> Vec<Restriction> {
    vec![Restriction::RevokedGrant { scope: user, description: format!("group id {group}") }]
}

/// Returns restrictions that withdraw any statements that another cell has added to this inline policy. `identity` is
/// the identity as it was before the request. `document` is the new policy, and is empty for a deletion.
pub fn for_inline_policy_changed(identity: &Identity, name: &str, document: &str) -> Vec<Restriction> {
    let old_documents =
        identity.inline_policies.iter().filter(|policy| policy.name == name).map(|policy| &policy.document[..]);
    for_policy_set(inline_policy_scope(&identity.id, name), old_documents.chain([document]))
}

pub fn for_queue_policy_set(scope: &str, document: &str) -> Vec<Restriction> {
    let denials = PolicyDocument::parse(document).denials().into_iter();
    let mut denials =
        Vec::from_iter(denials.map(|description| (Restriction::Denial { scope: scope.into(), description }, true)));
    statement_texts::replace_texts_with_digests(&mut denials);
    denials.into_iter().map(|(denial, _)| denial).chain(for_policy_set(scope.into(), [document].into_iter())).collect()
}

/// Returns restrictions that withdraw all `Allow` statements of a scope, except those in `documents`.
fn for_policy_set<'d>(scope: String, documents: impl Iterator<Item = &'d str>) -> Vec<Restriction> {
    let all_statements = documents.flat_map(|text| PolicyDocument::parse(text).statements);
    let kept_statements = all_statements.filter(|statement| !statements::is_denial(statement));
    let still_allowed_parts = kept_statements
        .map(|statement| still_allowed_part(&scope, ANY_STATEMENT, &statements::canonical_text(&statement)));
    BTreeSet::from_iter(still_allowed_parts)
        .into_iter()
        .chain([Restriction::RevokedGrant { scope: scope.clone(), description: ANY_STATEMENT.into() }])
        .collect()
}

pub(super) fn inline_policy_scope(id: &str, name: &str) -> String {
    format!("{id} inline/{name}")
}

pub fn for_session_duration_set(role_id: &str, seconds: u32) -> Vec<Restriction> {
    vec![Restriction::Denial { scope: format!("{role_id}{SESSION_DURATION_SUFFIX}"), description: seconds.to_string() }]
}

/// Withdraws all grants of a group, a topic or an identity provider, including those that only another cell has.
pub fn for_resource_deleted(resource: &str) -> Vec<Restriction> {
    [WILDCARD_PREFIX, ANY_STATEMENT]
        .map(|description| Restriction::RevokedGrant { scope: resource.into(), description: description.into() })
        .into()
}

pub fn for_unsubscribe(topic: &str, id: &str) -> Vec<Restriction> {
    let webhook = ConfigItem::new(ConfigItemKind::Queue, format!("{}{id}", Queue::WEBHOOK_PREFIX));
    vec![
        Restriction::RevokedGrant { scope: format!("topic {topic}"), description: format!("subscription id {id}") },
        grants::webhook_restriction(&webhook),
    ]
}

pub fn for_session_issued(policy: &str) -> Vec<Restriction> {
    let text = statements::parse_grant(policy).to_string().to_ascii_lowercase();
    let referenced_keys = ATTRIBUTE_PREFIX_BY_CONDITION_KEY.into_iter().filter(|(key, _)| text.contains(key));
    referenced_keys
        .map(|(_, prefix)| Restriction::Denial { scope: SESSION_POLICIES_SCOPE.into(), description: prefix.into() })
        .collect()
}

pub(crate) fn is_used_by_session_policies(restrictions: &Restrictions, key: &str) -> bool {
    let mut prefixes = ATTRIBUTE_PREFIX_BY_CONDITION_KEY
        .into_iter()
        .map(|(_, prefix)| prefix)
        .filter(|prefix| key.starts_with(prefix));
    prefixes.any(|prefix| {
        restrictions
            .get(&Restriction::Denial { scope: SESSION_POLICIES_SCOPE.into(), description: prefix.into() })
            .is_some()
    })
}
