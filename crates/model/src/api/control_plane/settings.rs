//! The settings that routers and cells fetch.

use crate::settings::Rule;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The settings for a router, or for the nodes of a cell.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct SettingsFor {
    pub version: u64,
    /// `None` when the caller already has this version.
    pub rules: Option<BTreeMap<String, Rule>>,
    /// Whether the caller should send `wait=true` with its next request. Set in large fleets.
    #[serde(default)]
    pub long_poll: bool,
    /// Replaces `rules` while a recovery holds them back. The caller applies only their restrictions of hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_back: Option<BTreeMap<String, Rule>>,
}
