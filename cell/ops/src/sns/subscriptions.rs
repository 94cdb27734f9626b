//! Subscribes queues and webhooks to topics.

use super::{
    Topics,
    attributes::{self, ENDPOINT},
    delete_hidden_queue,
    delivery_policy::DeliveryPolicy,
    invalid, store, webhook,
};
use crate::{
    Caller, OpError,
    identities::{self, Edit},
    queues::{
        self,
        access::{self, Notifier, Service},
        content::Content,
    },
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::{
    keys,
    queue::{
        Destination, MessageId, read,
        topic::{Subscription, Topic},
    },
    restrictions::requests,
    version::Tags,
    view::IndexView,
};
use bulkhead_cell_limits::{
    queues::{QUEUES_PER_ACCOUNT_MAX, SUBSCRIPTIONS_MAX},
    sns::LISTED_MAX,
};
use bulkhead_model::settings::WEBHOOK_HOSTS;
use std::collections::BTreeMap;

const AUTHENTICATED: &str = "ConfirmationWasAuthenticated";

pub struct Subscribe {
    pub topic_arn: String,
    pub protocol: String,
    pub endpoint: String,
    pub attributes: Tags,
}

/// The fields of a subscription in a listing.
type Summary = [(&'static str, String); 5];

fn wrong_token() -> OpError {
    invalid("The token is not valid for this topic. Call Subscribe to have it sent again.")
}

/// No subscription has a longer ARN.
const ARN_BYTES_MAX: usize = 512;

impl Topics<'_> {
    /// Returns the subscription's ARN, and whether it is confirmed. `origin` is the scheme and host of the `SubscribeURL`.
    ///
    /// A second command stores the confirmation request. If only that command fails, the client's retry finds the pending subscription and repeats it.
    pub async fn subscribe(self, request: &Subscribe, origin: String) -> Result<(String, bool), OpError> {
        let Self { cell, caller } = self;
        let subscription = identities::change(cell, caller, |edit| self.add(edit, request)).await?;
        if !subscription.is_confirmed {
            let view = cell.view(caller).await?;
            let queue =
                keys::queues::queue(caller.account, &subscription.queue).get(view.reader())?.ok_or_else(not_found)?;
            drop(view);
            let second = Caller { request: caller.nth_request(1), ..caller.clone() };
            let content = Content { body: origin, ..Content::default() };
            queues::send(cell, &second, (Destination::Queue(queue.name), queue.created), &[(content, None)]).await?;
        }
        Ok((format!("{}:{}", request.topic_arn, subscription.id), subscription.is_confirmed))
    }

    fn add(self, edit: &mut Edit<'_>, request: &Subscribe) -> Result<Subscription, OpError> {
        let view = edit.view;
        let arn = &request.topic_arn;
        let mut topic = self.get(view, "sns:Subscribe", arn)?;
        let new = self.new_subscription(view, request)?;
        let found = topic.subscriptions.iter().find(|known| self.endpoint(known).1 == request.endpoint);
        let mut subscription = found.cloned().unwrap_or(new);
        for (name, value) in &request.attributes {
            self.set_on_subscription(view, arn, &mut subscription, (name, value))?;
        }
        let full = |message| Err(OpError::Messaging { code: "SubscriptionLimitExceeded", message });
        match found {
            Some(found) if *found == subscription || edit.is_repeated => Ok(subscription),
            Some(_) => Err(invalid("The subscription already exists with different attributes.")),
            None if topic.subscriptions.len() >= SUBSCRIPTIONS_MAX => {
                full(format!("A topic can have at most {SUBSCRIPTIONS_MAX} subscriptions."))
            }
            None if webhook::is_queue(&subscription.queue)
                && read::queues(view.reader(), edit.account)?.len() >= QUEUES_PER_ACCOUNT_MAX =>
            {
                full(format!("An account can have at most {QUEUES_PER_ACCOUNT_MAX} queues and webhooks."))
            }
            None => {
                topic.subscriptions.push(subscription.clone());
                store(edit, topic).map(|()| subscription)
            }
        }
    }

    fn new_subscription(self, view: &IndexView, request: &Subscribe) -> Result<Subscription, OpError> {
        let Subscribe { topic_arn, protocol, endpoint, .. } = request;
        // All tries of a request get the same id. The token and the secret are derived from it, so no two endpoints may share one.
        let mut id = MessageId([0; 16]);
        blake3::Hasher::new()
            .update(format!("{} {topic_arn} {endpoint}", self.caller.request).as_bytes())
            .finalize_xof()
            .fill(&mut id.0);
        let is_confirmed = protocol == "sqs";
        let mut attributes = vec![(AUTHENTICATED.to_owned(), is_confirmed.to_string())];
        let queue = match protocol.as_str() {
            "sqs" => self.link(view, topic_arn, endpoint)?,
            "https" | "http" => {
                if webhook::allowed_uri(&self.cell.settings.hosts(&WEBHOOK_HOSTS), endpoint)?.scheme_str()
                    != Some(protocol.as_str())
                {
                    return Err(invalid(format!("The endpoint must begin with {protocol}:// to match the protocol.")));
                }
                attributes::put(&mut attributes, ENDPOINT, endpoint);
                format!("{}{id}", webhook::QUEUE_PREFIX)
            }
            _ => return Err(invalid(format!("The protocol {protocol} is not supported. Use sqs or https."))),
        };
        Ok(Subscription { id, queue, is_confirmed, is_raw: false, dead_letter_queue: None, attributes })
    }

    /// Checks that the topic may send to a queue, and returns the queue's name.
    pub(super) fn link(self, view: &IndexView, topic_arn: &str, queue_arn: &str) -> Result<String, OpError> {
        let Self { cell, caller } = self;
        if !queue_arn.starts_with("arn:") {
            return Err(invalid("A queue must be specified by its ARN, which is in its attribute QueueArn."));
        }
        let name = access::name_in_arn(cell, caller.account, Service::Sqs, queue_arn)?;
        let queue = keys::queues::queue(caller.account, name).get(view.reader())?;
        let resource = queue.as_ref().map_or(access::Resource::named(Service::Sqs, name), Into::into);
        access::authorise_link(cell, caller, Notifier::Sns, topic_arn, resource)?;
        Ok(queue.ok_or_else(|| invalid(format!("The queue {name} does not exist. Create it first.")))?.name)
    }

    /// The subscription that a token confirms. An anonymous caller needs only the token, and cannot tell a wrong token from a missing topic.
    pub async fn check_token(self, topic_arn: &str, token: &str) -> Result<MessageId, OpError> {
        let Self { cell, caller } = self;
        let view = cell.view(caller).await?;
        let topic = self.topic_to_confirm(&view, topic_arn)?;
        // The comparison of two hashes takes constant time.
        let token = blake3::Hash::from_hex(token).map_err(|_| wrong_token())?;
        let id = view.account_key(caller.account)?.ok_or_else(wrong_token)?.id;
        let key = cell.stored_key(caller, &view, caller.account, id).await?;
        Ok(topic.subscriptions.iter().find(|known| webhook::token(&key, known) == token).ok_or_else(wrong_token)?.id)
    }

    fn topic_to_confirm(self, view: &IndexView, arn: &str) -> Result<Topic, OpError> {
        let Self { cell, caller } = self;
        if caller.requester.identity != bulkhead_policy::Caller::Anonymous {
            return self.get(view, "sns:ConfirmSubscription", arn);
        }
        let name = access::name_in_arn(cell, caller.account, Service::Sns, arn).map_err(|_| wrong_token())?;
        keys::queues::topic(caller.account, name).get(view.reader())?.ok_or_else(wrong_token)
    }

    /// Returns the subscription's ARN.
    pub async fn confirm(self, topic_arn: &str, token: &str) -> Result<String, OpError> {
        let id = self.check_token(topic_arn, token).await?;
        let is_signed = self.caller.requester.identity != bulkhead_policy::Caller::Anonymous;
        identities::change(self.cell, self.caller, |edit| {
            let mut topic = self.topic_to_confirm(edit.view, topic_arn)?;
            let subscription = topic.subscriptions.iter_mut().find(|known| known.id == id).ok_or_else(wrong_token)?;
            let arn = format!("{topic_arn}:{}", subscription.id);
            if !subscription.is_confirmed {
                subscription.is_confirmed = true;
                attributes::put(&mut subscription.attributes, AUTHENTICATED, &is_signed.to_string());
                store(edit, topic)?;
            }
            Ok(arn)
        })
        .await
    }

    /// Also deletes the undelivered messages of a webhook. Succeeds if the subscription does not exist.
    pub async fn unsubscribe(self, arn: &str) -> Result<(), OpError> {
        identities::change(self.cell, self.caller, |edit| {
            let topic = self.find(edit.view, "sns:Unsubscribe", topic_of(arn)?)?;
            let Some((at, mut topic)) = topic.as_ref().and_then(|topic| position(topic, arn)).zip(topic) else {
                return match arn.split(':').collect::<Vec<_>>()[..] {
                    [.., name, id] if arn.len() <= ARN_BYTES_MAX => {
                        edit.override_unsent(requests::unsubscribed(name, id))
                    }
                    _ => Ok(()),
                };
            };
            delete_hidden_queue(edit, topic.subscriptions.remove(at));
            store(edit, topic)
        })
        .await
    }

    /// A page of the subscriptions of one topic or of all, and the token of the next page.
    pub async fn subscriptions(
        self,
        topic_arn: Option<&str>,
        token: Option<&str>,
    ) -> Result<(Vec<Summary>, Option<String>), OpError> {
        let topics = match topic_arn {
            Some(arn) => {
                let view = self.cell.view(self.caller).await?;
                vec![self.get(&view, "sns:ListSubscriptionsByTopic", arn)?]
            }
            None => self.all("sns:ListSubscriptions").await?,
        };
        if token.is_some_and(|token| topic_of(token).is_err()) {
            return Err(invalid("NextToken is not valid. Use the value from the previous page."));
        }
        let all =
            topics.iter().flat_map(|topic| topic.subscriptions.iter().map(move |subscription| (topic, subscription)));
        let mut by_arn: BTreeMap<_, _> = all.map(|entry| (self.subscription_arn(entry.0, entry.1), entry)).collect();
        let mut rest = by_arn.split_off(token.unwrap_or_default()).into_iter();
        let page = rest.by_ref().take(LISTED_MAX).map(|(arn, (topic, subscription))| {
            self.summary(if subscription.is_confirmed { &arn } else { "PendingConfirmation" }, topic, subscription)
        });
        Ok((page.collect(), rest.next().map(|(arn, _)| arn)))
    }

    pub async fn subscription_attributes(self, arn: &str) -> Result<BTreeMap<String, String>, OpError> {
        let view = self.cell.view(self.caller).await?;
        let account = self.caller.account;
        let topic = self.get(&view, "sns:GetSubscriptionAttributes", topic_of(arn)?)?;
        let subscription = &topic.subscriptions[position(&topic, arn).ok_or_else(not_found)?];
        let mut derived = Vec::from(self.summary(arn, &topic, subscription));
        derived.push(("PendingConfirmation", (!subscription.is_confirmed).to_string()));
        derived.push(("RawMessageDelivery", subscription.is_raw.to_string()));
        if webhook::is_queue(&subscription.queue) {
            let key = self.cell.account_key(self.caller, account).await?;
            let queue = keys::queues::queue(account, &subscription.queue).get(view.reader())?.ok_or_else(not_found)?;
            let backlog = keys::queues::backlog(account, queue.id).get(view.reader())?.unwrap_or_default();
            let activity = keys::queues::activity(account, &queue.name).get(view.reader())?.unwrap_or_default();
            let policy = serde_json::to_string(&DeliveryPolicy::effective(&topic, subscription)?);
            derived.extend([
                ("EffectiveDeliveryPolicy", policy.map_err(|error| OpError::Internal(error.to_string()))?),
                ("BulkheadSigningSecret", format!("whsec_{}", STANDARD.encode(webhook::secret(&key, subscription)))),
                ("BulkheadPendingMessages", backlog.messages.to_string()),
                ("BulkheadDroppedMessages", activity.dropped.to_string()),
                ("BulkheadExpiredMessages", activity.expired.to_string()),
            ]);
        }
        Ok(derived
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .chain(subscription.attributes.clone())
            .collect())
    }

    pub async fn set_subscription_attribute(self, arn: &str, name: &str, value: &str) -> Result<(), OpError> {
        let topic_arn = topic_of(arn)?;
        self.update("sns:SetSubscriptionAttributes", topic_arn, |edit, topic| {
            let at = position(topic, arn).ok_or_else(not_found)?;
            self.set_on_subscription(edit.view, topic_arn, &mut topic.subscriptions[at], (name, value))?;
            if name == "RedrivePolicy" {
                let Subscription { queue, dead_letter_queue, .. } = &topic.subscriptions[at];
                let scope = format!("topic {}", topic.name);
                edit.override_unsent(requests::dead_letters_set(scope, Some(queue), dead_letter_queue.as_deref()))?;
            }
            Ok(())
        })
        .await
    }

    fn summary(self, arn: &str, topic: &Topic, subscription: &Subscription) -> Summary {
        let (protocol, endpoint) = self.endpoint(subscription);
        [
            ("SubscriptionArn", arn.to_owned()),
            ("Owner", self.caller.account.to_string()),
            ("Protocol", protocol.to_owned()),
            (ENDPOINT, endpoint),
            ("TopicArn", self.arn(&topic.name)),
        ]
    }

    /// The protocol and the endpoint.
    fn endpoint(self, subscription: &Subscription) -> (&'static str, String) {
        match attributes::get(&subscription.attributes, ENDPOINT) {
            Some(url) => (if url.starts_with("https:") { "https" } else { "http" }, url.to_owned()),
            None => ("sqs", access::arn(self.cell, self.caller.account, Service::Sqs, &subscription.queue)),
        }
    }
}

/// The topic's ARN in that of a subscription.
fn topic_of(arn: &str) -> Result<&str, OpError> {
    let parts = arn.rsplit_once(':').filter(|_| arn.split(':').count() == 7);
    Ok(parts.ok_or_else(|| invalid("SubscriptionArn must have the form arn:aws:sns:REGION:ACCOUNT:TOPIC:ID."))?.0)
}

fn position(topic: &Topic, arn: &str) -> Option<usize> {
    topic.subscriptions.iter().position(|subscription| arn.ends_with(&format!(":{}", subscription.id)))
}

fn not_found() -> OpError {
    OpError::Messaging { code: "NotFound", message: "Subscription does not exist".into() }
}
