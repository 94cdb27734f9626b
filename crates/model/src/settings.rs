//! Settings of routers and cells that can change at run time: their definitions, their allowed values, and the
//! effective value for an account.
//!
//! A value can be overridden for a share, which is a percentage of the accounts. The selection is pure and the same in
//! every process: an account in a 10% share is in it on every router, and stays in it when the share grows to 20%.
//! Storage, rollout and distribution of settings are handled elsewhere.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

mod definitions;
mod hosts;
mod value;

pub use definitions::{
    ACCESS_LOG_SECONDS, ALL_SETTINGS, AUDIT_BYTES, AUDIT_OBJECT_KEYS, BUCKETS_WITH_ACLS, CODING, COMPACTION,
    COMPARE_NODES, ENCRYPT_OLD_OBJECTS, HEDGED_REQUESTS, IDENTITY_PROVIDERS, LIFECYCLE_DAY, REPAIR_RATE, RETRY_PERCENT,
    Setting, SettingKind, SettingReader, THROTTLE, UNDO_DAYS, WEBHOOK_HOSTS, find_setting,
};
pub use hosts::{Host, HostAllowlist};
pub use value::Value;

use crate::{AccountId, CellId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The maximum number of shares in a value.
pub const SHARES_MAX: usize = 8;
/// All accounts, in percent.
const TOTAL_PERCENT: u64 = 100;

/// A setting's value for the fleet or a cell, with optional overrides for percentages (shares) of the accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingValue {
    /// For accounts that are in no share.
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
    /// 1 to 100; the shares of a value add up to at most 100.
    pub percent: u64,
    pub value: Value,
}

/// The values of one setting: the fleet's, and those of cells that differ. `None` is the setting's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Rule")]
pub struct SettingRule {
    pub fleet: Option<SettingValue>,
    #[serde(default)]
    pub cells: BTreeMap<CellId, Option<SettingValue>>,
}

/// The settings of a router, or of the nodes of one cell. A setting that is missing has its default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Settings {
    /// Increases with each change of any setting.
    pub version: u64,
    /// The rule of each setting, by the setting's name. Names that this build does not know are ignored.
    pub rules: BTreeMap<String, SettingRule>,
}

/// The reason why a value is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum InvalidSetting {
    #[error("{setting} is {actual}, but must be {allowed}")]
    Value { setting: &'static str, actual: String, allowed: String },
    #[error("{setting} applies to a whole cell and cannot be set for a percentage of accounts")]
    Shares { setting: &'static str },
    #[error("{setting} has {count} shares, but at most {SHARES_MAX} are allowed")]
    TooManyShares { setting: &'static str, count: usize },
    #[error("a share of {setting} is {percent}%, but each share must be 1% to 100% and the total must not exceed 100%")]
    Percent { setting: &'static str, percent: u64 },
}

impl Setting {
    /// Checks a value and its shares.
    ///
    /// # Errors
    /// [`InvalidSetting`] describes the allowed values.
    pub fn check(&self, configured: &SettingValue) -> Result<(), InvalidSetting> {
        let setting = self.name;
        for value in
            std::iter::once(&configured.value).chain(configured.percent_overrides.iter().map(|share| &share.value))
        {
            if !self.kind.allows(value) {
                let actual = value.to_string();
                let allowed = self.kind.to_string();
                return Err(InvalidSetting::Value { setting, actual, allowed });
            }
        }

        if !configured.percent_overrides.is_empty() && !self.allows_percent_overrides {
            return Err(InvalidSetting::Shares { setting });
        }
        if configured.percent_overrides.len() > SHARES_MAX {
            return Err(InvalidSetting::TooManyShares { setting, count: configured.percent_overrides.len() });
        }

        let mut sum = 0_u64;
        for percent in configured.percent_overrides.iter().map(|share| share.percent) {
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

    /// Returns the value of the account's share, or the base value if the account is in no share.
    fn for_account(&self, setting: &str, account: Option<AccountId>) -> &Value {
        let Some(account) = account.filter(|_| !self.percent_overrides.is_empty()) else { return &self.value };
        let percentile = account_percentile(setting, account);
        let mut end = 0;
        let mut share_ends = self.percent_overrides.iter().map(|share| {
            end += share.percent;
            (end, &share.value)
        });
        share_ends.find(|(end, _)| percentile < *end).map_or(&self.value, |(_, value)| value)
    }
}

/// The account's position from 0 to 99. It differs by setting, so that changes do not always reach the same accounts
/// first.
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
        for (name, rule) in &self.rules {
            let Some(setting) = find_setting(name) else { continue };
            rule.fleet
                .iter()
                .chain(rule.cells.values().flatten())
                .try_for_each(|configured| setting.check(configured))?;
        }
        Ok(())
    }

    /// Returns the configured value of a setting for a cell, with its shares, or `None` if the default applies.
    pub fn configured_value(&self, setting: &Setting, cell: Option<&CellId>) -> Option<&SettingValue> {
        let rule = self.rules.get(setting.name)?;
        match cell.and_then(|cell| rule.cells.get(cell)) {
            Some(cell_value) => cell_value.as_ref(),
            None => rule.fleet.as_ref(),
        }
    }

    /// The effective value for an account in a cell, or the base value if no account is given. An invalid value is
    /// replaced by the default.
    pub fn effective_value(&self, setting: &Setting, cell: Option<&CellId>, account: Option<AccountId>) -> Value {
        let configured =
            self.configured_value(setting, cell).map(|configured| configured.for_account(setting.name, account));
        configured.filter(|value| setting.kind.allows(value)).cloned().unwrap_or_else(|| setting.kind.default_value())
    }

    /// Whether a setting has a configured value, as opposed to its default.
    pub fn is_set(&self, setting: &Setting) -> bool {
        self.configured_value(setting, None).is_some()
    }
}

#[cfg(test)]
mod tests;
