//! Generations, which are ranges of the routing and settings version numbers that routers and cells see. Since
//! directory format 12.
//!
//! A directory restored to an earlier state would reuse version numbers. Each generation therefore starts at a number
//! derived from the clock, which is higher than any version in the lost history.

use super::setting::SettingsVersion;
use serde::{Deserialize, Serialize};

/// The current generation. The default value describes a directory that has never started one.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VersionGeneration {
    /// The first version of the routing table in this generation.
    pub first_routing_version: u64,
    /// The change counter of the settings when the generation started.
    pub initial_settings_counter: u64,
    /// The version under which the settings are published until they first change in this generation.
    pub initial_settings_version: u64,
}

impl VersionGeneration {
    /// Returns the version number under which routers and cells receive the settings.
    ///
    /// The number jumps into this generation's range only when a setting is next changed. Until then, a process that
    /// has newer settings than a recovered directory keeps them. Restoring the directory therefore does not revert a
    /// setting by itself, which could for example shorten the time for which data is retained.
    pub fn published_version(&self, SettingsVersion(counter): SettingsVersion) -> u64 {
        if counter == self.initial_settings_counter {
            self.initial_settings_version
        } else {
            self.first_routing_version + counter
        }
    }
}
