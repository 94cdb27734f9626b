//! Records that protect data after a deletion or a loss: tombstones, restrictions, written-off cells and their
//! accounts, reserved bucket names, and freshness markers. The earliest of these records were added in directory format
//! 7.

use bulkhead_api::CellNode;
use bulkhead_model::{AccountId, CellId, Timestamp, restrictions::Restrictions, tombstone::Tombstone};
use serde::{Deserialize, Serialize};

/// An account whose cell was written off.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenOffAccount {
    pub cell: CellId,
    pub display_name: String,
    pub email: String,
    pub written_off_at: Timestamp,
}

/// A stored tombstone, since directory format 12. It is kept permanently, because a cell that still has the deleted
/// data may return at any time.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredTombstone {
    pub tombstone: Tombstone,
    /// When the directory recorded the tombstone.
    pub recorded_at: Timestamp,
}

/// The restrictions of an account or of the fleet. An account's restrictions are kept after it is deleted, because the
/// account may be restored from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredRestrictions(pub Restrictions);

/// The account that owned a lost bucket, and for which the bucket's name stays reserved.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReservedBucketName(pub AccountId);

/// A cell that was declared permanently lost. Its nodes are recorded because they may only have been disconnected, and
/// their writes can be saved if they return.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct WrittenOffCell {
    pub nodes: Vec<CellNode>,
    #[serde(rename = "rescue")]
    pub unsent_writes_state: UnsentWritesState,
}

/// The progress of copying the writes that exist only in a written-off cell to the cells that now serve its accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum UnsentWritesState {
    /// No node of the cell that still has data is responding.
    Waiting,
    /// The writes are being saved. Holds the current step, or the reason why it is blocked.
    Running(String),
    /// The writes were discarded.
    #[serde(rename = "Ended")]
    Discarded,
    /// All writes have been copied to the cells that now serve the accounts. Those cells could still lose them later.
    Saved,
}

/// The last freshness marker that a cell is known to have committed. A freshness marker is a timestamp in the cell's
/// index, which reveals whether the index has been rolled back.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastFreshnessMarker {
    /// Distinguishes the cell from a later one of the same name.
    pub cell_created: Timestamp,
    pub committed_at: Timestamp,
}
