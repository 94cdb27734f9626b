//! A version that a failover left behind.

use crate::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Cells send this to the control plane: the format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptVersion {
    /// Identifies the version in a merge or a download.
    pub id: String,
    pub bucket: String,
    pub key: String,
    /// The version id that the client was given, or `null`.
    pub version: String,
    pub size: u64,
    pub etag: String,
    pub written: Timestamp,
    /// The version is not deleted before this time; `null` under a legal hold.
    pub kept_until: Option<Timestamp>,
    pub is_locked: bool,
}
