//! Stores and removes the records of transfer workers.

use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal, workers::WorkerCommand},
        keys, read,
    },
    limits::workers::WORKERS_MAX,
};

pub fn run(set: &mut ChangeSet<'_>, command: WorkerCommand) -> Decision {
    match command {
        WorkerCommand::NoteWorker { name, record } => {
            let is_new = read::workers::worker(set.view, &name)?.is_none();
            if is_new && read::workers::all(set.view)?.len() >= WORKERS_MAX {
                let why = format!("the fleet has {WORKERS_MAX} workers; remove some with `bulkhead worker remove`");
                return Err(Refusal::Conflict { why }.into());
            }
            if !is_new || record.down_since.is_none() {
                set.put(keys::META, keys::worker(&name), &record);
            }
        }
        WorkerCommand::RemoveWorker { name } => {
            set.delete(keys::META, keys::worker(&name));
            set.note_change_of(name);
        }
        WorkerCommand::NoteStalledReplication(stalled) => {
            set.put(keys::META, keys::STALLED_REPLICATION_KEY.to_vec(), &stalled);
        }
    }
    Ok(Done::Ok)
}
