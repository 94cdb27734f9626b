//! The recovery of a cell that has lost most of its voters.

use bulkhead_model::{AccountId, NodeId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The effects of a recovery, for an operator to confirm.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellRecoveryPlan {
    /// The node with the newest surviving index.
    pub source: NodeId,
    /// Later changes may be missing.
    pub last_change: Timestamp,
    /// The nodes that do not respond or have lost their index. They can never rejoin the cell.
    pub expelled: Vec<NodeId>,
}

/// The state of a cell's latest recovery.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellRecovery {
    pub at: Timestamp,
    /// Changes between this time and `at` may be missing.
    pub last_change: Timestamp,
    /// All accounts were checked.
    pub is_finished: bool,
    /// The expelled nodes that have not been replaced yet.
    pub nodes_to_replace: Vec<NodeId>,
    /// Up to 32 accounts that stay out of service until an operator acts. Empty while the checks progress.
    pub blocked: Vec<BlockedAccount>,
    /// The accounts whose last backup may have changes that the cell lacks, with the time of that backup.
    pub newer_backups: Vec<(AccountId, Timestamp)>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BlockedAccount {
    pub account_id: AccountId,
    pub why: String,
}
