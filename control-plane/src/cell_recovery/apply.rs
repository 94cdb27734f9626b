//! Stores the last checkpoint of each cell.

use super::command::RecordCheckpoint;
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
