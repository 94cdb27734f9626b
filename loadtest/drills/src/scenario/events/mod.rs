//! Bucket notifications under load: the fault test `events`, its consumer processes, and the benchmark `events-bench`.

pub mod bench;
pub mod consumer;
pub mod faults;
mod ledger;

use super::stage::Stage;
use crate::{faults::ClusterOptions, limits::OBJECT_TIMEOUT};
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Lost, Message, Outcome, PayloadHash, Session, Target},
    clock,
};
use serde_json::Value;
use std::sync::Arc;

/// The key and the unquoted ETag of an object.
type Object = (String, String);

fn cluster_options() -> ClusterOptions {
    ClusterOptions { ample: true, ..ClusterOptions::default() }
}

fn connect(target: &Arc<Target>) -> Session {
    Session::new(target.clone(), PayloadHash::Signed)
}

/// Creates a queue for each key prefix, and makes the stage's bucket notify it. Returns the URLs of the queues.
async fn subscribe<const N: usize>(stage: &Stage, prefixes: [&str; N]) -> anyhow::Result<[String; N]> {
    let mut session = connect(&stage.target);
    let mut queues = prefixes.map(|_| String::new());
    let mut routes = Vec::new();
    for (prefix, queue) in prefixes.into_iter().zip(&mut queues) {
        *queue = retry("creating a queue", async || session.create_queue(&format!("events-{prefix}")).await).await?;
        let mut attributes = retry("reading a queue's ARN", async || session.queue_attributes(queue).await).await?;
        let arn = attributes.remove("QueueArn").context("the queue has no ARN")?;
        retry("setting a queue's policy", async || session.allow_events(queue, &arn).await).await?;
        routes.push((prefix, arn));
    }
    retry("configuring notifications", async || session.notify(&stage.bucket, &routes).await).await?;
    Ok(queues)
}

/// The number of messages in a queue, including hidden ones.
async fn depth(session: &mut Session, queue: &str) -> anyhow::Result<usize> {
    let attributes = retry("counting messages", async || session.queue_attributes(queue).await).await?;
    let count = |suffix: &str| {
        let name = format!("ApproximateNumberOfMessages{suffix}");
        anyhow::Ok(attributes.get(&name).with_context(|| format!("the queue has no {name}"))?.parse::<usize>()?)
    };
    Ok(count("")? + count("NotVisible")? + count("Delayed")?)
}

/// Whether a fault or overload can explain the outcome.
fn is_transient<T>(outcome: &Outcome<T>) -> bool {
    match outcome {
        Outcome::Ok(_) | Outcome::Unknown(Lost::Malformed(_)) => false,
        Outcome::Refused(refusal) => matches!(refusal.status, 500 | 502..=504),
        Outcome::Unsent(_) | Outcome::Unknown(Lost::TimedOut | Lost::Disconnected(_)) => true,
    }
}

/// Retries a request after transient failures, for at most [`OBJECT_TIMEOUT`].
async fn retry<T>(what: &str, mut request: impl AsyncFnMut() -> Outcome<T>) -> anyhow::Result<T> {
    let attempt = async || {
        let outcome = request().await;
        if is_transient(&outcome) { Err(outcome) } else { Ok(outcome) }
    };
    let (Ok(last) | Err(last)) = clock::retry(OBJECT_TIMEOUT, attempt).await;
    last.required(what)
}

/// The objects whose upload the messages report. Test events are skipped, and any other message is an error.
fn uploads_in(messages: &[Message]) -> anyhow::Result<Vec<Object>> {
    let mut objects = Vec::new();
    for message in messages {
        let unexpected = || format!("a message is not the event of an upload: {}", message.body);
        let body: Value = serde_json::from_str(&message.body).with_context(unexpected)?;
        if body["Event"] == "s3:TestEvent" {
            continue;
        }
        for record in body["Records"].as_array().with_context(unexpected)? {
            let field = |name: &str| record["s3"]["object"][name].as_str().map(str::to_owned);
            let object = field("key").zip(field("eTag")).filter(|_| record["eventName"] == "ObjectCreated:Put");
            objects.push(object.with_context(unexpected)?);
        }
    }
    Ok(objects)
}
