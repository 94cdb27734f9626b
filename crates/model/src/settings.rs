//! Settings of routers and cells that can change at run time: their definitions, their allowed values, and the
//! effective value for an account.
//!
//! A value can be overridden for a percentage of the accounts. The API and the error messages call such a
//! [`PercentOverride`] a *share*. Every process selects the same accounts: an account that a 10% override covers is
//! covered on every router, and stays covered when the override grows to 20%. Storage, rollout and distribution of
//! settings are handled elsewhere.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

mod definitions;
mod hosts;
mod value;

pub use definitions::{
    ACCESS_LOG_INTERVAL_SECONDS, ACCOUNT_THROTTLING, ALL_SETTINGS, AUDIT_JOURNAL_BYTES_MAX, AUDIT_SHOWS_OBJECT_KEYS,
    COMPACTION_PACE, COMPARE_NODE_PERFORMANCE, ENCRYPT_EXISTING_OBJECTS, ERASURE_CODING_PACE, HEDGED_REQUESTS,
    IDENTITY_PROVIDER_HOSTS, LIFECYCLE_DAY_SECONDS, NEW_BUCKETS_ALLOW_ACLS, READ_LEASES, REPAIR_BYTES_PER_SECOND_MAX,
    ROUTER_RETRY_PERCENT, Setting, SettingKind, SettingReader, UNDO_DAYS, WEBHOOK_HOSTS, find_setting,
};
pub use hosts::{Host, HostAllowlist};
pub use value::Value;

use crate::{AccountId, CellId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The maximum number of [`PercentOverride`]s in a [`SettingValue`].
pub const PERCENT_OVERRIDES_MAX: usize = 8;
/// The percentage that covers all accounts.
const TOTAL_PERCENT: u64 = 100;

/// A setting's value for the fleet or a cell, with optional overrides for percentages (shares) of the accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingValue {
    /// The value for accounts that no percentage override covers.
    pub value: Value,
    #[serde(default)]
    #[serde(rename = "shares")]
    pub percent_overrides: Vec<PercentOverride>,
}

/// A value for a percentage of the accounts. The accounts are selected by a hash of the setting's name and the account
/// id.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Share")]
pub struct PercentOverride {
    /// 1 to 100. The percentages of all overrides of a value add up to at most 100.
    pub percent: u64,
    pub value: Value,
}

/// The values of one setting: the fleet's, and those of cells that differ. `None` is the setting's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Rule")]
pub struct ScopedSettingValues {
    pub fleet: Option<SettingValue>,
    #[serde(default)]
    pub cells: BTreeMap<CellId, Option<SettingValue>>,
}

/// The settings of a router, or of the nodes of one cell. A setting that is missing has its default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Settings {
    /// Increases with each change of any setting.
    pub version: u64,
    /// The fleet's and the cells' values of each setting, by the setting's name. Names that this build does not know
    /// are ignored.
    #[serde(rename = "rules")]
    pub scoped_values: BTreeMap<String, ScopedSettingValues>,
}

/// The reason why a value is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSetting {
    #[error("{setting} is {actual}, but must be {allowed}")]
    Value { setting: &'static str, actual: String, allowed: String },
    #[error("{setting} applies to a whole cell and cannot be set for a percentage of accounts")]
    PercentOverridesNotAllowed { setting: &'static str },
    #[error("{setting} has {count} shares, but at most {PERCENT_OVERRIDES_MAX} are allowed")]
    TooManyPercentOverrides { setting: &'static str, count: usize },
    #[error("a share of {setting} is {percent}%, but each share must be 1% to 100% and the total must not exceed 100%")]
    Percent { setting: &'static str, percent: u64 },
}

impl Setting {
    /// Checks a value and its percentage overrides.
    ///
    /// # Errors
    /// [`InvalidSetting`] describes the allowed values.
    pub fn check(&self, configured: &SettingValue) -> Result<(), InvalidSetting> {
        let setting = self.name;
        for value in std::iter::once(&configured.value)
            .chain(configured.percent_overrides.iter().map(|percent_override| &percent_override.value))
        {
            if !self.kind.allows(value) {
                let actual = value.to_string();
                let allowed = self.kind.to_string();
                return Err(InvalidSetting::Value { setting, actual, allowed });
            }
        }

        if !configured.percent_overrides.is_empty() && !self.allows_percent_overrides {
            return Err(InvalidSetting::PercentOverridesNotAllowed { setting });
        }
        if configured.percent_overrides.len() > PERCENT_OVERRIDES_MAX {
            return Err(InvalidSetting::TooManyPercentOverrides { setting, count: configured.percent_overrides.len() });
        }

        let mut sum = 0_u64;
        for percent in configured.percent_overrides.iter().map(|percent_override| percent_override.percent) {
            sum = sum.saturating_add(percent);
            if percent == 0 || sum > TOTAL_PERCENT {
                return Err(InvalidSetting::Percent { setting, percent });
            }
        }

        Ok(())
    }
}

impl SettingValue {
    /// One value for all accounts.
    pub fn for_all_accounts(value: Value) -> Self {
        Self { value, percent_overrides: Vec::new() }
    }

    /// Returns the value of the percentage override that covers the account, or the base value if none does.
    fn for_account(&self, setting: &str, account: Option<AccountId>) -> &Value {
        let Some(account) = account.filter(|_| !self.percent_overrides.is_empty()) else { return &self.value };
        let percentile = account_percentile(setting, account);
        let mut end = 0;
        let mut range_ends = self.percent_overrides.iter().map(|percent_override| {
            end += percent_override.percent;
            (end, &percent_override.value)
        });
        range_ends.find(|(end, _)| percentile < *end).map_or(&self.value, |(_, value)| value)
    }
}

/// Assigns the account a pseudo-random number from 0 to 99. The number differs by setting, so that changes do not
/// always reach the same accounts first.
fn account_percentile(setting: &str, account: AccountId) -> u64 {
    let hasher = Sha256::new().chain_update(b"bulkhead setting v1\0").chain_update(account.value().to_be_bytes());
    let digest = hasher.chain_update(setting).finalize();
    digest.iter().take(8).fold(0, |number: u64, byte| number << 8 | u64::from(*byte)) % TOTAL_PERCENT
}

impl Settings {
    /// Checks the values of all settings that this build knows.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn check(&self) -> Result<(), InvalidSetting> {
        for (name, values) in &self.scoped_values {
            let Some(setting) = find_setting(name) else { continue };
            values
                .fleet
                .iter()
                .chain(values.cells.values().flatten())
                .try_for_each(|configured| setting.check(configured))?;
        }
        Ok(())
    }

    /// Returns the configured value of a setting for a cell, with its percentage overrides, or `None` if the default
    /// applies.
    pub fn configured_value(&self, setting: &Setting, cell: Option<&CellId>) -> Option<&SettingValue> {
        let values = self.scoped_values.get(setting.name)?;
        match cell.and_then(|cell| values.cells.get(cell)) {
            Some(cell_value) => cell_value.as_ref(),
            None => values.fleet.as_ref(),
        }
    }

    /// The effective value for an account in a cell, or the base value if no account is given. An invalid value is
    /// replaced by the default.
    pub fn effective_value(&self, setting: &Setting, cell: Option<&CellId>, account: Option<AccountId>) -> Value {
        let configured =
            self.configured_value(setting, cell).map(|configured| configured.for_account(setting.name, account));
        configured.filter(|value| setting.kind.allows(value)).cloned().unwrap_or_else(|| setting.kind.default_value())
    }

    /// Whether a setting has a fleet-wide configured value, as opposed to its default.
    pub fn is_set_for_fleet(&self, setting: &Setting) -> bool {
        self.configured_value(setting, None).is_some()
    }
}

#[cfg(test)]
mod tests;
