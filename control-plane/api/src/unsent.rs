//! API types for unsent versions: object versions that a cell acknowledged but had not copied to the standby before a
//! failover. They are kept with their account until they expire or are merged into their original buckets.

use bulkhead_model::{CellId, api::control_plane::SavedUnsentVersion};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "KeptVersions")]
pub struct UnsentVersions {
    pub versions: Vec<SavedUnsentVersion>,
    /// Whether more versions follow the last one.
    pub has_more: bool,
    /// Cells that lost the account in a failover and may still have unsent versions that are not listed here.
    #[serde(rename = "awaited")]
    pub cells_pending_copy: Vec<CellWithUnsentVersions>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AwaitedCell")]
pub struct CellWithUnsentVersions {
    pub cell: CellId,
    /// The reason that the cell's versions have not been copied yet.
    #[serde(rename = "why")]
    pub reason: Option<String>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ListKept")]
pub struct ListUnsentRequest {
    /// The id of the last version of the previous page.
    #[serde(default)]
    pub after: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "MergeKept")]
pub struct MergeUnsentRequest {
    pub id: String,
    /// If the account no longer has the version's KMS key, merges the version with SSE-S3 encryption instead.
    #[serde(default)]
    pub allow_sse_s3: bool,
}

/// The outcome of a merge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "KeptMerged")]
pub struct UnsentMergeResult {
    /// Why the version was not merged and is still kept; `null` if it was merged.
    #[serde(rename = "skipped")]
    pub skip_reason: Option<String>,
    /// Whether the version was merged without its public grants, because its bucket blocks them.
    #[serde(rename = "has_lost_grants")]
    pub public_grants_removed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ReadKept")]
pub struct ReadUnsentRequest {
    pub id: String,
    /// The number of bytes that earlier calls have returned.
    pub offset: u64,
    /// Decrypts a version even if the account no longer has its KMS key.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_sse_s3: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "KeptBytes")]
pub struct UnsentBytes {
    pub base64: String,
}

/// The unsent versions that were abandoned in the cells that lost the account in a failover.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Abandoned")]
pub struct AbandonedVersions {
    pub versions: Vec<String>,
    /// The number of additional versions that are not listed.
    #[serde(rename = "unlisted")]
    pub unlisted_count: usize,
}
