//! The SQS actions on messages, and the MD5 digests that clients verify.

use super::response::{failed_entry, json_map, json_object};
use crate::messaging_parameters::{Parameters, missing_parameter};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_limits::{
    queues::MESSAGE_BYTES_MAX,
    sqs::{
        DELAY_SECONDS_RANGE, RECEIVED_MESSAGES_RANGE, TRACE_HEADER_BYTES_MAX, VISIBILITY_SECONDS_RANGE,
        WAIT_SECONDS_RANGE,
    },
};
use bulkhead_cell_ops::{
    OpError,
    queues::{
        content::{GROUP_ID_ATTRIBUTE, MessageAttribute, MessageContent},
        message_validation::invalid_parameter,
        render::SENDER_ATTRIBUTE,
    },
    sqs::{BatchEntries, ReceivedMessage, SqsOps, fifo_unsupported, sqs_error},
};
use md5::{Digest as _, Md5};
use serde_json::Value;
use std::{collections::BTreeMap, time::Duration};

const TRACE_HEADER_ATTRIBUTE: &str = "AWSTraceHeader";

pub enum Operation {
    Send(Batch<(MessageContent, Option<u32>)>),
    Receive(ReceiveOptions),
    Delete(Batch<String>),
    ChangeVisibility(Batch<(String, u32)>),
}

pub struct Batch<T> {
    /// The client's id for each entry. `None` for a non-batch action, which has one entry and fails if that entry
    /// fails.
    ids: Option<Vec<String>>,
    pub entries: BatchEntries<T>,
}

pub struct ReceiveOptions {
    max_messages: u32,
    visibility_seconds: Option<u32>,
    wait_seconds: Option<u32>,
    system_attribute_names: Vec<String>,
    attribute_names: Vec<String>,
}

impl Operation {
    /// Parses the action. Returns `None` if it does not operate on messages.
    pub fn parse(action: &str, parameters: &mut Parameters) -> Result<Option<Self>, OpError> {
        Ok(Some(match action {
            "SendMessage" | "SendMessageBatch" => {
                Self::Send(Batch::parse(action, parameters, "SendMessageBatchRequestEntry", parse_new_message)?)
            }
            "DeleteMessage" | "DeleteMessageBatch" => {
                Self::Delete(Batch::parse(action, parameters, "DeleteMessageBatchRequestEntry", |entry| {
                    entry.take_required("ReceiptHandle")
                })?)
            }
            "ChangeMessageVisibility" | "ChangeMessageVisibilityBatch" => Self::ChangeVisibility(Batch::parse(
                action,
                parameters,
                "ChangeMessageVisibilityBatchRequestEntry",
                |entry| {
                    let seconds = entry.take_number("VisibilityTimeout", VISIBILITY_SECONDS_RANGE)?;
                    Ok((
                        entry.take_required("ReceiptHandle")?,
                        seconds.ok_or_else(|| missing_parameter("VisibilityTimeout"))?,
                    ))
                },
            )?),
            "ReceiveMessage" => {
                // Accept and ignore this parameter. It has no effect on standard queues, but some consumers always send
                // it.
                parameters.take_string("ReceiveRequestAttemptId")?;

                let mut system_attribute_names =
                    parameters.take_list(parameters.name_for_encoding("AttributeNames", "AttributeName"))?;
                system_attribute_names.extend(parameters.take_list(
                    parameters.name_for_encoding("MessageSystemAttributeNames", "MessageSystemAttributeName"),
                )?);

                Self::Receive(ReceiveOptions {
                    max_messages: parameters.take_number("MaxNumberOfMessages", RECEIVED_MESSAGES_RANGE)?.unwrap_or(1),
                    visibility_seconds: parameters.take_number("VisibilityTimeout", VISIBILITY_SECONDS_RANGE)?,
                    wait_seconds: parameters.take_number("WaitTimeSeconds", WAIT_SECONDS_RANGE)?,
                    system_attribute_names,
                    attribute_names: parameters
                        .take_list(parameters.name_for_encoding("MessageAttributeNames", "MessageAttributeName"))?,
                })
            }
            _ => return Ok(None),
        }))
    }
}

impl<T> Batch<T> {
    /// Parses a single action or a batch. `list_name` is the name of the list of entries in the query protocol.
    fn parse(
        action: &str,
        parameters: &mut Parameters,
        list_name: &'static str,
        parse_entry: fn(&mut Parameters) -> Result<T, OpError>,
    ) -> Result<Self, OpError> {
        if !action.ends_with("Batch") {
            return Ok(Self { ids: None, entries: vec![Ok(parse_entry(parameters)?)] });
        }
        let entries = parameters.take_batch(parameters.name_for_encoding("Entries", list_name))?.into_iter();
        let (ids, entries) = entries
            .map(|(id, mut entry)| {
                (id, parse_entry(&mut entry).and_then(|value| entry.reject_unused().map(|()| value)))
            })
            .unzip();
        Ok(Self { ids: Some(ids), entries })
    }
}

fn parse_new_message(parameters: &mut Parameters) -> Result<(MessageContent, Option<u32>), OpError> {
    if parameters.take_string("MessageDeduplicationId")?.is_some() {
        return Err(fifo_unsupported("MessageDeduplicationId"));
    }

    let mut system_attributes = BTreeMap::new();
    system_attributes.extend(parameters.take_string(GROUP_ID_ATTRIBUTE)?.map(|id| (GROUP_ID_ATTRIBUTE.to_owned(), id)));
    for (name, attribute) in parameters
        .take_message_attributes(parameters.name_for_encoding("MessageSystemAttributes", "MessageSystemAttribute"))?
    {
        if name != TRACE_HEADER_ATTRIBUTE
            || attribute.data_type != "String"
            || attribute.value.len() > TRACE_HEADER_BYTES_MAX
        {
            return Err(invalid_parameter(format!(
                "The only message system attribute is {TRACE_HEADER_ATTRIBUTE}, a String of at most \
                 {TRACE_HEADER_BYTES_MAX} bytes."
            )));
        }
        attribute.check(&name)?;
        system_attributes.insert(name, String::from_utf8_lossy(&attribute.value).into_owned());
    }

    let attributes =
        parameters.take_message_attributes(parameters.name_for_encoding("MessageAttributes", "MessageAttribute"))?;
    Ok((
        MessageContent { body: parameters.take_required("MessageBody")?, attributes, system_attributes },
        parameters.take_number("DelaySeconds", DELAY_SECONDS_RANGE)?,
    ))
}

pub async fn run(
    sqs: &SqsOps<'_>,
    queue_name: &str,
    operation: Operation,
    time_already_waited: Duration,
    origin: &str,
) -> Result<Value, OpError> {
    match operation {
        Operation::Send(Batch { ids, entries }) => {
            let total_bytes: usize = entries.iter().flatten().map(|(content, _)| content.size()).sum();
            if ids.is_some() && total_bytes > MESSAGE_BYTES_MAX {
                let message =
                    format!("The messages of the batch have {total_bytes} bytes. The limit is {MESSAGE_BYTES_MAX}.");
                return Err(sqs_error("BatchRequestTooLong", message));
            }

            let digests: Vec<_> = entries
                .iter()
                .map(|entry| entry.as_ref().map_or(Value::Null, |(content, _)| md5_digests(content)))
                .collect();

            let send_results = sqs.send_messages(queue_name, entries).await?.into_iter().zip(digests);
            batch_result(
                ids,
                send_results.map(|(id, digests)| Ok(with_field(digests, "MessageId", id?.to_string()))).collect(),
            )
        }
        Operation::Receive(options) => {
            let received = sqs
                .receive_messages(
                    queue_name,
                    options.max_messages,
                    options.visibility_seconds,
                    options.wait_seconds,
                    time_already_waited,
                    origin,
                )
                .await?;

            let messages: Vec<_> =
                received.into_iter().map(|received| message_to_json(sqs, received, &options)).collect();
            Ok(json_object([("Messages", Some(messages).filter(|messages| !messages.is_empty()).into())]))
        }
        Operation::Delete(Batch { ids, entries }) => batch_result(ids, sqs.delete_messages(queue_name, entries).await?),
        Operation::ChangeVisibility(Batch { ids, entries }) => {
            batch_result(ids, sqs.change_visibility(queue_name, entries).await?)
        }
    }
}

fn batch_result<T: Into<Value>>(ids: Option<Vec<String>>, mut results: BatchEntries<T>) -> Result<Value, OpError> {
    let Some(ids) = ids else { return results.pop().expect("a single action has one entry").map(Into::into) };
    let mut successful = Vec::new();
    let mut failed = Vec::new();
    for (id, result) in ids.into_iter().zip(results) {
        match result {
            Ok(fields) => successful.push(with_field(fields.into(), "Id", id)),
            Err(error) => failed.push(with_field(failed_entry(&error.into()), "Id", id)),
        }
    }

    Ok(json_object([("Successful", successful.into()), ("Failed", failed.into())]))
}

fn with_field(mut fields: Value, name: &str, value: String) -> Value {
    fields[name] = value.into();
    fields
}

fn message_to_json(
    sqs: &SqsOps<'_>,
    ReceivedMessage { receipt_handle: handle, message, mut content }: ReceivedMessage,
    options: &ReceiveOptions,
) -> Value {
    let system_attributes = [
        (SENDER_ATTRIBUTE, content.system_attributes.remove(SENDER_ATTRIBUTE)),
        (GROUP_ID_ATTRIBUTE, content.system_attributes.remove(GROUP_ID_ATTRIBUTE)),
        (TRACE_HEADER_ATTRIBUTE, content.system_attributes.remove(TRACE_HEADER_ATTRIBUTE)),
        ("SentTimestamp", Some(message.sent_at.0.to_string())),
        ("ApproximateReceiveCount", Some(message.receive_count.to_string())),
        ("ApproximateFirstReceiveTimestamp", message.first_received_at.map(|time| time.0.to_string())),
        (
            "DeadLetterQueueSourceArn",
            message.source_queue.filter(|name| !name.contains('/')).map(|name| sqs.arn(&name)),
        ),
    ];

    let system_attributes = system_attributes
        .into_iter()
        .filter(|(name, _)| is_selected(&options.system_attribute_names, name))
        .filter_map(|(name, value)| Some((name, value?)));

    content.attributes.retain(|name, _| is_selected(&options.attribute_names, name));
    json_object([
        ("MessageId", message.id.to_string().into()),
        ("ReceiptHandle", handle.into()),
        ("MD5OfBody", hex::encode(Md5::digest(&content.body)).into()),
        ("Body", content.body.into()),
        ("Attributes", json_map(system_attributes)),
        ("MD5OfMessageAttributes", attributes_md5(&content.attributes).into()),
        (
            "MessageAttributes",
            json_map(content.attributes.into_iter().map(|(name, value)| (name, attribute_to_json(value)))),
        ),
    ])
}

/// Whether any of `patterns` selects the attribute `name`. A pattern is an exact name, `All`, `*`, or a prefix followed
/// by `.*`.
fn is_selected(patterns: &[String], name: &str) -> bool {
    patterns.iter().any(|pattern| {
        [name, "All", "*"].contains(&pattern.as_str())
            || pattern.strip_suffix(".*").is_some_and(|prefix| name.starts_with(prefix))
    })
}

fn attribute_to_json(attribute: MessageAttribute) -> Value {
    let value = if attribute.is_binary() {
        ("BinaryValue", STANDARD.encode(&attribute.value).into())
    } else {
        ("StringValue", String::from_utf8_lossy(&attribute.value).into())
    };
    json_object([value, ("DataType", attribute.data_type.into())])
}

fn md5_digests(content: &MessageContent) -> Value {
    let trace_header = content.system_attributes.get_key_value(TRACE_HEADER_ATTRIBUTE).map(|(name, text)| {
        (name.clone(), MessageAttribute { data_type: "String".into(), value: text.clone().into() })
    });

    json_object([
        ("MD5OfMessageBody", hex::encode(Md5::digest(&content.body)).into()),
        ("MD5OfMessageAttributes", attributes_md5(&content.attributes).into()),
        ("MD5OfMessageSystemAttributes", attributes_md5(&trace_header.into_iter().collect()).into()),
    ])
}

/// Hashes the name, type and value of each attribute with their lengths. A byte before the value distinguishes text
/// from binary data.
fn attributes_md5(attributes: &BTreeMap<String, MessageAttribute>) -> Option<String> {
    let hash_with_length =
        |md5: Md5, bytes: &[u8]| md5.chain_update((bytes.len() as u32).to_be_bytes()).chain_update(bytes);
    let md5 = attributes.iter().fold(Md5::new(), |md5, (name, attribute)| {
        let md5 = hash_with_length(hash_with_length(md5, name.as_bytes()), attribute.data_type.as_bytes());
        hash_with_length(md5.chain_update([1 + u8::from(attribute.is_binary())]), &attribute.value)
    });
    (!attributes.is_empty()).then(|| hex::encode(md5.finalize()))
}
