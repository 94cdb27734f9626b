//! Writing off a cell whose data is lost.

use bulkhead_model::{AccountId, CellId, Timestamp, api::cell::StorageAmount};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What is given up when a cell is written off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AtStake {
    pub cell: CellId,
    /// Why the cell is not lost, and so cannot be written off.
    pub not_lost: Option<String>,
    pub accounts: u64,
    /// Bucket names that the accounts hold.
    pub buckets: u64,
    /// What the cell held when it was last heard from. `None` if that was before this node of the control plane started.
    pub held: Option<StorageAmount>,
    /// The accounts with the most buckets. There may be more than are listed here.
    pub largest: Vec<AccountAtStake>,
    /// Copies of its accounts in other cells. They outlive the write-off, and a failover can serve those that are complete.
    #[serde(default)]
    pub copies: Vec<CopyAtStake>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CopyAtStake {
    pub account_id: AccountId,
    pub cell: CellId,
    /// False for a copy that had stopped following its account, or never became complete.
    pub follows: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountAtStake {
    pub account_id: AccountId,
    pub display_name: String,
    pub email: String,
    pub buckets: u64,
}

/// An account of a cell that was written off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WrittenOffAccount {
    pub account_id: AccountId,
    pub display_name: String,
    pub email: String,
    pub written_off_at: Timestamp,
    /// The names of its buckets, which are free again. Complete once the cell is retired.
    pub buckets: Vec<String>,
}
