//! The command that restores configuration from the recovery notes. The format is frozen.

use crate::directory::{
    command::CommandSet,
    format::V13,
    record::{Cell, gone::WrittenOffCell, rollout::BuildRollout},
};
use bulkhead_api::ConfiguredValues;
use bulkhead_model::{AccountId, CellId, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotedSetting {
    pub name: String,
    pub version: u64,
    pub values: ConfiguredValues,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotedWriteOff {
    pub id: CellId,
    pub cell: Cell,
    pub record: WrittenOffCell,
}

/// Takes over the records that are newer than the directory's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreConfiguration {
    pub noted_at: Timestamp,
    pub settings: Vec<NotedSetting>,
    /// The names and owners of lost buckets.
    pub reserved_names: Vec<(String, AccountId)>,
    /// The last rollout, which decides which build a process runs.
    pub rollout: Option<BuildRollout>,
    /// The cells whose nodes may return with writes to save.
    pub written_off: Vec<NotedWriteOff>,
}

impl CommandSet for RestoreConfiguration {
    const TAG: Option<u32> = Some(68);

    fn version(&self) -> u8 {
        V13
    }

    fn name(&self) -> String {
        "RestoreConfiguration".into()
    }
}
