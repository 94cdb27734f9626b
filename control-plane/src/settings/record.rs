//! A setting as the directory stores it.

use crate::directory::format::V3;
use bulkhead_api::{ConfiguredValues, PastValues, SettingRollout};
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

/// One setting. A setting that was never set has no record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingRecord {
    /// Value of the counter [`crate::directory::record::setting::SettingsVersion`] at the last change of this setting.
    pub version: u64,
    /// The configured values. They exclude the value of a rollout that is in progress.
    #[serde(rename = "said")]
    pub configured: ConfiguredValues,
    pub rollout: Option<SettingRollout>,
    /// The values that were configured before each of the last [`crate::limits::SETTING_HISTORY_KEPT`] changes, oldest
    /// first.
    pub history: Vec<PastValues>,
    /// A human-readable description of the last change.
    #[serde(rename = "note")]
    pub last_change_description: String,
}

records! { V3; SettingRecord => "setting"; }
