//! Writes SQS results and errors in the protocol that the request used: JSON, or the query protocol, whose responses
//! are XML.

use crate::{error::Error, head::RequestHead, reply::Reply, xml::XmlWriter};
use bulkhead_s3::{
    kms::REQUEST_ID_HEADER,
    messaging::{CONTENT_TYPE, MessagingService, QUERY_ERROR_HEADER, json_action},
};
use http::{HeaderName, StatusCode, header};
use serde_json::{Map, Value};

/// Builds a JSON object, omitting null fields.
pub fn json_object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    fields.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

/// Builds a JSON map. An empty map becomes null, because some SDKs fail on an empty map.
pub fn json_map<K: Into<String>, V: Into<Value>>(entries: impl IntoIterator<Item = (K, V)>) -> Value {
    let map: Map<_, _> = entries.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
    if map.is_empty() { Value::Null } else { map.into() }
}

/// Builds the response to a successful action. `result` is null for an action that returns nothing.
pub fn success_reply(action: &str, result: &Value, head: &RequestHead, request_id: &str) -> Reply {
    if json_action(&head.headers).is_some() {
        return json_reply(result, request_id);
    }
    xml_reply(&format!("{action}Response"), request_id, |xml| {
        write_field(xml, action, &format!("{action}Result"), result);
        xml.parent_element("ResponseMetadata", |xml| xml.text("RequestId", request_id));
    })
}

/// Formats an error in the protocol of the request.
pub fn error_reply(error: Error, head: &RequestHead, request_id: &str) -> Reply {
    let (json_error_type, code) = error_type_and_code(&error);
    let status = match json_error_type {
        "OverLimit" | "InvalidClientTokenId" => StatusCode::FORBIDDEN,
        "ResourceNotFoundException" => StatusCode::NOT_FOUND,
        _ => error.code.status(),
    };

    let fault_type = if status.is_server_error() { "Receiver" } else { "Sender" };
    let mut reply = if json_action(&head.headers).is_some() {
        let document = json_object([
            ("__type", format!("com.amazonaws.sqs#{json_error_type}").into()),
            ("message", error.message.into()),
        ]);
        json_reply(&document, request_id)
            .with_header(HeaderName::from_static(QUERY_ERROR_HEADER), format!("{code};{fault_type}"))
    } else {
        xml_reply("ErrorResponse", request_id, |xml| {
            xml.parent_element("Error", |xml| {
                xml.text("Type", fault_type);
                xml.text("Code", &code);
                xml.sanitized_text("Message", &error.message);
            });
            xml.text("RequestId", request_id);
        })
    };

    reply.headers.extend(error.headers);
    Reply { status, ..reply }
}

/// The error of one entry in a batch.
pub fn failed_entry(error: &Error) -> Value {
    json_object([
        ("Code", error_type_and_code(error).1.into()),
        ("Message", Value::from(&*error.message)),
        ("SenderFault", error.code.status().is_client_error().into()),
    ])
}

/// The error's type in the JSON protocol, and its code in the query protocol.
fn error_type_and_code(error: &Error) -> (&'static str, String) {
    let json_error_type =
        error.messaging_error_name.unwrap_or_else(|| MessagingService::Sqs.error_name(error.code.name()));
    let code = match json_error_type {
        "QueueDoesNotExist" => "AWS.SimpleQueueService.NonExistentQueue".into(),
        "QueueNameExists" => "QueueAlreadyExists".into(),
        "BatchEntryIdsNotDistinct"
        | "BatchRequestTooLong"
        | "EmptyBatchRequest"
        | "InvalidBatchEntryId"
        | "MessageNotInflight"
        | "TooManyEntriesInBatchRequest"
        | "UnsupportedOperation" => format!("AWS.SimpleQueueService.{json_error_type}"),
        _ => json_error_type.into(),
    };

    (json_error_type, code)
}

fn json_reply(value: &Value, request_id: &str) -> Reply {
    let text =
        if value.is_null() { "{}".into() } else { serde_json::to_string(value).expect("a JSON value can be written") };
    document_reply(text, CONTENT_TYPE, request_id)
}

fn xml_reply(root: &str, request_id: &str, write_content: impl FnOnce(&mut XmlWriter)) -> Reply {
    document_reply(
        XmlWriter::document_in_namespace(root, Some(MessagingService::Sqs.xml_namespace()), write_content),
        "text/xml",
        request_id,
    )
}

fn document_reply(text: String, content_type: &'static str, request_id: &str) -> Reply {
    Reply::xml(text)
        .with_header(header::CONTENT_TYPE, content_type)
        .with_header(HeaderName::from_static(REQUEST_ID_HEADER), request_id)
}

/// Converts a field to XML. Lists and maps are flattened: each member becomes a separate element, whose name is the
/// singular of the field's name.
fn write_field(xml: &mut XmlWriter, action: &str, name: &str, value: &Value) {
    let singular = name.strip_suffix('s').unwrap_or(name);
    match value {
        Value::Null => {}
        Value::Bool(_) | Value::Number(_) => xml.value(name, value),
        Value::String(text) => xml.sanitized_text(name, text),
        Value::Array(members) => {
            let element = match name {
                "Successful" | "Results" => &format!("{action}ResultEntry"),
                "Failed" => "BatchResultErrorEntry",
                "queueUrls" => "QueueUrl",
                _ => singular,
            };
            members.iter().for_each(|member| write_field(xml, action, element, member));
        }
        Value::Object(entries) if matches!(name, "Attributes" | "MessageAttributes" | "Tags") => {
            for (key, value) in entries {
                xml.parent_element(singular, |xml| {
                    xml.text(if name == "Tags" { "Key" } else { "Name" }, key);
                    write_field(xml, action, "Value", value);
                });
            }
        }
        Value::Object(fields) => xml
            .parent_element(name, |xml| fields.iter().for_each(|(name, value)| write_field(xml, action, name, value))),
    }
}
