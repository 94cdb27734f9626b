//! The command that records a cell's checkpoint. The format is frozen.

use crate::directory::{command::CommandSet, format::V13};
use bulkhead_model::{CellId, Timestamp};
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
