//! A cell's request to check a replication destination in another account. The control plane forwards it to the
//! destination's cell.

use crate::AccountId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Requests a check of the destination of a replication rule that is about to be set on a source bucket with Object
/// Lock.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "CheckDestination")]
pub struct CheckReplicationDestination {
    /// The destination bucket.
    pub bucket: String,
    /// The prefix of the keys that the rule selects.
    pub prefix: String,
    /// The source bucket.
    pub source: String,
    /// The account that owns the source bucket and the replication role.
    pub account: AccountId,
    pub role_path: String,
    pub role_name: String,
    pub role_id: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "DestinationChecked")]
pub struct DestinationCheckResult {
    /// Whether the destination bucket has Object Lock disabled. Always false if the destination's policy does not allow
    /// the role to replicate.
    pub lacks_object_lock: bool,
}
