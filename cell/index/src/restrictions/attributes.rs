//! Encodes tags and names as restrictions: entries that record a removal of access, so that a restore or failover
//! cannot undo it. A tag or name counts as a restriction only if a policy condition may refer to it.
//!
//! Each entry has a scope, which identifies the resource, and the text `KEY=VALUE`, where `KEY` is the suffix of the
//! condition key.

use super::{predecessors, statements::WILDCARD_PREFIX};
use crate::identity::Identity;
use bulkhead_model::{
    Timestamp,
    restrictions::{Restriction, Restrictions},
};
use std::collections::BTreeMap;

/// The constants from here to `OBJECT_LOCK_SUFFIX` are appended to a scope to identify the kind of attribute. An
/// attribute whose scope ends with `LATEST_VALUE_SUFFIX` has a single value, so only its latest entry applies.
pub const PRINCIPAL_ATTRIBUTES_SUFFIX: &str = ":attributes";
pub const RESOURCE_TAGS_SUFFIX: &str = ":tags";
pub const LATEST_VALUE_SUFFIX: &str = ":latest";
pub const SESSION_DURATION_SUFFIX: &str = ":duration";
pub const VERSIONING_SUFFIX: &str = " versioning:latest";
pub const MESSAGE_RETENTION_SUFFIX: &str = " retention:latest";
pub const DEAD_LETTER_QUEUE_SUFFIX: &str = " dead letters:latest";
pub const LIFECYCLE_SUFFIX: &str = " lifecycle:latest";
pub const CUSTOMER_KEYS_SUFFIX: &str = " SSE-C:latest";
pub const UNDO_DAYS_SUFFIX: &str = "undo days:latest";
pub const OBJECT_LOCK_SUFFIX: &str = " lock:latest";

/// A placeholder key, which no real tag can have. A request that replaces all tags of a resource records the removal of
/// this key, which overrides all earlier entries for the resource's tags.
pub const ALL_TAGS_PLACEHOLDER: &str = "";

pub const USERNAME_PREFIX: &str = "aws:username=";

pub fn principal_attributes(Identity { name, path, .. }: &Identity) -> Vec<String> {
    vec![format!("{USERNAME_PREFIX}{name}"), format!("aws:PrincipalArn={path}{name}")]
}

pub fn encode_tag((key, value): &(String, String)) -> String {
    format!("Tag/{}={value}", key.replace('%', "%25").replace('=', "%3D"))
}

/// Decodes a tag that `encode_tag` has encoded.
pub fn decode_tag(attribute: &str) -> Option<(String, String)> {
    let (key, value) = attribute.strip_prefix("Tag/")?.split_once('=')?;
    Some((unescape(key), value.into()))
}

fn unescape(key: &str) -> String {
    key.replace("%3D", "=").replace("%25", "%")
}

/// Returns the entries of `selected` that no later change in `all_restrictions` has replaced. Two cells can each have
/// changed the same tag or attribute, and their entries arrive in any order.
pub fn without_superseded_entries(selected: &Restrictions, all_restrictions: &Restrictions) -> Restrictions {
    let mut last_changed = BTreeMap::<_, Timestamp>::new();
    let mut last_set = BTreeMap::<_, Timestamp>::new();
    for (restriction, entry) in all_restrictions.entries() {
        let Some(attribute) = single_valued_attribute(restriction) else { continue };
        let update_latest = |latest_time: &mut Timestamp| *latest_time = entry.imposed_at.max(*latest_time);
        update_latest(last_changed.entry(attribute).or_default());
        if matches!(restriction, Restriction::Denial { .. }) && !entry.is_lifted {
            update_latest(last_set.entry(attribute).or_default());
        }
    }

    selected.clone().filter(|restriction, entry| {
        if let Restriction::Denial { scope, .. } = restriction
            && last_changed
                .get(&(scope.as_str(), ALL_TAGS_PLACEHOLDER))
                .is_some_and(|changed_at| *changed_at > entry.imposed_at)
        {
            return false;
        }

        // An entry that sets a value is replaced by any later change. An entry that removes a value is replaced only if
        // a value is set later, and not by another removal.
        let replacing_changes =
            if matches!(restriction, Restriction::Denial { .. }) { &last_changed } else { &last_set };
        single_valued_attribute(restriction)
            .and_then(|attribute| replacing_changes.get(&attribute))
            .is_none_or(|changed_at| *changed_at <= entry.imposed_at)
    })
}

/// For each entry in `values`, returns the time at which the attribute that it sets was last changed, if `restrictions`
/// records that.
pub fn last_change_times(restrictions: &Restrictions, values: &[Restriction]) -> Vec<Option<Timestamp>> {
    let all_restrictions = restrictions.with_indirect_denials_as_direct();
    let mut last_changed = BTreeMap::<_, Timestamp>::new();
    for (restriction, entry) in all_restrictions.entries() {
        if let Some(attribute) = single_valued_attribute(restriction) {
            let latest_time = last_changed.entry(attribute).or_default();
            *latest_time = entry.imposed_at.max(*latest_time);
        }
    }

    let last_change = |value| {
        let (scope, name) = single_valued_attribute(value)?;
        last_changed.get(&(scope, name)).max(last_changed.get(&(scope, ALL_TAGS_PLACEHOLDER))).copied()
    };
    values.iter().map(last_change).collect()
}

/// If the restriction refers to an attribute that has only one value at a time, such as a tag, returns the attribute's
/// scope and name.
fn single_valued_attribute(restriction: &Restriction) -> Option<(&str, &str)> {
    let (Restriction::RevokedGrant { scope, description } | Restriction::Denial { scope, description }) = restriction
    else {
        return None;
    };

    if predecessors::is_predecessor_scope(scope) {
        return None;
    }
    if scope.ends_with(LATEST_VALUE_SUFFIX) {
        return Some((scope, ""));
    }

    let (key, _) = description
        .trim_start_matches(WILDCARD_PREFIX)
        .strip_prefix("Tag/")
        .filter(|_| scope.ends_with(RESOURCE_TAGS_SUFFIX))?
        .split_once('=')?;

    Some((scope, key))
}

/// Returns the `KEY` part of the entry's text in lower case, if the entry's scope ends with `scope_suffix`.
pub fn condition_key(restriction: &Restriction, scope_suffix: &str) -> Option<String> {
    let (Restriction::RevokedGrant { scope, description } | Restriction::Denial { scope, description }) = restriction
    else {
        return None;
    };
    scope.ends_with(scope_suffix).then(|| attribute_key(description))
}

pub fn attribute_key(attribute: &str) -> String {
    unescape(attribute.trim_start_matches(WILDCARD_PREFIX).split('=').next().unwrap_or_default()).to_ascii_lowercase()
}

/// Whether a policy, given in lower case, may depend on the attribute with this key. Any policy with IAM actions may
/// depend on a user's name, because the name is part of the resource ARN in those requests.
pub fn policy_may_depend_on(key: &str, policy: &str) -> bool {
    policy.contains(key) || key == "aws:username" && policy.contains("\"iam:")
}

pub fn is_tag_entry(restriction: &Restriction) -> bool {
    condition_key(restriction, RESOURCE_TAGS_SUFFIX).is_some()
}

/// Whether the restriction concerns a tag of a user or role. The policies of any account can refer to such a tag. The
/// scope of an identity is its id, whereas the scopes of all other resources contain a space, as in `bucket NAME`.
pub fn is_identity_tag(restriction: &Restriction) -> bool {
    let (Restriction::RevokedGrant { scope, .. } | Restriction::Denial { scope, .. }) = restriction else {
        return false;
    };
    is_tag_entry(restriction) && !scope.contains(' ')
}
