//! Amounts of a cell's resources, and the quotas and reservations of accounts.

use crate::text;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A limited resource of a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Dimension")]
pub enum ResourceKind {
    Accounts,
    Bytes,
    Objects,
    /// Requests per second.
    Requests,
}

impl ResourceKind {
    /// All kinds of resources.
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

impl fmt::Display for ResourceKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// An amount of each resource of a cell, such as its declared capacity, its usage or its reservations.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Figures")]
pub struct ResourceAmounts {
    pub accounts: u64,
    /// Bytes of object data, before replication.
    pub bytes: u64,
    pub objects: u64,
    /// Requests per second; 0 as a capacity means that none is declared.
    pub requests: u64,
}

impl ResourceAmounts {
    pub fn get(&self, kind: ResourceKind) -> u64 {
        match kind {
            ResourceKind::Accounts => self.accounts,
            ResourceKind::Bytes => self.bytes,
            ResourceKind::Objects => self.objects,
            ResourceKind::Requests => self.requests,
        }
    }

    /// Combines each number with its counterpart in `other`.
    #[must_use]
    pub fn zip_with(self, other: Self, combine: impl Fn(u64, u64) -> u64) -> Self {
        Self {
            accounts: combine(self.accounts, other.accounts),
            bytes: combine(self.bytes, other.bytes),
            objects: combine(self.objects, other.objects),
            requests: combine(self.requests, other.requests),
        }
    }
}

/// The maximum that an account may store. A quota does not guarantee capacity: see [`Reservation`].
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

    /// Returns this quota, taking the byte and object limits from `other` if they are not set.
    #[must_use]
    pub fn or(self, other: Self) -> Self {
        Self { bytes: self.bytes.or(other.bytes), objects: self.objects.or(other.objects), buckets: self.buckets }
    }

    /// Checks the upper bounds. A new account's quota is also reserved in its cell, so a mistyped value could close the
    /// cell to other accounts.
    ///
    /// # Errors
    /// Returns a message with the field, its value and the maximum.
    pub fn validate(&self) -> Result<(), String> {
        let maximums = [("bytes", BYTES_MAX), ("objects", OBJECTS_MAX), ("buckets", BUCKETS_MAX)];
        check_maximums("quota", maximums.into_iter().zip([self.bytes, self.objects, self.buckets]))
    }
}

/// Upper bounds that exceed what any cell stores or serves.
const BYTES_MAX: u64 = 1 << 55;
const OBJECTS_MAX: u64 = 1 << 40;
const BUCKETS_MAX: u64 = 1_000_000;
const REQUESTS_MAX: u64 = 1_000_000;

/// Formats a value and its limit. Sizes are exact if rounding would make them look equal.
fn format_amounts(field: &str, values: [u64; 2]) -> [String; 2] {
    match values.map(text::format_bytes) {
        _ if field != "bytes" => values.map(|value| value.to_string()),
        [value, limit] if value == limit => values.map(|value| text::format_count(value, "byte")),
        formatted_sizes => formatted_sizes,
    }
}

/// Checks that no field of `section` is above its maximum.
fn check_maximums(
    section: &str,
    mut fields: impl Iterator<Item = ((&'static str, u64), Option<u64>)>,
) -> Result<(), String> {
    fields.try_for_each(|((name, max), value)| match value {
        Some(value) if value > max => {
            let [value, max] = format_amounts(name, [value, max]);
            Err(format!("{section}.{name} is {value}, but must be at most {max}"))
        }
        Some(_) | None => Ok(()),
    })
}

/// Capacity that an account's cell reserves for it. Other accounts cannot reserve it, and no new account is placed on
/// it.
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

    /// Checks the upper bounds, and that the reservation does not exceed the account's quota.
    ///
    /// # Errors
    /// Returns a message with the field, its value and the maximum.
    pub fn validate(&self, quota: &Quota) -> Result<(), String> {
        let maximums = [("requests", REQUESTS_MAX), ("bytes", BYTES_MAX), ("objects", OBJECTS_MAX)];
        check_maximums("reserve", maximums.into_iter().zip([self.requests, self.bytes, self.objects]))?;
        let storage_fields = [("bytes", self.bytes, quota.bytes), ("objects", self.objects, quota.objects)];
        storage_fields.into_iter().try_for_each(|(name, reserved, quota)| match (reserved, quota) {
            (Some(reserved), Some(quota)) if reserved > quota => {
                let [reserved, quota] = format_amounts(name, [reserved, quota]);
                Err(format!("reserve.{name} is {reserved}, but the account's quota is {quota}; raise the quota first"))
            }
            (_, _) => Ok(()),
        })
    }
}

impl From<ResourceAmounts> for Reservation {
    fn from(ResourceAmounts { accounts: _, bytes, objects, requests }: ResourceAmounts) -> Self {
        Self { requests: Some(requests), bytes: Some(bytes), objects: Some(objects) }
    }
}

impl From<Reservation> for ResourceAmounts {
    /// Fields that are not set become 0.
    fn from(Reservation { requests, bytes, objects }: Reservation) -> Self {
        let [requests, bytes, objects] = [requests, bytes, objects].map(Option::unwrap_or_default);
        Self { accounts: 0, bytes, objects, requests }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_and_limit_are_formatted_with_units_and_distinguishable() {
        assert_eq!(format_amounts("bytes", [2 << 30, 1 << 30]), ["2.0 GiB", "1.0 GiB"]);
        assert_eq!(format_amounts("bytes", [1_025, 1_024]), ["1025 bytes", "1024 bytes"]);
        assert_eq!(format_amounts("objects", [2_048, 1_024]), ["2048", "1024"]);
    }
}
