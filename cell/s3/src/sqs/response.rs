//! Writes results and errors in the protocol of the request.

use crate::{error::Error, head::Head, reply::Reply, xml::Xml};
use bulkhead_s3::{
    kms::REQUEST_ID_HEADER,
    messaging::{CONTENT_TYPE, QUERY_ERROR_HEADER, Service, json_action},
};
use http::{HeaderName, StatusCode, header};
use serde_json::{Map, Value};

/// Builds a JSON object, omitting null fields.
pub fn object<const N: usize>(fields: [(&str, Value); N]) -> Value {
    fields.into_iter().filter(|(_, value)| !value.is_null()).collect()
}

/// Builds a JSON map. An empty map becomes null, because some SDKs fail on an empty map.
pub fn map<K: Into<String>, V: Into<Value>>(entries: impl IntoIterator<Item = (K, V)>) -> Value {
    let map: Map<_, _> = entries.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
    if map.is_empty() { Value::Null } else { map.into() }
}

/// Builds the response to a successful action. `result` is null for an action that returns nothing.
pub fn success(action: &str, result: &Value, head: &Head, request_id: &str) -> Reply {
    if json_action(&head.headers).is_some() {
        return json_reply(result, request_id);
    }
    xml_reply(&format!("{action}Response"), request_id, |xml| {
        write_field(xml, action, &format!("{action}Result"), result);
        xml.group("ResponseMetadata", |xml| xml.text("RequestId", request_id));
    })
}

/// Formats an error in the protocol of the request.
pub fn error_reply(error: Error, head: &Head, request_id: &str) -> Reply {
    let (name, code) = error_names(&error);
    let status = match name {
        "OverLimit" | "InvalidClientTokenId" => StatusCode::FORBIDDEN,
        "ResourceNotFoundException" | "InvalidAddress" => StatusCode::NOT_FOUND,
        _ => error.code.status(),
    };

    let fault_type = if status.is_server_error() { "Receiver" } else { "Sender" };
    let mut reply = if json_action(&head.headers).is_some() {
        let document =
            object([("__type", format!("com.amazonaws.sqs#{name}").into()), ("message", error.message.into())]);
        json_reply(&document, request_id)
            .with_header(HeaderName::from_static(QUERY_ERROR_HEADER), format!("{code};{fault_type}"))
    } else {
        xml_reply("ErrorResponse", request_id, |xml| {
            xml.group("Error", |xml| {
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
    object([
        ("Code", error_names(error).1.into()),
        ("Message", Value::from(&*error.message)),
        ("SenderFault", error.code.status().is_client_error().into()),
    ])
}

/// The error's type in the JSON protocol, and its code in the query protocol.
fn error_names(error: &Error) -> (&'static str, String) {
    let name = error.name.unwrap_or_else(|| Service::Sqs.error_name(error.code.name()));
    let code = match name {
        "QueueDoesNotExist" => "AWS.SimpleQueueService.NonExistentQueue".into(),
        "QueueNameExists" => "QueueAlreadyExists".into(),
        "BatchEntryIdsNotDistinct"
        | "BatchRequestTooLong"
        | "EmptyBatchRequest"
        | "InvalidBatchEntryId"
        | "MessageNotInflight"
        | "TooManyEntriesInBatchRequest"
        | "UnsupportedOperation" => format!("AWS.SimpleQueueService.{name}"),
        _ => name.into(),
    };

    (name, code)
}

fn json_reply(value: &Value, request_id: &str) -> Reply {
    let text =
        if value.is_null() { "{}".into() } else { serde_json::to_string(value).expect("a JSON value can be written") };
    document_reply(text, CONTENT_TYPE, request_id)
}

fn xml_reply(root: &str, request_id: &str, fill: impl FnOnce(&mut Xml)) -> Reply {
    document_reply(Xml::in_namespace(root, Some(Service::Sqs.namespace()), fill), "text/xml", request_id)
}

fn document_reply(text: String, content_type: &'static str, request_id: &str) -> Reply {
    Reply::document(text)
        .with_header(header::CONTENT_TYPE, content_type)
        .with_header(HeaderName::from_static(REQUEST_ID_HEADER), request_id)
}

/// Converts a field to XML. Lists and maps are flattened: each member is an element of its own, with a name in the
/// singular.
fn write_field(xml: &mut Xml, action: &str, name: &str, value: &Value) {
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
                xml.group(singular, |xml| {
                    xml.text(if name == "Tags" { "Key" } else { "Name" }, key);
                    write_field(xml, action, "Value", value);
                });
            }
        }
        Value::Object(fields) => {
            xml.group(name, |xml| fields.iter().for_each(|(name, value)| write_field(xml, action, name, value)))
        }
    }
}
