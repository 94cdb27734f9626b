//! Converts a stored queue message into the content that its consumer receives.

use super::{
    access::{self, MessagingService},
    content::{MessageAttribute, MessageContent},
};
use crate::{NodeContext, OpError, encryption::UnwrappedAccountKey, notifications::event_json};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::{
    date::xml_date,
    queue::{Message, MessageBody},
};
use serde_json::Value;

/// The name of a published message's subject in [`MessageContent::system_attributes`].
pub const SUBJECT_ATTRIBUTE: &str = "Subject";

/// Decrypts the message, or formats it if it is a bucket event. A message from a topic is wrapped in the JSON envelope
/// of SNS, unless the subscription uses raw delivery.
///
/// # Errors
/// Fails with [`OpError::Internal`] if the message is damaged.
pub fn decrypt_and_format_message(
    node: &NodeContext,
    account_key: &UnwrappedAccountKey,
    message: &Message,
) -> Result<MessageContent, OpError> {
    let (subject, content) = match &message.body {
        MessageBody::Encrypted(ciphertext) => MessageContent::decrypt(ciphertext, account_key)
            .map(|mut content| (content.system_attributes.remove(SUBJECT_ATTRIBUTE), content))?,
        MessageBody::Event(event) => {
            let body = event_json::to_json(event, account_key.account, &node.arn_region(account_key.account));
            (Some("Amazon S3 Notification".to_owned()), MessageContent { body, ..MessageContent::default() })
        }
    };

    let Some(topic_origin) = message.topic_origin.as_ref().filter(|topic_origin| !topic_origin.is_raw_delivery) else {
        return Ok(content);
    };
    let mut envelope = Value::from_iter([
        ("Type", "Notification".to_owned()),
        ("MessageId", topic_origin.sns_message_id.to_string()),
        ("TopicArn", access::arn(node, account_key.account, MessagingService::Sns, &topic_origin.topic)),
        ("Message", content.body),
        ("Timestamp", xml_date(message.sent_at)),
    ]);

    if let Some(subject) = subject {
        envelope[SUBJECT_ATTRIBUTE] = subject.into();
    }

    if !content.attributes.is_empty() {
        envelope["MessageAttributes"] =
            content.attributes.into_iter().map(|(name, value)| (name, attribute_to_json(value))).collect();
    }
    Ok(MessageContent {
        body: envelope.to_string(),
        system_attributes: content.system_attributes,
        ..MessageContent::default()
    })
}

fn attribute_to_json(attribute: MessageAttribute) -> Value {
    let bytes = &attribute.value;
    let text = if attribute.is_binary() { STANDARD.encode(bytes) } else { String::from_utf8_lossy(bytes).into_owned() };
    Value::from_iter([("Type", attribute.data_type), ("Value", text)])
}
