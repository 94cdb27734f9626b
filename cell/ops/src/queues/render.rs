//! Converts a stored queue message into the content that its consumer receives.

use super::{
    access::{self, Service},
    content::{Attribute, Content},
};
use crate::{NodeContext, OpError, encryption::UnwrappedKey, notifications::record};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::{
    date::document_date,
    queue::{Body, Message},
};
use serde_json::Value;

/// The name of a published message's subject in [`Content::system`].
pub const SUBJECT: &str = "Subject";

/// Decrypts the message, or formats it if it is a bucket event. A message from a topic is wrapped in the JSON envelope
/// of SNS, unless the subscription uses raw delivery.
///
/// # Errors
/// Fails with [`OpError::Internal`] if the message is damaged.
pub fn content(cell: &NodeContext, key: &UnwrappedKey, message: &Message) -> Result<Content, OpError> {
    let (subject, content) = match &message.body {
        Body::Sealed(sealed) => {
            Content::open(sealed, key).map(|mut content| (content.system.remove(SUBJECT), content))?
        }
        Body::Event(event) => {
            let body = record::to_json(event, key.account, &cell.key_region(key.account));
            (Some("Amazon S3 Notification".to_owned()), Content { body, ..Content::default() })
        }
    };

    let Some(topic_origin) = message.topic_origin.as_ref().filter(|topic_origin| !topic_origin.is_raw) else {
        return Ok(content);
    };
    let mut envelope = Value::from_iter([
        ("Type", "Notification".to_owned()),
        ("MessageId", topic_origin.id.to_string()),
        ("TopicArn", access::arn(cell, key.account, Service::Sns, &topic_origin.topic)),
        ("Message", content.body),
        ("Timestamp", document_date(message.sent)),
    ]);

    if let Some(subject) = subject {
        envelope[SUBJECT] = subject.into();
    }

    if !content.attributes.is_empty() {
        envelope["MessageAttributes"] =
            content.attributes.into_iter().map(|(name, value)| (name, attribute_to_json(value))).collect();
    }
    Ok(Content { body: envelope.to_string(), system: content.system, ..Content::default() })
}

fn attribute_to_json(attribute: Attribute) -> Value {
    let bytes = &attribute.value;
    let text = if attribute.is_binary() { STANDARD.encode(bytes) } else { String::from_utf8_lossy(bytes).into_owned() };
    Value::from_iter([("Type", attribute.data_type), ("Value", text)])
}
