//! Validates the body and the attributes of a message. Errors use the SQS error codes, and never quote a body or a
//! value.

use super::content::{GROUP_ID_ATTRIBUTE, MessageAttribute, MessageContent, PROTOCOLS};
use crate::OpError;
use bulkhead_cell_limits::{
    queues::GROUP_ID_BYTES_MAX,
    sqs::{ATTRIBUTE_NAME_BYTES_MAX, MESSAGE_ATTRIBUTES_MAX, NAME_BYTES_MAX, NUMBER_DIGITS_MAX},
};

impl MessageContent {
    /// The bytes that count towards the size limit: all texts, and the name, type and value of each attribute.
    pub fn size(&self) -> usize {
        let attribute_size = |(name, attribute): (&String, &MessageAttribute)| {
            name.len() + attribute.data_type.len() + attribute.value.len()
        };
        let text_bytes = self.body.len() + self.protocol_texts().map(String::len).sum::<usize>();
        text_bytes + self.attributes.iter().map(attribute_size).sum::<usize>()
    }

    /// The texts that replace the body for some of the [`PROTOCOLS`].
    pub fn protocol_texts(&self) -> impl Iterator<Item = &String> {
        PROTOCOLS.into_iter().filter_map(|protocol| self.system_attributes.get(protocol))
    }

    /// # Errors
    /// Fails with `MissingParameter` for an empty body, `InvalidMessageContents` for a forbidden character in the body,
    /// and `InvalidParameterValue` for any other problem.
    pub fn validate(&self, bytes_max: usize) -> Result<(), OpError> {
        let size = self.size();
        let attribute_count = self.attributes.len();
        if self.body.is_empty() {
            return Err(OpError::Messaging {
                code: "MissingParameter",
                message: "The message body must not be empty.".into(),
            });
        }

        if size > bytes_max {
            return Err(invalid_parameter(format!(
                "The message has {size} bytes, including its attributes. The limit is {bytes_max} bytes."
            )));
        }

        if let Some(code_point) = first_forbidden_character(&self.body) {
            let message = format!(
                "The message body contains the forbidden character U+{code_point:04X}. Encode binary data, for example \
                 in Base64."
            );
            return Err(OpError::Messaging { code: "InvalidMessageContents", message });
        }

        if let Some(group) = self.system_attributes.get(GROUP_ID_ATTRIBUTE)
            && (group.len() > GROUP_ID_BYTES_MAX || !group.bytes().all(|byte| byte.is_ascii_graphic()))
        {
            return Err(invalid_parameter(format!(
                "{GROUP_ID_ATTRIBUTE} must be up to {GROUP_ID_BYTES_MAX} ASCII letters, digits and punctuation marks."
            )));
        }

        if attribute_count > MESSAGE_ATTRIBUTES_MAX {
            return Err(invalid_parameter(format!(
                "The message has {attribute_count} attributes. The limit is {MESSAGE_ATTRIBUTES_MAX}."
            )));
        }

        self.attributes.iter().try_for_each(|(name, attribute)| check_name(name).and_then(|()| attribute.check(name)))
    }
}

impl MessageAttribute {
    pub fn is_binary(&self) -> bool {
        self.base_type() == "Binary"
    }

    fn base_type(&self) -> &str {
        self.data_type.split_once('.').map_or(&self.data_type, |(base, _)| base)
    }

    /// # Errors
    /// Fails with `InvalidParameterValue` if the type is unknown or the value does not match it.
    pub fn check(&self, name: &str) -> Result<(), OpError> {
        let data_type = &self.data_type;
        let is_valid_type = data_type.len() <= ATTRIBUTE_NAME_BYTES_MAX
            && !data_type.ends_with('.')
            && first_forbidden_character(data_type).is_none();
        let text = || std::str::from_utf8(&self.value);

        let problem = match self.base_type() {
            "String" | "Number" | "Binary" if self.value.is_empty() => "has no value of its type",
            "String" if !text().is_ok_and(|text| first_forbidden_character(text).is_none()) => {
                "contains a forbidden character. Use the type Binary"
            }
            "Number" if !text().is_ok_and(is_number) => "is not a number of at most 38 digits between 1e-128 and 1e126",
            "String" | "Number" | "Binary" if is_valid_type => return Ok(()),
            _ => "has an invalid DataType. Use String, Number or Binary, optionally followed by a period and a label",
        };

        Err(invalid_parameter(format!("The message attribute {name} {problem}.")))
    }
}

fn check_name(name: &str) -> Result<(), OpError> {
    let is_reserved = name.split_once('.').is_some_and(|(first_segment, _)| {
        ["aws", "amazon"].iter().any(|reserved_prefix| first_segment.eq_ignore_ascii_case(reserved_prefix))
    });
    if name.len() <= ATTRIBUTE_NAME_BYTES_MAX && !is_reserved && name.split('.').all(is_name_segment) {
        return Ok(());
    }

    Err(invalid_parameter(format!(
        "The message attribute name {name:?} is invalid. Use up to {ATTRIBUTE_NAME_BYTES_MAX} letters, digits, hyphens \
         and underscores, with single periods between them. The prefixes AWS. and Amazon. are reserved."
    )))
}

fn is_number(text: &str) -> bool {
    let digits = text.split(['e', 'E']).next().unwrap_or_default().trim_matches(['+', '-', '0', '.']);
    digits.bytes().filter(u8::is_ascii_digit).count() <= NUMBER_DIGITS_MAX
        && text.parse::<f64>().is_ok_and(|number| digits.is_empty() || (1e-128..=1e126).contains(&number.abs()))
}

fn is_name_segment(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_'))
}

/// Whether the text is valid as the name of a queue, or as the id of an entry in a batch.
pub fn is_valid_queue_name_or_entry_id(text: &str) -> bool {
    text.len() <= NAME_BYTES_MAX && is_name_segment(text)
}

/// Returns the code point of the first character that XML does not allow. Such characters are rejected because the XML
/// responses of the AWS query protocol could not contain them.
pub fn first_forbidden_character(text: &str) -> Option<u32> {
    text.chars().find(|c| !matches!(c, '\t' | '\n' | '\r' | ' '..='\u{fffd}' | '\u{10000}'..)).map(u32::from)
}

/// Builds an `InvalidParameterValue` error.
pub fn invalid_parameter(message: impl Into<String>) -> OpError {
    OpError::Messaging { code: "InvalidParameterValue", message: message.into() }
}
