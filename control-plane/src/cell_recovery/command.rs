//! The commands that record a cell's freshness marker (a timestamp that reveals a rollback of its disks) and the state
//! of the nodes that a recovery has expelled from their cell. Their stored formats must not change.

use crate::directory::{command::DirectoryCommand, record::expelled::ExpelledNode};
use bulkhead_model::{CellId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// Records that the cell has committed the freshness marker with the timestamp `at`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordFreshnessMarker {
    pub cell: CellId,
    /// The cell's creation time, which distinguishes it from a later cell with the same name.
    pub created: Timestamp,
    pub at: Timestamp,
}

impl DirectoryCommand for RecordFreshnessMarker {
    const TAG: Option<u32> = Some(69);

    fn name(&self) -> String {
        "RecordCheckpoint".into()
    }
}

/// Records the result of searching an expelled node for writes that its cell has lost.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordExpelledWrites {
    pub cell: CellId,
    pub node: NodeId,
    pub record: ExpelledNode,
}

impl DirectoryCommand for RecordExpelledWrites {
    const TAG: Option<u32> = Some(70);

    fn name(&self) -> String {
        "RecordExpelledWrites".into()
    }
}
