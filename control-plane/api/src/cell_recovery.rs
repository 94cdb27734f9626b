//! Recovery of a cell that has lost a majority of its voters.

use bulkhead_model::{AccountId, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The effects of a recovery, for an operator to confirm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellRecoveryPlan {
    /// The node with the newest surviving index.
    #[serde(rename = "source")]
    pub source_node: NodeId,
    /// The time of the last change in that index. Later changes may be missing.
    #[serde(rename = "last_change")]
    pub last_change_at: Timestamp,
    /// The nodes that do not respond or have lost their index. They can never rejoin the cell.
    pub expelled: Vec<NodeId>,
}

/// The state of a cell's latest recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellRecovery {
    pub at: Timestamp,
    /// Changes between this time and `at` may be missing.
    #[serde(rename = "last_change")]
    pub last_change_at: Timestamp,
    /// Whether all accounts have been checked.
    pub is_finished: bool,
    /// The expelled nodes that have not been replaced yet.
    pub nodes_to_replace: Vec<NodeId>,
    /// Up to 32 accounts that stay out of service until an operator acts. Empty while the checks are making progress.
    #[serde(rename = "blocked")]
    pub blocked_accounts: Vec<BlockedAccount>,
    /// The accounts whose last backup may contain changes that the cell is missing, each with the time of that backup.
    pub newer_backups: Vec<(AccountId, Timestamp)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedAccount {
    pub account_id: AccountId,
    #[serde(rename = "why")]
    pub reason: String,
}
