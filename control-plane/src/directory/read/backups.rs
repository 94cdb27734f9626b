//! Typed reads of backups and restores, on any [`StateReader`].

use super::{get, parse_text_id, scan_prefix};
use crate::directory::{
    keys,
    record::{
        backups::{
            BackupConfig, BackupScheduleChangedAt, BackupTargetChangedAt, ExpiringBackups, RestoreRecord, TargetChecks,
            TargetJobErrors,
        },
        target_claims::TargetClaims,
    },
};
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};

pub fn backup_config(view: &dyn StateReader) -> Result<BackupConfig, StoreError> {
    Ok(get(view, keys::META, keys::BACKUP_CONFIG_KEY)?.unwrap_or_default())
}

/// Returns when the backup target (the place where backups are stored) or one of its options was last set.
pub fn target_changed_at(view: &dyn StateReader) -> Result<Timestamp, StoreError> {
    let BackupTargetChangedAt(changed_at) = get(view, keys::META, keys::BACKUP_TARGET_CHANGED_KEY)?.unwrap_or_default();
    Ok(changed_at.max(backup_config(view)?.target_set_at))
}

pub fn target_checks(view: &dyn StateReader) -> Result<TargetChecks, StoreError> {
    Ok(get(view, keys::META, TargetChecks::KEY)?.unwrap_or_default())
}

pub fn target_job_errors(view: &dyn StateReader) -> Result<TargetJobErrors, StoreError> {
    Ok(get(view, keys::META, TargetJobErrors::KEY)?.unwrap_or_default())
}

pub fn target_claims(view: &dyn StateReader) -> Result<TargetClaims, StoreError> {
    Ok(get(view, keys::META, TargetClaims::KEY)?.unwrap_or_default())
}

pub fn expiring_backups(view: &dyn StateReader, account: AccountId) -> Result<Option<ExpiringBackups>, StoreError> {
    get(view, keys::META, &keys::account_record_key(keys::EXPIRING_BACKUPS_PREFIX, account))
}

pub fn all_expiring_backups(view: &dyn StateReader) -> Result<Vec<(AccountId, ExpiringBackups)>, StoreError> {
    scan_prefix(view, keys::EXPIRING_BACKUPS_PREFIX, |key_suffix| parse_text_id("expiring backups", key_suffix))
}

/// Returns the account's restore or restore drill that is in progress.
pub fn running_restore(view: &dyn StateReader, account: AccountId) -> Result<Option<RestoreRecord>, StoreError> {
    get(view, keys::META, &keys::account_record_key(keys::RUNNING_RESTORE_PREFIX, account))
}

pub fn running_restores(view: &dyn StateReader) -> Result<Vec<(AccountId, RestoreRecord)>, StoreError> {
    scan_prefix(view, keys::RUNNING_RESTORE_PREFIX, |key_suffix| parse_text_id("a restore", key_suffix))
}

/// Returns whether a restore or a restore drill is writing into this cell. The account that is being restored is not
/// included in the cell's account count.
pub fn is_restoring_into(view: &dyn StateReader, cell: &CellId) -> Result<bool, StoreError> {
    Ok(running_restores(view)?.iter().any(|(_, record)| record.destination.as_ref().is_some_and(|(to, _)| to == cell)))
}

/// Returns the account's running restore or drill, or else the last finished one.
pub fn latest_restore(view: &dyn StateReader, account: AccountId) -> Result<Option<RestoreRecord>, StoreError> {
    let last_finished = || get(view, keys::META, &keys::account_record_key(keys::FINISHED_RESTORE_PREFIX, account));
    running_restore(view, account)?.map_or_else(last_finished, |record| Ok(Some(record)))
}

/// Whether a restore or a drill has a copy of the account in this cell.
pub fn has_restore_copy(view: &dyn StateReader, account: AccountId, cell: &CellId) -> Result<bool, StoreError> {
    Ok(running_restore(view, account)?
        .and_then(|record| record.destination)
        .is_some_and(|(copy_cell, _)| copy_cell == *cell))
}

/// When scheduled backups were last enabled, or zero if they never were.
pub fn backups_last_enabled_at(view: &dyn StateReader) -> Result<Timestamp, StoreError> {
    let BackupScheduleChangedAt(enabled_at) = get(view, keys::META, keys::BACKUPS_STARTED_KEY)?.unwrap_or_default();
    Ok(enabled_at)
}

/// When scheduled backups were last disabled, or zero if they never were.
pub fn backups_last_disabled_at(view: &dyn StateReader) -> Result<Timestamp, StoreError> {
    let BackupScheduleChangedAt(disabled_at) = get(view, keys::META, keys::BACKUPS_STOPPED_KEY)?.unwrap_or_default();
    Ok(disabled_at)
}
