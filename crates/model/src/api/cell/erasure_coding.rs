//! The progress of erasure coding.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The size of a cell's blobs in each phase of erasure coding, as reported by one node. Except in `raw_bytes`, each
/// blob counts once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CodingFigures")]
pub struct ErasureCodingStats {
    /// The name of the scheme, such as `5+4`.
    pub scheme: String,
    /// Blobs that are too small to be coded.
    #[serde(rename = "small_bytes")]
    pub too_small_to_code_bytes: u64,
    /// Blobs that are not coded yet.
    #[serde(rename = "waiting_bytes")]
    pub awaiting_coding_bytes: u64,
    /// Blobs that have both copies and shards.
    #[serde(rename = "coded_bytes")]
    pub copies_and_shards_bytes: u64,
    pub shards_only_bytes: u64,
    /// All copies and shards, including those of recently deleted blobs.
    pub raw_bytes: u64,
    /// How long the oldest waiting blob has been due for coding, or 0 if none is due.
    pub overdue_seconds: u64,
}
