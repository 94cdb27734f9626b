//! Directory commands for transfer workers. Their encodings must not change.

use super::DirectoryCommand;
use crate::directory::{
    format::V12,
    record::workers::{StalledReplication, WorkerRecord},
};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerCommand {
    /// Stores the record of a worker. A worker that is down and has been removed is not added again.
    NoteWorker { name: String, record: WorkerRecord },
    /// Removes the record of a worker. Succeeds even if there is no such worker.
    RemoveWorker { name: String },
    /// Replaces the record of stalled replication jobs.
    NoteStalledReplication(StalledReplication),
}

impl DirectoryCommand for WorkerCommand {
    const TAG: Option<u32> = Some(66);

    fn version(&self) -> u8 {
        V12
    }
}
