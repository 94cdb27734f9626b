//! Finds the problems of backups, restore drills, standbys and the copies kept after moves. To avoid scanning the
//! directory's tables, it maintains in-memory indexes of their rows.

use crate::{
    audit_backup,
    context::{
        Context,
        health::{BackupIndex, CopyIndex, DataProtectionIndexes},
    },
    directory::{
        Directory,
        change_tracking::{TableChange, TimeOrderedMap},
        format, read,
        record::{
            Account,
            backups::{BackupConfig, TargetChecks},
            moves::{CopyRecord, CopyState, StandbyPhase},
        },
    },
    limits::HEALTH_PROBLEMS_MAX,
    monitoring::rules::{
        self, DetectedProblem, FailoverCandidate,
        data_protection::{self, BackupCoverage},
    },
    rotation::saved_key,
    transfers::backups::{self, plan::drill_room, record::BackupRecord},
};
use bulkhead_api::BackupOverview;
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::BTreeSet;

/// With more backups than this, reading them all would slow down every health check.
const DRILL_ROOM_BACKUPS_MAX: usize = 2_000;

/// Returns the problems of backups and restore drills. Also sets the gauge for the age of the oldest backup.
pub fn backup_problems(
    cx: &Context,
    indexes: &mut DataProtectionIndexes,
    now: Timestamp,
) -> Result<(Vec<DetectedProblem>, BackupCoverage), StoreError> {
    let directory = &cx.directory;
    let backup_config = read::backups::backup_config(&directory.local_view())?;
    update_backup_index(indexes, directory, &backup_config)?;
    let view = directory.local_view();
    let index = &indexes.backups.1;
    let mut problems = Vec::new();
    for account in index.overdue_at.due_items(now).take(HEALTH_PROBLEMS_MAX) {
        let record = backups::read::backup(&view, *account)?;
        problems.extend(record.and_then(|record| data_protection::backup_problem(&backup_config, &record, now)));
    }

    let oldest = key_with_earliest_time(&index.last_backup_at)
        .map(|account| backups::read::backup(&view, *account))
        .transpose()?;
    let oldest = oldest.flatten().and_then(|record| Some(record.backup.last_backup?.at));
    metrics::gauge!("bulkhead_control_plane_account_backup_age_seconds").set(age_seconds(oldest, now));
    problems.extend(data_protection::drill_schedule_problem(&backup_config, oldest.is_some(), now));

    let mut failed_accounts = BTreeSet::new();
    for table in &mut indexes.failed_restores {
        failed_accounts.extend(table.get(directory)?.keys().copied());
    }

    for account in failed_accounts.intersection(&index.backup_enabled_accounts) {
        let last_drill = backups::read::last_drill(&view, *account)?;
        problems.extend(
            last_drill
                .and_then(|last_drill| data_protection::failed_drill_problem(&backup_config, &last_drill.restore)),
        );
    }

    let coverage = BackupCoverage::new(
        &backup_config,
        read::meta(&view)?.account_count,
        index.backup_enabled_accounts.len(),
        index.backed_up_accounts.len(),
    );

    problems.extend(coverage.problem());

    // Unreadable backups are reported once, as a problem of the target.
    let checks = read::backups::target_checks(&view)?;
    problems.extend(data_protection::backup_target_problems(&checks));
    let audit_job = cx.job_runner.list().into_iter().find(|job| job.job == audit_backup::JOB_NAME);
    problems.extend(audit_job.and_then(|job| data_protection::audit_backup_problem(&job, &checks)));
    let job_errors = read::backups::target_job_errors(&view)?.errors;
    problems.extend(job_errors.iter().map(|(job, error)| data_protection::target_job_problem(*job, error)));

    // The check of the secrets reports an unsaved key, or the error.
    let unreadable_count = match saved_key::unsaved_digest(cx, &view) {
        Ok(None) => count_unreadable_backups(index, &checks),
        Ok(Some(_)) | Err(_) => index.backed_up_accounts.len(),
    };
    Ok((problems, coverage.without_unreadable(unreadable_count)))
}

/// Appends the accounts that cannot be drilled to `coverage`. They are not a problem, because a small fleet that is
/// well filled cannot avoid them.
pub fn backup_summary(
    cx: &Context,
    view: &dyn StateReader,
    indexes: &DataProtectionIndexes,
    coverage: String,
) -> Result<String, StoreError> {
    if indexes.backups.1.backup_enabled_accounts.len() > DRILL_ROOM_BACKUPS_MAX {
        return Ok(coverage);
    }

    Ok(match BackupOverview::drill_room_note(&drill_room::accounts_without_room(cx, view)?) {
        Some(note) => format!("{coverage}; {note}"),
        None => coverage,
    })
}

fn count_unreadable_backups(index: &BackupIndex, checks: &TargetChecks) -> usize {
    let Some(until) = checks.unreadable_until() else { return 0 };
    let accounts = index.last_backup_at.due_items(until);
    accounts
        .filter(|&&account| index.backed_up_accounts.contains(&account) && checks.is_unreadable(account, until))
        .count()
}

fn update_backup_index(
    indexes: &mut DataProtectionIndexes,
    directory: &Directory,
    backup_config: &BackupConfig,
) -> Result<(), StoreError> {
    let (tracker, index) = &mut indexes.backups;
    let target_and_interval =
        Some((backup_config.target_set_at, backup_config.target.as_ref().map(|target| target.interval_hours)));
    if index.computed_for_config != target_and_interval {
        tracker.reset();
    }

    tracker.visit_changes(directory, |change| {
        let TableChange::Row { key, value } = change else {
            *index = BackupIndex { computed_for_config: target_and_interval, ..BackupIndex::default() };
            return Ok(());
        };

        let account: AccountId = read::parse_text_id("a backup", key)?;
        let record = value.map(format::decode::<BackupRecord>).transpose()?;
        let last_backup_at = record.as_ref().and_then(|record| Some(record.backup.last_backup.as_ref()?.at));
        index
            .overdue_at
            .set(account, record.as_ref().and_then(|record| data_protection::backup_overdue_at(backup_config, record)));
        index.last_backup_at.set(account, last_backup_at);
        index.backup_enabled_accounts.remove(&account);
        index.backed_up_accounts.remove(&account);

        if let Some(record) = record.filter(|record| !record.is_stopped) {
            index.backup_enabled_accounts.insert(account);
            index.backed_up_accounts.extend(
                (!record.is_unusable && last_backup_at >= Some(backup_config.target_set_at)).then_some(account),
            );
        }

        Ok(())
    })
}

/// Returns the problems of standbys and kept copies. Also sets the gauge for the longest time since a standby was in
/// sync.
pub fn account_copy_problems(
    indexes: &mut DataProtectionIndexes,
    directory: &Directory,
    now: Timestamp,
) -> Result<Vec<DetectedProblem>, StoreError> {
    update_copy_index(indexes, directory)?;
    let view = directory.local_view();
    let index = &indexes.copies.1;
    let mut problems = Vec::new();
    for (account, cell) in index.overdue_at.due_items(now).take(HEALTH_PROBLEMS_MAX) {
        if let Some(copy) = read::moves::account_copy(&view, *account, cell)? {
            problems.extend(rules::leftover_copy_problem(*account, cell, &copy, now));
            problems.extend(data_protection::standby_problem(
                *account,
                cell,
                &copy,
                index.draining_cells.contains(cell),
                now,
            ));
        }
    }

    let oldest = key_with_earliest_time(&index.last_in_sync_at)
        .map(|(account, cell)| read::moves::account_copy(&view, *account, cell))
        .transpose()?;
    let oldest = oldest.flatten().and_then(|copy| Some(copy.standby?.sync_point?.at));
    metrics::gauge!("bulkhead_control_plane_standby_sync_age_seconds").set(age_seconds(oldest, now));
    Ok(problems)
}

fn update_copy_index(indexes: &mut DataProtectionIndexes, directory: &Directory) -> Result<(), StoreError> {
    let (tracker, index) = &mut indexes.copies;
    let draining_cells: BTreeSet<_> =
        read::moves::drains(&directory.local_view())?.into_iter().map(|(cell, _)| cell).collect();
    if index.draining_cells != draining_cells {
        tracker.reset();
    }

    tracker.visit_changes(directory, |change| {
        let TableChange::Row { key, value } = change else {
            *index = CopyIndex { draining_cells: draining_cells.clone(), ..CopyIndex::default() };
            return Ok(());
        };

        let id = read::moves::parse_copy_id(key)?;
        let copy = value.map(format::decode::<CopyRecord>).transpose()?;
        let (account, cell) = id.clone();
        let overdue_at = copy
            .as_ref()
            .and_then(|copy| data_protection::copy_overdue_at(account, &cell, copy, draining_cells.contains(&cell)));
        index.overdue_at.set(id.clone(), overdue_at);
        index.last_in_sync_at.set(id, copy.as_ref().and_then(|copy| Some(copy.standby?.sync_point?.at)));

        let mut failover_targets = index.failover_targets.remove(&account).unwrap_or_default();
        failover_targets.cells.retain(|(other, _)| *other != cell);
        failover_targets
            .cells
            .extend(copy.filter(is_complete_and_kept_current).map(|copy| (cell, copy.standby.is_some())));
        failover_targets.cells.sort();
        if !failover_targets.cells.is_empty() {
            failover_targets.current_cell = read::account(&directory.local_view(), account)?.map(|record| record.cell);
            index.failover_targets.insert(account, failover_targets);
        }
        Ok(())
    })?;

    if index.failover_targets.is_empty() {
        return Ok(());
    }

    indexes.accounts.visit_changes(directory, |change| {
        if let TableChange::Row { key, value } = change
            && let Some(failover_targets) = index.failover_targets.get_mut(&read::decode_account_id(key)?)
        {
            failover_targets.current_cell = value.map(format::decode::<Account>).transpose()?.map(|record| record.cell);
        }
        Ok(())
    })
}

/// Returns whether a standby or kept copy is complete and is being kept up to date with its account. Only a standby has
/// a [`StandbyPhase`].
fn is_complete_and_kept_current(copy: &CopyRecord) -> bool {
    copy.state == CopyState::Following && matches!(copy.standby_phase(), None | Some(StandbyPhase::Following))
}

/// Returns the standbys and kept copies to which the accounts in `failed_cells` can fail over.
pub fn failover_candidates(indexes: &DataProtectionIndexes, failed_cells: &BTreeSet<CellId>) -> Vec<FailoverCandidate> {
    let mut candidates = Vec::new();
    if failed_cells.is_empty() {
        return candidates;
    }

    for (&account, failover_targets) in &indexes.copies.1.failover_targets {
        if let Some(current_cell) =
            failover_targets.current_cell.as_ref().filter(|current_cell| failed_cells.contains(*current_cell))
        {
            let to_candidate = |(cell, is_standby)| FailoverCandidate {
                account,
                current_cell: current_cell.clone(),
                copy_cell: cell,
                is_standby,
            };
            candidates.extend(failover_targets.cells.iter().cloned().map(to_candidate));
        }
    }

    candidates
}

fn key_with_earliest_time<K: Ord + Clone>(times: &TimeOrderedMap<K, Timestamp>) -> Option<&K> {
    times.due_items(Timestamp(u64::MAX)).next()
}

fn age_seconds(time: Option<Timestamp>, now: Timestamp) -> f64 {
    time.map_or(0, |time| now.unix_seconds().saturating_sub(time.unix_seconds())) as f64
}
