//! Delivers messages to a webhook (an HTTP or HTTPS subscription) at least once. The messages wait in a hidden queue,
//! which SQS clients cannot see. The sender is an ordinary consumer of that queue, so the queue holds all retry state.
//!
//! A message that did not come through the topic is a confirmation request, and its body is the scheme and host of the
//! `SubscribeURL`. The confirmation token is added on delivery, so that only the endpoint ever sees it.

use super::{
    SnsOps,
    attributes::{self, ENDPOINT_ATTRIBUTE},
    delivery_policy::DeliveryPolicy,
    invalid_parameter,
};
use crate::{
    Caller, NodeContext, OpError, Requester,
    encryption::UnwrappedAccountKey,
    queues::{self, ReceiveOptions, render},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::{
    date::xml_date,
    keys,
    queue::{
        Message, Queue,
        command::{QueueCommand, QueueRejection},
        topic::{Subscription, Topic},
    },
};
use bulkhead_cell_limits::sns::{
    ATTRIBUTE_BYTES_MAX, WEBHOOK_BATCH_MAX, WEBHOOK_HEAD_BYTES_MAX, WEBHOOK_TIMEOUT, WORKER_TIME_SLICE,
};
use bulkhead_model::{
    AccountId, RequestId,
    settings::{Host, HostAllowlist, WEBHOOK_HOSTS},
};
use bulkhead_service::{
    buffers::BufferSizePolicy,
    client::{self, ClientError, Connector, Pool},
    tls,
};
use bytes::Bytes;
use futures::future::{BoxFuture, join_all};
use http::{Request, Uri, header};
use ring::hmac;
use serde_json::Value;
use std::{sync::Arc, time::Duration};
use tokio::{
    sync::OnceCell,
    time::{sleep_until, timeout},
};

pub(super) const QUEUE_PREFIX: &str = Queue::WEBHOOK_PREFIX;
/// The attribute of the hidden queue that holds the topic's name.
pub(super) const TOPIC_ATTRIBUTE: &str = "Topic";

/// Whether a queue of this name belongs to a webhook.
pub fn is_webhook_queue(name: &str) -> bool {
    name.starts_with(QUEUE_PREFIX)
}

pub(super) fn confirmation_token(key: &UnwrappedAccountKey, subscription: &Subscription) -> blake3::Hash {
    blake3::Hash::from_bytes(key.secret.derive_bytes("confirms a subscription", &subscription.id.0))
}

pub(super) fn signing_secret(key: &UnwrappedAccountKey, subscription: &Subscription) -> [u8; 32] {
    key.secret.derive_bytes("signs a webhook", &subscription.id.0)
}

pub(super) fn parse_allowed_uri(hosts: &HostAllowlist, url: &str) -> Result<Uri, OpError> {
    let is_printable = url.len() <= ATTRIBUTE_BYTES_MAX && url.bytes().all(|byte| byte.is_ascii_graphic());
    let (true, Some(host), Ok(uri)) = (is_printable, Host::from_url(url), url.parse::<Uri>()) else {
        return Err(invalid_parameter(format!(
            "The endpoint must be a URL of at most {ATTRIBUTE_BYTES_MAX} ASCII characters, without a user name or \
             password."
        )));
    };

    if !hosts.contains(&host) {
        let setting = WEBHOOK_HOSTS.name;
        return Err(invalid_parameter(format!(
            "Delivery to {host} is not allowed. An operator can allow it with `bulkhead setting set {setting}`."
        )));
    }

    Ok(uri)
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
pub struct Sender {
    cell: NodeContext,
    https_connector: Arc<OnceCell<Connector>>,
}

impl Sender {
    pub fn new(cell: NodeContext) -> Self {
        Self { cell, https_connector: Arc::default() }
    }

    /// Delivers the visible messages of a hidden queue until none are left or [`WORKER_TIME_SLICE`] has passed.
    ///
    /// # Errors
    /// Fails only on errors within the cell. An endpoint's failure is counted in the result.
    pub fn deliver<'a>(&'a self, account: AccountId, queue: &'a str) -> BoxFuture<'a, Result<DeliveryStats, OpError>> {
        Box::pin(async move {
            let cell = &self.cell;
            let mut stats = DeliveryStats::default();
            let pool = OnceCell::new();
            let deadline = cell.env.clock.now() + WORKER_TIME_SLICE;
            while cell.env.clock.now() < deadline {
                let caller = Caller::internal(
                    account,
                    Requester::root(account),
                    RequestId(cell.env.rng.u128()),
                    cell.commit_deadline(),
                );

                let webhook = Webhook::load(SnsOps { cell, caller: &caller }, queue).await?;
                let pool = pool.get_or_try_init(|| self.create_pool(webhook.url().starts_with("https:"))).await?;
                if !webhook.deliver_batch(pool, &mut stats).await? {
                    break;
                }
            }

            Ok(stats)
        })
    }

    async fn create_pool(&self, is_https: bool) -> Result<Pool<client::Body>, OpError> {
        let create_tls_connector = || {
            crate::context::run_blocking(&self.cell, || match tls::client_config_with_system_roots() {
                Ok(tls) => Ok(Connector::untrusted(Some(tls))),
                Err(reason) => Err(OpError::Internal(format!("TLS certificates cannot be verified: {reason}"))),
            })
        };

        let connector = if is_https {
            self.https_connector.get_or_try_init(create_tls_connector).await?.clone()
        } else {
            Connector::untrusted(None)
        };

        Ok(Pool::new(connector, Some(BufferSizePolicy::uniform(WEBHOOK_HEAD_BYTES_MAX))))
    }
}

struct Webhook<'c> {
    topics: SnsOps<'c>,
    queue: Queue,
    topic: Topic,
    subscription: Subscription,
    policy: DeliveryPolicy,
    key: UnwrappedAccountKey,
}

impl<'c> Webhook<'c> {
    async fn load(topics: SnsOps<'c>, name: &str) -> Result<Self, OpError> {
        let SnsOps { cell, caller } = topics;
        let view = cell.linearizable_view(caller).await?;
        let queue = keys::queues::queue(caller.account, name).get(view.reader())?.ok_or(QueueRejection::NoSuchQueue)?;
        let orphaned_error = || OpError::Internal(format!("the queue {name} has no subscription"));
        let topic = attributes::attribute_value(&queue.attributes, TOPIC_ATTRIBUTE).ok_or_else(orphaned_error)?;
        let topic = keys::queues::topic(caller.account, topic).get(view.reader())?.ok_or_else(orphaned_error)?;
        let subscription =
            topic.subscriptions.iter().find(|candidate| candidate.queue == name).ok_or_else(orphaned_error)?.clone();
        let policy = DeliveryPolicy::effective(&topic, &subscription)?;
        let key = cell.get_or_create_account_key(caller, caller.account).await?;
        Ok(Self { topics, queue, topic, subscription, policy, key })
    }

    fn url(&self) -> &str {
        attributes::attribute_value(&self.subscription.attributes, ENDPOINT_ATTRIBUTE).unwrap_or_default()
    }

    /// Delivers one batch of messages. Returns whether the queue had a visible message.
    async fn deliver_batch(&self, pool: &Pool<client::Body>, stats: &mut DeliveryStats) -> Result<bool, OpError> {
        let SnsOps { cell, caller } = self.topics;
        let queue = &self.queue;
        let deliveries_per_second = self.policy.max_deliveries_per_second();
        let options = ReceiveOptions {
            max_messages: deliveries_per_second.min(WEBHOOK_BATCH_MAX),
            visibility_seconds: None,
            wait_deadline: cell.env.clock.now(),
        };

        let messages = queues::receive(cell, caller, queue, options).await?;
        let next_batch_at = cell.env.clock.now() + Duration::from_secs(messages.len() as u64) / deliveries_per_second;
        let posts: Vec<_> = messages.iter().map(|(_, message)| self.post(pool, message)).collect();
        let results = join_all(posts).await;
        let mut delivered_receipts = Vec::new();
        let mut retry_delays = Vec::new();

        for ((receipt, _), result) in messages.iter().zip(results) {
            metrics::counter!("bulkhead_webhook_attempts_total", "outcome" => if result.is_ok() { "delivered" } else { "failed" }).increment(1);
            match result {
                Ok(()) => delivered_receipts.push(*receipt),
                Err(reason) => {
                    stats.last_failure =
                        Some(format!("{}: {reason}", self.topics.subscription_arn(&self.topic, &self.subscription)));
                    retry_delays.push((*receipt, self.retry_delay_seconds(receipt.receive_count)));
                }
            }
        }

        stats.delivered += delivered_receipts.len() as u64;
        stats.failed += retry_delays.len() as u64;
        if !delivered_receipts.is_empty() {
            queues::execute_idempotent(
                cell,
                caller,
                QueueCommand::Delete { queue: queue.into(), receipts: delivered_receipts },
            )
            .await?;
        }

        if !retry_delays.is_empty() {
            // Schedule the retries. The results for individual messages are ignored, because a change is rejected only
            // if its message was deleted or is already visible again.
            queues::execute_idempotent(
                cell,
                caller,
                QueueCommand::ChangeVisibility { queue: queue.into(), changes: retry_delays },
            )
            .await?;
        }

        sleep_until(next_batch_at).await;
        Ok(!messages.is_empty())
    }

    /// Returns the delay before the next attempt. After the last attempt there is no delay, because the next receive
    /// moves the message to the dead-letter queue.
    fn retry_delay_seconds(&self, failure_count: u32) -> u32 {
        if self.queue.redrive_policy.as_ref().is_some_and(|policy| policy.receives_max == failure_count) {
            return 0;
        }
        self.policy.retries().jittered_delay_seconds(failure_count, &self.topics.cell.env.rng)
    }

    /// Posts a message to the endpoint. The body of the response is not read, and a redirect is a failure.
    async fn post(&self, pool: &Pool<client::Body>, message: &Message) -> Result<(), String> {
        if self.subscription.is_confirmed && message.topic_origin.is_none() {
            return Ok(());
        }

        let request = self.build_request(message).map_err(|error| error.to_string())?;
        match timeout(WEBHOOK_TIMEOUT, pool.request(request)).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(()),
            Ok(Ok(response)) => Err(format!("the endpoint returned status {}", response.status())),
            Ok(Err(error)) => Err(ClientError::from_pool(&error).to_string()),
            Err(_) => Err(ClientError::TimedOut(WEBHOOK_TIMEOUT).to_string()),
        }
    }

    /// Builds the request, with the SNS headers and a signature that follows the Standard Webhooks specification.
    fn build_request(&self, message: &Message) -> Result<Request<client::Body>, OpError> {
        let cell = self.topics.cell;
        let mut request = Request::post(parse_allowed_uri(&cell.settings.allowed_hosts(&WEBHOOK_HOSTS), self.url())?);
        let body = render::content_for_consumer(cell, &self.key, message)?.body;
        let (message_type, id, body) = match &message.topic_origin {
            Some(topic_origin) => ("Notification", topic_origin.sns_message_id, body),
            None => ("SubscriptionConfirmation", message.id, self.confirmation_body(message, &body)),
        };

        if message.topic_origin.as_ref().is_some_and(|topic_origin| topic_origin.is_raw_delivery) {
            request = request.header("x-amz-sns-rawdelivery", "true");
        }

        let key = hmac::Key::new(hmac::HMAC_SHA256, &signing_secret(&self.key, &self.subscription));
        let now = cell.env.clock.wall_time().unix_seconds();
        let signature = hmac::sign(&key, format!("{}.{now}.{body}", message.id).as_bytes());
        request
            .header(header::CONTENT_TYPE, self.policy.content_type())
            .header(header::USER_AGENT, "Bulkhead")
            .header("x-amz-sns-message-type", message_type)
            .header("x-amz-sns-message-id", id.to_string())
            .header("x-amz-sns-topic-arn", self.topics.arn(&self.topic.name))
            .header("x-amz-sns-subscription-arn", self.topics.subscription_arn(&self.topic, &self.subscription))
            .header("webhook-id", message.id.to_string())
            .header("webhook-timestamp", now)
            .header("webhook-signature", format!("v1,{}", STANDARD.encode(signature)))
            .body(client::full_body(Bytes::from(body)))
            .map_err(|error| OpError::Internal(format!("the request cannot be built: {error}")))
    }

    fn confirmation_body(&self, message: &Message, origin: &str) -> String {
        let arn = self.topics.arn(&self.topic.name);
        let token = confirmation_token(&self.key, &self.subscription);
        let fields = [
            ("Type", "SubscriptionConfirmation".to_owned()),
            ("MessageId", message.id.to_string()),
            ("Message", format!("To receive the messages of {arn}, send a GET request to the SubscribeURL.")),
            ("SubscribeURL", format!("{origin}/?Action=ConfirmSubscription&TopicArn={arn}&Token={token}")),
            ("Token", token.to_string()),
            ("TopicArn", arn),
            ("Timestamp", xml_date(message.sent_at)),
        ];

        Value::from_iter(fields).to_string()
    }
}
