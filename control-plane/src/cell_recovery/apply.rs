//! Stores the last checkpoint of each cell, and the state of its expelled nodes.

use super::command::{RecordCheckpoint, RecordExpelledWrites};
use crate::directory::{
    change_set::{ChangeSet, Decision},
    command::Done,
    keys, read,
    record::gone::LastCheckpoint,
};

pub fn record_checkpoint(
    set: &mut ChangeSet<'_>,
    RecordCheckpoint { cell, created, at }: RecordCheckpoint,
) -> Decision {
    if at > read::checkpoint(set.view, &cell)? {
        set.put(keys::META, keys::checkpoint(&cell), &LastCheckpoint { created, at });
    }
    Ok(Done::Ok)
}

pub fn record_expelled_writes(
    set: &mut ChangeSet<'_>,
    RecordExpelledWrites { cell, node, record }: RecordExpelledWrites,
) -> Decision {
    if read::has_unsaved_writes(set.view, &cell, node)? {
        set.put(keys::META, keys::expelled_node(&cell, node), &record);
    }
    Ok(Done::Ok)
}
