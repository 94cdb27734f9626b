//! Accounts that were deleted and can be undeleted, and accounts that were lost with their cell. Since version 7. Since version 12, lost nodes too.

use bulkhead_api::CellNode;
use bulkhead_model::{AccountId, CellId, Timestamp, restrictions::Restrictions, tombstone::Tombstone};
use serde::{Deserialize, Serialize};

/// An account whose cell was written off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenOff {
    pub cell: CellId,
    pub display_name: String,
    pub email: String,
    pub at: Timestamp,
}

/// Since version 12. Kept for good: a cell that still has the deleted data may return at any time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTombstone {
    pub tombstone: Tombstone,
    /// When the directory recorded it.
    pub at: Timestamp,
}

/// Outlives its account, which may be restored from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRestrictions(pub Restrictions);

/// The owner of a bucket that was lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservedName(pub AccountId);

/// The nodes of a written-off cell may only have been disconnected.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenOffCell {
    pub nodes: Vec<CellNode>,
    pub rescue: Rescue,
}

/// The progress of saving the writes of a written-off cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Rescue {
    /// No node with data responds.
    Waiting,
    /// With the current step or obstacle.
    Running(String),
    /// The writes were given up.
    Ended,
    /// The accounts have all of the writes, unless they lose them again.
    Saved,
}

/// The last checkpoint that a cell is known to have committed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastCheckpoint {
    /// Distinguishes the cell from a later one with its name.
    pub created: Timestamp,
    pub at: Timestamp,
}
