//! Stores the time of each cell's last freshness marker (a timestamp that reveals a rollback of its disks). Also
//! stores, for each expelled node, whether the writes that only it had have been copied back to their accounts.

use super::command::{RecordExpelledWrites, RecordFreshnessMarker};
use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::CommandResult,
    keys, read,
    record::{disaster_recovery::LastFreshnessMarker, expelled::ExpelledWriteRecovery},
};

pub fn record_freshness_marker(
    changes: &mut ChangeSet<'_>,
    RecordFreshnessMarker { cell, created, at }: RecordFreshnessMarker,
) -> ApplyResult {
    if at > read::last_freshness_marker_at(changes.view, &cell)? {
        changes.put(
            keys::META,
            keys::freshness_marker(&cell),
            &LastFreshnessMarker { cell_created: created, committed_at: at },
        );
    }
    Ok(CommandResult::Ok)
}

pub fn record_expelled_writes(
    changes: &mut ChangeSet<'_>,
    RecordExpelledWrites { cell, node, record }: RecordExpelledWrites,
) -> ApplyResult {
    let stored = read::expelled_node(changes.view, &cell, node)?;
    if stored.is_some_and(|stored| {
        stored.loss_count == record.loss_count && stored.unsent_writes_state != ExpelledWriteRecovery::Saved
    }) {
        changes.put(keys::META, keys::expelled_node(&cell, node), &record);
    }
    Ok(CommandResult::Ok)
}
