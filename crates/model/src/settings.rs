//! Settings of routers and cells that can change at run time: which exist, their allowed values, and the value in force for an account.
//!
//! Pure, and the same in every process: an account in a 10% share is in it on every router, and stays in it when the share grows to 20%.
//! Knows nothing of how settings are stored, rolled out or distributed.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

mod hosts;
mod known;
mod value;

pub use hosts::{Host, Hosts};
pub use known::{
    ACCESS_LOG_SECONDS, AUDIT_BYTES, AUDIT_OBJECT_KEYS, BUCKETS_WITH_ACLS, CODING, COMPACTION, COMPARE_NODES,
    ENCRYPT_OLD_OBJECTS, IDENTITY_PROVIDERS, KNOWN, Kind, LIFECYCLE_DAY, REPAIR_RATE, RETRY_PERCENT, Reader,
    SECOND_TRIES, Setting, THROTTLE, UNDO_DAYS, WEBHOOK_HOSTS, known,
};
pub use value::Value;

use crate::{AccountId, CellId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;

/// The most shares a value may have.
pub const SHARES_MAX: usize = 8;
/// All accounts, in percent.
const WHOLE: u64 = 100;

/// The value for the fleet or a cell, with other values for shares of the accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SettingValue {
    /// For accounts that are in no share.
    pub value: Value,
    #[serde(default)]
    pub shares: Vec<Share>,
}

/// A value for a percentage of the accounts, which a hash of setting name and account selects.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Share {
    /// 1 to 100; the shares of a value add up to at most 100.
    pub percent: u64,
    pub value: Value,
}

/// The values of one setting: the fleet's, and those of cells that differ. `None` is the setting's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Rule {
    pub fleet: Option<SettingValue>,
    #[serde(default)]
    pub cells: BTreeMap<CellId, Option<SettingValue>>,
}

/// The settings of a router, or of the nodes of one cell. A setting that is missing has its default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Settings {
    /// Rises with each change of any setting.
    pub version: u64,
    /// By name. Names that this build does not know are ignored.
    pub rules: BTreeMap<String, Rule>,
}

/// Why a value is refused.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Invalid {
    #[error("{setting} is {found}, but must be {allowed}")]
    Value { setting: &'static str, found: String, allowed: String },
    #[error("{setting} applies to a whole cell and cannot be set for a percentage of accounts")]
    Shares { setting: &'static str },
    #[error("{setting} has {found} shares, but at most {SHARES_MAX} are allowed")]
    TooManyShares { setting: &'static str, found: usize },
    #[error("a share of {setting} is {found}%, but each share must be 1% to 100% and the total must not exceed 100%")]
    Percent { setting: &'static str, found: u64 },
}

impl Setting {
    /// Checks a value and its shares.
    ///
    /// # Errors
    /// [`Invalid`] says what is allowed.
    pub fn check(&self, held: &SettingValue) -> Result<(), Invalid> {
        let setting = self.name;
        for value in std::iter::once(&held.value).chain(held.shares.iter().map(|share| &share.value)) {
            if !self.kind.admits(value) {
                let found = value.to_string();
                let allowed = self.kind.to_string();
                return Err(Invalid::Value { setting, found, allowed });
            }
        }
        if !held.shares.is_empty() && !self.per_account {
            return Err(Invalid::Shares { setting });
        }
        if held.shares.len() > SHARES_MAX {
            return Err(Invalid::TooManyShares { setting, found: held.shares.len() });
        }
        let mut sum = 0_u64;
        for found in held.shares.iter().map(|share| share.percent) {
            sum = sum.saturating_add(found);
            if found == 0 || sum > WHOLE {
                return Err(Invalid::Percent { setting, found });
            }
        }
        Ok(())
    }
}

impl SettingValue {
    /// One value for all accounts.
    pub fn everyone(value: Value) -> Self {
        Self { value, shares: Vec::new() }
    }

    /// The value for an account: that of its share, else the common one.
    fn of(&self, setting: &str, account: Option<AccountId>) -> &Value {
        let Some(account) = account.filter(|_| !self.shares.is_empty()) else { return &self.value };
        let point = point(setting, account);
        let mut end = 0;
        let mut ends = self.shares.iter().map(|share| {
            end += share.percent;
            (end, &share.value)
        });
        ends.find(|(end, _)| point < *end).map_or(&self.value, |(_, value)| value)
    }
}

/// The account's position from 0 to 99. It differs by setting, so that changes do not always reach the same accounts first.
fn point(setting: &str, account: AccountId) -> u64 {
    let key = Sha256::new().chain_update(b"bulkhead setting v1\0").chain_update(account.value().to_be_bytes());
    let digest = key.chain_update(setting).finalize();
    digest.iter().take(8).fold(0, |number: u64, byte| number << 8 | u64::from(*byte)) % WHOLE
}

impl Settings {
    /// Checks the values of all settings that this build knows.
    ///
    /// # Errors
    /// The first invalid value.
    pub fn check(&self) -> Result<(), Invalid> {
        for (name, rule) in &self.rules {
            let Some(setting) = known(name) else { continue };
            rule.fleet.iter().chain(rule.cells.values().flatten()).try_for_each(|held| setting.check(held))?;
        }
        Ok(())
    }

    /// The value of a setting for a cell, with its shares. `None` is the default.
    pub fn held(&self, setting: &Setting, cell: Option<&CellId>) -> Option<&SettingValue> {
        let rule = self.rules.get(setting.name)?;
        match cell.and_then(|cell| rule.cells.get(cell)) {
            Some(of_cell) => of_cell.as_ref(),
            None => rule.fleet.as_ref(),
        }
    }

    /// The value in force for an account of a cell; without an account, the common value. An invalid value counts as the default.
    pub fn effective(&self, setting: &Setting, cell: Option<&CellId>, account: Option<AccountId>) -> Value {
        let held = self.held(setting, cell).map(|held| held.of(setting.name, account));
        held.filter(|value| setting.kind.admits(value)).cloned().unwrap_or_else(|| setting.kind.default())
    }

    /// Whether a setting has a configured value, as opposed to its default.
    pub fn is_set(&self, setting: &Setting) -> bool {
        self.held(setting, None).is_some()
    }
}

#[cfg(test)]
mod tests;
