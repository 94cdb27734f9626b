//! Typed reads of backups and restores, on any [`Reader`].

use super::{get, text_id, within};
use crate::directory::{
    keys,
    record::backups::{BackupPlan, RestoreRecord, ScheduleChanged, TargetChanged},
};
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_replica::{Reader, StoreError};

pub fn plan(view: &dyn Reader) -> Result<BackupPlan, StoreError> {
    Ok(get(view, keys::META, keys::BACKUP_PLAN_KEY)?.unwrap_or_default())
}

/// When the target or one of its options was last set.
pub fn target_changed(view: &dyn Reader) -> Result<Timestamp, StoreError> {
    let TargetChanged(at) = get(view, keys::META, keys::TARGET_CHANGED_KEY)?.unwrap_or_default();
    Ok(at.max(plan(view)?.since))
}

/// The restore or drill of an account that is under way.
pub fn restoring(view: &dyn Reader, account: AccountId) -> Result<Option<RestoreRecord>, StoreError> {
    get(view, keys::META, &keys::of_account(keys::RUNNING_RESTORES, account))
}

pub fn all_restoring(view: &dyn Reader) -> Result<Vec<(AccountId, RestoreRecord)>, StoreError> {
    within(view, keys::RUNNING_RESTORES, |rest| text_id("a restore", rest))
}

/// Whether a restore or a drill is filling this cell. Its copy is not counted among the cell's accounts.
pub fn is_restoring_into(view: &dyn Reader, cell: &CellId) -> Result<bool, StoreError> {
    Ok(all_restoring(view)?.iter().any(|(_, record)| record.copy.as_ref().is_some_and(|(to, _)| to == cell)))
}

/// The one that is under way, or else the last one.
pub fn latest_restore(view: &dyn Reader, account: AccountId) -> Result<Option<RestoreRecord>, StoreError> {
    let ended = || get(view, keys::META, &keys::of_account(keys::ENDED_RESTORES, account));
    restoring(view, account)?.map_or_else(ended, |found| Ok(Some(found)))
}

/// Whether a restore or a drill has a copy of the account in this cell.
pub fn has_copy(view: &dyn Reader, account: AccountId, cell: &CellId) -> Result<bool, StoreError> {
    Ok(restoring(view, account)?.and_then(|record| record.copy).is_some_and(|(of, _)| of == *cell))
}

/// When backups were last started, or zero if they never were.
pub fn last_start(view: &dyn Reader) -> Result<Timestamp, StoreError> {
    let ScheduleChanged(at) = get(view, keys::META, keys::BACKUPS_STARTED_KEY)?.unwrap_or_default();
    Ok(at)
}

/// When backups were last stopped, or zero if they never were.
pub fn last_stop(view: &dyn Reader) -> Result<Timestamp, StoreError> {
    let ScheduleChanged(at) = get(view, keys::META, keys::BACKUPS_STOPPED_KEY)?.unwrap_or_default();
    Ok(at)
}
