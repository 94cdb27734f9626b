//! Reads the state of backups and restores.

use super::record::BackupRecord;
use crate::directory::{
    keys,
    read::{get, parse_text_id, scan_prefix, scan_prefix_up_to},
    record::backups::RestoreRecord,
};
use bulkhead_api::RestoreKind;
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateReader, StoreError};

pub fn backup(view: &dyn StateReader, account: AccountId) -> Result<Option<BackupRecord>, StoreError> {
    get(view, keys::META, &keys::account_record_key(keys::BACKUP_PREFIX, account))
}

pub fn all_backups(view: &dyn StateReader) -> Result<Vec<(AccountId, BackupRecord)>, StoreError> {
    scan_prefix(view, keys::BACKUP_PREFIX, |key_suffix| parse_text_id("a backup", key_suffix))
}

/// Returns the backup records of the first `max` accounts.
pub fn backups_up_to(view: &dyn StateReader, max: usize) -> Result<Vec<(AccountId, BackupRecord)>, StoreError> {
    scan_prefix_up_to(view, keys::BACKUP_PREFIX, max, |key_suffix| parse_text_id("a backup", key_suffix))
}

/// The last finished drill of an account.
pub fn last_drill(view: &dyn StateReader, account: AccountId) -> Result<Option<RestoreRecord>, StoreError> {
    let read_with_prefix = |prefix| get::<RestoreRecord>(view, keys::META, &keys::account_record_key(prefix, account));
    match read_with_prefix(keys::FINISHED_RESTORE_PREFIX)? {
        Some(last) if !matches!(last.restore.kind, RestoreKind::Drill { .. }) => {
            read_with_prefix(keys::PRESERVED_DRILL_PREFIX)
        }
        last => Ok(last),
    }
}
