//! Maintains the list of blocked sources of each queue and topic: the buckets and topics whose messages must not be
//! delivered to it. The list is recomputed when the policy or the tags of the queue or topic change.

use super::access::{self, MessagingResource, MessagingService, NotifyingService};
use crate::{Caller, NodeContext, OpError, identities::IdentityEdit};
use bulkhead_cell_index::{
    account_scan,
    identity::AccountConfigChange,
    keys,
    queue::{MessageDestination, blocked_sources, read},
    view::IndexView,
};

pub(crate) fn update_blocked_sources(
    node: &NodeContext,
    caller: &Caller,
    edit: &mut IdentityEdit<'_>,
) -> Result<(), OpError> {
    let view = edit.view;
    for change in &mut edit.changes {
        if let AccountConfigChange::Queue { name, queue: Some(new_queue) } = change {
            let old_queue = keys::queues::queue(edit.account, name).get(view.reader())?;
            let old_resource = old_queue
                .as_ref()
                .map_or(MessagingResource::from_name(MessagingService::Sqs, name), MessagingResource::from);
            let destination = MessageDestination::Queue(name.clone());
            if let Some(sources) =
                compute_blocked_sources(node, caller, view, &destination, old_resource, (&*new_queue).into())?
            {
                blocked_sources::set_sources(&mut new_queue.attributes, &sources);
            }
        } else if let AccountConfigChange::Topic { name, topic: Some(new_topic) } = change {
            let old_topic = keys::queues::topic(edit.account, name).get(view.reader())?;
            let old_resource = old_topic
                .as_ref()
                .map_or(MessagingResource::from_name(MessagingService::Sns, name), MessagingResource::from);
            let destination = MessageDestination::Topic(name.clone());
            if let Some(sources) =
                compute_blocked_sources(node, caller, view, &destination, old_resource, (&*new_topic).into())?
            {
                blocked_sources::set_sources(&mut new_topic.attributes, &sources);
            }
        }
    }

    Ok(())
}

/// Returns the sources that the new policy explicitly denies, or that an earlier policy allowed and the new one does
/// not. A source that no policy ever allowed is not blocked, because it was authorised by the permissions of the user
/// who configured it to send to this destination. Returns `None` if neither the policy nor the tags have changed.
fn compute_blocked_sources(
    node: &NodeContext,
    caller: &Caller,
    view: &IndexView,
    destination: &MessageDestination,
    old_resource: MessagingResource<'_>,
    new_resource: MessagingResource<'_>,
) -> Result<Option<Vec<String>>, OpError> {
    if old_resource.has_same_policy_and_tags(&new_resource) {
        return Ok(None);
    }

    let mut sources = Vec::new();
    for (name, bucket) in account_scan::buckets(view.reader(), caller.account)? {
        let rules = keys::buckets::notifications(bucket.id).get(view.reader())?.unwrap_or_default();
        if rules.0.iter().any(|rule| rule.destination == *destination) {
            sources.push((NotifyingService::S3, format!("arn:aws:s3:::{name}")));
        }
    }

    for topic in read::topics(view.reader(), caller.account)? {
        let mut target_queues = topic
            .subscriptions
            .iter()
            .flat_map(|subscription| subscription.dead_letter_queue.iter().chain([&subscription.queue]));
        if target_queues.any(|queue| matches!(destination, MessageDestination::Queue(name) if name == queue)) {
            sources
                .push((NotifyingService::Sns, access::arn(node, caller.account, MessagingService::Sns, &topic.name)));
        }
    }

    let mut blocked_names = Vec::new();
    for (service, arn) in sources {
        let new_decision = access::decide_for_service(node, caller, service, &arn, new_resource)?;
        let old_decision = access::decide_for_service(node, caller, service, &arn, old_resource)?;
        let was_once_allowed_by_policy =
            old_decision.allowed || old_resource.is_source_blocked(service, &arn) && !old_decision.is_explicit_deny();
        if new_decision.is_explicit_deny() || was_once_allowed_by_policy && !new_decision.allowed {
            blocked_names.push(access::blocked_source_name(service, &arn));
        }
    }

    Ok(Some(blocked_names))
}
