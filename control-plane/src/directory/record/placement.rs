//! Records that describe how cells share hosts.

use crate::directory::format::V13;
use bulkhead_hosting::allocation::{NodeAllocation, NodeKind};
use bulkhead_model::{CellId, Timestamp};
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

/// The disks and memory of a node on its host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredAllocation(pub NodeAllocation);

/// Why a cell was created, unless it is an ordinary cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CellPurpose {
    /// The cell tests a build during a rollout, and takes no accounts.
    Trial,
    /// The cell receives the copy that a backup drill restores, and takes no accounts.
    Drill,
    /// The cell takes over the accounts of this cell, which is then retired.
    SuccessorOf(CellId),
}

impl CellPurpose {
    pub fn is_temporary(&self) -> bool {
        matches!(self, Self::Trial | Self::Drill)
    }

    /// Returns the kind of the nodes with which a cell of this purpose is created.
    pub fn node_kind(purpose: Option<&Self>) -> NodeKind<'_> {
        match purpose {
            None => NodeKind::Permanent,
            Some(Self::Trial | Self::Drill) => NodeKind::Temporary,
            Some(Self::SuccessorOf(cell)) => NodeKind::SuccessorOf(cell),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredCellPurpose {
    /// Distinguishes the cell from a later one of the same name.
    pub cell_created: Timestamp,
    pub purpose: CellPurpose,
}

records! { V13; StoredAllocation => "allocation of a node", StoredCellPurpose => "purpose of a cell"; }
