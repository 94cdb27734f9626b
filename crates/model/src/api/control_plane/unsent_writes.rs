//! An object version that had not reached the standby before a failover, and is kept until an operator merges it or it
//! expires.

use crate::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An unsent object version. Cells send this to the control plane, so the format must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "KeptVersion")]
pub struct SavedUnsentVersion {
    /// Identifies the version in a merge or a download.
    pub id: String,
    pub bucket: String,
    pub key: String,
    /// The version id that the client was given, or `null`.
    pub version: String,
    pub size: u64,
    pub etag: String,
    #[serde(rename = "written")]
    pub written_at: Timestamp,
    /// The version is not deleted before this time; `null` under a legal hold.
    pub kept_until: Option<Timestamp>,
    pub is_locked: bool,
}
