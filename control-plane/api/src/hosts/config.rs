//! The configuration that all hosts of a fleet share. `bulkhead apply` sets it, and the control plane distributes it.

use super::protocol::Secret;
use bulkhead_model::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The names of the override files, both in `fleet.d` and in `host.d`.
pub const OVERRIDE_FILES: [&str; 5] =
    ["router.toml", "cell.toml", "endpoint.toml", "worker.toml", "control-plane.toml"];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostConfig {
    /// The TOML text of each override file, by its name. A host's own file in `host.d` takes precedence.
    pub overrides: BTreeMap<String, String>,
    /// Certificates, keys and other files to which the overrides or the backup target refer, by name.
    pub files: BTreeMap<String, HostFile>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostFile {
    pub content: Secret,
    pub recipients: Recipients,
}

/// The hosts that receive a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum Recipients {
    AllHosts,
    Routers,
    /// The hosts that run a transfer worker, which include those of the control plane.
    Workers,
    ControlPlane,
}

/// The part of the configuration that one host receives.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct DistributedConfig {
    /// A host ignores a configuration that is older than its own, because the directory may have gone back in time.
    pub changed_at: Timestamp,
    pub config: HostConfig,
}

impl HostConfig {
    /// Adds the files of `older` that this configuration lacks, because one of them may be a backup key.
    pub fn keep_files_of(&mut self, older: &Self) {
        for (name, file) in &older.files {
            self.files.entry(name.clone()).or_insert_with(|| file.clone());
        }
    }

    /// Checks the names and the syntax of the overrides and files.
    ///
    /// # Errors
    /// Fails with a description of the first problem.
    pub fn validate(&self) -> Result<(), String> {
        for (name, text) in &self.overrides {
            if !OVERRIDE_FILES.contains(&name.as_str()) {
                return Err(format!("{name:?} is not an override file; expected one of {}", OVERRIDE_FILES.join(", ")));
            }
            text.parse::<toml::Table>().map_err(|error| format!("{name} is not valid: {error}"))?;
        }

        let is_valid_name = |name: &str| {
            name.len() <= 100
                && name.starts_with(|first: char| first.is_ascii_alphanumeric())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte))
                && !OVERRIDE_FILES.contains(&name)
        };
        match self.files.keys().find(|name| !is_valid_name(name)) {
            Some(name) => Err(format!("{name:?} cannot be the name of a file; use letters, digits, dots and dashes")),
            None => Ok(()),
        }
    }
}
