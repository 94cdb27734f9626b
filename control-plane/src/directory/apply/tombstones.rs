//! Stores tombstones, which record deletions. A tombstone is proposed after the cell has confirmed the deletion, and
//! before the directory removes its record of the deleted account, key or bucket.

use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::CommandResult,
    keys, read,
    record::disaster_recovery::StoredTombstone,
};
use bulkhead_model::tombstone::Tombstone;

pub fn add(changes: &mut ChangeSet<'_>, tombstones: Vec<Tombstone>) -> ApplyResult {
    for new in tombstones {
        if read::tombstones::latest(changes.view, new.account, &new.resource)?
            .is_none_or(|existing| new.supersedes(&existing))
        {
            let key = keys::tombstone(&new.storage_key());
            let recorded_at = changes.command_time();
            changes.put_or_delete_meta(key, Some(&StoredTombstone { tombstone: new, recorded_at }));
        }
    }

    Ok(CommandResult::Ok)
}
