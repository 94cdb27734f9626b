//! Reads the state of backups and restores.

use super::record::BackupRecord;
use crate::directory::{
    keys,
    read::{get, text_id, within},
    record::backups::RestoreRecord,
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Reader, StoreError};

pub fn backup(view: &dyn Reader, account: AccountId) -> Result<Option<BackupRecord>, StoreError> {
    get(view, keys::META, &keys::of_account(keys::BACKUPS, account))
}

pub fn all(view: &dyn Reader) -> Result<Vec<(AccountId, BackupRecord)>, StoreError> {
    within(view, keys::BACKUPS, |rest| text_id("a backup", rest))
}

pub fn all_restoring(view: &dyn Reader) -> Result<Vec<(AccountId, RestoreRecord)>, StoreError> {
    within(view, keys::RUNNING_RESTORES, |rest| text_id("a restore", rest))
}

/// The last finished restore or drill of each account.
pub fn all_restored(view: &dyn Reader) -> Result<Vec<(AccountId, RestoreRecord)>, StoreError> {
    within(view, keys::ENDED_RESTORES, |rest| text_id("a restore", rest))
}
