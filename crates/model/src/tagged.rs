//! The self-describing encoding (CBOR) of the records, commands, events and transfer calls that can gain fields.
//!
//! The log, the stores and the transfer protocol use postcard, which identifies a field by its position. [`Tagged`]
//! embeds a value there with the names of its fields and variants, so those names are part of the format.
//!
//! To add a field, give it `#[serde(default, skip_serializing_if = "…")]`, so that earlier values keep their bytes, and
//! set it only behind a [`Gate`](crate::upgrade_floor::Gate). Mark each type with `#[serde(deny_unknown_fields)]`, so
//! that a build never acts on a value that it understands only in part.

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error as _},
    ser::Error as _,
};

/// A value that is encoded as a byte string of CBOR.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Tagged<T>(pub T);

impl<T: Serialize> Serialize for Tagged<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        minicbor_serde::to_vec(&self.0).map_err(S::Error::custom)?.serialize(serializer)
    }
}

impl<'de, T: DeserializeOwned> Deserialize<'de> for Tagged<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let bytes = Vec::<u8>::deserialize(deserializer)?;
        let mut cbor = minicbor_serde::Deserializer::new(&bytes);
        let value = T::deserialize(&mut cbor).map_err(D::Error::custom)?;
        if cbor.decoder().position() < bytes.len() {
            return Err(D::Error::custom("unexpected bytes follow a tagged value"));
        }
        Ok(Self(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Earlier {
        days: u8,
    }

    #[derive(Debug, PartialEq, Serialize, Deserialize)]
    struct Later {
        #[serde(default, skip_serializing_if = "Option::is_none")]
        prefix: Option<String>,
        days: u8,
    }

    fn convert<T: DeserializeOwned>(value: impl Serialize) -> Option<T> {
        let encoded = serde_json::to_value(Tagged(value)).expect("plain data");
        serde_json::from_value(encoded).ok().map(|Tagged(value)| value)
    }

    #[test]
    fn type_gains_an_optional_field_and_unknown_fields_are_rejected() {
        assert_eq!(
            serde_json::to_string(&Tagged(Earlier { days: 7 })).expect("plain data"),
            "[161,100,100,97,121,115,7]"
        );
        assert_eq!(convert(Earlier { days: 7 }), Some(Later { prefix: None, days: 7 }));
        assert_eq!(convert(Later { prefix: None, days: 7 }), Some(Earlier { days: 7 }));
        assert_eq!(convert::<Earlier>(Later { prefix: Some("a".into()), days: 7 }), None);
    }
}
