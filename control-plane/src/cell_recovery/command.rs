//! The commands that record a cell's checkpoint and the state of its expelled nodes. The formats are frozen.

use crate::directory::{command::CommandSet, format::V13, record::expelled::ExpelledNode};
use bulkhead_model::{CellId, NodeId, Timestamp};
use serde::{Deserialize, Serialize};

/// The cell has committed the checkpoint `at`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordCheckpoint {
    pub cell: CellId,
    /// Distinguishes the cell from a later one with its name.
    pub created: Timestamp,
    pub at: Timestamp,
}

impl CommandSet for RecordCheckpoint {
    const TAG: Option<u32> = Some(69);

    fn version(&self) -> u8 {
        V13
    }

    fn name(&self) -> String {
        "RecordCheckpoint".into()
    }
}

/// A search of an expelled node has ended.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordExpelledWrites {
    pub cell: CellId,
    pub node: NodeId,
    pub record: ExpelledNode,
}

impl CommandSet for RecordExpelledWrites {
    const TAG: Option<u32> = Some(70);

    fn version(&self) -> u8 {
        V13
    }

    fn name(&self) -> String {
        "RecordExpelledWrites".into()
    }
}
