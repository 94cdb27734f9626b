//! The settings that routers and cells fetch.

use crate::settings::ScopedSettingValues;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The settings for a router, or for the nodes of a cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SettingsFor")]
pub struct ProcessSettings {
    pub version: u64,
    /// The fleet's and the cells' values of each setting, by the setting's name. `None` when the caller already has
    /// this version.
    #[serde(rename = "rules")]
    pub scoped_values: Option<BTreeMap<String, ScopedSettingValues>>,
    /// Whether the caller should send `wait=true` with its next request. Set in large fleets.
    #[serde(default)]
    pub long_poll: bool,
    /// Sent instead of `scoped_values` while the control plane's directory is being recovered. The caller uses them
    /// only to remove entries from the settings that list allowed hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "held_back")]
    pub values_during_recovery: Option<BTreeMap<String, ScopedSettingValues>>,
}
