//! Deserializes the JSON of a policy document.
//!
//! Unknown and repeated fields are rejected, because ignoring one could drop a denial.

use serde::{
    Deserialize, Deserializer,
    de::{Error, MapAccess, SeqAccess, Visitor},
};
use std::{fmt, marker::PhantomData};

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Document {
    pub version: Option<String>,
    #[serde(rename = "Id")]
    pub _id: Option<String>,
    pub statement: OneOrMany<Statement>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, rename_all = "PascalCase")]
pub struct Statement {
    pub sid: Option<String>,
    pub effect: String,
    pub principal: Option<Principals>,
    pub not_principal: Option<Principals>,
    pub action: Option<StringList>,
    pub not_action: Option<StringList>,
    pub resource: Option<StringList>,
    pub not_resource: Option<StringList>,
    pub condition: Option<UniqueFields<UniqueFields<StringList>>>,
}

/// A value, or a list of them.
#[derive(Debug)]
pub struct OneOrMany<T>(pub Vec<T>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for OneOrMany<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct UniqueFieldsVisitor<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for UniqueFieldsVisitor<T> {
            type Value = OneOrMany<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a statement or a list of statements")
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
                let item = T::deserialize(serde::de::value::MapAccessDeserializer::new(map))?;
                Ok(OneOrMany(vec![item]))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Self::Value, A::Error> {
                let mut items = Vec::new();
                while let Some(item) = list.next_element()? {
                    items.push(item);
                }
                Ok(OneOrMany(items))
            }
        }

        deserializer.deserialize_any(UniqueFieldsVisitor(PhantomData))
    }
}

/// A string or a list of strings. Numbers and booleans, which occur in conditions, are converted to strings.
#[derive(Debug, Default)]
pub struct StringList(pub Vec<String>);

impl<'de> Deserialize<'de> for StringList {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct UniqueFieldsVisitor;

        impl<'de> Visitor<'de> for UniqueFieldsVisitor {
            type Value = StringList;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("a string or a list of strings")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<StringList, E> {
                Ok(StringList(vec![text.to_owned()]))
            }

            fn visit_bool<E: Error>(self, value: bool) -> Result<StringList, E> {
                Ok(StringList(vec![value.to_string()]))
            }

            fn visit_i64<E: Error>(self, value: i64) -> Result<StringList, E> {
                Ok(StringList(vec![value.to_string()]))
            }

            fn visit_u64<E: Error>(self, value: u64) -> Result<StringList, E> {
                Ok(StringList(vec![value.to_string()]))
            }

            fn visit_f64<E: Error>(self, value: f64) -> Result<StringList, E> {
                Ok(StringList(vec![value.to_string()]))
            }

            fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<StringList, A::Error> {
                let mut strings = Vec::new();
                while let Some(StringList(nested)) = list.next_element()? {
                    strings.extend(nested);
                }
                Ok(StringList(strings))
            }
        }

        deserializer.deserialize_any(UniqueFieldsVisitor)
    }
}

/// `"*"`, or principals by kind.
#[derive(Debug)]
pub enum Principals {
    Everyone,
    ByKind(UniqueFields<StringList>),
}

impl<'de> Deserialize<'de> for Principals {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct UniqueFieldsVisitor;

        impl<'de> Visitor<'de> for UniqueFieldsVisitor {
            type Value = Principals;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("\"*\" or {\"AWS\": …}")
            }

            fn visit_str<E: Error>(self, text: &str) -> Result<Principals, E> {
                if text == "*" {
                    Ok(Principals::Everyone)
                } else {
                    Err(E::invalid_value(serde::de::Unexpected::Str(text), &self))
                }
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Principals, A::Error> {
                UniqueFields::from_map(map).map(Principals::ByKind)
            }
        }

        deserializer.deserialize_any(UniqueFieldsVisitor)
    }
}

/// The fields of a JSON object, in order. A repeated field is an error.
#[derive(Debug)]
pub struct UniqueFields<T>(pub Vec<(String, T)>);

impl<T> UniqueFields<T> {
    fn from_map<'de, A: MapAccess<'de>>(mut map: A) -> Result<Self, A::Error>
    where
        T: Deserialize<'de>,
    {
        let mut entries: Vec<(String, T)> = Vec::new();
        while let Some((name, value)) = map.next_entry::<String, T>()? {
            if entries.iter().any(|(existing, _)| existing.eq_ignore_ascii_case(&name)) {
                return Err(A::Error::custom(format!("{name} is specified twice")));
            }
            entries.push((name, value));
        }
        Ok(Self(entries))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for UniqueFields<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct UniqueFieldsVisitor<T>(PhantomData<T>);

        impl<'de, T: Deserialize<'de>> Visitor<'de> for UniqueFieldsVisitor<T> {
            type Value = UniqueFields<T>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Self::Value, A::Error> {
                UniqueFields::from_map(map)
            }
        }

        deserializer.deserialize_map(UniqueFieldsVisitor(PhantomData))
    }
}
