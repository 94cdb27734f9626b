//! The list of buckets and topics that have lost their permission to send to a queue or topic.
//!
//! Policies are not evaluated at delivery time. Instead, the call that changes a policy stores this list in the
//! destination's attributes.

use crate::version::Tags;
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_policy::{
    AccessRequest, Caller, ConditionValueList, Decision, Key, NotifyingService, Policies, Policy, TagOwner,
};

pub const ATTRIBUTE_NAME: &str = "BulkheadBlockedSources";

pub fn entry_for_bucket(name: &str) -> String {
    format!("bucket/{name}")
}

pub fn entry_for_topic(name: &str) -> String {
    format!("topic/{name}")
}

pub fn sources(attributes: &[(String, String)]) -> impl Iterator<Item = &str> {
    attributes.iter().filter(|(name, _)| name == ATTRIBUTE_NAME).flat_map(|(_, list)| list.split(' '))
}

pub fn contains(attributes: &[(String, String)], source: &str) -> bool {
    sources(attributes).any(|blocked| blocked == source)
}

pub fn set_sources(attributes: &mut Tags, sources: &[String]) {
    attributes.retain(|(name, _)| name != ATTRIBUTE_NAME);
    if !sources.is_empty() {
        attributes.push((ATTRIBUTE_NAME.to_owned(), sources.join(" ")));
    }
}

/// A delivery of messages from a bucket or topic to a queue or topic. The source and the destination are identified by
/// their ARNs.
pub struct Delivery<'d> {
    pub owner: AccountId,
    pub source: &'d str,
    pub destination: &'d str,
    /// The tags of the destination.
    pub destination_tags: &'d [(String, String)],
}

impl Delivery<'_> {
    pub fn evaluate_policy(&self, service: NotifyingService, policy: Option<&Policy>, now: Timestamp) -> Decision {
        let Self { owner, source, destination, destination_tags: tags } = *self;
        let values = &ConditionValueList::default()
            .with_tags(TagOwner::Resource, tags)
            .with(&Key::GlobalResourceAccount, [owner])
            .with(&Key::SourceArn, [source])
            .with(&Key::SourceAccount, [owner])
            .with(&Key::SourceOwner, [owner])
            .with(&Key::PrincipalServiceName, [service.principal_name()])
            .with(&Key::PrincipalServiceNamesList, [service.principal_name()])
            .with(&Key::PrincipalIsAwsService, [true])
            .with(&Key::SecureTransport, [true])
            .with(&Key::CurrentTime, [now.unix_seconds()])
            .with(&Key::EpochTime, [now.unix_seconds()]);

        let action = if destination.starts_with("arn:aws:sqs:") { "sqs:SendMessage" } else { "sns:Publish" };
        let request = AccessRequest {
            caller: &Caller::Service(owner),
            action,
            resource: destination,
            resource_owner: owner,
            condition_values: values,
        };
        bulkhead_policy::decide(&request, Policies { identity: &[], session: None, resource: policy })
    }
}
