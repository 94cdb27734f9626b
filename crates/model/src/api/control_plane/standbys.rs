//! Changes that a cell had not yet sent to a standby.

use crate::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A change that had not reached the standby before a failover. Stored in the directory, so the format must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnsentChange {
    pub at: Timestamp,
    /// The kind of change, such as `object written` or `version deleted`.
    #[serde(rename = "what")]
    pub description: String,
    pub bucket: Option<String>,
    /// The key of an object, or the name of a user, a policy or an access key.
    pub name: Option<String>,
    pub version: Option<String>,
}
