//! Restores every account of the backup target that a new fleet does not have yet.

use super::{RestoreOptions, unused_accounts};
use crate::{
    CliError, Connection, WaitOption,
    backup_selection::{account_label_from_backup, list_stored_backups},
    endpoints::backups,
    limits::{RESTORE_BATCH_ACCOUNTS, RESTORE_WAIT_SECONDS},
    output::format_time,
    restore_report::{describe_restore, watch},
};
use bulkhead_api::{BackupRestore, BackupRestoreRequest, RestoreKind, StoredBackups};
use bulkhead_model::Timestamp;

/// Returns a summary. Fails if no account is restored or, unless `skip_damaged` is set, if any restore fails.
pub async fn restore_all(
    api: &Connection,
    options: &RestoreOptions,
    start_times: &[Timestamp],
) -> Result<String, CliError> {
    let RestoreOptions { at, skip_damaged, .. } = *options;
    let mut stored = list_stored_backups(api).await?;
    let is_selected = |time: Timestamp| at.is_none_or(|at| time.unix_seconds() <= at.unix_seconds());
    let all_times = stored.iter().flat_map(|backups| &backups.points).map(|point| point.at);
    let backup_times: Vec<_> = all_times.filter(|time| is_selected(*time)).collect();

    let mut summary = String::new();
    let has_backup = |backups: &StoredBackups| backups.points.iter().any(|point| is_selected(point.at));
    for backups in stored.iter().filter(|backups| at.is_some() && backups.purged && has_backup(backups)) {
        summary += &format!(
            "Account {} was deleted. To restore it anyway, run `bulkhead backup restore {}` with --at.\n",
            account_label_from_backup(backups),
            backups.account_id
        );
    }

    stored.retain(|backups| !backups.purged);
    let mut restored_count = stored.iter().filter(|backups| backups.cell.is_some()).count();
    stored.retain(|backups| backups.cell.is_none());

    let (skipped, missing): (Vec<_>, Vec<_>) =
        stored.into_iter().partition(|backups| !has_backup(backups) && backups.damaged_files.is_empty());
    for backups in &skipped {
        let label = account_label_from_backup(backups);
        let id = backups.account_id;
        summary += &match backups.points.is_empty() {
            true => format!("Account {label} has no complete backup.\n"),
            false => format!(
                "Account {label} has only later backups. Restore it with `bulkhead backup restore {id}`, or delete \
                 them with `bulkhead backup remove {id}`.\n"
            ),
        };
    }
    unused_accounts::remove_replaced_root(api).await?;

    let mut failures = String::new();
    for batch in missing.chunks(RESTORE_BATCH_ACCOUNTS) {
        let mut restores = Vec::new();
        for backups in batch {
            match start(api, backups, at, skip_damaged).await {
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
    Ok(summary + &failures + &describe_last_start(&backup_times, start_times).unwrap_or_default())
}

/// The target cannot tell a restart from a test copy that the original never noticed, but an operator may.
fn describe_last_start(backup_times: &[Timestamp], start_times: &[Timestamp]) -> Option<String> {
    let newest = backup_times.iter().max()?;
    let started_at = start_times.iter().filter(|time| *time <= newest).max()?;
    let earlier = backup_times.iter().filter(|time| *time < started_at).max()?;
    Some(format!(
        "The newest backup, of {}, was written by a server that was started at {}. If that was a test copy, restore \
         into an empty directory with `--at {}`.\n",
        format_time(*newest),
        format_time(*started_at),
        format_time(*earlier)
    ))
}

/// Starts the restore of an account, or returns the one that an interrupted run has started.
async fn start(
    api: &Connection,
    stored: &StoredBackups,
    at: Option<Timestamp>,
    skip_damaged: bool,
) -> Result<BackupRestore, CliError> {
    // Only a request with a time may fall back to the newest backup that can be read.
    // The exact time of a backup could select an older one that a wrong clock has dated.
    let latest = stored.points.iter().map(|point| point.at).max();
    let at = at.or(latest.map(|time| time.plus(std::time::Duration::from_secs(1))).filter(|_| skip_damaged));
    let request = BackupRestoreRequest { at, kind: RestoreKind::Account { to: None }, skip_damaged, keep_locks: None };
    let error = match api.call_with_body(backups::START_RESTORE.with_ids(&stored.account_id), &request).await {
        Ok(restore) => return Ok(restore),
        Err(error) => error,
    };

    // An earlier restore of the account may have finished since the backups were listed.
    let last_restore = api.call_optional(backups::LAST_RESTORE.with_ids(&stored.account_id)).await?;
    last_restore.filter(|restore| restore.outcome.failure_reason.is_none()).ok_or(error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn last_start_is_reported_only_if_it_lies_between_backups() {
        let backup_times = [10_000, 20_000, 40_000, 50_000].map(Timestamp);
        let describe = |start_times: &[u64]| {
            describe_last_start(&backup_times, &Vec::from_iter(start_times.iter().copied().map(Timestamp)))
        };
        assert_eq!(describe(&[5_000, 60_000]), None);

        let text = describe(&[15_000, 30_000, 60_000]).expect("a start between backups");
        assert!(
            text.contains("started at 1970-01-01T00:00:30Z") && text.contains("--at 1970-01-01T00:00:20Z"),
            "{text}"
        );
    }
}
