//! The command that restores configuration from the *recovery notes*, a copy of the fleet's configuration that every
//! cell stores. The command's encoding must not change.

use crate::directory::{
    command::DirectoryCommand,
    record::{Cell, disaster_recovery::WrittenOffCell, rollout::BuildRollout},
};
use bulkhead_api::ConfiguredValues;
use bulkhead_model::{AccountId, CellId, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedSetting {
    pub name: String,
    pub version: u64,
    pub values: ConfiguredValues,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SavedWriteOff {
    pub id: CellId,
    pub cell: Cell,
    pub record: WrittenOffCell,
}

/// Restores the records from the recovery notes that are newer than the directory's.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreConfiguration {
    pub saved_at: Timestamp,
    pub settings: Vec<SavedSetting>,
    /// The names of buckets that were lost in a write-off, each with the account for which the name is reserved.
    pub reserved_bucket_names: Vec<(String, AccountId)>,
    /// The last rollout. It determines which build each process must run.
    pub rollout: Option<BuildRollout>,
    /// The written-off cells, whose nodes may come back online with writes that must be saved.
    pub written_off_cells: Vec<SavedWriteOff>,
}

impl DirectoryCommand for RestoreConfiguration {
    const TAG: Option<u32> = Some(68);

    fn name(&self) -> String {
        "RestoreConfiguration".into()
    }
}
