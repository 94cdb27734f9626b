//! The buckets and topics that have lost their permission to send to a queue or topic.
//!
//! `apply` evaluates no policies, so the call that changes a policy stores this list among the attributes.

use crate::version::Tags;

pub const ATTRIBUTE: &str = "BulkheadBlockedSources";

pub fn bucket(name: &str) -> String {
    format!("bucket/{name}")
}

pub fn topic(name: &str) -> String {
    format!("topic/{name}")
}

pub fn sources(attributes: &[(String, String)]) -> impl Iterator<Item = &str> {
    attributes.iter().filter(|(name, _)| name == ATTRIBUTE).flat_map(|(_, list)| list.split(' '))
}

pub fn contains(attributes: &[(String, String)], source: &str) -> bool {
    sources(attributes).any(|blocked| blocked == source)
}

pub fn set(attributes: &mut Tags, sources: &[String]) {
    attributes.retain(|(name, _)| name != ATTRIBUTE);
    if !sources.is_empty() {
        attributes.push((ATTRIBUTE.to_owned(), sources.join(" ")));
    }
}
