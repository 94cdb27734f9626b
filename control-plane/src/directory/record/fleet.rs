//! Records of the fleet's identity and of the directory's recovery. Added in directory format 7.

use bulkhead_model::{CellId, FleetId, Timestamp};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The fleet that the directory belongs to.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FleetRecord {
    pub id: FleetId,
    /// When the directory was assigned this identity.
    #[serde(rename = "since")]
    pub id_assigned_at: Timestamp,
    pub recovery: RecoveryState,
}

/// The progress of a recovery of the directory.
///
/// ```text
///  Importing ─► Comparing ─► NotRecovering
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecoveryState {
    /// No recovery is in progress.
    #[serde(rename = "Done")]
    NotRecovering,
    /// The rows of a snapshot are being imported.
    Importing {
        /// Hex SHA-256 of the snapshot. After a crash, the import can only continue with the same snapshot.
        #[serde(rename = "copy")]
        snapshot_hash: String,
    },
    /// The directory was rebuilt from a snapshot or from the cells, and is being compared with the contents of the
    /// cells.
    Comparing,
}

/// The directory's hold, during which nothing is deleted. The record exists while the directory's recovery waits for
/// cells, even after an operator has run `bulkhead control-plane recovery --finish`. Since directory format 12.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DirectoryHold {
    /// The cells that have neither responded nor been written off.
    #[serde(rename = "unheard")]
    pub awaited_cells: BTreeSet<CellId>,
}
