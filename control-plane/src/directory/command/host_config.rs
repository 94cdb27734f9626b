//! The directory command that changes the configuration of hosts.

use super::DirectoryCommand;
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

/// Stores a configuration, unless the current one was changed at another time than `expected_changed_at`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConfigureHosts {
    pub expected_changed_at: Option<Timestamp>,
    pub encrypted_config: Vec<u8>,
    /// When the configuration was first stored, if the directory has lost it and it is restored from a host.
    pub original_changed_at: Option<Timestamp>,
}

impl DirectoryCommand for ConfigureHosts {
    const TAG: Option<u32> = Some(73);

    fn name(&self) -> String {
        "ConfigureHosts".into()
    }
}
