//! The parameters of an SQS or SNS request, as a tree that is the same for form encoding and for JSON.
//!
//! A form describes the tree with dotted names, such as `Tags.member.1.Key`. An action removes each parameter that it
//! reads, and [`Parameters::reject_unused`] rejects the rest, so that none is ignored. Errors use the SQS error names
//! and never quote a value.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_limits::{
    queues::BATCH_MESSAGES_MAX,
    sqs::{NAME_BYTES_MAX, PARAMETER_DEPTH_MAX, PARAMETERS_MAX},
};
use bulkhead_cell_ops::{
    OpError,
    queues::{
        content::MessageAttribute,
        message_validation::{invalid_parameter, is_valid_queue_name_or_entry_id},
    },
};
use bulkhead_s3::query;
use http::Uri;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use std::{collections::BTreeMap, ops::RangeInclusive};

/// A node of the parameter tree: the whole request, or a value nested in it. Methods take a name or a dotted path, such
/// as `Tags.member`.
#[derive(Default)]
pub struct Parameters {
    text: Option<String>,
    /// The child nodes. The members of a list have their positions as names.
    fields: Vec<(String, Parameters)>,
    is_json: bool,
}

impl Parameters {
    /// Parses the parameters in the URL and in the body. Skips `Version` and the `X-Amz-` parameters of a presigned
    /// URL.
    pub fn from_form(uri: &Uri, body: &[u8]) -> Result<Self, OpError> {
        let malformed =
            |reason: &str| messaging_error("MalformedQueryString", format!("The request cannot be parsed: {reason}."));
        let url_query = uri.query().unwrap_or_default();
        if !query::is_utf8(url_query, body) {
            return Err(malformed("a parameter is not UTF-8"));
        }

        let mut root = Self::default();
        for (count, (name, value)) in query::parameters(url_query, body).enumerate() {
            if count >= PARAMETERS_MAX || name.split('.').count() > PARAMETER_DEPTH_MAX {
                return Err(malformed("it has too many parameters, or they are nested too deeply"));
            }

            let is_skipped =
                name == "Version" || name.get(..6).is_some_and(|start| start.eq_ignore_ascii_case("X-Amz-"));
            if !is_skipped
                && name.split('.').fold(&mut root, Self::field_or_insert).text.replace(value.into_owned()).is_some()
            {
                return Err(malformed(&format!("the parameter {name} is repeated")));
            }
        }

        Ok(root)
    }

    pub fn from_json(body: &[u8]) -> Result<Self, OpError> {
        let mut json = serde_json::Deserializer::from_slice(if body.is_empty() { b"{}" } else { body });
        let mut remaining_values = PARAMETERS_MAX;
        let reason = match JsonTreeBuilder(&mut remaining_values)
            .deserialize(&mut json)
            .and_then(|root| json.end().map(|()| root))
        {
            Ok(root) if body.trim_ascii_start().first().is_none_or(|first| *first == b'{') => return Ok(root),
            Ok(_) => "expected an object".to_owned(),
            Err(reason) => reason.to_string(),
        };

        Err(messaging_error("SerializationException", format!("The request is not valid JSON: {reason}.")))
    }

    /// Returns `json_name` or `form_name`, depending on the request's encoding. Some SQS lists and maps have different
    /// names in the two encodings.
    pub fn name_for_encoding(&self, json_name: &'static str, form_name: &'static str) -> &'static str {
        if self.is_json { json_name } else { form_name }
    }

    /// Returns a string parameter without removing it.
    pub fn peek(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(field_name, _)| field_name == name)?.1.text.as_deref()
    }

    /// Removes and returns a string parameter. An empty string counts as absent.
    pub fn take_string(&mut self, name: &str) -> Result<Option<String>, OpError> {
        Ok(Some(self.take_node(name).into_text(name)?).filter(|text| !text.is_empty()))
    }

    pub fn take_required(&mut self, name: &str) -> Result<String, OpError> {
        self.take_string(name)?.ok_or_else(|| missing_parameter(name))
    }

    pub fn take_number(&mut self, name: &str, allowed: RangeInclusive<u32>) -> Result<Option<u32>, OpError> {
        let invalid_error = || {
            invalid_parameter(format!(
                "The parameter {name} must be an integer from {} to {}.",
                allowed.start(),
                allowed.end()
            ))
        };

        self.take_string(name)?
            .map(|text| text.parse().ok().filter(|number| allowed.contains(number)).ok_or_else(invalid_error))
            .transpose()
    }

    /// Removes and returns a list of strings, as in `TagKeys.member.1`.
    pub fn take_list(&mut self, name: &str) -> Result<Vec<String>, OpError> {
        self.take_members(name).into_iter().map(|member| member.into_text(name)).collect()
    }

    /// Removes and returns a map of strings, sorted by key. `entry_field_names` are the names of an entry's key and
    /// value in form encoding, as in `Attributes.entry.1.key`.
    pub fn take_map(&mut self, name: &str, entry_field_names: [&str; 2]) -> Result<Tags, OpError> {
        self.take_entries(name, entry_field_names)?
            .into_iter()
            .map(|(key, value)| Ok((key, value.into_text(name)?)))
            .collect()
    }

    /// Removes and returns the attributes of a message, as in `MessageAttributes.entry.1.Value.DataType`. The caller
    /// must validate them.
    pub fn take_message_attributes(&mut self, name: &str) -> Result<BTreeMap<String, MessageAttribute>, OpError> {
        let parse_attribute = |(name, mut fields): (String, Self)| {
            let invalid_error = |reason| invalid_parameter(format!("The message attribute {name} {reason}."));
            let attribute = MessageAttribute {
                data_type: fields.take_string("DataType")?.unwrap_or_default(),
                value: Default::default(),
            };
            let value =
                match (attribute.is_binary(), fields.take_string("StringValue")?, fields.take_string("BinaryValue")?) {
                    (false, text, None) => text.unwrap_or_default().into_bytes(),
                    (true, None, text) => {
                        STANDARD.decode(text.unwrap_or_default()).map_err(|_| invalid_error("is not valid Base64"))?
                    }
                    _ => {
                        return Err(invalid_error(
                            "must have a BinaryValue if its type is Binary, and otherwise a StringValue",
                        ));
                    }
                };

            fields.reject_unused()?;
            Ok((name, MessageAttribute { value: value.into(), ..attribute }))
        };

        self.take_entries(name, ["Name", "Value"])?.into_iter().map(parse_attribute).collect()
    }

    /// Removes and returns the entries of a batch with their ids. The caller must call `reject_unused` on each entry.
    /// The error names for an invalid batch are the same in SQS and SNS.
    pub fn take_batch(&mut self, name: &str) -> Result<Vec<(String, Self)>, OpError> {
        let members = self.take_members(name);
        let mut entries = Vec::<(String, Self)>::new();
        if !(1..=BATCH_MESSAGES_MAX).contains(&members.len()) {
            let code = if members.is_empty() { "EmptyBatchRequest" } else { "TooManyEntriesInBatchRequest" };
            return Err(messaging_error(
                code,
                format!("The batch has {} entries and must have 1 to {BATCH_MESSAGES_MAX}.", members.len()),
            ));
        }

        for mut member in members {
            let Some(id) = member.take_string("Id")?.filter(|id| is_valid_queue_name_or_entry_id(id)) else {
                let message = format!(
                    "The Id of a batch entry must be 1 to {NAME_BYTES_MAX} letters, digits, hyphens or underscores."
                );
                return Err(messaging_error("InvalidBatchEntryId", message));
            };

            if entries.iter().any(|(other, _)| *other == id) {
                return Err(messaging_error(
                    "BatchEntryIdsNotDistinct",
                    format!("Two entries of the batch have the Id {id}."),
                ));
            }

            entries.push((id, member));
        }

        Ok(entries)
    }

    /// Rejects any non-empty parameter that has not been read.
    pub fn reject_unused(&self) -> Result<(), OpError> {
        match self.fields.iter().find(|(_, value)| !value.is_empty()) {
            Some((name, _)) => {
                Err(invalid_parameter(format!("The parameter {name} is not supported by this action, or is repeated.")))
            }
            None => Ok(()),
        }
    }

    /// Removes and returns the members of a list, ordered by position. A value without a position is treated as a list
    /// of one member.
    fn take_members(&mut self, name: &str) -> Vec<Self> {
        let mut list = self.take_node(name);
        if list.text.as_ref().is_some_and(|text| !text.is_empty())
            || list.fields.iter().any(|(position, _)| position.parse::<u32>().is_err())
        {
            return vec![list];
        }
        list.fields.sort_by_key(|(position, _)| position.parse::<u32>().ok());
        list.fields.into_iter().map(|(_, member)| member).collect()
    }

    fn take_entries(
        &mut self,
        name: &str,
        [key_field, value_field]: [&str; 2],
    ) -> Result<BTreeMap<String, Self>, OpError> {
        let invalid_error = || invalid_parameter(format!("The parameter {name} must be a map with distinct keys."));
        let entries: Vec<_> = if self.is_json {
            Some(self.take_node(name)).filter(|map| map.text.is_none()).ok_or_else(invalid_error)?.fields
        } else {
            let parse_entry = |mut member: Self| {
                let entry = (member.take_node(key_field).into_text(name)?, member.take_node(value_field));
                member.reject_unused().map(|()| entry)
            };
            self.take_members(name).into_iter().map(parse_entry).collect::<Result<_, _>>()?
        };

        let count = entries.len();
        Some(BTreeMap::from_iter(entries)).filter(|map| map.len() == count).ok_or_else(invalid_error)
    }

    fn take_node(&mut self, path: &str) -> Self {
        let field = path.split('.').try_fold(self, |node, name| {
            node.fields.iter_mut().find(|(field_name, _)| field_name == name).map(|(_, field)| field)
        });
        field.map(std::mem::take).unwrap_or_default()
    }

    /// Finds or adds a field.
    fn field_or_insert(&mut self, name: &str) -> &mut Self {
        let position = self.fields.iter().rposition(|(field_name, _)| field_name == name).unwrap_or(self.fields.len());
        if position == self.fields.len() {
            self.fields.push((name.to_owned(), Self::default()));
        }
        &mut self.fields[position].1
    }

    fn into_text(self, name: &str) -> Result<String, OpError> {
        if self.fields.is_empty() {
            Ok(self.text.unwrap_or_default())
        } else {
            Err(invalid_parameter(format!("The parameter {name} has the wrong type.")))
        }
    }

    fn is_empty(&self) -> bool {
        self.text.as_ref().is_none_or(String::is_empty) && self.fields.iter().all(|(_, field)| field.is_empty())
    }
}

pub fn missing_parameter(name: &str) -> OpError {
    messaging_error("MissingParameter", format!("The request must contain the parameter {name}."))
}

fn messaging_error(code: &'static str, message: String) -> OpError {
    OpError::Messaging { code, message }
}

/// Builds the parameter tree from JSON. The tuple field is the number of values that may still be parsed. Numbers and
/// booleans become strings, as in form encoding.
struct JsonTreeBuilder<'l>(&'l mut usize);

impl<'de> DeserializeSeed<'de> for JsonTreeBuilder<'_> {
    type Value = Parameters;

    fn deserialize<D: de::Deserializer<'de>>(self, json: D) -> Result<Parameters, D::Error> {
        *self.0 = self.0.checked_sub(1).ok_or_else(|| <D::Error as de::Error>::custom("too many values"))?;
        Ok(Parameters { is_json: true, ..json.deserialize_any(self)? })
    }
}

macro_rules! visit_as_text {
    ($($method:ident: $kind:ty),+) => {
        $(fn $method<E>(self, value: $kind) -> Result<Parameters, E> {
            Ok(Parameters { text: Some(value.to_string()), ..Parameters::default() })
        })+
    };
}

impl<'de> Visitor<'de> for JsonTreeBuilder<'_> {
    type Value = Parameters;

    visit_as_text!(visit_str: &str, visit_bool: bool, visit_u64: u64, visit_i64: i64, visit_f64: f64);

    fn expecting(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Parameters, E> {
        Ok(Parameters::default())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Parameters, A::Error> {
        let mut node = Parameters::default();
        while let Some(member) = list.next_element_seed(JsonTreeBuilder(self.0))? {
            node.fields.push((node.fields.len().to_string(), member));
        }
        Ok(node)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Parameters, A::Error> {
        let mut node = Parameters::default();
        while let Some(name) = map.next_key()? {
            node.fields.push((name, map.next_value_seed(JsonTreeBuilder(self.0))?));
        }
        Ok(node)
    }
}
