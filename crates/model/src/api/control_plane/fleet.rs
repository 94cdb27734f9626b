//! Usage figures, quotas and reservations.

use crate::text;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A limited resource of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Dimension {
    Accounts,
    Bytes,
    Objects,
    /// Requests per second.
    Requests,
}

impl Dimension {
    /// All of them.
    pub const ALL: [Self; 4] = [Self::Accounts, Self::Bytes, Self::Objects, Self::Requests];

    pub fn name(self) -> &'static str {
        match self {
            Self::Accounts => "accounts",
            Self::Bytes => "bytes",
            Self::Objects => "objects",
            Self::Requests => "requests",
        }
    }
}

impl fmt::Display for Dimension {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// A number for each dimension: declared, used or reserved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Figures {
    pub accounts: u64,
    /// Bytes of object data, before replication.
    pub bytes: u64,
    pub objects: u64,
    /// Requests per second; 0 as a capacity means that none is declared.
    pub requests: u64,
}

impl Figures {
    pub fn get(&self, dimension: Dimension) -> u64 {
        match dimension {
            Dimension::Accounts => self.accounts,
            Dimension::Bytes => self.bytes,
            Dimension::Objects => self.objects,
            Dimension::Requests => self.requests,
        }
    }

    /// Combines each number with its counterpart in `other`.
    #[must_use]
    pub fn zip(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            accounts: combine(self.accounts, other.accounts),
            bytes: combine(self.bytes, other.bytes),
            objects: combine(self.objects, other.objects),
            requests: combine(self.requests, other.requests),
        }
    }
}

/// The most an account may store. A quota is a cap, and promises nothing: see [`Reservation`].
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Quota {
    /// Bytes of objects and parts.
    pub bytes: Option<u64>,
    /// Objects, and parts of uploads that are not completed.
    pub objects: Option<u64>,
    pub buckets: Option<u64>,
}

impl Quota {
    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// This quota, with the bytes and objects of `other` where nothing is set.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self { bytes: self.bytes.or(other.bytes), objects: self.objects.or(other.objects), buckets: self.buckets }
    }

    /// Checks the upper bounds. The quota of a new account is reserved too, so a typing error could close its cell to other accounts.
    ///
    /// # Errors
    /// Names the field, its value and the maximum.
    pub fn validate(&self) -> Result<(), String> {
        let all = [("bytes", BYTES_MAX), ("objects", OBJECTS_MAX), ("buckets", BUCKETS_MAX)];
        within("quota", all.into_iter().zip([self.bytes, self.objects, self.buckets]))
    }
}

/// More than any cell holds or serves.
const BYTES_MAX: u64 = 1 << 55;
const OBJECTS_MAX: u64 = 1 << 40;
const BUCKETS_MAX: u64 = 1_000_000;
const REQUESTS_MAX: u64 = 1_000_000;

/// Formats a value and its limit. Sizes are exact if rounding would make them look equal.
fn amounts(field: &str, values: [u64; 2]) -> [String; 2] {
    match values.map(text::bytes) {
        _ if field != "bytes" => values.map(|value| value.to_string()),
        [value, limit] if value == limit => values.map(|value| text::count(value, "byte")),
        sizes => sizes,
    }
}

/// Checks that no field of `of` is above its maximum.
fn within(of: &str, mut fields: impl Iterator<Item = ((&'static str, u64), Option<u64>)>) -> Result<(), String> {
    fields.try_for_each(|((name, most), set)| match set {
        Some(set) if set > most => {
            let [set, most] = amounts(name, [set, most]);
            Err(format!("{of}.{name} is {set}, but must be at most {most}"))
        }
        Some(_) | None => Ok(()),
    })
}

/// Capacity that an account's cell keeps for it. Other accounts cannot reserve it, and no new account is placed on it.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct Reservation {
    /// Requests per second.
    pub requests: Option<u64>,
    /// Bytes of objects and parts.
    pub bytes: Option<u64>,
    /// Objects, and parts of uploads that are not completed.
    pub objects: Option<u64>,
}

impl Reservation {
    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Checks the upper bounds, and that the account may store what is reserved for it.
    ///
    /// # Errors
    /// Names the field, its value and the maximum.
    pub fn validate(&self, quota: &Quota) -> Result<(), String> {
        let all = [("requests", REQUESTS_MAX), ("bytes", BYTES_MAX), ("objects", OBJECTS_MAX)];
        within("reserve", all.into_iter().zip([self.requests, self.bytes, self.objects]))?;
        let stored = [("bytes", self.bytes, quota.bytes), ("objects", self.objects, quota.objects)];
        stored.into_iter().try_for_each(|(name, reserved, quota)| match (reserved, quota) {
            (Some(reserved), Some(quota)) if reserved > quota => {
                let [reserved, quota] = amounts(name, [reserved, quota]);
                Err(format!("reserve.{name} is {reserved}, but the account's quota is {quota}; raise the quota first"))
            }
            (_, _) => Ok(()),
        })
    }
}

impl From<Figures> for Reservation {
    fn from(Figures { accounts: _, bytes, objects, requests }: Figures) -> Self {
        Self { requests: Some(requests), bytes: Some(bytes), objects: Some(objects) }
    }
}

impl From<Reservation> for Figures {
    /// What is not set is 0.
    fn from(Reservation { requests, bytes, objects }: Reservation) -> Self {
        let [requests, bytes, objects] = [requests, bytes, objects].map(Option::unwrap_or_default);
        Self { accounts: 0, bytes, objects, requests }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_and_its_limit_have_units_and_never_look_equal() {
        assert_eq!(amounts("bytes", [2 << 30, 1 << 30]), ["2.0 GiB", "1.0 GiB"]);
        assert_eq!(amounts("bytes", [1_025, 1_024]), ["1025 bytes", "1024 bytes"]);
        assert_eq!(amounts("objects", [2_048, 1_024]), ["2048", "1024"]);
    }
}
