//! The home of a bucket's plain settings: those that the state machine stores but never interprets. They share one row,
//! which moves, backups and rewinds treat as a whole, so a new one needs no row type, command or format.
//!
//! A setting that can grant access, send data or delete data needs its own [row type](crate::keys::row_types), because
//! restrictions do not apply here.

use crate::command::BucketChange;
use bulkhead_model::tagged::Tagged;
use bulkhead_raft_store::{
    StoreError,
    record::{FormatError, append_unversioned},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::collections::BTreeMap;

/// The value of a setting. It is stored as [`Tagged`]. The call that sets it must limit its size.
pub trait BucketOption: Serialize + DeserializeOwned {
    /// The name under which the value is stored. It must never change.
    const NAME: &'static str;

    /// Returns the change that stores the value. `None` removes it.
    fn change(value: Option<&Self>) -> BucketChange {
        let value = value.map(|value| append_unversioned(&Tagged(value), Vec::new()).into());
        BucketChange::SetOption(Tagged(SetOption { name: Self::NAME.to_owned(), value }))
    }
}

/// The encoded values of a bucket's options, by name. It can include options that only a later build knows.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct BucketOptions {
    pub values: BTreeMap<String, Bytes>,
}

impl BucketOptions {
    /// # Errors
    /// Fails if the stored value cannot be decoded.
    pub fn get<T: BucketOption>(&self) -> Result<Option<T>, StoreError> {
        let Some(bytes) = self.values.get(T::NAME) else { return Ok(None) };
        let Tagged(value) = postcard::from_bytes::<Tagged<T>>(bytes)
            .map_err(|error| FormatError::MalformedBody { type_name: T::NAME, error })?;
        Ok(Some(value))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SetOption {
    pub name: String,
    pub value: Option<Bytes>,
}
