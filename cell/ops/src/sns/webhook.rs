//! Delivers messages to a webhook (an HTTP or HTTPS subscription) at least once. The messages wait in an internal
//! queue, which SQS clients cannot see. The sender is an ordinary consumer of that queue, so the queue holds all retry
//! state.
//!
//! A queued message that was not published to the topic asks the endpoint to confirm its subscription. Its body is the
//! scheme and host of the confirmation link (`SubscribeURL`). The secret token in that link is added on delivery, so
//! that only the endpoint ever sees it.

use super::{
    Endpoint, SnsOps,
    attributes::{self, BASE_URL_ATTRIBUTE},
    delivery_policy::DeliveryPolicy,
    invalid_parameter,
};
use crate::{
    NodeContext, OpError,
    encryption::UnwrappedAccountKey,
    queues::{self, ReceiveOptions, render},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::{
    date::xml_date_with_millis,
    keys,
    queue::{
        Message, Queue,
        command::{QueueCommand, QueueRejection},
        topic::{Subscription, Topic},
    },
};
use bulkhead_cell_limits::sns::{
    ATTRIBUTE_BYTES_MAX, WEBHOOK_BATCH_MAX, WEBHOOK_RESPONSE_HEAD_BYTES_MAX, WEBHOOK_TIMEOUT, WORKER_TIME_SLICE,
};
use bulkhead_model::{
    AccountId,
    settings::{Host, HostAllowlist, WEBHOOK_HOSTS},
};
use bulkhead_service::client::{self, ClientError, ExternalClient};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use http::{Request, StatusCode, Uri, header};
use ring::hmac;
use serde_json::Value;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::OnceCell,
    time::{sleep_until, timeout},
};

pub(super) const QUEUE_PREFIX: &str = Queue::WEBHOOK_PREFIX;
/// The attribute of a webhook's internal queue that holds the topic's name.
pub(super) const TOPIC_ATTRIBUTE: &str = "Topic";
/// The base of the `UnsubscribeURL` if the subscription does not record the host at which it was created.
const UNKNOWN_BASE_URL: &str = "https://sns.invalid";

/// Whether a queue of this name belongs to a webhook.
pub fn is_webhook_queue(name: &str) -> bool {
    name.starts_with(QUEUE_PREFIX)
}

pub(super) fn confirmation_token(account_key: &UnwrappedAccountKey, subscription: &Subscription) -> blake3::Hash {
    blake3::Hash::from_bytes(account_key.secret.derive_bytes("confirms a subscription", &subscription.id.0))
}

pub(super) fn signing_secret(account_key: &UnwrappedAccountKey, subscription: &Subscription) -> [u8; 32] {
    account_key.secret.derive_bytes("signs a webhook", &subscription.id.0)
}

pub(super) fn parse_allowed_uri(hosts: &HostAllowlist, url: &str) -> Result<Uri, OpError> {
    let is_printable = url.len() <= ATTRIBUTE_BYTES_MAX && url.bytes().all(|byte| byte.is_ascii_graphic());
    let (true, Some(host), Ok(uri)) = (is_printable, Host::from_url(url), url.parse::<Uri>()) else {
        return Err(invalid_parameter(format!(
            "The endpoint must be a URL of at most {ATTRIBUTE_BYTES_MAX} ASCII characters. Percent-encode special \
             characters in a user name or password."
        )));
    };

    if !hosts.contains(&host) {
        let setting = WEBHOOK_HOSTS.name;
        // If a password contains an unencoded slash, the beginning of the password is parsed as the host's port.
        let host = if url.contains('@') { "this host".to_owned() } else { host.to_string() };
        return Err(invalid_parameter(format!(
            "Delivery to {host} is not allowed. An operator can allow it with `bulkhead setting set {setting}`."
        )));
    }

    Ok(uri)
}

/// Why a message was not delivered to a webhook.
#[derive(Debug, thiserror::Error)]
enum DeliveryError {
    /// No request could be built, for example because the endpoint's host is no longer allowed.
    #[error(transparent)]
    NotSent(#[from] OpError),
    #[error(transparent)]
    NoResponse(#[from] ClientError),
    #[error("the endpoint returned status {0}")]
    Rejected(StatusCode),
}

/// The results of delivery attempts.
#[derive(Default)]
pub struct DeliveryStats {
    pub delivered: u64,
    pub failed: u64,
    pub last_failure: Option<String>,
}

/// Sends messages to webhooks. Cheap to clone.
#[derive(Clone)]
pub struct WebhookSender {
    node: NodeContext,
    https_client: Arc<OnceCell<ExternalClient>>,
}

impl WebhookSender {
    pub fn new(node: NodeContext) -> Self {
        Self { node, https_client: Arc::default() }
    }

    /// Delivers the visible messages of a webhook's queue until none are left or [`WORKER_TIME_SLICE`] has passed.
    ///
    /// # Errors
    /// Fails only on errors within the cell. An endpoint's failure is counted in the result.
    pub fn deliver<'a>(
        &'a self,
        account: AccountId,
        queue_name: &'a str,
    ) -> BoxFuture<'a, Result<DeliveryStats, OpError>> {
        Box::pin(async move {
            let node = &self.node;
            let mut stats = DeliveryStats::default();
            let client = OnceCell::new();
            let deadline = node.env.clock.now() + WORKER_TIME_SLICE;
            while node.env.clock.now() < deadline {
                let caller = node.internal_caller(account);
                let webhook = Webhook::load(SnsOps { node, caller: &caller }, queue_name).await?;
                let client = client.get_or_try_init(|| self.create_client(&webhook.endpoint.address)).await?;
                if !webhook.deliver_batch(client, &mut stats).await? {
                    break;
                }
            }

            Ok(stats)
        })
    }

    /// Returns a client with connections of its own. The system's CAs are read only once.
    async fn create_client(&self, url: &str) -> Result<ExternalClient, OpError> {
        let is_https = url.starts_with("https:");
        let url = url.to_owned();
        let create = move || {
            ExternalClient::for_untrusted_hosts(&url)
                .map_err(|reason| OpError::Internal(format!("TLS certificates cannot be verified: {reason}")))
        };

        let client = if is_https {
            self.https_client.get_or_try_init(|| crate::context::run_blocking(&self.node, create)).await?.clone()
        } else {
            create()?
        };

        Ok(client.with_header_limit(WEBHOOK_RESPONSE_HEAD_BYTES_MAX))
    }
}

struct Webhook<'c> {
    sns: SnsOps<'c>,
    queue: Queue,
    topic: Topic,
    subscription: Subscription,
    endpoint: Endpoint,
    policy: DeliveryPolicy,
    account_key: UnwrappedAccountKey,
}

impl<'c> Webhook<'c> {
    async fn load(sns: SnsOps<'c>, queue_name: &str) -> Result<Self, OpError> {
        let SnsOps { node, caller } = sns;
        let view = node.linearizable_view(caller).await?;
        let queue =
            keys::queues::queue(caller.account, queue_name).get(view.reader())?.ok_or(QueueRejection::NoSuchQueue)?;
        let no_subscription_error = || OpError::Internal(format!("the queue {queue_name} has no subscription"));
        let topic_name =
            attributes::attribute_value(&queue.attributes, TOPIC_ATTRIBUTE).ok_or_else(no_subscription_error)?;
        let topic =
            keys::queues::topic(caller.account, topic_name).get(view.reader())?.ok_or_else(no_subscription_error)?;
        let subscription = topic
            .subscriptions
            .iter()
            .find(|candidate| candidate.queue == queue_name)
            .ok_or_else(no_subscription_error)?
            .clone();
        let policy = DeliveryPolicy::effective(&topic, &subscription)?;
        let account_key = node.get_or_create_account_key(caller, caller.account).await?;
        let endpoint = Endpoint::load(&subscription.attributes, &account_key)?;
        Ok(Self { sns, queue, topic, subscription, endpoint, policy, account_key })
    }

    /// Delivers one batch of messages. Returns whether the queue had a visible message.
    async fn deliver_batch(&self, client: &ExternalClient, stats: &mut DeliveryStats) -> Result<bool, OpError> {
        let SnsOps { node, caller } = self.sns;
        let queue = &self.queue;
        let deliveries_per_second = self.policy.max_deliveries_per_second();
        let options = ReceiveOptions {
            max_messages: deliveries_per_second.min(WEBHOOK_BATCH_MAX),
            visibility_seconds: None,
            wait_deadline: node.env.clock.now(),
        };

        let messages = queues::receive(node, caller, queue, options).await?;
        let next_batch_at = node.env.clock.now() + Duration::from_secs(messages.len() as u64) / deliveries_per_second;
        let posts: Vec<_> = messages.iter().map(|(_, message)| self.post(client, message)).collect();
        let results = join_all(posts).await;
        let mut delivered_receipts = Vec::new();
        let mut retry_delays = Vec::new();

        for ((receipt, _), result) in messages.iter().zip(results) {
            metrics::counter!("bulkhead_webhook_attempts_total", "outcome" => if result.is_ok() { "delivered" } else { "failed" }).increment(1);
            match result {
                Ok(()) => delivered_receipts.push(*receipt),
                Err(reason) => {
                    stats.last_failure =
                        Some(format!("{}: {reason}", self.sns.subscription_arn(&self.topic, &self.subscription)));
                    retry_delays.push((*receipt, self.retry_delay_seconds(receipt.receive_count)));
                }
            }
        }

        stats.delivered += delivered_receipts.len() as u64;
        stats.failed += retry_delays.len() as u64;
        if !delivered_receipts.is_empty() {
            queues::execute_idempotent(
                node,
                caller,
                QueueCommand::Delete { queue: queue.into(), receipts: delivered_receipts },
            )
            .await?;
        }

        if !retry_delays.is_empty() {
            // Schedule the retries by changing the messages' visibility timeouts. The results for individual messages
            // are ignored, because a change is rejected only if its message was deleted or is already visible again.
            queues::execute_idempotent(
                node,
                caller,
                QueueCommand::ChangeVisibility { queue: queue.into(), changes: retry_delays },
            )
            .await?;
        }

        sleep_until(next_batch_at).await;
        Ok(!messages.is_empty())
    }

    /// Returns the delay before the next attempt. After the last attempt there is no delay, because the next time that
    /// the queue is polled, the message moves to the dead-letter queue.
    fn retry_delay_seconds(&self, failure_count: u32) -> u32 {
        if self.queue.redrive_policy.as_ref().is_some_and(|policy| policy.receives_max == failure_count) {
            return 0;
        }
        self.policy.retry_policy().jittered_delay_seconds(failure_count, &self.sns.node.env.rng)
    }

    /// Posts a message to the endpoint. The body of the response is not read, and a redirect is a failure.
    async fn post(&self, client: &ExternalClient, message: &Message) -> Result<(), DeliveryError> {
        if self.subscription.is_confirmed && message.topic_origin.is_none() {
            return Ok(());
        }

        let request = self.build_request(message)?;
        let result = timeout(WEBHOOK_TIMEOUT, client.send(request)).await;
        let status = result.map_err(|_| ClientError::TimedOut(WEBHOOK_TIMEOUT))??.status();
        if status.is_success() { Ok(()) } else { Err(DeliveryError::Rejected(status)) }
    }

    /// Builds the request, with the SNS headers and a signature that follows the Standard Webhooks specification.
    fn build_request(&self, message: &Message) -> Result<Request<client::Body>, OpError> {
        let node = self.sns.node;
        let mut request =
            Request::post(parse_allowed_uri(&node.settings.allowed_hosts(&WEBHOOK_HOSTS), &self.endpoint.address)?);
        if let Some(authorization) = &self.endpoint.authorization {
            request = request.header(header::AUTHORIZATION, authorization);
        }

        let protocol = if self.endpoint.address.starts_with("https:") { "https" } else { "http" };
        let base_url =
            attributes::attribute_value(&self.subscription.attributes, BASE_URL_ATTRIBUTE).unwrap_or(UNKNOWN_BASE_URL);
        let body = render::decrypt_and_format_message(node, &self.account_key, message, protocol, base_url)?.body;
        let (message_type, id, body) = match &message.topic_origin {
            Some(topic_origin) => ("Notification", topic_origin.sns_message_id, body),
            None => ("SubscriptionConfirmation", message.id, self.confirmation_body(message, &body)),
        };

        if message.topic_origin.as_ref().is_some_and(|topic_origin| topic_origin.is_raw_delivery) {
            request = request.header("x-amz-sns-rawdelivery", "true");
        }

        let key = hmac::Key::new(hmac::HMAC_SHA256, &signing_secret(&self.account_key, &self.subscription));
        let now = node.env.clock.wall_time().unix_seconds();
        let signature = hmac::sign(&key, format!("{}.{now}.{body}", message.id).as_bytes());
        request
            .header(header::CONTENT_TYPE, self.policy.content_type())
            .header("x-amz-sns-message-type", message_type)
            .header("x-amz-sns-message-id", id.to_string())
            .header("x-amz-sns-topic-arn", self.sns.arn(&self.topic.name))
            .header("x-amz-sns-subscription-arn", self.sns.subscription_arn(&self.topic, &self.subscription))
            .header("webhook-id", message.id.to_string())
            .header("webhook-timestamp", now)
            .header("webhook-signature", format!("v1,{}", STANDARD.encode(signature)))
            .body(client::full_body(Bytes::from(body)))
            .map_err(|error| OpError::Internal(format!("the request cannot be built: {error}")))
    }

    fn confirmation_body(&self, message: &Message, base_url: &str) -> String {
        let arn = self.sns.arn(&self.topic.name);
        let token = confirmation_token(&self.account_key, &self.subscription);
        let fields = [
            ("Type", "SubscriptionConfirmation".to_owned()),
            ("MessageId", message.id.to_string()),
            ("Message", format!("To receive the messages of {arn}, send a GET request to the SubscribeURL.")),
            ("SubscribeURL", format!("{base_url}/?Action=ConfirmSubscription&TopicArn={arn}&Token={token}")),
            ("Token", token.to_string()),
            ("TopicArn", arn),
            ("Timestamp", xml_date_with_millis(message.sent_at)),
        ];

        Value::from_iter(fields).to_string()
    }
}
