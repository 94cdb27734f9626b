//! The parameters of a request to SQS or SNS, as a tree that is the same for a form and for JSON.
//!
//! A form describes the tree with dotted names, such as `Tags.member.1.Key`. An action removes each parameter that it reads, and
//! [`Parameters::finish`] refuses the rest, so that none is ignored. Errors have the names of SQS, and never quote a value.

use base64::{Engine as _, engine::general_purpose::STANDARD};
use bulkhead_cell_index::version::Tags;
use bulkhead_cell_limits::{
    queues::BATCH_MAX,
    sqs::{NAME_BYTES_MAX, PARAMETER_DEPTH_MAX, PARAMETERS_MAX},
};
use bulkhead_cell_ops::{
    OpError,
    queues::{
        attributes::{invalid, is_name},
        content::Attribute,
    },
};
use bulkhead_s3::query;
use http::Uri;
use serde::de::{self, DeserializeSeed, MapAccess, SeqAccess, Visitor};
use std::{collections::BTreeMap, ops::RangeInclusive};

/// A request, or a structure in it. Methods take a name or a dotted path, such as `Tags.member`.
#[derive(Default)]
pub struct Parameters {
    text: Option<String>,
    /// The members of a list are named by their positions.
    fields: Vec<(String, Parameters)>,
    is_json: bool,
}

impl Parameters {
    /// Parses the parameters in the URL and in the body. Omits `Version` and those of a presigned URL.
    pub fn from_form(uri: &Uri, body: &[u8]) -> Result<Self, OpError> {
        let malformed = |why: &str| error("MalformedQueryString", format!("The request cannot be parsed: {why}."));
        let in_url = uri.query().unwrap_or_default();
        if !query::is_utf8(in_url, body) {
            return Err(malformed("a parameter is not UTF-8"));
        }

        let mut root = Self::default();
        for (count, (name, value)) in query::parameters(in_url, body).enumerate() {
            if count >= PARAMETERS_MAX || name.split('.').count() > PARAMETER_DEPTH_MAX {
                return Err(malformed("it has too many parameters, or they are nested too deeply"));
            }
            let is_common =
                name == "Version" || name.get(..6).is_some_and(|start| start.eq_ignore_ascii_case("X-Amz-"));
            if !is_common && name.split('.').fold(&mut root, Self::field).text.replace(value.into_owned()).is_some() {
                return Err(malformed(&format!("the parameter {name} is repeated")));
            }
        }
        Ok(root)
    }

    pub fn from_json(body: &[u8]) -> Result<Self, OpError> {
        let mut json = serde_json::Deserializer::from_slice(if body.is_empty() { b"{}" } else { body });
        let mut left = PARAMETERS_MAX;
        let why = match Json(&mut left).deserialize(&mut json).and_then(|root| json.end().map(|()| root)) {
            Ok(root) if body.trim_ascii_start().first().is_none_or(|first| *first == b'{') => return Ok(root),
            Ok(_) => "expected an object".to_owned(),
            Err(why) => why.to_string(),
        };
        Err(error("SerializationException", format!("The request is not valid JSON: {why}.")))
    }

    /// Chooses the name of a list or map, which differs between the two protocols of SQS.
    pub fn name(&self, json: &'static str, form: &'static str) -> &'static str {
        if self.is_json { json } else { form }
    }

    /// Reads a text without removing it.
    pub fn peek(&self, name: &str) -> Option<&str> {
        self.fields.iter().find(|(found, _)| found == name)?.1.text.as_deref()
    }

    /// An empty text counts as absent.
    pub fn text(&mut self, name: &str) -> Result<Option<String>, OpError> {
        Ok(Some(self.take(name).into_text(name)?).filter(|text| !text.is_empty()))
    }

    pub fn need(&mut self, name: &str) -> Result<String, OpError> {
        self.text(name)?.ok_or_else(|| missing(name))
    }

    pub fn number(&mut self, name: &str, allowed: RangeInclusive<u32>) -> Result<Option<u32>, OpError> {
        let wrong = || {
            invalid(format!("The parameter {name} must be an integer from {} to {}.", allowed.start(), allowed.end()))
        };
        self.text(name)?
            .map(|text| text.parse().ok().filter(|number| allowed.contains(number)).ok_or_else(wrong))
            .transpose()
    }

    /// A list of texts, as in `TagKeys.member.1`.
    pub fn list(&mut self, name: &str) -> Result<Vec<String>, OpError> {
        self.members(name).into_iter().map(|member| member.into_text(name)).collect()
    }

    /// A map of texts in the order of its keys. `fields` names the key and the value in a form, as in `Attributes.entry.1.key`.
    pub fn map(&mut self, name: &str, fields: [&str; 2]) -> Result<Tags, OpError> {
        self.entries(name, fields)?.into_iter().map(|(key, value)| Ok((key, value.into_text(name)?))).collect()
    }

    /// The attributes of a message, as in `MessageAttributes.entry.1.Value.DataType`. They are not validated yet.
    pub fn message_attributes(&mut self, name: &str) -> Result<BTreeMap<String, Attribute>, OpError> {
        let read = |(name, mut fields): (String, Self)| {
            let wrong = |why| invalid(format!("The message attribute {name} {why}."));
            let empty =
                Attribute { data_type: fields.text("DataType")?.unwrap_or_default(), value: Default::default() };
            let value = match (empty.is_binary(), fields.text("StringValue")?, fields.text("BinaryValue")?) {
                (false, text, None) => text.unwrap_or_default().into_bytes(),
                (true, None, text) => {
                    STANDARD.decode(text.unwrap_or_default()).map_err(|_| wrong("is not valid Base64"))?
                }
                _ => return Err(wrong("must have a BinaryValue if its type is Binary, and otherwise a StringValue")),
            };
            fields.finish()?;
            Ok((name, Attribute { value: value.into(), ..empty }))
        };
        self.entries(name, ["Name", "Value"])?.into_iter().map(read).collect()
    }

    /// The entries of a batch with their ids. The caller finishes each entry. SQS and SNS have the same names for these errors.
    pub fn batch(&mut self, name: &str) -> Result<Vec<(String, Self)>, OpError> {
        let members = self.members(name);
        let mut entries = Vec::<(String, Self)>::new();
        if !(1..=BATCH_MAX).contains(&members.len()) {
            let code = if members.is_empty() { "EmptyBatchRequest" } else { "TooManyEntriesInBatchRequest" };
            return Err(error(
                code,
                format!("The batch has {} entries and must have 1 to {BATCH_MAX}.", members.len()),
            ));
        }
        for mut member in members {
            let Some(id) = member.text("Id")?.filter(|id| is_name(id)) else {
                let message = format!(
                    "The Id of a batch entry must be 1 to {NAME_BYTES_MAX} letters, digits, hyphens or underscores."
                );
                return Err(error("InvalidBatchEntryId", message));
            };
            if entries.iter().any(|(other, _)| *other == id) {
                return Err(error("BatchEntryIdsNotDistinct", format!("Two entries of the batch have the Id {id}.")));
            }
            entries.push((id, member));
        }
        Ok(entries)
    }

    /// Refuses the parameters that nobody has read, unless they are empty.
    pub fn finish(&self) -> Result<(), OpError> {
        match self.fields.iter().find(|(_, value)| !value.is_empty()) {
            Some((name, _)) => {
                Err(invalid(format!("The parameter {name} is not supported by this action, or is repeated.")))
            }
            None => Ok(()),
        }
    }

    /// The members of a list in the order of their positions. A single member needs no position.
    fn members(&mut self, name: &str) -> Vec<Self> {
        let mut list = self.take(name);
        if list.text.as_ref().is_some_and(|text| !text.is_empty())
            || list.fields.iter().any(|(at, _)| at.parse::<u32>().is_err())
        {
            return vec![list];
        }
        list.fields.sort_by_key(|(at, _)| at.parse::<u32>().ok());
        list.fields.into_iter().map(|(_, member)| member).collect()
    }

    fn entries(&mut self, name: &str, [key, value]: [&str; 2]) -> Result<BTreeMap<String, Self>, OpError> {
        let wrong = || invalid(format!("The parameter {name} must be a map with distinct keys."));
        let entries: Vec<_> = if self.is_json {
            Some(self.take(name)).filter(|map| map.text.is_none()).ok_or_else(wrong)?.fields
        } else {
            let read = |mut member: Self| {
                let entry = (member.take(key).into_text(name)?, member.take(value));
                member.finish().map(|()| entry)
            };
            self.members(name).into_iter().map(read).collect::<Result<_, _>>()?
        };
        let count = entries.len();
        Some(BTreeMap::from_iter(entries)).filter(|map| map.len() == count).ok_or_else(wrong)
    }

    fn take(&mut self, path: &str) -> Self {
        let found = path.split('.').try_fold(self, |node, name| {
            node.fields.iter_mut().find(|(found, _)| found == name).map(|(_, field)| field)
        });
        found.map(std::mem::take).unwrap_or_default()
    }

    /// Finds or adds a field.
    fn field(&mut self, name: &str) -> &mut Self {
        let at = self.fields.iter().rposition(|(found, _)| found == name).unwrap_or(self.fields.len());
        if at == self.fields.len() {
            self.fields.push((name.to_owned(), Self::default()));
        }
        &mut self.fields[at].1
    }

    fn into_text(self, name: &str) -> Result<String, OpError> {
        if self.fields.is_empty() {
            Ok(self.text.unwrap_or_default())
        } else {
            Err(invalid(format!("The parameter {name} has the wrong type.")))
        }
    }

    fn is_empty(&self) -> bool {
        self.text.as_ref().is_none_or(String::is_empty) && self.fields.iter().all(|(_, field)| field.is_empty())
    }
}

pub fn missing(name: &str) -> OpError {
    error("MissingParameter", format!("The request must contain the parameter {name}."))
}

fn error(code: &'static str, message: String) -> OpError {
    OpError::Messaging { code, message }
}

/// Builds the tree from at most so many JSON values. Numbers and booleans become text, as in a form.
struct Json<'l>(&'l mut usize);

impl<'de> DeserializeSeed<'de> for Json<'_> {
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

impl<'de> Visitor<'de> for Json<'_> {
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
        while let Some(member) = list.next_element_seed(Json(self.0))? {
            node.fields.push((node.fields.len().to_string(), member));
        }
        Ok(node)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<Parameters, A::Error> {
        let mut node = Parameters::default();
        while let Some(name) = map.next_key()? {
            node.fields.push((name, map.next_value_seed(Json(self.0))?));
        }
        Ok(node)
    }
}
