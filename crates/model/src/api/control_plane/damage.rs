//! Objects that cannot be read because one of their chunks is damaged on all nodes.

use crate::{AccountId, CellId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// An object with a chunk for which no node of the cell has an intact copy.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
pub struct DamagedObject {
    pub account_id: AccountId,
    /// `null` if the bucket is deleted and its name is not known.
    pub bucket: Option<String>,
    pub key: String,
    /// The version id, which is the string `null` without versioning. Absent for a part of an unfinished upload, and
    /// for an object in the undo log.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub version_id: Option<String>,
    pub cell: CellId,
    /// No other cell and no backup has the chunk either. `false` while the control plane is searching them.
    pub is_unrecoverable: bool,
    /// Only the undo log still references the damaged data.
    #[serde(default)]
    pub is_deleted: bool,
}

impl fmt::Display for DamagedObject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Escape the key, because a tenant chooses it and it is printed to an operator's terminal.
        write!(f, "{}/{}", self.bucket.as_deref().unwrap_or("(deleted bucket)"), self.key.escape_debug())?;
        match &self.version_id {
            Some(version) => write!(f, ", version {version}")?,
            None if self.is_deleted => f.write_str(", a deleted object in the undo log")?,
            None => f.write_str(", an unfinished upload or an object in the undo log")?,
        }
        write!(f, ", of account {}", self.account_id)
    }
}
