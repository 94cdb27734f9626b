//! The settings that routers and cells fetch.

use crate::settings::SettingRule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The settings for a router, or for the nodes of a cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "SettingsFor")]
pub struct ProcessSettings {
    pub version: u64,
    /// `None` when the caller already has this version.
    pub rules: Option<BTreeMap<String, SettingRule>>,
    /// Whether the caller should send `wait=true` with its next request. Set in large fleets.
    #[serde(default)]
    pub long_poll: bool,
    /// Sent instead of `rules` while the control plane's directory is being recovered. The caller uses them only to
    /// narrow its lists of allowed hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "held_back")]
    pub rules_during_recovery: Option<BTreeMap<String, SettingRule>>,
}
