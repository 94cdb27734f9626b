//! The actions on messages, and the MD5 digests that clients verify.

use super::response::{failed_entry, map, object};
use crate::parameters::{Parameters, missing};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_limits::sqs::{
    DELAY_SECONDS, RECEIVED_MESSAGES, TRACE_HEADER_BYTES_MAX, VISIBILITY_SECONDS, WAIT_SECONDS,
};
use bulkhead_cell_ops::{
    OpError,
    queues::{
        attributes::invalid,
        content::{Attribute, Content},
    },
    sqs::{Entries, Received, Sqs, fifo},
};
use md5::{Digest as _, Md5};
use serde_json::Value;
use std::{collections::BTreeMap, time::Duration};

const TRACE_HEADER: &str = "AWSTraceHeader";

pub enum Operation {
    Send(Batch<(Content, Option<u32>)>),
    Receive(Wanted),
    Delete(Batch<String>),
    ChangeVisibility(Batch<(String, u32)>),
}

pub struct Batch<T> {
    /// `None` for a single action, whose only entry decides the outcome of the request.
    ids: Option<Vec<String>>,
    pub entries: Entries<T>,
}

pub struct Wanted {
    max: u32,
    visibility_seconds: Option<u32>,
    wait_seconds: Option<u32>,
    system: Vec<String>,
    attributes: Vec<String>,
}

impl Operation {
    /// `None` if the action is not one on messages.
    pub fn parse(action: &str, given: &mut Parameters) -> Result<Option<Self>, OpError> {
        Ok(Some(match action {
            "SendMessage" | "SendMessageBatch" => {
                Self::Send(Batch::parse(action, given, "SendMessageBatchRequestEntry", new_message)?)
            }
            "DeleteMessage" | "DeleteMessageBatch" => {
                Self::Delete(Batch::parse(action, given, "DeleteMessageBatchRequestEntry", |entry| {
                    entry.need("ReceiptHandle")
                })?)
            }
            "ChangeMessageVisibility" | "ChangeMessageVisibilityBatch" => Self::ChangeVisibility(Batch::parse(
                action,
                given,
                "ChangeMessageVisibilityBatchRequestEntry",
                |entry| {
                    let seconds = entry.number("VisibilityTimeout", VISIBILITY_SECONDS)?;
                    Ok((entry.need("ReceiptHandle")?, seconds.ok_or_else(|| missing("VisibilityTimeout"))?))
                },
            )?),
            "ReceiveMessage" => {
                // Standard queues ignore this parameter, and some consumers always send it.
                given.text("ReceiveRequestAttemptId")?;
                let mut system = given.list(given.name("AttributeNames", "AttributeName"))?;
                system.extend(given.list(given.name("MessageSystemAttributeNames", "MessageSystemAttributeName"))?);
                Self::Receive(Wanted {
                    max: given.number("MaxNumberOfMessages", RECEIVED_MESSAGES)?.unwrap_or(1),
                    visibility_seconds: given.number("VisibilityTimeout", VISIBILITY_SECONDS)?,
                    wait_seconds: given.number("WaitTimeSeconds", WAIT_SECONDS)?,
                    system,
                    attributes: given.list(given.name("MessageAttributeNames", "MessageAttributeName"))?,
                })
            }
            _ => return Ok(None),
        }))
    }
}

impl<T> Batch<T> {
    /// `list` names the entries in the query protocol.
    fn parse(
        action: &str,
        given: &mut Parameters,
        list: &'static str,
        read: fn(&mut Parameters) -> Result<T, OpError>,
    ) -> Result<Self, OpError> {
        if !action.ends_with("Batch") {
            return Ok(Self { ids: None, entries: vec![Ok(read(given)?)] });
        }
        let entries = given.batch(given.name("Entries", list))?.into_iter();
        let (ids, entries) = entries
            .map(|(id, mut entry)| (id, read(&mut entry).and_then(|value| entry.finish().map(|()| value))))
            .unzip();
        Ok(Self { ids: Some(ids), entries })
    }
}

fn new_message(given: &mut Parameters) -> Result<(Content, Option<u32>), OpError> {
    for name in ["MessageGroupId", "MessageDeduplicationId"] {
        if given.text(name)?.is_some() {
            return Err(fifo(name));
        }
    }
    let mut system = BTreeMap::new();
    for (name, attribute) in
        given.message_attributes(given.name("MessageSystemAttributes", "MessageSystemAttribute"))?
    {
        if name != TRACE_HEADER || attribute.data_type != "String" || attribute.value.len() > TRACE_HEADER_BYTES_MAX {
            return Err(invalid(format!(
                "The only message system attribute is {TRACE_HEADER}, a String of at most {TRACE_HEADER_BYTES_MAX} bytes."
            )));
        }
        attribute.check(&name)?;
        system.insert(name, String::from_utf8_lossy(&attribute.value).into_owned());
    }
    let attributes = given.message_attributes(given.name("MessageAttributes", "MessageAttribute"))?;
    Ok((Content { body: given.need("MessageBody")?, attributes, system }, given.number("DelaySeconds", DELAY_SECONDS)?))
}

pub async fn run(sqs: &Sqs<'_>, queue: &str, operation: Operation, waited: Duration) -> Result<Value, OpError> {
    match operation {
        Operation::Send(Batch { ids, entries }) => {
            let digests: Vec<_> = entries
                .iter()
                .map(|entry| entry.as_ref().map_or(Value::Null, |(content, _)| digests(content)))
                .collect();
            let sent = sqs.send(queue, entries).await?.into_iter().zip(digests);
            outcome(ids, sent.map(|(id, digests)| Ok(with(digests, "MessageId", id?.to_string()))).collect())
        }
        Operation::Receive(wanted) => {
            let received =
                sqs.receive(queue, wanted.max, wanted.visibility_seconds, wanted.wait_seconds, waited).await?;
            let messages: Vec<_> = received.into_iter().map(|received| message(sqs, received, &wanted)).collect();
            Ok(object([("Messages", Some(messages).filter(|messages| !messages.is_empty()).into())]))
        }
        Operation::Delete(Batch { ids, entries }) => outcome(ids, sqs.delete(queue, entries).await?),
        Operation::ChangeVisibility(Batch { ids, entries }) => {
            outcome(ids, sqs.change_visibility(queue, entries).await?)
        }
    }
}

fn outcome<T: Into<Value>>(ids: Option<Vec<String>>, mut results: Entries<T>) -> Result<Value, OpError> {
    let Some(ids) = ids else { return results.pop().expect("a single action has one entry").map(Into::into) };
    let mut successful = Vec::new();
    let mut failed = Vec::new();
    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(fields) => successful.push(with(fields.into(), "Id", id)),
            Err(error) => failed.push(with(failed_entry(&error.into()), "Id", id)),
        }
    }
    Ok(object([("Successful", successful.into()), ("Failed", failed.into())]))
}

fn with(mut fields: Value, name: &str, value: String) -> Value {
    fields[name] = value.into();
    fields
}

fn message(sqs: &Sqs<'_>, Received { handle, message, mut content }: Received, wanted: &Wanted) -> Value {
    let system = [
        ("SenderId", content.system.remove("SenderId")),
        (TRACE_HEADER, content.system.remove(TRACE_HEADER)),
        ("SentTimestamp", Some(message.sent.0.to_string())),
        ("ApproximateReceiveCount", Some(message.receives.to_string())),
        ("ApproximateFirstReceiveTimestamp", message.first_received.map(|time| time.0.to_string())),
        ("DeadLetterQueueSourceArn", message.source.filter(|name| !name.contains('/')).map(|name| sqs.arn(&name))),
    ];
    let system = system
        .into_iter()
        .filter(|(name, _)| is_selected(&wanted.system, name))
        .filter_map(|(name, value)| Some((name, value?)));
    content.attributes.retain(|name, _| is_selected(&wanted.attributes, name));
    object([
        ("MessageId", message.id.to_string().into()),
        ("ReceiptHandle", handle.into()),
        ("MD5OfBody", hex::encode(Md5::digest(&content.body)).into()),
        ("Body", content.body.into()),
        ("Attributes", map(system)),
        ("MD5OfMessageAttributes", md5_of(&content.attributes).into()),
        ("MessageAttributes", map(content.attributes.into_iter().map(|(name, value)| (name, attribute(value))))),
    ])
}

/// A pattern is a name, `All`, `*`, or a prefix followed by `.*`.
fn is_selected(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| {
        [name, "All", "*"].contains(&pattern.as_str())
            || pattern.strip_suffix(".*").is_some_and(|prefix| name.starts_with(prefix))
    })
}

fn attribute(attribute: Attribute) -> Value {
    let value = if attribute.is_binary() {
        ("BinaryValue", STANDARD.encode(&attribute.value).into())
    } else {
        ("StringValue", String::from_utf8_lossy(&attribute.value).into())
    };
    object([value, ("DataType", attribute.data_type.into())])
}

fn digests(content: &Content) -> Value {
    let system = content
        .system
        .iter()
        .map(|(name, text)| (name.clone(), Attribute { data_type: "String".into(), value: text.clone().into() }));
    object([
        ("MD5OfMessageBody", hex::encode(Md5::digest(&content.body)).into()),
        ("MD5OfMessageAttributes", md5_of(&content.attributes).into()),
        ("MD5OfMessageSystemAttributes", md5_of(&system.collect()).into()),
    ])
}

/// Hashes the name, type and value of each attribute with their lengths. A byte before the value distinguishes text from binary data.
fn md5_of(attributes: &BTreeMap<String, Attribute>) -> Option<String> {
    let add = |md5: Md5, bytes: &[u8]| md5.chain_update((bytes.len() as u32).to_be_bytes()).chain_update(bytes);
    let md5 = attributes.iter().fold(Md5::new(), |md5, (name, attribute)| {
        let md5 = add(add(md5, name.as_bytes()), attribute.data_type.as_bytes());
        add(md5.chain_update([1 + u8::from(attribute.is_binary())]), &attribute.value)
    });
    (!attributes.is_empty()).then(|| hex::encode(md5.finalize()))
}
