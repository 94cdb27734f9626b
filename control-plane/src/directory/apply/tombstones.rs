//! Records deletions. The proposer adds the tombstone after the cell has confirmed the deletion, and before the directory forgets the record.

use crate::directory::{
    change_set::{ChangeSet, Decision},
    command::Done,
    keys, read,
    record::gone::StoredTombstone,
};
use bulkhead_model::tombstone::Tombstone;

pub fn add(set: &mut ChangeSet<'_>, all: Vec<Tombstone>) -> Decision {
    for new in all {
        if read::tombstones::of(set.view, new.account, &new.what)?.is_none_or(|known| new.supersedes(&known)) {
            let key = keys::tombstone(&new.path());
            let at = set.time();
            set.put_or_delete(key, Some(&StoredTombstone { tombstone: new, at }));
        }
    }
    Ok(Done::Ok)
}
