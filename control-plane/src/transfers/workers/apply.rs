//! Stores and removes the records of transfer workers.

use crate::{
    directory::{
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection, workers::WorkerCommand},
        keys, read,
    },
    limits::workers::WORKERS_MAX,
};

pub fn run(changes: &mut ChangeSet<'_>, command: WorkerCommand) -> ApplyResult {
    match command {
        WorkerCommand::RecordWorker { name, record } => {
            let is_new = read::workers::worker(changes.view, &name)?.is_none();
            if is_new && read::workers::all(changes.view)?.len() >= WORKERS_MAX {
                let reason = format!("the fleet has {WORKERS_MAX} workers; remove some with `bulkhead worker remove`");
                return Err(Rejection::Conflict { reason }.into());
            }
            if !is_new || record.down_since.is_none() {
                changes.put(keys::META, keys::worker(&name), &record);
            }
        }
        WorkerCommand::RemoveWorker { name } => {
            changes.delete(keys::META, keys::worker(&name));
            changes.audit_command(name);
        }
        WorkerCommand::RecordStalledReplication(stalled) => {
            changes.put(keys::META, keys::STALLED_REPLICATION_KEY.to_vec(), &stalled);
        }
    }

    Ok(CommandResult::Ok)
}
