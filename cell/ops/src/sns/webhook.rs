//! Delivers the messages in a webhook's hidden queue, at least once. The sender is an ordinary consumer, so the queue holds all state of retries.
//!
//! A message that did not come through the topic is a confirmation request, and its body is the origin of the `SubscribeURL`. The token is added on
//! delivery, so that only the endpoint ever sees it.

use super::{
    Topics,
    attributes::{self, ENDPOINT},
    delivery_policy::DeliveryPolicy,
    invalid,
};
use crate::{
    Caller, NodeContext, OpError, Requester,
    encryption::OpenKey,
    queues::{self, Receive, render},
};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::{
    date::document_date,
    keys,
    queue::{
        Message, Queue,
        command::{QueueCommand, QueueRefusal},
        topic::{Subscription, Topic},
    },
};
use bulkhead_cell_limits::sns::{
    ATTRIBUTE_BYTES_MAX, WEBHOOK_BATCH_MAX, WEBHOOK_HEAD_BYTES_MAX, WEBHOOK_TIMEOUT, WORKER_TURN,
};
use bulkhead_model::{
    AccountId, RequestId,
    settings::{Host, Hosts, WEBHOOK_HOSTS},
};
use bulkhead_service::{
    buffers::Buffers,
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
/// The attribute of the hidden queue that has the topic's name.
pub(super) const TOPIC: &str = "Topic";

/// Whether a queue of this name belongs to a webhook.
pub fn is_queue(name: &str) -> bool {
    name.starts_with(QUEUE_PREFIX)
}

pub(super) fn token(key: &OpenKey, subscription: &Subscription) -> blake3::Hash {
    blake3::Hash::from_bytes(key.secret.derive_bytes("confirms a subscription", &subscription.id.0))
}

pub(super) fn secret(key: &OpenKey, subscription: &Subscription) -> [u8; 32] {
    key.secret.derive_bytes("signs a webhook", &subscription.id.0)
}

pub(super) fn allowed_uri(hosts: &Hosts, url: &str) -> Result<Uri, OpError> {
    let is_printable = url.len() <= ATTRIBUTE_BYTES_MAX && url.bytes().all(|byte| byte.is_ascii_graphic());
    let (true, Some(host), Ok(uri)) = (is_printable, Host::of(url), url.parse::<Uri>()) else {
        return Err(invalid(format!(
            "The endpoint must be a URL of at most {ATTRIBUTE_BYTES_MAX} ASCII characters, without a user name or password."
        )));
    };
    if !hosts.contains(&host) {
        let setting = WEBHOOK_HOSTS.name;
        return Err(invalid(format!(
            "Delivery to {host} is not allowed. An operator can allow it with `bulkhead setting set {setting}`."
        )));
    }
    Ok(uri)
}

/// The results of delivery attempts.
#[derive(Default)]
pub struct Attempts {
    pub delivered: u64,
    pub failed: u64,
    pub last_failure: Option<String>,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Sender {
    cell: NodeContext,
    https: Arc<OnceCell<Connector>>,
}

impl Sender {
    pub fn new(cell: NodeContext) -> Self {
        Self { cell, https: Arc::default() }
    }

    /// Delivers the visible messages of a hidden queue for one [`WORKER_TURN`].
    ///
    /// # Errors
    /// Only those of the cell. The failure of an endpoint is counted in the result.
    pub fn deliver<'a>(&'a self, account: AccountId, queue: &'a str) -> BoxFuture<'a, Result<Attempts, OpError>> {
        Box::pin(async move {
            let cell = &self.cell;
            let mut attempts = Attempts::default();
            let pool = OnceCell::new();
            let end = cell.env.clock.now() + WORKER_TURN;
            while cell.env.clock.now() < end {
                let caller = Caller::internal(
                    account,
                    Requester::root(account),
                    RequestId(cell.env.rng.u128()),
                    cell.commit_deadline(),
                );
                let webhook = Webhook::load(Topics { cell, caller: &caller }, queue).await?;
                let pool = pool.get_or_try_init(|| self.pool(webhook.url().starts_with("https:"))).await?;
                if !webhook.deliver_batch(pool, &mut attempts).await? {
                    break;
                }
            }
            Ok(attempts)
        })
    }

    async fn pool(&self, is_https: bool) -> Result<Pool<client::Body>, OpError> {
        let with_tls = || {
            crate::context::off_thread(&self.cell, || match tls::with_system_roots() {
                Ok(tls) => Ok(Connector::untrusted(Some(tls))),
                Err(why) => Err(OpError::Internal(format!("TLS certificates cannot be verified: {why}"))),
            })
        };
        let connector =
            if is_https { self.https.get_or_try_init(with_tls).await?.clone() } else { Connector::untrusted(None) };
        Ok(Pool::new(connector, Some(Buffers::all_of(WEBHOOK_HEAD_BYTES_MAX))))
    }
}

struct Webhook<'c> {
    topics: Topics<'c>,
    queue: Queue,
    topic: Topic,
    subscription: Subscription,
    policy: DeliveryPolicy,
    key: OpenKey,
}

impl<'c> Webhook<'c> {
    async fn load(topics: Topics<'c>, name: &str) -> Result<Self, OpError> {
        let Topics { cell, caller } = topics;
        let view = cell.view(caller).await?;
        let queue = keys::queues::queue(caller.account, name).get(view.reader())?.ok_or(QueueRefusal::NoSuchQueue)?;
        let orphaned = || OpError::Internal(format!("the queue {name} has no subscription"));
        let topic = attributes::get(&queue.attributes, TOPIC).ok_or_else(orphaned)?;
        let topic = keys::queues::topic(caller.account, topic).get(view.reader())?.ok_or_else(orphaned)?;
        let subscription = topic.subscriptions.iter().find(|known| known.queue == name).ok_or_else(orphaned)?.clone();
        let policy = DeliveryPolicy::effective(&topic, &subscription)?;
        let key = cell.account_key(caller, caller.account).await?;
        Ok(Self { topics, queue, topic, subscription, policy, key })
    }

    fn url(&self) -> &str {
        attributes::get(&self.subscription.attributes, ENDPOINT).unwrap_or_default()
    }

    /// Returns whether the queue had a visible message.
    async fn deliver_batch(&self, pool: &Pool<client::Body>, attempts: &mut Attempts) -> Result<bool, OpError> {
        let Topics { cell, caller } = self.topics;
        let queue = &self.queue;
        let rate = self.policy.per_second();
        let wanted =
            Receive { max: rate.min(WEBHOOK_BATCH_MAX), visibility_seconds: None, until: cell.env.clock.now() };
        let received = queues::receive(cell, caller, queue, wanted).await?;
        let next_batch = cell.env.clock.now() + Duration::from_secs(received.len() as u64) / rate;
        let posts: Vec<_> = received.iter().map(|(_, message)| self.post(pool, message)).collect();
        let results = join_all(posts).await;
        let mut receipts = Vec::new();
        let mut changes = Vec::new();
        for ((receipt, _), result) in received.iter().zip(results) {
            metrics::counter!("bulkhead_webhook_attempts_total", "outcome" => if result.is_ok() { "delivered" } else { "failed" }).increment(1);
            match result {
                Ok(()) => receipts.push(*receipt),
                Err(why) => {
                    attempts.last_failure =
                        Some(format!("{}: {why}", self.topics.subscription_arn(&self.topic, &self.subscription)));
                    changes.push((*receipt, self.delay_seconds(receipt.receives)));
                }
            }
        }
        attempts.delivered += receipts.len() as u64;
        attempts.failed += changes.len() as u64;
        if !receipts.is_empty() {
            queues::execute(cell, caller, QueueCommand::Delete { queue: queue.into(), receipts }).await?;
        }
        if !changes.is_empty() {
            // A single change is refused only if its message is gone or due again.
            queues::execute(cell, caller, QueueCommand::ChangeVisibility { queue: queue.into(), changes }).await?;
        }
        sleep_until(next_batch).await;
        Ok(!received.is_empty())
    }

    /// A dead letter needs no delay, because the next receive moves it.
    fn delay_seconds(&self, failures: u32) -> u32 {
        if self.queue.dead_letters.as_ref().is_some_and(|policy| policy.receives_max == failures) {
            return 0;
        }
        self.policy.retries().jittered_seconds(failures, &self.topics.cell.env.rng)
    }

    /// The body of the response is not read, and a redirect is a failure.
    async fn post(&self, pool: &Pool<client::Body>, message: &Message) -> Result<(), String> {
        if self.subscription.is_confirmed && message.published.is_none() {
            return Ok(());
        }
        let request = self.request(message).map_err(|error| error.to_string())?;
        match timeout(WEBHOOK_TIMEOUT, pool.request(request)).await {
            Ok(Ok(response)) if response.status().is_success() => Ok(()),
            Ok(Ok(response)) => Err(format!("the endpoint returned status {}", response.status())),
            Ok(Err(error)) => Err(ClientError::from_pool(&error).to_string()),
            Err(_) => Err(ClientError::TimedOut(WEBHOOK_TIMEOUT).to_string()),
        }
    }

    /// Has the headers of SNS, and a signature according to the Standard Webhooks specification.
    fn request(&self, message: &Message) -> Result<Request<client::Body>, OpError> {
        let cell = self.topics.cell;
        let mut request = Request::post(allowed_uri(&cell.settings.hosts(&WEBHOOK_HOSTS), self.url())?);
        let body = render::content(cell, &self.key, message)?.body;
        let (kind, id, body) = match &message.published {
            Some(published) => ("Notification", published.id, body),
            None => ("SubscriptionConfirmation", message.id, self.confirmation(message, &body)),
        };
        if message.published.as_ref().is_some_and(|published| published.is_raw) {
            request = request.header("x-amz-sns-rawdelivery", "true");
        }
        let key = hmac::Key::new(hmac::HMAC_SHA256, &secret(&self.key, &self.subscription));
        let now = cell.env.clock.wall().seconds();
        let signature = hmac::sign(&key, format!("{}.{now}.{body}", message.id).as_bytes());
        request
            .header(header::CONTENT_TYPE, self.policy.content_type())
            .header(header::USER_AGENT, "Bulkhead")
            .header("x-amz-sns-message-type", kind)
            .header("x-amz-sns-message-id", id.to_string())
            .header("x-amz-sns-topic-arn", self.topics.arn(&self.topic.name))
            .header("x-amz-sns-subscription-arn", self.topics.subscription_arn(&self.topic, &self.subscription))
            .header("webhook-id", message.id.to_string())
            .header("webhook-timestamp", now)
            .header("webhook-signature", format!("v1,{}", STANDARD.encode(signature)))
            .body(client::full(Bytes::from(body)))
            .map_err(|error| OpError::Internal(format!("the request cannot be built: {error}")))
    }

    fn confirmation(&self, message: &Message, origin: &str) -> String {
        let arn = self.topics.arn(&self.topic.name);
        let token = token(&self.key, &self.subscription);
        let fields = [
            ("Type", "SubscriptionConfirmation".to_owned()),
            ("MessageId", message.id.to_string()),
            ("Message", format!("To receive the messages of {arn}, send a GET request to the SubscribeURL.")),
            ("SubscribeURL", format!("{origin}/?Action=ConfirmSubscription&TopicArn={arn}&Token={token}")),
            ("Token", token.to_string()),
            ("TopicArn", arn),
            ("Timestamp", document_date(message.sent)),
        ];
        Value::from_iter(fields).to_string()
    }
}
