//! Records of dynamic settings, since directory format 3.

use serde::{Deserialize, Serialize};

/// Counts the changes of all settings.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsVersion(pub u64);
