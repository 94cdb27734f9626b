//! Applies the commands that track backup schedules, backup results and running restores. The backup data itself is in
//! the backup target.

use super::{
    command::{BackupCommand, ClaimChange, TargetJobCommand},
    record::BackupRecord,
};
use crate::{
    cells::apply::lifecycle,
    directory::{
        apply::backup_expiry,
        change_set::{ApplyResult, ChangeSet},
        command::{CommandResult, Rejection},
        format::{V13, V14},
        keys, read,
        record::{
            backups::{
                BackupConfig, BackupScheduleChangedAt, BackupTargetChangedAt, RestoreRecord, TargetCheck,
                TargetChecker, TargetChecks, TargetJobErrors,
            },
            disaster_recovery::ReservedBucketName,
            target_claims::{TargetClaims, TargetRole},
        },
    },
    limits::backups::{CLAIMED_TARGETS_MAX, KNOWN_CLAIMS_MAX, RESTORES_MAX},
};
use bulkhead_api::{AccountBackupStatus, BackupPoint, BackupRequests, RestoreKind, RestoreOutcome};
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_raft_store::StoreError;
use std::time::Duration;

pub fn run(changes: &mut ChangeSet<'_>, command: BackupCommand) -> ApplyResult {
    let old_config = read::backups::backup_config(changes.view)?;
    let now = changes.command_time();
    let mut config = old_config.clone();
    match command {
        BackupCommand::SetBackupTarget(target) => {
            changes.audit_change("target of backups".into(), old_config.target.as_ref(), Some(&target));
            if old_config.target.as_ref().is_none_or(|old_target| old_target.location != target.location) {
                config.target_set_at = now;
                config.last_drill = None;
                config.last_successful_drill = None;
            }

            if changes.format_version >= V13 {
                changes.put(keys::META, keys::BACKUP_TARGET_CHANGED_KEY.into(), &BackupTargetChangedAt(now));
                changes.put_or_delete_meta::<TargetChecks>(TargetChecks::KEY.into(), None);
            }

            config.target = Some(target);
            config.revision += 1;
        }
        BackupCommand::SetBackupScope { scope, is_enabled } => {
            record_schedule_change_time(
                changes,
                if is_enabled { keys::BACKUPS_STARTED_KEY } else { keys::BACKUPS_STOPPED_KEY },
            );
            config.scopes.retain(|existing| *existing != scope);
            config.scopes.extend(is_enabled.then_some(scope));
            changes.audit_change("scopes of backups".into(), Some(&old_config.scopes), Some(&config.scopes));
        }
        BackupCommand::StartBackups { accounts } => start_backups(changes, &mut config, accounts)?,
        BackupCommand::StopBackups { accounts } => {
            record_schedule_change_time(changes, keys::BACKUPS_STOPPED_KEY);
            for account in accounts {
                if let Some(record) = super::read::backup(changes.view, account)? {
                    changes.audit_command(format!("backups of account {account}"));
                    put_backup_record(changes, account, Some(&BackupRecord { is_stopped: true, ..record }));
                }
            }
            config.revision += 1;
        }
        BackupCommand::RecordBackupResult { account, expected_due_at, result, next_due_at } => {
            record_backup_result(changes, account, expected_due_at, result, next_due_at)?
        }
        BackupCommand::DeleteBackupRecord { account } => {
            let is_stopped = super::read::backup(changes.view, account)?.is_some_and(|record| record.is_stopped);
            if is_stopped || read::account(changes.view, account)?.is_none() {
                put_backup_record(changes, account, None);
            }
        }
        BackupCommand::BeginRestore { restore, destination: destination_copy } => {
            return start_restore(
                changes,
                RestoreRecord { restore, destination: destination_copy, preserves_object_locks: false },
            );
        }
        BackupCommand::BeginRestoreWithLocks(restore) => {
            return start_restore(changes, RestoreRecord { restore, destination: None, preserves_object_locks: true });
        }
        BackupCommand::RecordRestoreProgress { account, started_at, outcome, is_final } => {
            record_restore_progress(changes, &mut config, (account, started_at), outcome, is_final)?;
        }
        BackupCommand::RecordDrillStartFailure { reason } => config.last_drill = Some((now, Some(reason))),
        BackupCommand::MarkBackupUnusable { account } => {
            if let Some(mut record) = super::read::backup(changes.view, account)? {
                record.is_unusable = true;
                request_backup(changes, &mut record);
                put_backup_record(changes, account, Some(&record));
                config.revision += 1;
            }
        }
        BackupCommand::PreserveLastDrill { account } => {
            let drill = super::read::last_drill(changes.view, account)?;
            changes.put_or_delete_meta(keys::account_record_key(keys::PRESERVED_DRILL_PREFIX, account), drill.as_ref());
        }
        BackupCommand::ReserveBucketNames { account, names } => {
            for name in names {
                changes.put(keys::META, keys::reserved_bucket_name(&name), &ReservedBucketName(account));
            }
        }
        BackupCommand::BeginDrillInTemporaryCell { restore, copy_epoch, cell } => {
            let destination = Some((cell.cell.clone(), copy_epoch));
            start_restore(changes, RestoreRecord { restore, destination, preserves_object_locks: false })?;
            lifecycle::request_cell_for_purpose(changes, *cell)?;
        }
        BackupCommand::RecordTargetCheck { target_changed_at, check } => {
            if read::backups::target_changed_at(changes.view)? == target_changed_at {
                replace_target_check(changes, &check.checker.clone(), Some(check))?;
            }
        }
        BackupCommand::DeleteTargetCheck(checker) => replace_target_check(changes, &checker, None)?,
    }

    if config != old_config {
        changes.put_or_delete_meta(keys::BACKUP_CONFIG_KEY.into(), Some(&config));
    }
    Ok(CommandResult::Ok)
}

/// Records when scheduled backups were enabled or disabled, so that a recovery can tell whether the directory or the
/// cells have the latest change.
fn record_schedule_change_time(changes: &mut ChangeSet<'_>, key: &[u8]) {
    if changes.format_version >= V13 {
        changes.put(keys::META, key.into(), &BackupScheduleChangedAt(changes.command_time()));
    }
}

fn replace_target_check(
    changes: &mut ChangeSet<'_>,
    checker: &TargetChecker,
    check: Option<TargetCheck>,
) -> Result<(), StoreError> {
    let TargetChecks(mut checks) = read::backups::target_checks(changes.view)?;
    checks.retain(|existing| existing.checker != *checker);
    checks.extend(check);
    checks.sort_by(|a, b| a.checker.cmp(&b.checker));

    changes.put(keys::META, TargetChecks::KEY.into(), &TargetChecks(checks));
    Ok(())
}

pub fn apply_target_job_command(changes: &mut ChangeSet<'_>, command: TargetJobCommand) -> ApplyResult {
    match command {
        TargetJobCommand::EndBackupExpiry { account, purged_at } => {
            let record = read::backups::expiring_backups(changes.view, account)?;
            if record.is_some_and(|record| record.purged_at == purged_at) {
                backup_expiry::end(changes, account)?;
            }
        }
        TargetJobCommand::RecordTargetJobError { job, error } => {
            let mut record = read::backups::target_job_errors(changes.view)?;
            record.errors.remove(&job);
            record.errors.extend(error.map(|error| (job, error)));
            changes.put(keys::META, TargetJobErrors::KEY.into(), &record);
        }
        TargetJobCommand::ChangeClaims(change) => {
            let claims = change_claims(read::backups::target_claims(changes.view)?, change);
            changes.put(keys::META, TargetClaims::KEY.into(), &claims);
        }
    }
    Ok(CommandResult::Ok)
}

pub fn change_claims(mut claims: TargetClaims, change: ClaimChange) -> TargetClaims {
    let is_writer = claims.role == TargetRole::Writer;
    match change {
        ClaimChange::Announce { location, parent, claim } => {
            let targets = &mut claims.by_location;
            let position = targets.iter().position(|(known_location, _)| *known_location == location);
            let mut ids = position.map(|position| targets.remove(position).1).unwrap_or_default();

            // Move the parent to the end, so that failed attempts never displace the claim that is in the target.
            ids.retain(|id| Some(*id) != parent && *id != claim);
            ids.extend(parent.into_iter().chain([claim]));
            ids.drain(..ids.len().saturating_sub(KNOWN_CLAIMS_MAX));
            targets.push((location, ids));
            targets.drain(..targets.len().saturating_sub(CLAIMED_TARGETS_MAX));
            claims.is_recovered = false;
        }
        ClaimChange::BecomeOlderCopy(period) if is_writer => {
            claims.role = TargetRole::OlderCopy;
            claims.missed_period = Some(period);
        }
        ClaimChange::BecomeOlderCopy(_) => {}
        ClaimChange::Detach(period) => {
            claims.role = TargetRole::Detached;
            claims.missed_period = claims.missed_period.or(period.filter(|_| is_writer));
        }
        ClaimChange::BecomeWriter => claims.role = TargetRole::Writer,
        ClaimChange::FinishMissedPeriod(period) => {
            claims.missed_period = claims.missed_period.filter(|current| *current != period);
            claims.has_unreadable_revocations &= claims.missed_period.is_some();
        }
        ClaimChange::ReportUnreadableRevocations => claims.has_unreadable_revocations = claims.missed_period.is_some(),
        ClaimChange::Replace(provisional_claims) => claims = provisional_claims,
    }

    claims
}

fn put_backup_record(changes: &mut ChangeSet<'_>, account: AccountId, record: Option<&BackupRecord>) {
    changes.put_or_delete_meta(keys::account_record_key(keys::BACKUP_PREFIX, account), record);
}

fn start_backups(
    changes: &mut ChangeSet<'_>,
    config: &mut BackupConfig,
    accounts: Vec<AccountId>,
) -> Result<(), StoreError> {
    for account_id in accounts {
        let existing = super::read::backup(changes.view, account_id)?;
        if existing.as_ref().is_none_or(|existing| existing.is_stopped) {
            changes.audit_command(format!("backups of account {account_id}"));
            record_schedule_change_time(changes, keys::BACKUPS_STARTED_KEY);
        }

        let mut record = existing.unwrap_or(BackupRecord {
            backup: AccountBackupStatus { account_id, last_backup: None, due_at: Timestamp(0), last_error: None },
            is_stopped: false,
            is_unusable: false,
            requests: BackupRequests::default(),
        });

        record.is_stopped = false;
        request_backup(changes, &mut record);
        put_backup_record(changes, account_id, Some(&record));
    }

    config.revision += 1;
    Ok(())
}

/// Makes a backup due now.
fn request_backup(changes: &ChangeSet<'_>, record: &mut BackupRecord) {
    let mut due_at = changes.command_time();
    if changes.format_version >= V14 {
        // A running backup is identified by its due time, which must change even if the directory's time stands still.
        if record.is_requested() || record.backup.due_at == due_at {
            due_at = due_at.max(record.backup.due_at.plus(Duration::from_millis(1)));
        }
        record.requests.latest += 1;
    }

    record.backup.due_at = due_at;
    record.backup.last_error = None;
}

fn record_backup_result(
    changes: &mut ChangeSet<'_>,
    account: AccountId,
    expected_due_at: Timestamp,
    result: Result<BackupPoint, String>,
    next_due_at: Timestamp,
) -> Result<(), StoreError> {
    let Some(mut record) = super::read::backup(changes.view, account)? else { return Ok(()) };
    let backup = &mut record.backup;
    if backup.due_at == expected_due_at {
        backup.due_at = next_due_at;
        backup.last_error = result.as_ref().err().cloned();
        // A successful backup clears `is_unusable`. This is safe because setting the flag also changes `due_at`, so a
        // backup with the expected due time started after the flag was set.
        record.is_unusable &= result.is_err();
        if result.is_ok() {
            record.requests.completed = record.requests.latest;
        }
    }

    backup.last_backup = result.ok().or(backup.last_backup.take());
    put_backup_record(changes, account, Some(&record));
    Ok(())
}

fn start_restore(changes: &mut ChangeSet<'_>, mut record: RestoreRecord) -> ApplyResult {
    let id = record.restore.account_id;
    let account = read::account(changes.view, id)?;
    let running_restores = read::backups::running_restores(changes.view)?;
    let cell_has_account = |cell: &CellId| {
        let is_in_move = read::moves::running_move(changes.view, id)?
            .is_some_and(|record| record.state.to == *cell || record.state.from == *cell);
        let is_current_cell = account.as_ref().is_some_and(|account| account.cell == *cell);
        Ok::<_, StoreError>(
            is_in_move || is_current_cell || read::moves::account_copy(changes.view, id, cell)?.is_some(),
        )
    };

    let reason = match (&record.restore.kind, &record.destination) {
        _ if running_restores.iter().any(|(restoring_account, _)| *restoring_account == id) => {
            format!(
                "a restore or drill of account {id} is under way; wait for it, or run `bulkhead backup cancel {id}`"
            )
        }
        _ if running_restores.len() >= RESTORES_MAX => {
            format!("the limit of {RESTORES_MAX} pending restores has been reached; try again later")
        }
        (RestoreKind::Account { .. }, _) if account.is_some() => format!("account {id} already exists"),
        (_, Some((cell, _))) if cell_has_account(cell)? => {
            format!("cell {cell} already has account {id} or a copy of it")
        }
        (_, Some((cell, _))) if read::placement::is_temporary_cell(changes.view, cell)? => {
            format!("cell {cell} is temporary; choose another cell")
        }
        _ => {
            record.restore.started_at = changes.command_time();
            let audit_label = if record.preserves_object_locks { "restore with locks" } else { "restore" };
            changes.audit_change(
                format!("{audit_label} of account {id}"),
                None,
                Some(&(&record.restore.kind, record.restore.backup_point.at)),
            );

            changes.put_or_delete_meta(keys::account_record_key(keys::RUNNING_RESTORE_PREFIX, id), Some(&record));
            return Ok(CommandResult::Ok);
        }
    };

    Err(Rejection::BackupConflict { reason }.into())
}

fn record_restore_progress(
    changes: &mut ChangeSet<'_>,
    config: &mut BackupConfig,
    (account, started_at): (AccountId, Timestamp),
    mut outcome: RestoreOutcome,
    is_final: bool,
) -> ApplyResult<()> {
    let existing = read::backups::running_restore(changes.view, account)?;
    let Some(mut record) = existing.filter(|record| record.restore.started_at == started_at) else { return Ok(()) };
    let restore = &mut record.restore;
    let running_key = keys::account_record_key(keys::RUNNING_RESTORE_PREFIX, account);
    if !is_final {
        outcome.failure_reason = restore.outcome.failure_reason.take().or(outcome.failure_reason);
        restore.outcome = outcome;
        changes.put_or_delete_meta(running_key, Some(&record));
        return Ok(());
    }

    restore.outcome = outcome;
    restore.finished_at = Some(changes.command_time());
    if matches!(restore.kind, RestoreKind::Drill { .. }) {
        let failure = restore.outcome.failure_reason.as_ref().map(|reason| format!("account {account}: {reason}"));
        if failure.is_none() {
            config.last_successful_drill = Some(restore.clone());
        }
        config.last_drill = Some((changes.command_time(), failure));
    }

    if let Some((cell, _)) = &record.destination {
        lifecycle::remove_if_drill_cell(changes, cell)?;
    }

    changes.put_or_delete_meta::<RestoreRecord>(running_key, None);
    changes.put_or_delete_meta(keys::account_record_key(keys::FINISHED_RESTORE_PREFIX, account), Some(&record));
    Ok(())
}
