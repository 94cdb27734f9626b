//! Directory commands for transfer workers. Their encodings must not change.

use super::DirectoryCommand;
use crate::directory::record::workers::{StalledReplication, WorkerRecord};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum WorkerCommand {
    /// Stores the record of a worker. If the record says that the worker is down and the worker has already been
    /// removed, it is not added again.
    #[serde(rename = "NoteWorker")]
    RecordWorker { name: String, record: WorkerRecord },
    /// Removes the record of a worker. Succeeds even if there is no such worker.
    RemoveWorker { name: String },
    /// Replaces the record of the accounts whose S3 replication jobs are stalled.
    #[serde(rename = "NoteStalledReplication")]
    RecordStalledReplication(StalledReplication),
}

impl DirectoryCommand for WorkerCommand {
    const TAG: Option<u32> = Some(66);
}
