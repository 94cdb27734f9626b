//! Validates a message that is published to a topic, and splits one that has a text for each protocol.

use super::{attributes::check_subject_or_display_name, invalid_parameter};
use crate::{
    OpError,
    queues::{
        content::{MessageContent, PROTOCOLS},
        message_validation::first_forbidden_character,
        render::SUBJECT_ATTRIBUTE,
    },
};
use serde::Deserialize;
use serde_json::Value;

/// The body of a message whose `MessageStructure` is `json`. As in SNS, other keys are ignored, and so is a protocol
/// whose value is not a string.
#[derive(Deserialize)]
struct ProtocolTexts {
    default: String,
    sqs: Option<Value>,
    https: Option<Value>,
    http: Option<Value>,
}

/// Builds a message for [`SnsOps::publish`](super::SnsOps::publish), which checks its size.
///
/// # Errors
/// Fails with [`OpError::Messaging`] if the message is not valid.
pub fn build_message(
    mut content: MessageContent,
    subject: Option<String>,
    structure: Option<&str>,
) -> Result<MessageContent, OpError> {
    content.validate(usize::MAX)?;
    if let Some(subject) = subject {
        check_subject_or_display_name(SUBJECT_ATTRIBUTE, &subject)?;
        content.system_attributes.insert(SUBJECT_ATTRIBUTE.to_owned(), subject);
    }

    match structure {
        // SNS documents only `json`, but Ansible sends `string` for a plain message.
        None | Some("string") => Ok(content),
        Some("json") => split_by_protocol(content),
        Some(_) => Err(invalid_parameter("MessageStructure must be json, or be omitted.")),
    }
}

fn split_by_protocol(mut content: MessageContent) -> Result<MessageContent, OpError> {
    // The parser's error is not shown, because it can quote the message.
    let texts = serde_json::from_str(&content.body).ok().filter(|_| content.body.trim_start().starts_with('{'));
    let ProtocolTexts { default, sqs, https, http } = texts.ok_or_else(|| {
        invalid_parameter(
            "With MessageStructure, the message must be a JSON object that has a string named default and no \
             duplicate keys.",
        )
    })?;

    content.body = default;
    for (protocol, value) in PROTOCOLS.into_iter().zip([sqs, https, http]) {
        if let Some(Value::String(text)) = value {
            content.system_attributes.insert(protocol.to_owned(), text);
        }
    }

    if content.protocol_texts().chain([&content.body]).any(|text| text.is_empty()) {
        return Err(invalid_parameter("With MessageStructure, the text for a protocol must not be empty."));
    }
    if let Some(code_point) =
        content.protocol_texts().chain([&content.body]).find_map(|text| first_forbidden_character(text))
    {
        return Err(invalid_parameter(format!("The message contains the forbidden character U+{code_point:04X}.")));
    }

    Ok(content)
}
