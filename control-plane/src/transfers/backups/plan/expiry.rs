//! Decides when the backups of a purged account expire. They may be its last copy, so the directory must have a record
//! of the purge, and nothing in the directory or the target may contradict that record.

use super::target;
use crate::{
    context::Context,
    directory::{read, record::backups::ExpiringBackups},
    limits::backups::PURGED_BACKUPS_KEPT_MIN,
};
use bulkhead_api::BackupTarget;
use bulkhead_model::{AccountId, Timestamp, restrictions::Restriction};
use bulkhead_worker::backups::repository::{BackupError, BackupRepository, days};

/// Returns the time before which the backups do not expire, whatever is in the target.
pub fn earliest_expiry(target: &BackupTarget, record: ExpiringBackups) -> Timestamp {
    record.purged_at.plus(days(target.keep_days).max(PURGED_BACKUPS_KEPT_MIN))
}

/// Returns when all backups of the account expire, or `None` if they are kept.
///
/// # Errors
/// Fails if the directory or the target cannot be read.
pub async fn expires_at(
    cx: &Context,
    repository: &BackupRepository,
    account: AccountId,
) -> Result<Option<Timestamp>, BackupError> {
    let view = cx.directory.linearizable_view().await?;
    let record = read::backups::expiring_backups(&view, account)?;
    let Some((record, tombstone)) = record.zip(read::tombstones::purged_account(&view, account)?) else {
        return Ok(None);
    };
    let fleet = target::fleet_id(&view)?;
    let directory_restrictions = read::restrictions(&view, Some(account))?;
    drop(view);

    // If another fleet owned the target at the time, the purge removed only a copy that was restored as a test.
    if repository.owned_since(fleet).await?.is_none_or(|since| since > record.purged_at) {
        return Ok(None);
    }

    // A directory that was recovered from a snapshot may not know that the account has been restored since.
    let last_backup = repository.last_backup(account).await?.newest_readable;
    if last_backup.is_some_and(|(_, summary)| summary.epoch > tombstone.epoch) {
        return Ok(None);
    }

    let restrictions = match repository.load_restrictions(account, false).await {
        // The unreadable file may record a restore.
        Err(BackupError::Refused(_)) => return Ok(None),
        saved_restrictions => saved_restrictions?.merge(&directory_restrictions),
    };
    let is_restored = restrictions.is_imposed(&Restriction::AccountDeletion) == Some(false);
    let has_lost_writes = restrictions.imposed().any(|restriction| matches!(restriction, Restriction::NewerBackup(_)));
    if is_restored || has_lost_writes {
        return Ok(None);
    }

    let newest_chain = repository.list_chains(account).await?.pop();
    let locked_until = newest_chain.and_then(|(_, started_at)| repository.locked_until(started_at));
    Ok(locked_until.max(Some(earliest_expiry(&repository.target, record))))
}
