//! Tags and names are restrictions only if a policy may test them.
//!
//! Their entries have the text `KEY=VALUE`, where `KEY` is the end of the condition key.

use crate::{identity::Identity, version::Tags};
use bulkhead_model::restrictions::Subject;

/// The ends of the scopes.
pub const OF_PRINCIPAL: &str = ":attributes";
pub const OF_RESOURCE: &str = ":tags";
pub const LATEST_VALUE: &str = ":latest";
pub const SESSION_DURATION: &str = ":duration";

pub fn of_principal(Identity { name, path, tags, .. }: &Identity) -> Vec<String> {
    let tags = tags.iter().map(|(key, value)| format!("PrincipalTag/{key}={value}"));
    tags.chain([format!("aws:username={name}"), format!("aws:PrincipalArn={path}{name}")]).collect()
}

pub fn of_resource((key, value): &(String, String)) -> String {
    format!("Tag/{key}={value}")
}

/// Sets the tag that `of_resource` has described.
pub fn set(tags: &mut Tags, attribute: &str) {
    if let Some((key, value)) = attribute.strip_prefix("Tag/").and_then(|tag| tag.split_once('=')) {
        tags.retain(|(other, _)| other != key);
        tags.push((key.into(), value.into()));
    }
}

/// The condition key in lower case, if the subject's scope has this end.
pub fn key(subject: &Subject, kind: &str) -> Option<String> {
    let (Subject::Grant { scope, what } | Subject::Denial { scope, what }) = subject else { return None };
    scope.ends_with(kind).then(|| key_of(what))
}

pub fn key_of(attribute: &str) -> String {
    attribute.split('=').next().unwrap_or_default().to_ascii_lowercase()
}

/// Whether a policy, given in lower case, may depend on the attribute with this key. An identity can be the resource
/// of a request as well as its principal.
pub fn is_tested(key: &str, policy: &str) -> bool {
    policy.contains(key.trim_start_matches("principal")) || key == "aws:username" && policy.contains("\"iam:")
}
