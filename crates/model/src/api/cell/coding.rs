//! The progress of erasure coding.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The blobs of a whole cell by phase, as one node knows them. Except in `raw_bytes`, each blob counts once.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CodingFigures {
    /// The name of the scheme, such as `5+4`.
    pub scheme: String,
    /// Blobs that are too small to be coded.
    pub small_bytes: u64,
    /// Blobs that are not coded yet.
    pub waiting_bytes: u64,
    /// Blobs that have both copies and shards.
    pub coded_bytes: u64,
    pub shards_only_bytes: u64,
    /// All copies and shards, including those of recently deleted blobs.
    pub raw_bytes: u64,
    /// How long the first waiting blob has been due, or 0 if none is due.
    pub overdue_seconds: u64,
}
