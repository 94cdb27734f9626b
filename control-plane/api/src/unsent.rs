//! Versions that a failover left behind, and that are kept with their account until they are merged or expire.

use bulkhead_model::{CellId, api::control_plane::KeptVersion};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptVersions {
    pub versions: Vec<KeptVersion>,
    /// Whether more versions follow the last one.
    pub has_more: bool,
    /// Deposed cells that may have further versions.
    pub awaited: Vec<AwaitedCell>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AwaitedCell {
    pub cell: CellId,
    /// Why its versions have not been copied yet.
    pub why: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ListKept {
    /// The id of the last version of the previous page.
    #[serde(default)]
    pub after: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MergeKept {
    pub id: String,
    /// Merges a version with SSE-S3 if the account no longer has its KMS key.
    #[serde(default)]
    pub allow_sse_s3: bool,
}

/// The outcome of a merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptMerged {
    /// Why the version was not merged and is still kept; `null` if it was merged.
    pub skipped: Option<String>,
    /// Whether the version was merged without its public grants, because its bucket blocks them.
    #[serde(default)]
    pub has_lost_grants: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReadKept {
    pub id: String,
    /// The number of bytes that earlier calls have returned.
    pub offset: u64,
    /// Decrypts a version even if the account no longer has its KMS key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_sse_s3: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct KeptBytes {
    pub base64: String,
}

/// The versions that were given up in deposed cells.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Abandoned {
    pub versions: Vec<String>,
    /// The number of further versions.
    #[serde(default)]
    pub unlisted: usize,
}
