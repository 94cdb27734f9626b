//! Subscribes SQS queues and webhooks (HTTP or HTTPS endpoints) to SNS topics, and confirms, lists, changes and deletes
//! subscriptions.

use super::{
    SnsOps,
    attributes::{self, BASE_URL_ATTRIBUTE, ENDPOINT_ATTRIBUTE},
    delete_webhook_queue,
    delivery_policy::DeliveryPolicy,
    endpoint::{AUTHORIZATION_ATTRIBUTE, Endpoint},
    invalid_parameter, store_topic, webhook,
};
use crate::{
    Caller, OpError,
    encryption::UnwrappedAccountKey,
    identities::{self, IdentityEdit},
    queues::{
        self,
        access::{self, MessagingService, NotifyingService},
        content::MessageContent,
        message_validation::is_valid_queue_name_or_entry_id,
    },
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::{
    keys,
    queue::{
        MessageDestination, MessageId, read,
        topic::{Subscription, Topic},
    },
    restrictions::request_restrictions,
    version::Tags,
    view::IndexView,
};
use bulkhead_cell_limits::{
    queues::{QUEUES_PER_ACCOUNT_MAX, SUBSCRIPTIONS_MAX},
    sns::{ATTRIBUTE_BYTES_MAX, LISTED_SUBSCRIPTIONS_MAX},
};
use bulkhead_model::settings::WEBHOOK_HOSTS;
use std::collections::BTreeMap;

const CONFIRMATION_AUTHENTICATED_ATTRIBUTE: &str = "ConfirmationWasAuthenticated";

pub struct SubscribeRequest {
    pub topic_arn: String,
    pub protocol: String,
    pub endpoint: Endpoint,
    pub attributes: Tags,
}

/// The fields of a subscription in a listing.
type SubscriptionSummary = [(&'static str, String); 5];

fn invalid_confirmation_token_error() -> OpError {
    invalid_parameter("The token is not valid for this topic. Call Subscribe to have it sent again.")
}

/// An upper bound on the length of a subscription ARN.
const ARN_BYTES_MAX: usize = 512;

impl SnsOps<'_> {
    /// Creates a subscription. Returns its ARN, and whether it is confirmed. `base_url` is the scheme and host for the
    /// links in a webhook's messages, such as the `SubscribeURL` with which it confirms its subscription.
    ///
    /// For a webhook, a second command queues the confirmation request. If only that command fails, the client's retry
    /// finds the pending subscription and queues the confirmation request again.
    pub async fn subscribe(self, request: &SubscribeRequest, base_url: String) -> Result<(String, bool), OpError> {
        let Self { node, caller } = self;
        let mut account_key = None;
        if request.endpoint.authorization.is_some() {
            self.require_authorised_topic(&node.linearizable_view(caller).await?, "sns:Subscribe", &request.topic_arn)?;
            account_key = Some(node.get_or_create_account_key(caller, caller.account).await?);
        }

        let subscription = identities::commit_edit(node, caller, |edit| {
            self.add_subscription(edit, request, &base_url, account_key.as_ref())
        })
        .await?;
        if !subscription.is_confirmed {
            let view = node.linearizable_view(caller).await?;
            let queue = keys::queues::queue(caller.account, &subscription.queue)
                .get(view.reader())?
                .ok_or_else(subscription_not_found_error)?;
            drop(view);

            let confirmation_caller = Caller { request_id: caller.nth_request_id(1), ..caller.clone() };
            let content = MessageContent { body: base_url, ..MessageContent::default() };
            queues::send(
                node,
                &confirmation_caller,
                (MessageDestination::Queue(queue.name), queue.created_at),
                &[(content, None)],
            )
            .await?;
        }

        Ok((format!("{}:{}", request.topic_arn, subscription.id), subscription.is_confirmed))
    }

    /// `account_key` is present if the endpoint has a password.
    fn add_subscription(
        self,
        edit: &mut IdentityEdit<'_>,
        request: &SubscribeRequest,
        base_url: &str,
        account_key: Option<&UnwrappedAccountKey>,
    ) -> Result<Subscription, OpError> {
        let view = edit.view;
        let arn = &request.topic_arn;
        let mut topic = self.require_authorised_topic(view, "sns:Subscribe", arn)?;
        let mut new_subscription = self.new_subscription(view, request)?;
        if webhook::is_webhook_queue(&new_subscription.queue) {
            request.endpoint.store(&mut new_subscription.attributes, edit.rng, account_key);
            if base_url.len() <= ATTRIBUTE_BYTES_MAX {
                attributes::set_attribute_value(&mut new_subscription.attributes, BASE_URL_ATTRIBUTE, base_url);
            }
        }

        let existing = self.find_subscription(&topic, &request.endpoint, account_key)?;
        let mut subscription = existing.cloned().unwrap_or(new_subscription);
        for (name, value) in &request.attributes {
            self.apply_subscription_attribute(view, arn, &mut subscription, (name, value))?;
        }

        let limit_exceeded = |message| Err(OpError::Messaging { code: "SubscriptionLimitExceeded", message });
        match existing {
            Some(existing) if *existing == subscription || edit.was_already_executed => Ok(subscription),
            Some(_) => Err(invalid_parameter("The subscription already exists with different attributes.")),
            None if topic.subscriptions.len() >= SUBSCRIPTIONS_MAX => {
                limit_exceeded(format!("A topic can have at most {SUBSCRIPTIONS_MAX} subscriptions."))
            }
            None if webhook::is_webhook_queue(&subscription.queue)
                && read::queues(view.reader(), edit.account)?.len() >= QUEUES_PER_ACCOUNT_MAX =>
            {
                limit_exceeded(format!("An account can have at most {QUEUES_PER_ACCOUNT_MAX} queues and webhooks."))
            }
            None => {
                topic.subscriptions.push(subscription.clone());
                store_topic(edit, topic).map(|()| subscription)
            }
        }
    }

    /// Returns the subscription with this endpoint. A URL with another password is another endpoint.
    fn find_subscription<'t>(
        self,
        topic: &'t Topic,
        endpoint: &Endpoint,
        account_key: Option<&UnwrappedAccountKey>,
    ) -> Result<Option<&'t Subscription>, OpError> {
        // Compare hashes, because their comparison takes constant time.
        let hash = |endpoint: &Endpoint| endpoint.authorization.as_ref().map(|header| blake3::hash(header.as_bytes()));
        for candidate in
            topic.subscriptions.iter().filter(|candidate| self.protocol_and_endpoint(candidate).1 == endpoint.masked)
        {
            let stored = account_key.map(|key| Endpoint::load(&candidate.attributes, key)).transpose()?;
            if stored.as_ref().and_then(hash) == hash(endpoint) {
                return Ok(Some(candidate));
            }
        }

        Ok(None)
    }

    fn new_subscription(self, view: &IndexView, request: &SubscribeRequest) -> Result<Subscription, OpError> {
        let SubscribeRequest { topic_arn, protocol, endpoint: Endpoint { address, masked, .. }, .. } = request;
        // Derive the subscription's id from the request id, so that every retry gets the same one. Include the topic
        // and the endpoint, because a webhook's confirmation token and signing secret are derived from the
        // subscription's id and must differ between endpoints.
        let mut id = MessageId([0; 16]);
        blake3::Hasher::new()
            .update(format!("{} {topic_arn} {masked}", self.caller.request_id).as_bytes())
            .finalize_xof()
            .fill(&mut id.0);
        let id = id.with_uuid_bits();

        let is_confirmed = protocol == "sqs";
        let attributes = vec![(CONFIRMATION_AUTHENTICATED_ATTRIBUTE.to_owned(), is_confirmed.to_string())];
        let queue = match protocol.as_str() {
            "sqs" => self.authorise_delivery_to_queue(view, topic_arn, address)?,
            "https" | "http" => {
                if webhook::parse_allowed_uri(&self.node.settings.allowed_hosts(&WEBHOOK_HOSTS), address)?.scheme_str()
                    != Some(protocol.as_str())
                {
                    return Err(invalid_parameter(format!(
                        "The endpoint must begin with {protocol}:// to match the protocol."
                    )));
                }

                format!("{}{id}", webhook::QUEUE_PREFIX)
            }
            _ => return Err(invalid_parameter(format!("The protocol {protocol} is not supported. Use sqs or https."))),
        };

        Ok(Subscription { id, queue, is_confirmed, is_raw_delivery: false, dead_letter_queue: None, attributes })
    }

    /// Checks that the topic may send to a queue, and returns the queue's name. The queue need not exist yet.
    pub(super) fn authorise_delivery_to_queue(
        self,
        view: &IndexView,
        topic_arn: &str,
        queue_arn: &str,
    ) -> Result<String, OpError> {
        let Self { node, caller } = self;
        if !queue_arn.starts_with("arn:") {
            return Err(invalid_parameter("A queue must be specified by its ARN, which is in its attribute QueueArn."));
        }

        let name = access::name_in_arn(node, caller.account, MessagingService::Sqs, queue_arn)?;
        if !is_valid_queue_name_or_entry_id(name) {
            return Err(invalid_parameter("The ARN does not end with the name of a standard queue."));
        }

        let queue = keys::queues::queue(caller.account, name).get(view.reader())?;
        let resource =
            queue.as_ref().map_or(access::MessagingResource::from_name(MessagingService::Sqs, name), Into::into);
        access::authorise_delivery(node, caller, NotifyingService::Sns, topic_arn, resource)?;
        Ok(name.to_owned())
    }

    /// Returns the id of the subscription that a confirmation token belongs to. The token is sent to a webhook when it
    /// is subscribed. An anonymous caller needs only the token, and cannot tell a wrong token from a missing topic.
    pub async fn verify_confirmation_token(self, topic_arn: &str, token: &str) -> Result<MessageId, OpError> {
        let Self { node, caller } = self;
        let view = node.linearizable_view(caller).await?;
        let topic = self.topic_to_confirm(&view, topic_arn)?;

        // Parse the token as a `blake3::Hash`, whose comparison takes constant time and so prevents timing attacks.
        let token = blake3::Hash::from_hex(token).map_err(|_| invalid_confirmation_token_error())?;
        let account_key_id = view.account_key(caller.account)?.ok_or_else(invalid_confirmation_token_error)?.id;
        let account_key = node.account_key_by_id(caller, &view, caller.account, account_key_id).await?;
        Ok(topic
            .subscriptions
            .iter()
            .find(|candidate| webhook::confirmation_token(&account_key, candidate) == token)
            .ok_or_else(invalid_confirmation_token_error)?
            .id)
    }

    fn topic_to_confirm(self, view: &IndexView, arn: &str) -> Result<Topic, OpError> {
        let Self { node, caller } = self;
        if caller.requester.identity != bulkhead_policy::Caller::Anonymous {
            return self.require_authorised_topic(view, "sns:ConfirmSubscription", arn);
        }
        let name = access::name_in_arn(node, caller.account, MessagingService::Sns, arn)
            .map_err(|_| invalid_confirmation_token_error())?;
        keys::queues::topic(caller.account, name).get(view.reader())?.ok_or_else(invalid_confirmation_token_error)
    }

    /// Confirms the subscription that the confirmation token belongs to, and returns the subscription's ARN.
    pub async fn confirm(self, topic_arn: &str, token: &str) -> Result<String, OpError> {
        let id = self.verify_confirmation_token(topic_arn, token).await?;
        let is_signed = self.caller.requester.identity != bulkhead_policy::Caller::Anonymous;
        identities::commit_edit(self.node, self.caller, |edit| {
            let mut topic = self.topic_to_confirm(edit.view, topic_arn)?;
            let subscription = topic
                .subscriptions
                .iter_mut()
                .find(|candidate| candidate.id == id)
                .ok_or_else(invalid_confirmation_token_error)?;
            let arn = format!("{topic_arn}:{}", subscription.id);
            if !subscription.is_confirmed {
                subscription.is_confirmed = true;
                attributes::set_attribute_value(
                    &mut subscription.attributes,
                    CONFIRMATION_AUTHENTICATED_ATTRIBUTE,
                    &is_signed.to_string(),
                );
                store_topic(edit, topic)?;
            }

            Ok(arn)
        })
        .await
    }

    /// Deletes a subscription and, for a webhook, its undelivered messages. Succeeds if the subscription does not
    /// exist.
    pub async fn unsubscribe(self, arn: &str) -> Result<(), OpError> {
        identities::commit_edit(self.node, self.caller, |edit| {
            let topic = self.find_authorised_topic(edit.view, "sns:Unsubscribe", topic_arn_of_subscription(arn)?)?;
            let Some((index, mut topic)) = topic.as_ref().and_then(|topic| subscription_index(topic, arn)).zip(topic)
            else {
                return match arn.split(':').collect::<Vec<_>>()[..] {
                    [.., name, id] if arn.len() <= ARN_BYTES_MAX => {
                        edit.record_restrictions_if_needed(request_restrictions::for_unsubscribe(name, id))
                    }
                    _ => Ok(()),
                };
            };

            delete_webhook_queue(edit, topic.subscriptions.remove(index));
            store_topic(edit, topic)
        })
        .await
    }

    /// Returns a page of the subscriptions of one topic or of all topics, and the pagination token for the next page.
    pub async fn list_subscriptions(
        self,
        topic_arn: Option<&str>,
        page_token: Option<&str>,
    ) -> Result<(Vec<SubscriptionSummary>, Option<String>), OpError> {
        let topics = match topic_arn {
            Some(arn) => {
                let view = self.node.linearizable_view(self.caller).await?;
                vec![self.require_authorised_topic(&view, "sns:ListSubscriptionsByTopic", arn)?]
            }
            None => self.all_topics("sns:ListSubscriptions").await?,
        };

        if page_token.is_some_and(|token| topic_arn_of_subscription(token).is_err()) {
            return Err(invalid_parameter("NextToken is not valid. Use the value from the previous page."));
        }

        let entries =
            topics.iter().flat_map(|topic| topic.subscriptions.iter().map(move |subscription| (topic, subscription)));
        let mut by_arn: BTreeMap<_, _> =
            entries.map(|entry| (self.subscription_arn(entry.0, entry.1), entry)).collect();
        let mut remaining_entries = by_arn.split_off(page_token.unwrap_or_default()).into_iter();
        let page = remaining_entries.by_ref().take(LISTED_SUBSCRIPTIONS_MAX).map(|(arn, (topic, subscription))| {
            self.subscription_summary(
                if subscription.is_confirmed { &arn } else { "PendingConfirmation" },
                topic,
                subscription,
            )
        });
        Ok((page.collect(), remaining_entries.next().map(|(arn, _)| arn)))
    }

    pub async fn subscription_attributes(self, arn: &str) -> Result<BTreeMap<String, String>, OpError> {
        let view = self.node.linearizable_view(self.caller).await?;
        let account = self.caller.account;
        let topic =
            self.require_authorised_topic(&view, "sns:GetSubscriptionAttributes", topic_arn_of_subscription(arn)?)?;
        let subscription =
            &topic.subscriptions[subscription_index(&topic, arn).ok_or_else(subscription_not_found_error)?];
        let mut derived_attributes = Vec::from(self.subscription_summary(arn, &topic, subscription));
        derived_attributes.push(("PendingConfirmation", (!subscription.is_confirmed).to_string()));
        derived_attributes.push(("RawMessageDelivery", subscription.is_raw_delivery.to_string()));

        if webhook::is_webhook_queue(&subscription.queue) {
            let account_key = self.node.get_or_create_account_key(self.caller, account).await?;
            let queue = keys::queues::queue(account, &subscription.queue)
                .get(view.reader())?
                .ok_or_else(subscription_not_found_error)?;
            let backlog = keys::queues::backlog(account, queue.id).get(view.reader())?.unwrap_or_default();
            let activity = keys::queues::activity(account, &queue.name).get(view.reader())?.unwrap_or_default();
            let policy = serde_json::to_string(&DeliveryPolicy::effective(&topic, subscription)?);

            derived_attributes.extend([
                ("EffectiveDeliveryPolicy", policy.map_err(|error| OpError::Internal(error.to_string()))?),
                (
                    "BulkheadSigningSecret",
                    format!("whsec_{}", STANDARD.encode(webhook::signing_secret(&account_key, subscription))),
                ),
                ("BulkheadPendingMessages", backlog.messages.to_string()),
                ("BulkheadDroppedMessages", activity.dropped_count.to_string()),
                ("BulkheadExpiredMessages", activity.expired_count.to_string()),
            ]);
        }

        Ok(derived_attributes
            .into_iter()
            .map(|(name, value)| (name.to_owned(), value))
            .chain(subscription.attributes.clone())
            .filter(|(name, _)| ![AUTHORIZATION_ATTRIBUTE, BASE_URL_ATTRIBUTE].contains(&name.as_str()))
            .collect())
    }

    pub async fn set_subscription_attribute(self, arn: &str, name: &str, value: &str) -> Result<(), OpError> {
        let topic_arn = topic_arn_of_subscription(arn)?;
        self.update_topic("sns:SetSubscriptionAttributes", topic_arn, |edit, topic| {
            let index = subscription_index(topic, arn).ok_or_else(subscription_not_found_error)?;
            self.apply_subscription_attribute(edit.view, topic_arn, &mut topic.subscriptions[index], (name, value))?;
            if name == "RedrivePolicy" {
                let Subscription { queue, dead_letter_queue, .. } = &topic.subscriptions[index];
                let scope = format!("topic {}", topic.name);
                edit.record_restrictions_if_needed(request_restrictions::for_dead_letter_queue_set(
                    scope,
                    Some(queue),
                    dead_letter_queue.as_deref(),
                ))?;
            }

            Ok(())
        })
        .await
    }

    fn subscription_summary(self, arn: &str, topic: &Topic, subscription: &Subscription) -> SubscriptionSummary {
        let (protocol, endpoint) = self.protocol_and_endpoint(subscription);
        [
            ("SubscriptionArn", arn.to_owned()),
            ("Owner", self.caller.account.to_string()),
            ("Protocol", protocol.to_owned()),
            (ENDPOINT_ATTRIBUTE, endpoint),
            ("TopicArn", self.arn(&topic.name)),
        ]
    }

    /// Returns the subscription's protocol and endpoint.
    pub(super) fn protocol_and_endpoint(self, subscription: &Subscription) -> (&'static str, String) {
        match attributes::attribute_value(&subscription.attributes, ENDPOINT_ATTRIBUTE) {
            Some(url) => (if url.starts_with("https:") { "https" } else { "http" }, url.to_owned()),
            None => ("sqs", access::arn(self.node, self.caller.account, MessagingService::Sqs, &subscription.queue)),
        }
    }
}

/// Returns the topic ARN that is part of a subscription ARN.
fn topic_arn_of_subscription(arn: &str) -> Result<&str, OpError> {
    let parts = arn.rsplit_once(':').filter(|_| arn.split(':').count() == 7);
    Ok(parts
        .ok_or_else(|| invalid_parameter("SubscriptionArn must have the form arn:aws:sns:REGION:ACCOUNT:TOPIC:ID."))?
        .0)
}

fn subscription_index(topic: &Topic, arn: &str) -> Option<usize> {
    topic.subscriptions.iter().position(|subscription| arn.ends_with(&format!(":{}", subscription.id)))
}

fn subscription_not_found_error() -> OpError {
    OpError::Messaging { code: "NotFound", message: "Subscription does not exist".into() }
}
