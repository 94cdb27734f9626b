//! Reads the state of backups and restores.

use super::record::BackupRecord;
use crate::directory::{
    keys,
    read::{get, parse_text_id, scan_prefix, scan_prefix_up_to},
    record::backups::RestoreRecord,
};
use bulkhead_api::RestoreKind;
use bulkhead_model::AccountId;
use bulkhead_raft_store::{Reader, StoreError};

pub fn backup(view: &dyn Reader, account: AccountId) -> Result<Option<BackupRecord>, StoreError> {
    get(view, keys::META, &keys::account_record(keys::BACKUPS, account))
}

pub fn all_backups(view: &dyn Reader) -> Result<Vec<(AccountId, BackupRecord)>, StoreError> {
    scan_prefix(view, keys::BACKUPS, |rest| parse_text_id("a backup", rest))
}

/// Returns the backup records of the first `max` accounts.
pub fn first_backups(view: &dyn Reader, max: usize) -> Result<Vec<(AccountId, BackupRecord)>, StoreError> {
    scan_prefix_up_to(view, keys::BACKUPS, max, |rest| parse_text_id("a backup", rest))
}

/// The last finished drill of an account.
pub fn last_drill(view: &dyn Reader, account: AccountId) -> Result<Option<RestoreRecord>, StoreError> {
    let read_with_prefix = |prefix| get::<RestoreRecord>(view, keys::META, &keys::account_record(prefix, account));
    match read_with_prefix(keys::FINISHED_RESTORES)? {
        Some(last) if !matches!(last.restore.kind, RestoreKind::Drill { .. }) => {
            read_with_prefix(keys::PRESERVED_DRILLS)
        }
        last => Ok(last),
    }
}
