//! Generations of the version numbers that routers and cells see, since format 12.
//!
//! A directory restored to an earlier state would reuse version numbers. Each generation therefore starts at a number derived from the clock, which
//! is higher than any version in the lost history.

use super::setting::SettingsVersion;
use serde::{Deserialize, Serialize};

/// The current generation. The default value describes a directory that has never started one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Generation {
    /// The first version of the routing table in this generation.
    pub first: u64,
    /// The change counter of the settings when the generation started.
    pub settings_counter: u64,
    /// The version under which those settings are published.
    pub settings_version: u64,
}

impl Generation {
    /// The version under which routers and cells receive the settings.
    ///
    /// The version enters this generation only with the next change. Until then, a process keeps settings that are newer than a recovered directory,
    /// so a restore alone shortens no retention period.
    pub fn published(&self, SettingsVersion(counter): SettingsVersion) -> u64 {
        if counter == self.settings_counter { self.settings_version } else { self.first + counter }
    }
}
