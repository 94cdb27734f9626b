//! Reads the state of backups and restores.

use super::record::BackupRecord;
use crate::directory::{
    keys,
    read::{first_within, get, text_id, within},
    record::backups::RestoreRecord,
};
use bulkhead_api::Restored;
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};

pub fn backup(view: &dyn Reader, account: AccountId) -> Result<Option<BackupRecord>, StoreError> {
    get(view, keys::META, &keys::of_account(keys::BACKUPS, account))
}

pub fn all(view: &dyn Reader) -> Result<Vec<(AccountId, BackupRecord)>, StoreError> {
    within(view, keys::BACKUPS, |rest| text_id("a backup", rest))
}

/// The first `max` records.
pub fn first(view: &dyn Reader, max: usize) -> Result<Vec<(AccountId, BackupRecord)>, StoreError> {
    first_within(view, keys::BACKUPS, max, |rest| text_id("a backup", rest))
}

/// The last finished drill of an account.
pub fn last_drill(view: &dyn Reader, account: AccountId) -> Result<Option<RestoreRecord>, StoreError> {
    let under = |prefix| get::<RestoreRecord>(view, keys::META, &keys::of_account(prefix, account));
    match under(keys::ENDED_RESTORES)? {
        Some(last) if !matches!(last.restore.what, Restored::Drill { .. }) => under(keys::KEPT_DRILLS),
        last => Ok(last),
    }
}
