//! Changes that a cell had not yet sent to a standby.

use crate::Timestamp;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A change that a failover has left behind. Stored by the directory: the format is frozen.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct UnsentChange {
    pub at: Timestamp,
    /// Such as `object written` and `version deleted`.
    pub what: String,
    pub bucket: Option<String>,
    /// The key of an object, or the name of a user, a policy or an access key.
    pub name: Option<String>,
    pub version: Option<String>,
}
