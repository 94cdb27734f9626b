//! The operations of SNS. An action on a subscription is authorised against its topic. Topics and queues are changed
//! through the same mechanism as the account's IAM identities, an `IdentityEdit`.
//!
//! The URL of a webhook (an HTTP or HTTPS subscription) may contain a secret, so no error or log line quotes it.

mod attributes;
mod delivery_policy;
mod endpoint;
mod message;
mod subscriptions;
mod topics;
pub mod webhook;

#[cfg(any(test, fuzzing))]
pub(crate) use attributes::fuzz;
pub use endpoint::Endpoint;
pub use message::build_message;
pub use subscriptions::SubscribeRequest;

use crate::{
    Caller, NodeContext, OpError,
    identities::{self, IdentityEdit},
    queues::access::{self, MessagingResource, MessagingService},
};
use bulkhead_cell_index::{
    identity::AccountConfigChange,
    keys::queues,
    queue::{
        Queue, QueueId, RedrivePolicy,
        command::QueueRejection,
        read::for_each_message_visible_between,
        topic::{Subscription, Topic},
    },
    view::IndexView,
};
use bulkhead_cell_limits::{
    queues::EXAMINED_MESSAGES_MAX,
    sns::{WEBHOOK_RETENTION_SECONDS, WEBHOOK_VISIBILITY_SECONDS},
};
use bulkhead_model::Timestamp;
use delivery_policy::DeliveryPolicy;

/// The SNS operations on the topics of a caller's account. Every method authorises the caller, and reports invalid
/// input as [`OpError::Messaging`].
#[derive(Clone, Copy)]
pub struct SnsOps<'c> {
    pub node: &'c NodeContext,
    pub caller: &'c Caller,
}

impl SnsOps<'_> {
    fn arn(self, name: &str) -> String {
        access::arn(self.node, self.caller.account, MessagingService::Sns, name)
    }

    fn subscription_arn(self, topic: &Topic, subscription: &Subscription) -> String {
        format!("{}:{}", self.arn(&topic.name), subscription.id)
    }

    fn authorise(self, action: &str, name: &str, topic: Option<&Topic>) -> Result<(), OpError> {
        access::authorise(
            self.node,
            self.caller,
            action,
            topic.map_or(MessagingResource::from_name(MessagingService::Sns, name), MessagingResource::from),
        )
    }

    /// Authorises the action and returns the topic, if it exists. The permission is checked even if the topic does not
    /// exist.
    fn find_authorised_topic(self, view: &IndexView, action: &str, arn: &str) -> Result<Option<Topic>, OpError> {
        let name = access::name_in_arn(self.node, self.caller.account, MessagingService::Sns, arn)?;
        let topic = queues::topic(self.caller.account, name).get(view.reader())?;
        self.authorise(action, name, topic.as_ref())?;
        Ok(topic)
    }

    fn require_authorised_topic(self, view: &IndexView, action: &str, arn: &str) -> Result<Topic, OpError> {
        Ok(self.find_authorised_topic(view, action, arn)?.ok_or(QueueRejection::NoSuchTopic)?)
    }

    async fn update_topic(
        self,
        action: &str,
        arn: &str,
        change: impl Fn(&mut IdentityEdit<'_>, &mut Topic) -> Result<(), OpError>,
    ) -> Result<(), OpError> {
        identities::commit_edit(self.node, self.caller, |edit| {
            if edit.was_already_executed {
                return Ok(());
            }
            let mut topic = self.require_authorised_topic(edit.view, action, arn)?;
            change(edit, &mut topic)?;
            store_topic(edit, topic)
        })
        .await
    }
}

/// Stores a topic, and creates or updates the internal queues of its webhooks. Each webhook has such a queue, which SQS
/// clients cannot see, for its undelivered messages.
fn store_topic(edit: &mut IdentityEdit<'_>, topic: Topic) -> Result<(), OpError> {
    let old_topic = queues::topic(edit.account, &topic.name).get(edit.view.reader())?;
    let old_subscriptions = old_topic.map(|topic| topic.subscriptions).unwrap_or_default();
    for subscription in topic.subscriptions.iter().filter(|subscription| webhook::is_webhook_queue(&subscription.queue))
    {
        let name = subscription.queue.clone();
        let stored_queue = queues::queue(edit.account, &name).get(edit.view.reader())?;
        // When a subscription is confirmed, replace its queue with an empty one, to discard any remaining confirmation
        // requests. Keep the queue if it already holds published messages, which can happen after a failover.
        let should_replace_queue = subscription.is_confirmed
            && old_subscriptions.iter().any(|old| old.id == subscription.id && !old.is_confirmed)
            && !stored_queue.as_ref().map_or(Ok(false), |queue| has_published_messages(edit, queue))?;
        let reused_queue = stored_queue.clone().filter(|_| !should_replace_queue);
        let receives_max = DeliveryPolicy::effective(&topic, subscription)?.retry_policy().num_retries + 1;
        let dead_letter_queue = subscription.dead_letter_queue.clone().filter(|_| subscription.is_confirmed);

        let queue = Some(Queue {
            visibility_seconds: WEBHOOK_VISIBILITY_SECONDS,
            retention_seconds: WEBHOOK_RETENTION_SECONDS,
            redrive_policy: dead_letter_queue.map(|queue| RedrivePolicy { dead_letter_queue: queue, receives_max }),
            attributes: vec![(webhook::TOPIC_ATTRIBUTE.to_owned(), topic.name.clone())],
            ..reused_queue.unwrap_or_else(|| Queue::new(name.clone(), QueueId(edit.rng.u64()), edit.now))
        });

        if queue != stored_queue {
            edit.changes.push(AccountConfigChange::Queue { name, queue });
        }
    }

    edit.changes.push(AccountConfigChange::Topic { name: topic.name.clone(), topic: Some(topic) });
    Ok(())
}

/// Whether the queue contains a published message, as opposed to only confirmation requests. To bound the scan, a queue
/// with more than `EXAMINED_MESSAGES_MAX` messages is assumed to contain one.
fn has_published_messages(edit: &IdentityEdit<'_>, queue: &Queue) -> Result<bool, OpError> {
    let view = edit.view.reader();
    let mut examined_count = 0;
    let mut has_published_message = false;
    for_each_message_visible_between(
        view,
        (edit.account, queue.id),
        (Timestamp(0), 0),
        Timestamp(u64::MAX),
        |_, number| {
            let message = queues::message(edit.account, number).get(view)?;
            examined_count += 1;
            has_published_message =
                examined_count > EXAMINED_MESSAGES_MAX || message.is_some_and(|message| message.topic_origin.is_some());
            Ok(!has_published_message)
        },
    )?;

    Ok(has_published_message)
}

fn delete_webhook_queue(edit: &mut IdentityEdit<'_>, subscription: Subscription) {
    if webhook::is_webhook_queue(&subscription.queue) {
        edit.changes.push(AccountConfigChange::Queue { name: subscription.queue, queue: None });
    }
}

/// Builds an `InvalidParameter` error.
pub fn invalid_parameter(message: impl Into<String>) -> OpError {
    OpError::Messaging { code: "InvalidParameter", message: message.into() }
}
