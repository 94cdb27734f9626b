//! Restores every account of the backup target that a new fleet does not have yet.

use super::unused_accounts;
use crate::{
    CliError, Connection, WaitOption,
    backup_selection::{account_label_from_backup, list_stored_backups},
    endpoints::backups,
    limits::{RESTORE_BATCH_ACCOUNTS, RESTORE_WAIT_SECONDS},
    restore_report::{describe_restore, watch},
};
use bulkhead_api::{BackupRestore, BackupRestoreRequest, RestoreKind, StoredBackups};

/// Returns a summary. Fails if no account is restored or, unless `skip_damaged` is set, if any restore fails.
pub async fn restore_all(api: &Connection, skip_damaged: bool) -> Result<String, CliError> {
    let mut stored = list_stored_backups(api).await?;
    stored.retain(|backups| !backups.purged);
    let mut restored_count = stored.iter().filter(|backups| backups.cell.is_some()).count();
    stored.retain(|backups| backups.cell.is_none());

    let mut summary = String::new();
    let (unfinished, missing): (Vec<_>, Vec<_>) =
        stored.into_iter().partition(|backups| backups.points.is_empty() && backups.damaged_files.is_empty());
    for backups in &unfinished {
        summary += &format!("Account {} has no complete backup.\n", account_label_from_backup(backups));
    }
    unused_accounts::remove_replaced_root(api).await?;

    let mut failures = String::new();
    for batch in missing.chunks(RESTORE_BATCH_ACCOUNTS) {
        let mut restores = Vec::new();
        for backups in batch {
            match start(api, backups, skip_damaged).await {
                Ok(restore) => restores.push(restore),
                Err(error) => {
                    failures += &format!("Account {} was not restored: {error}\n", account_label_from_backup(backups));
                }
            }
        }

        let names = watch(api, &mut restores, WaitOption { wait: RESTORE_WAIT_SECONDS }).await?;
        for restore in &restores {
            if restore.finished_at.is_some() && restore.outcome.failure_reason.is_none() {
                restored_count += 1;
                summary += &describe_restore(restore, &names);
            } else {
                failures += &describe_restore(restore, &names);
            }
        }
    }

    if restored_count == 0 && failures.is_empty() {
        return Err(CliError::Failed(format!("{summary}The backup target has no account that can be restored")));
    }
    if restored_count == 0 || !failures.is_empty() && !skip_damaged {
        return Err(CliError::Failed(format!(
            "the restore is incomplete.\n{summary}{failures}Remove the cause, and run the command again to continue. \
             With --skip-damaged, it restores what it can"
        )));
    }
    Ok(summary + &failures)
}

/// Starts the restore of an account, or returns the one that an interrupted run has started.
async fn start(api: &Connection, stored: &StoredBackups, skip_damaged: bool) -> Result<BackupRestore, CliError> {
    // Only a request with a time may fall back to the newest backup that can be read.
    // The exact time of a backup could select an older one that a wrong clock has dated.
    let latest = stored.points.iter().map(|point| point.at).max();
    let at = latest.map(|time| time.plus(std::time::Duration::from_secs(1))).filter(|_| skip_damaged);
    let request = BackupRestoreRequest { at, kind: RestoreKind::Account { to: None }, skip_damaged, keep_locks: None };
    let error = match api.call_with_body(backups::START_RESTORE.with_ids(&stored.account_id), &request).await {
        Ok(restore) => return Ok(restore),
        Err(error) => error,
    };

    // An earlier restore of the account may have finished since the backups were listed.
    let last_restore = api.call_optional(backups::LAST_RESTORE.with_ids(&stored.account_id)).await?;
    last_restore.filter(|restore| restore.outcome.failure_reason.is_none()).ok_or(error)
}
