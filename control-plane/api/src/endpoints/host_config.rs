//! Definitions of the API endpoints for the configuration of hosts.

use crate::hosts::config::{HostConfig, HostFile};
use bulkhead_model::{Timestamp, api::typed_endpoint::Endpoint};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sha2::{Digest as _, Sha256};
use std::{collections::BTreeMap, path::PathBuf};

pub const SHOW: Endpoint<(), HostConfigSummary> =
    Endpoint::get("/v1/host-config", "Get the configuration that all hosts share, without its secrets.")
        .require_admin();
pub const SET: Endpoint<SetHostConfig, HostConfigSummary> =
    Endpoint::put("/v1/host-config", "Change the configuration that all hosts share.").require_admin();

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct HostConfigSummary {
    /// `None` if the hosts have never been configured.
    pub changed_at: Option<Timestamp>,
    /// The TOML text of each override file, by its name.
    pub overrides: BTreeMap<String, String>,
    /// The folder in which hosts keep the files.
    pub files_dir: PathBuf,
    /// The SHA-256 of each file, by its name.
    pub file_digests: BTreeMap<String, String>,
    /// For each file with a key that was rotated, the digests of its earlier contents.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub earlier_key_digests: BTreeMap<String, Vec<String>>,
}

/// Replaces all overrides, and adds or replaces the given files. Other files are kept, because one of them may be the
/// only copy of a backup key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SetHostConfig {
    /// The request is rejected if the configuration has changed since this was read.
    pub expected_changed_at: Option<Timestamp>,
    pub config: HostConfig,
}

pub fn file_digest(file: &HostFile) -> String {
    hex::encode(Sha256::digest(&file.content.0))
}
