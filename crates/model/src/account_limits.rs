//! An account's limits: request rates by class, bandwidth, concurrency, and its weight relative to other accounts.
//!
//! Each limit is optional, and an unset limit uses the cell's default from its blueprint. Each limit has bounds, so
//! that a typing error cannot lock an account out or make it effectively unlimited. This module does not enforce the
//! limits.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// A limit outside its bounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{limit} is {value}, but must be {min} to {max}: {reason}")]
pub struct LimitError {
    pub limit: LimitKind,
    pub value: u64,
    pub min: u64,
    pub max: u64,
    pub reason: &'static str,
}

/// One of an account's limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum LimitKind {
    ReadRequests,
    WriteRequests,
    ListRequests,
    DeleteRequests,
    BytesIn,
    BytesOut,
    ConcurrentRequests,
    Weight,
}

impl LimitKind {
    /// All limits.
    pub const ALL: [Self; 8] = [
        Self::ReadRequests,
        Self::WriteRequests,
        Self::ListRequests,
        Self::DeleteRequests,
        Self::BytesIn,
        Self::BytesOut,
        Self::ConcurrentRequests,
        Self::Weight,
    ];

    /// The limit's name in files, in the API and in metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::ReadRequests => "read_requests",
            Self::WriteRequests => "write_requests",
            Self::ListRequests => "list_requests",
            Self::DeleteRequests => "delete_requests",
            Self::BytesIn => "bytes_in",
            Self::BytesOut => "bytes_out",
            Self::ConcurrentRequests => "concurrent_requests",
            Self::Weight => "weight",
        }
    }

    /// The unit, for display.
    pub fn unit(self) -> &'static str {
        match self {
            Self::ReadRequests | Self::WriteRequests | Self::ListRequests | Self::DeleteRequests => "requests/s",
            Self::BytesIn | Self::BytesOut => "bytes/s",
            Self::ConcurrentRequests => "concurrent requests",
            Self::Weight => "shares",
        }
    }

    /// Minimum, maximum, and the reason for them.
    fn bounds(self) -> (u64, u64, &'static str) {
        match self {
            Self::ReadRequests | Self::WriteRequests | Self::ListRequests | Self::DeleteRequests => {
                (1, 1_000_000, "0 would block the account, and no cell can serve more than the maximum")
            }
            Self::BytesIn | Self::BytesOut => {
                (64 << 10, 1 << 40, "less than 64 KiB/s is unusable, and no cell can transfer more than the maximum")
            }
            Self::ConcurrentRequests => {
                (1, 100_000, "0 would block the account, and no cell can handle more than the maximum")
            }
            Self::Weight => (1, 1_000, "one account must not crowd out the others"),
        }
    }
}

impl fmt::Display for LimitKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The limits set for one account. `None` takes the cell's default.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
pub struct AccountLimits {
    /// Reads of objects and settings, per second.
    pub read_requests: Option<u64>,
    /// Writes of objects, parts and buckets, per second.
    pub write_requests: Option<u64>,
    /// Listings, per second.
    pub list_requests: Option<u64>,
    /// Deletions, per second.
    pub delete_requests: Option<u64>,
    /// Bytes of request bodies, per second.
    pub bytes_in: Option<u64>,
    /// Bytes of responses, per second.
    pub bytes_out: Option<u64>,
    /// Requests served at the same time.
    pub concurrent_requests: Option<u64>,
    /// The account's share of a busy cell, relative to the weights of other accounts.
    pub weight: Option<u64>,
}

impl AccountLimits {
    /// The value of one limit, if it is set.
    pub fn get(&self, limit: LimitKind) -> Option<u64> {
        let mut limits = *self;
        *limits.field_mut(limit)
    }

    /// Sets a limit; `None` restores the cell's default.
    pub fn set(&mut self, limit: LimitKind, value: Option<u64>) {
        *self.field_mut(limit) = value;
    }

    /// Whether nothing is set.
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Checks every limit that is set.
    ///
    /// # Errors
    /// Returns the first limit that is out of bounds.
    pub fn validate(&self) -> Result<(), LimitError> {
        LimitKind::ALL
            .into_iter()
            .try_for_each(|limit| self.get(limit).map_or(Ok(()), |value| check_bounds(limit, value)))
    }

    /// These limits, with `defaults` for those that are not set.
    pub fn with_defaults(&self, defaults: &EffectiveLimits) -> EffectiveLimits {
        let mut limits = *defaults;
        for limit in LimitKind::ALL {
            if let Some(value) = self.get(limit) {
                *limits.field_mut(limit) = value;
            }
        }
        limits
    }

    fn field_mut(&mut self, limit: LimitKind) -> &mut Option<u64> {
        match limit {
            LimitKind::ReadRequests => &mut self.read_requests,
            LimitKind::WriteRequests => &mut self.write_requests,
            LimitKind::ListRequests => &mut self.list_requests,
            LimitKind::DeleteRequests => &mut self.delete_requests,
            LimitKind::BytesIn => &mut self.bytes_in,
            LimitKind::BytesOut => &mut self.bytes_out,
            LimitKind::ConcurrentRequests => &mut self.concurrent_requests,
            LimitKind::Weight => &mut self.weight,
        }
    }
}

impl From<EffectiveLimits> for AccountLimits {
    /// Sets every limit.
    fn from(limits: EffectiveLimits) -> Self {
        let mut account_limits = Self::default();
        LimitKind::ALL.into_iter().for_each(|limit| account_limits.set(limit, Some(limits.get(limit))));
        account_limits
    }
}

/// The effective limits of an account. A blueprint uses this type for a cell's default limits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, default)]
#[schemars(rename = "Limits")]
pub struct EffectiveLimits {
    pub read_requests: u64,
    pub write_requests: u64,
    pub list_requests: u64,
    pub delete_requests: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    pub concurrent_requests: u64,
    pub weight: u64,
}

impl Default for EffectiveLimits {
    /// The defaults exceed what a small cell can serve, so that one account may use all of an idle cell.
    fn default() -> Self {
        Self {
            read_requests: 50_000,
            write_requests: 20_000,
            list_requests: 5_000,
            delete_requests: 20_000,
            bytes_in: 4 << 30,
            bytes_out: 4 << 30,
            concurrent_requests: 4_096,
            weight: 100,
        }
    }
}

impl EffectiveLimits {
    /// Returns the maximum value of each limit, which no cell can reach. The weight keeps its default.
    pub fn unlimited() -> Self {
        let mut limits = Self::default();
        for limit in LimitKind::ALL.into_iter().filter(|limit| *limit != LimitKind::Weight) {
            *limits.field_mut(limit) = limit.bounds().1;
        }
        limits
    }

    /// The value of one limit.
    pub fn get(&self, limit: LimitKind) -> u64 {
        let mut limits = *self;
        *limits.field_mut(limit)
    }

    /// Checks every limit.
    ///
    /// # Errors
    /// Returns the first limit that is out of bounds.
    pub fn validate(&self) -> Result<(), LimitError> {
        LimitKind::ALL.into_iter().try_for_each(|limit| check_bounds(limit, self.get(limit)))
    }

    fn field_mut(&mut self, limit: LimitKind) -> &mut u64 {
        match limit {
            LimitKind::ReadRequests => &mut self.read_requests,
            LimitKind::WriteRequests => &mut self.write_requests,
            LimitKind::ListRequests => &mut self.list_requests,
            LimitKind::DeleteRequests => &mut self.delete_requests,
            LimitKind::BytesIn => &mut self.bytes_in,
            LimitKind::BytesOut => &mut self.bytes_out,
            LimitKind::ConcurrentRequests => &mut self.concurrent_requests,
            LimitKind::Weight => &mut self.weight,
        }
    }
}

fn check_bounds(limit: LimitKind, value: u64) -> Result<(), LimitError> {
    let (min, max, reason) = limit.bounds();
    if (min..=max).contains(&value) { Ok(()) } else { Err(LimitError { limit, value, min, max, reason }) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unlimited_values_are_within_bounds() {
        assert_eq!(AccountLimits::from(EffectiveLimits::unlimited()).validate(), Ok(()));
        assert_eq!(
            AccountLimits::from(EffectiveLimits::unlimited()).with_defaults(&EffectiveLimits::default()),
            EffectiveLimits::unlimited()
        );
    }

    #[test]
    fn unset_limit_uses_cell_default() {
        let mut account_limits = AccountLimits::default();
        assert!(account_limits.is_default());
        account_limits.set(LimitKind::WriteRequests, Some(50));
        let limits = account_limits.with_defaults(&EffectiveLimits::default());
        assert_eq!((limits.write_requests, limits.read_requests), (50, EffectiveLimits::default().read_requests));
        account_limits.set(LimitKind::WriteRequests, None);
        assert_eq!(account_limits.with_defaults(&EffectiveLimits::default()), EffectiveLimits::default());
    }

    #[test]
    fn out_of_bounds_limit_is_rejected_with_value_and_bounds() {
        let account_limits = AccountLimits { bytes_in: Some(1_000), ..AccountLimits::default() };
        let error = account_limits.validate().expect_err("the value is below the minimum").to_string();
        assert_eq!(
            error,
            "bytes_in is 1000, but must be 65536 to 1099511627776: less than 64 KiB/s is unusable, and no cell can \
             transfer more than the maximum"
        );

        for limit in LimitKind::ALL {
            for invalid_value in [0, u64::MAX] {
                let mut account_limits = AccountLimits::default();
                account_limits.set(limit, Some(invalid_value));
                assert!(account_limits.validate().is_err(), "{limit} {invalid_value}");
            }
        }

        assert_eq!(EffectiveLimits::default().validate(), Ok(()));
    }

    #[test]
    fn every_limit_has_its_own_field_and_name() {
        for limit in LimitKind::ALL {
            let mut account_limits = AccountLimits::default();
            account_limits.set(limit, Some(7));
            let json = serde_json::to_value(account_limits).expect("serializable");
            assert_eq!(json[limit.name()], 7, "{limit}");
            assert_eq!(LimitKind::ALL.iter().filter(|other| account_limits.get(**other).is_some()).count(), 1);
        }
    }
}
