//! Records of dynamic settings, since version 3.

use bulkhead_model::api::control_plane::{ConfiguredValues, PastValues, Rollout};
use serde::{Deserialize, Serialize};

/// One setting. A setting that was never set has no record.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingRecord {
    /// Value of the counter [`SettingsVersion`] at the last change of this setting.
    pub version: u64,
    /// The configured values, without a rollout in progress.
    pub said: ConfiguredValues,
    pub rollout: Option<Rollout>,
    /// The earlier configured values; the last [`crate::limits::SETTING_HISTORY_KEPT`], oldest first.
    pub history: Vec<PastValues>,
    /// The last change in words.
    pub note: String,
}

/// Counts the changes of all settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsVersion(pub u64);
