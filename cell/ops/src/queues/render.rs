//! Converts a stored queue message into the content that its consumer receives.

use super::{
    access::{self, MessagingService},
    content::{MessageAttribute, MessageContent},
};
use crate::{NodeContext, OpError, encryption::UnwrappedAccountKey, notifications::event_json};
use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::{
    date::xml_date_with_millis,
    queue::{Message, MessageBody},
};
use serde_json::Value;

/// The name of a published message's subject in [`MessageContent::system_attributes`].
pub const SUBJECT_ATTRIBUTE: &str = "Subject";
/// The system attribute that identifies the sender: a principal's `aws:userid`, or the name of a service.
pub const SENDER_ATTRIBUTE: &str = "SenderId";

/// Decrypts the message, or formats it if it is a bucket event. A message from a topic is wrapped in the JSON envelope
/// of SNS, unless the subscription uses raw delivery. `protocol` is the consumer's, and selects the text of a message
/// that has one for each protocol. A webhook's dead letter keeps the webhook's text instead. `base_url` is the scheme
/// and host of the envelope's `UnsubscribeURL`.
///
/// # Errors
/// Fails with [`OpError::Internal`] if the message is damaged.
pub fn decrypt_and_format_message(
    node: &NodeContext,
    account_key: &UnwrappedAccountKey,
    message: &Message,
    protocol: &str,
    base_url: &str,
) -> Result<MessageContent, OpError> {
    let (subject, mut content) = match &message.body {
        MessageBody::Encrypted(ciphertext) => MessageContent::decrypt(ciphertext, account_key)
            .map(|mut content| (content.system_attributes.remove(SUBJECT_ATTRIBUTE), content))?,
        MessageBody::Event(event) => {
            let body = event_json::to_json(event, account_key.account, &node.arn_region(account_key.account));
            (Some("Amazon S3 Notification".to_owned()), MessageContent { body, ..MessageContent::default() })
        }
    };

    let subscription_id = message.topic_origin.as_ref().map(|topic_origin| topic_origin.subscription_id.to_string());
    let webhook_protocol = subscription_id.and_then(|id| content.system_attributes.remove(&id));
    if let Some(text) = content.system_attributes.remove(webhook_protocol.as_deref().unwrap_or(protocol)) {
        content.body = text;
    }

    let service = if message.topic_origin.is_some() { "sns.amazonaws.com" } else { event_json::S3_SERVICE_PRINCIPAL };
    content.system_attributes.entry(SENDER_ATTRIBUTE.to_owned()).or_insert_with(|| service.to_owned());

    let Some(topic_origin) = message.topic_origin.as_ref().filter(|topic_origin| !topic_origin.is_raw_delivery) else {
        return Ok(content);
    };

    let topic_arn = access::arn(node, account_key.account, MessagingService::Sns, &topic_origin.topic);
    let subscription_id = topic_origin.subscription_id;
    let mut envelope = Value::from_iter([
        ("Type", "Notification".to_owned()),
        ("MessageId", topic_origin.sns_message_id.to_string()),
        ("TopicArn", topic_arn.clone()),
        ("Message", content.body),
        ("Timestamp", xml_date_with_millis(message.sent_at)),
        ("UnsubscribeURL", format!("{base_url}/?Action=Unsubscribe&SubscriptionArn={topic_arn}:{subscription_id}")),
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
