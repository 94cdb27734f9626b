//! The operations of SNS. An action on a subscription is authorised against its topic.
//!
//! The URL of an endpoint may contain a secret, so no error or log line quotes it.

mod attributes;
mod delivery_policy;
mod subscriptions;
mod topics;
pub mod webhook;

#[cfg(any(test, fuzzing))]
pub(crate) use attributes::fuzz;
pub use subscriptions::Subscribe;

use crate::{
    Caller, NodeContext, OpError,
    identities::{self, Edit},
    queues::access::{self, Resource, Service},
};
use bulkhead_cell_index::{
    identity::IdentityChange,
    keys::queues,
    queue::{
        DeadLetters, Queue, QueueId,
        command::QueueRefusal,
        read::scheduled,
        topic::{Subscription, Topic},
    },
    view::IndexView,
};
use bulkhead_cell_limits::{
    queues::EXAMINED_MAX,
    sns::{WEBHOOK_RETENTION_SECONDS, WEBHOOK_VISIBILITY_SECONDS},
};
use bulkhead_model::Timestamp;
use delivery_policy::DeliveryPolicy;

/// The topics of a caller's account. Every method authorises the caller, and reports invalid input as [`OpError::Messaging`].
#[derive(Clone, Copy)]
pub struct Topics<'c> {
    pub cell: &'c NodeContext,
    pub caller: &'c Caller,
}

impl Topics<'_> {
    fn arn(self, name: &str) -> String {
        access::arn(self.cell, self.caller.account, Service::Sns, name)
    }

    fn subscription_arn(self, topic: &Topic, subscription: &Subscription) -> String {
        format!("{}:{}", self.arn(&topic.name), subscription.id)
    }

    fn authorise(self, action: &str, name: &str, topic: Option<&Topic>) -> Result<(), OpError> {
        access::authorise(
            self.cell,
            self.caller,
            action,
            topic.map_or(Resource::named(Service::Sns, name), Resource::from),
        )
    }

    /// Authorises the action even if the topic does not exist.
    fn find(self, view: &IndexView, action: &str, arn: &str) -> Result<Option<Topic>, OpError> {
        let name = access::name_in_arn(self.cell, self.caller.account, Service::Sns, arn)?;
        let topic = queues::topic(self.caller.account, name).get(view.reader())?;
        self.authorise(action, name, topic.as_ref())?;
        Ok(topic)
    }

    fn get(self, view: &IndexView, action: &str, arn: &str) -> Result<Topic, OpError> {
        Ok(self.find(view, action, arn)?.ok_or(QueueRefusal::NoSuchTopic)?)
    }

    async fn update(
        self,
        action: &str,
        arn: &str,
        change: impl Fn(&mut Edit<'_>, &mut Topic) -> Result<(), OpError>,
    ) -> Result<(), OpError> {
        identities::change(self.cell, self.caller, |edit| {
            if edit.is_repeated {
                return Ok(());
            }
            let mut topic = self.get(edit.view, action, arn)?;
            change(edit, &mut topic)?;
            store(edit, topic)
        })
        .await
    }
}

/// Stores a topic, and creates or updates the hidden queues of its webhooks.
fn store(edit: &mut Edit<'_>, topic: Topic) -> Result<(), OpError> {
    let before = queues::topic(edit.account, &topic.name).get(edit.view.reader())?;
    let before = before.map(|topic| topic.subscriptions).unwrap_or_default();
    for subscription in topic.subscriptions.iter().filter(|subscription| webhook::is_queue(&subscription.queue)) {
        let name = subscription.queue.clone();
        let stored = queues::queue(edit.account, &name).get(edit.view.reader())?;
        // Confirmation discards the remaining confirmation requests, but not messages that a failover had left behind.
        let is_replaced = subscription.is_confirmed
            && before.iter().any(|old| old.id == subscription.id && !old.is_confirmed)
            && !stored.as_ref().map_or(Ok(false), |queue| has_notifications(edit, queue))?;
        let kept = stored.clone().filter(|_| !is_replaced);
        let receives_max = DeliveryPolicy::effective(&topic, subscription)?.retries().num_retries + 1;
        let dead_letter_queue = subscription.dead_letter_queue.clone().filter(|_| subscription.is_confirmed);
        let queue = Some(Queue {
            visibility_seconds: WEBHOOK_VISIBILITY_SECONDS,
            retention_seconds: WEBHOOK_RETENTION_SECONDS,
            dead_letters: dead_letter_queue.map(|queue| DeadLetters { queue, receives_max }),
            attributes: vec![(webhook::TOPIC.to_owned(), topic.name.clone())],
            ..kept.unwrap_or_else(|| Queue::new(name.clone(), QueueId(edit.rng.u64()), edit.time))
        });
        if queue != stored {
            edit.changes.push(IdentityChange::Queue { name, queue });
        }
    }
    edit.changes.push(IdentityChange::Topic { name: topic.name.clone(), topic: Some(topic) });
    Ok(())
}

/// A long queue is assumed to have some.
fn has_notifications(edit: &Edit<'_>, queue: &Queue) -> Result<bool, OpError> {
    let view = edit.view.reader();
    let mut examined = 0;
    let mut is_found = false;
    scheduled(view, (edit.account, queue.id), (Timestamp(0), 0), Timestamp(u64::MAX), |_, number| {
        let message = queues::message(edit.account, number).get(view)?;
        examined += 1;
        is_found = examined > EXAMINED_MAX || message.is_some_and(|message| message.published.is_some());
        Ok(!is_found)
    })?;
    Ok(is_found)
}

fn delete_hidden_queue(edit: &mut Edit<'_>, subscription: Subscription) {
    if webhook::is_queue(&subscription.queue) {
        edit.changes.push(IdentityChange::Queue { name: subscription.queue, queue: None });
    }
}

/// The error `InvalidParameter`.
pub fn invalid(message: impl Into<String>) -> OpError {
    OpError::Messaging { code: "InvalidParameter", message: message.into() }
}
