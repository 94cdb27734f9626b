//! Stores the time of each cell's last checkpoint (a timestamp that reveals a rollback of its disks), and whether the
//! writes of each node that a cell recovery has expelled have been saved.

use super::command::{RecordCheckpoint, RecordExpelledWrites};
use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::CommandResult,
    keys, read,
    record::{deleted_or_lost::LastCheckpoint, expelled::ExpelledWriteRecovery},
};

pub fn record_checkpoint(
    changes: &mut ChangeSet<'_>,
    RecordCheckpoint { cell, created, at }: RecordCheckpoint,
) -> ApplyResult {
    if at > read::last_checkpoint_at(changes.view, &cell)? {
        changes.put(keys::META, keys::checkpoint(&cell), &LastCheckpoint { cell_created: created, committed_at: at });
    }
    Ok(CommandResult::Ok)
}

pub fn record_expelled_writes(
    changes: &mut ChangeSet<'_>,
    RecordExpelledWrites { cell, node, record }: RecordExpelledWrites,
) -> ApplyResult {
    let stored = read::expelled_node(changes.view, &cell, node)?;
    if stored.is_some_and(|stored| {
        stored.loss_count == record.loss_count && stored.write_recovery != ExpelledWriteRecovery::Saved
    }) {
        changes.put(keys::META, keys::expelled_node(&cell, node), &record);
    }
    Ok(CommandResult::Ok)
}
