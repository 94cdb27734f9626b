//! Records of moves between cells, of the copies that they leave, and of cells that are being drained.

use bulkhead_model::{Epoch, Timestamp, api::control_plane::Figures};
use bulkhead_moves::Move;
use serde::{Deserialize, Serialize};

/// The latest move of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveRecord {
    pub state: Move,
    /// The room that the target keeps for the account until the move is decided.
    pub room: Figures,
    pub began: Timestamp,
    /// When the step was entered.
    pub since: Timestamp,
    pub by: String,
    /// Why the move does not go on.
    pub trouble: Option<String>,
    pub expected_pause_ms: Option<u64>,
}

/// A copy of an account in a cell that does not serve it. It counts among that cell's accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyRecord {
    /// See [`bulkhead_moves::Standing::Copy`].
    pub began: Epoch,
    /// When it is deleted, if the account's bytes are all found then.
    pub until: Timestamp,
    pub state: CopyState,
    /// Why the copy does not follow, or is not deleted.
    pub trouble: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyState {
    /// A move back goes on from this copy.
    Following,
    /// The copy has the account as it once was.
    Stale,
    /// Nobody needs it: it is deleted without an inspection.
    Unwanted,
}

/// A closed cell whose accounts are moved away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Drain {
    pub since: Timestamp,
}
