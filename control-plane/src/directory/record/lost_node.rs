//! The record of the node that was most recently declared lost in a cell.

use crate::directory::format::V12;
use bulkhead_model::Timestamp;
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};

/// A node whose data an operator has declared lost, so that its replacement does not wait for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LostNode {
    /// Distinguishes the cell from a later one of the same name.
    pub cell_created: Timestamp,
    pub node: bulkhead_model::NodeId,
}

records! { V12; LostNode => "lost node"; }
