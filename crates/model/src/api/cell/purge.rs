//! The progress of a purge, which permanently deletes all data of an account.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The progress of an account's purge. The node that receives the call continues deleting for a minute after each call.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AccountPurge")]
pub struct AccountPurgeStatus {
    /// Objects, old versions and delete markers that this node has deleted.
    #[serde(rename = "deleted")]
    pub deleted_versions: u64,
    /// The bucket that this node deleted most recently.
    pub last_bucket: Option<String>,
    /// Buckets that the account still has. The purge is complete when there are none.
    #[serde(rename = "buckets")]
    pub remaining_buckets: u64,
    /// The number of versions that object lock protects. It is reported once all other versions are deleted.
    #[serde(rename = "locked")]
    pub locked_versions: u64,
}
