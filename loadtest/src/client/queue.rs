//! Client calls for SQS queues, using the JSON protocol, and for configuring bucket notifications that send to those
//! queues.

use super::{
    body::Payload,
    outcome::{Outcome, ResponseError, try_outcome},
    raw::RawRequest,
    session::Session,
};
use crate::limits::{MESSAGE_BATCH_SIZE, RESPONSE_BYTES_MAX};
use futures::future::BoxFuture;
use http::Method;
use serde::{
    Deserialize,
    de::{DeserializeOwned, IgnoredAny},
};
use serde_json::Value;
use std::collections::BTreeMap;

#[derive(Debug, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct QueueMessage {
    pub body: String,
    receipt_handle: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct CreateQueueResponse {
    queue_url: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct QueueAttributesResponse {
    attributes: BTreeMap<String, String>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct ReceiveResponse {
    #[serde(default)]
    messages: Vec<QueueMessage>,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct BatchResponse {
    #[serde(default)]
    successful: Vec<IgnoredAny>,
}

impl Session {
    /// Creates a queue and returns its URL.
    pub async fn create_queue(&mut self, name: &str) -> Outcome<String> {
        self.call_sqs::<CreateQueueResponse>("CreateQueue", [("QueueName", name.into())])
            .await
            .map(|response| response.queue_url)
    }

    pub async fn queue_attributes(&mut self, queue_url: &str) -> Outcome<BTreeMap<String, String>> {
        let fields = [("QueueUrl", queue_url.into()), ("AttributeNames", vec!["All"].into())];
        self.call_sqs::<QueueAttributesResponse>("GetQueueAttributes", fields).await.map(|response| response.attributes)
    }

    /// Allows the account's buckets to send to the queue, whose ARN is `arn`.
    pub async fn allow_bucket_notifications(&mut self, queue_url: &str, arn: &str) -> Outcome<()> {
        let allow = r#""Effect":"Allow","Principal":{"Service":"s3.amazonaws.com"},"Action":"sqs:SendMessage""#;
        let policy = format!(r#"{{"Version":"2012-10-17","Statement":[{{{allow},"Resource":"{arn}"}}]}}"#);
        let fields = [("QueueUrl", queue_url.into()), ("Attributes", Value::from_iter([("Policy", policy)]))];
        self.send(sqs_request("SetQueueAttributes", fields)).await.map(drop)
    }

    /// Configures a bucket to send notifications about new objects. Each entry of `queues_by_prefix` is a key prefix
    /// and the ARN of a queue.
    pub async fn configure_notifications(&mut self, bucket: &str, queues_by_prefix: &[(&str, String)]) -> Outcome<()> {
        let rules = queues_by_prefix.iter().map(|(prefix, arn)| {
            let filter = format!("<S3Key><FilterRule><Name>prefix</Name><Value>{prefix}</Value></FilterRule></S3Key>");
            let rule = format!("<Queue>{arn}</Queue><Event>s3:ObjectCreated:*</Event><Filter>{filter}</Filter>");
            format!("<QueueConfiguration>{rule}</QueueConfiguration>")
        });
        let body = format!("<NotificationConfiguration>{}</NotificationConfiguration>", rules.collect::<String>());
        let request = RawRequest::new(Method::PUT, bucket, "")
            .with_query("notification", "")
            .with_payload(Payload::Bytes(body.into()));
        self.send(request).await.map(drop)
    }

    /// Sends a batch of [`MESSAGE_BATCH_SIZE`] messages with the same body. Returns how many were accepted.
    pub async fn send_messages(&mut self, queue_url: &str, body: &str) -> Outcome<usize> {
        self.send_batch("SendMessageBatch", queue_url, "MessageBody", vec![body; MESSAGE_BATCH_SIZE]).await
    }

    /// Waits up to `wait_seconds` for a batch of messages, and hides them for `visibility_seconds`.
    pub fn receive_messages(
        &mut self,
        queue_url: &str,
        wait_seconds: u32,
        visibility_seconds: u32,
    ) -> BoxFuture<'_, Outcome<Vec<QueueMessage>>> {
        let fields = [
            ("QueueUrl", queue_url.into()),
            ("MaxNumberOfMessages", MESSAGE_BATCH_SIZE.into()),
            ("WaitTimeSeconds", wait_seconds.into()),
            ("VisibilityTimeout", visibility_seconds.into()),
        ];

        Box::pin(async move {
            self.call_sqs::<ReceiveResponse>("ReceiveMessage", fields).await.map(|response| response.messages)
        })
    }

    /// Deletes a batch of messages, which must not be empty. Returns how many were deleted.
    pub async fn delete_messages(&mut self, queue_url: &str, messages: &[QueueMessage]) -> Outcome<usize> {
        let handles = messages.iter().map(|message| message.receipt_handle.as_str()).collect();
        self.send_batch("DeleteMessageBatch", queue_url, "ReceiptHandle", handles).await
    }

    fn send_batch(
        &mut self,
        action: &'static str,
        queue_url: &str,
        field: &str,
        values: Vec<&str>,
    ) -> BoxFuture<'_, Outcome<usize>> {
        let entries = values.into_iter().enumerate();
        let entries = entries.map(|(id, value)| Value::from_iter([("Id", id.to_string()), (field, value.to_owned())]));
        let fields = [("QueueUrl", queue_url.into()), ("Entries", entries.collect())];
        Box::pin(
            async move { self.call_sqs::<BatchResponse>(action, fields).await.map(|batch| batch.successful.len()) },
        )
    }

    async fn call_sqs<T: DeserializeOwned>(
        &mut self,
        action: &str,
        fields: impl IntoIterator<Item = (&'static str, Value)>,
    ) -> Outcome<T> {
        let body = try_outcome!(self.send_and_read_body(sqs_request(action, fields), RESPONSE_BYTES_MAX).await);
        match serde_json::from_slice(&body) {
            Ok(document) => Outcome::Ok(document),
            Err(error) => Outcome::Unknown(ResponseError::Malformed(format!("{action}: {error}"))),
        }
    }
}

fn sqs_request(action: &str, fields: impl IntoIterator<Item = (&'static str, Value)>) -> RawRequest<'static> {
    RawRequest { service: "sqs", ..RawRequest::new(Method::POST, "", "") }
        .with_header("content-type", "application/x-amz-json-1.0")
        .with_header("x-amz-target", format!("AmazonSQS.{action}"))
        .with_payload(Payload::Bytes(Value::from_iter(fields).to_string().into()))
}
