//! Bucket notifications under load: the fault test `events`, its consumer processes, and the benchmark `events-bench`.

pub mod bench;
pub mod consumer;
pub mod faults;
mod ledger;

use super::runner::Fixture;
use crate::{faults::ClusterOptions, limits::OBJECT_OPERATION_TIMEOUT};
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Outcome, PayloadSigning, QueueMessage, ResponseError, S3Target, Session},
    clock,
};
use serde_json::Value;
use std::sync::Arc;

/// The key and the unquoted ETag of an object.
type KeyAndEtag = (String, String);

fn cluster_options() -> ClusterOptions {
    ClusterOptions { high_request_capacity: true, ..ClusterOptions::default() }
}

pub(super) fn new_session(target: &Arc<S3Target>) -> Session {
    Session::new(target.clone(), PayloadSigning::Signed)
}

/// Creates an SQS queue for each key prefix, and configures the fixture's bucket to notify it. Returns the URLs of the
/// queues.
pub(super) async fn create_notification_queues<const N: usize>(
    fixture: &Fixture,
    prefixes: [&str; N],
) -> anyhow::Result<[String; N]> {
    let mut session = new_session(&fixture.account.target);
    let mut queue_urls = prefixes.map(|_| String::new());
    let mut queue_arns_by_prefix = Vec::new();
    for (prefix, queue_url) in prefixes.into_iter().zip(&mut queue_urls) {
        *queue_url =
            retry("creating a queue", async || session.create_queue(&format!("events-{prefix}")).await).await?;
        let mut attributes = retry("reading a queue's ARN", async || session.queue_attributes(queue_url).await).await?;
        let arn = attributes.remove("QueueArn").context("the queue has no ARN")?;
        retry("setting a queue's policy", async || session.allow_bucket_notifications(queue_url, &arn).await).await?;
        queue_arns_by_prefix.push((prefix, arn));
    }

    retry("configuring notifications", async || {
        session.configure_notifications(&fixture.account.bucket, &queue_arns_by_prefix).await
    })
    .await?;
    Ok(queue_urls)
}

/// Returns the number of messages in a queue, including in-flight and delayed ones.
async fn queue_depth(session: &mut Session, queue_url: &str) -> anyhow::Result<usize> {
    let attributes = retry("counting messages", async || session.queue_attributes(queue_url).await).await?;
    let count = |suffix: &str| {
        let name = format!("ApproximateNumberOfMessages{suffix}");
        anyhow::Ok(attributes.get(&name).with_context(|| format!("the queue has no {name}"))?.parse::<usize>()?)
    };
    Ok(count("")? + count("NotVisible")? + count("Delayed")?)
}

/// Whether the outcome is a temporary failure that an injected fault or overload could have caused.
fn is_transient<T>(outcome: &Outcome<T>) -> bool {
    match outcome {
        Outcome::Ok(_) | Outcome::Unknown(ResponseError::Malformed(_)) => false,
        Outcome::Rejected(rejection) => matches!(rejection.status, 500 | 502..=504),
        Outcome::Unsent(_) | Outcome::Unknown(ResponseError::TimedOut | ResponseError::Disconnected(_)) => true,
    }
}

/// Retries a request after transient failures, for at most [`OBJECT_OPERATION_TIMEOUT`].
pub(super) async fn retry<T>(description: &str, mut request: impl AsyncFnMut() -> Outcome<T>) -> anyhow::Result<T> {
    let attempt = async || {
        let outcome = request().await;
        if is_transient(&outcome) { Err(outcome) } else { Ok(outcome) }
    };
    let (Ok(last_outcome) | Err(last_outcome)) = clock::retry(OBJECT_OPERATION_TIMEOUT, attempt).await;
    last_outcome.require_ok(description)
}

/// Returns the key and ETag of each upload that the messages report. Skips `s3:TestEvent` messages, and fails on any
/// other kind of message.
pub(super) fn parse_upload_events(messages: &[QueueMessage]) -> anyhow::Result<Vec<KeyAndEtag>> {
    let mut objects = Vec::new();
    for message in messages {
        let error_message = || format!("a message is not the event of an upload: {}", message.body);
        let body: Value = serde_json::from_str(&message.body).with_context(error_message)?;
        if body["Event"] == "s3:TestEvent" {
            continue;
        }

        for record in body["Records"].as_array().with_context(error_message)? {
            let field = |name: &str| record["s3"]["object"][name].as_str().map(str::to_owned);
            let object = field("key").zip(field("eTag")).filter(|_| record["eventName"] == "ObjectCreated:Put");
            objects.push(object.with_context(error_message)?);
        }
    }

    Ok(objects)
}
