//! API types for writing off a cell, which declares its data permanently lost.

use bulkhead_model::{AccountId, CellId, Timestamp, api::cell::StorageAmount};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The accounts and data that are lost if a cell is written off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AtStake")]
pub struct WriteOffImpact {
    pub cell: CellId,
    /// The reason that the cell is not considered lost, and therefore cannot be written off.
    #[serde(rename = "not_lost")]
    pub rejection_reason: Option<String>,
    #[serde(rename = "accounts")]
    pub account_count: u64,
    /// The number of bucket names that the accounts hold.
    #[serde(rename = "buckets")]
    pub bucket_count: u64,
    /// The amount of data that the cell last reported. `None` if the cell has not reported since this control-plane
    /// node started.
    #[serde(rename = "held")]
    pub last_reported_storage: Option<StorageAmount>,
    /// The accounts with the most buckets. There may be more than are listed here.
    #[serde(rename = "largest")]
    pub largest_accounts: Vec<AffectedAccount>,
    /// Copies of the cell's accounts in other cells. They survive the write-off, and an account can fail over to a
    /// complete copy.
    pub copies: Vec<AffectedCopy>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CopyAtStake")]
pub struct AffectedCopy {
    pub account_id: AccountId,
    pub cell: CellId,
    /// Whether the copy is complete and was still receiving its account's changes.
    #[serde(rename = "follows")]
    pub receives_changes: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AccountAtStake")]
pub struct AffectedAccount {
    pub account_id: AccountId,
    pub display_name: String,
    pub email: String,
    #[serde(rename = "buckets")]
    pub bucket_count: u64,
}

/// An account of a cell that was written off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WrittenOffAccount {
    pub account_id: AccountId,
    pub display_name: String,
    pub email: String,
    pub written_off_at: Timestamp,
    /// The names of the account's buckets, which are available again. The list is complete once the cell is retired.
    #[serde(rename = "buckets")]
    pub bucket_names: Vec<String>,
}
