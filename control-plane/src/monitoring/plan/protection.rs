//! Finds the problems of backups, restore drills, standbys and the copies kept after moves, without scanning their
//! tables.

use crate::{
    context::health::{BackupIndex, CopyIndex, ProtectionIndexes},
    directory::{
        Directory,
        changes::{Schedule, TableChange},
        format, read,
        record::{
            Account,
            backups::BackupPlan,
            moves::{CopyRecord, CopyState, StandbyPhase},
        },
    },
    limits::HEALTH_PROBLEMS_MAX,
    monitoring::rules::{
        self, DetectedProblem, FailoverCandidate,
        protection::{self, BackupCoverage},
    },
    transfers::backups::{self, record::BackupRecord},
};
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_raft_store::StoreError;
use std::collections::BTreeSet;

/// Returns the problems of backups and restore drills. Also sets the gauge for the age of the oldest backup.
pub fn backup_problems(
    indexes: &mut ProtectionIndexes,
    directory: &Directory,
    now: Timestamp,
) -> Result<(Vec<DetectedProblem>, BackupCoverage), StoreError> {
    let plan = read::backups::backup_plan(&directory.local_view())?;
    index_backups(indexes, directory, &plan)?;
    let view = directory.local_view();
    let index = &indexes.backups.1;
    let mut problems = Vec::new();
    for account in index.overdue_at.due_items(now).take(HEALTH_PROBLEMS_MAX) {
        let record = backups::read::backup(&view, *account)?;
        problems.extend(record.and_then(|record| protection::backup_problem(&plan, &record, now)));
    }

    let oldest = earliest(&index.last_backup_at).map(|account| backups::read::backup(&view, *account)).transpose()?;
    let oldest = oldest.flatten().and_then(|record| Some(record.backup.last_point?.at));
    metrics::gauge!("bulkhead_control_plane_account_backup_age_seconds").set(age_seconds(oldest, now));
    problems.extend(protection::drill_schedule_problem(&plan, oldest.is_some(), now));

    let mut failed_accounts = BTreeSet::new();
    for table in &mut indexes.failed_restores {
        failed_accounts.extend(table.get(directory)?.keys().copied());
    }

    for account in failed_accounts.intersection(&index.selected_accounts) {
        let last_drill = backups::read::last_drill(&view, *account)?;
        problems.extend(last_drill.and_then(|last_drill| protection::failed_drill_problem(&plan, &last_drill.restore)));
    }

    let coverage = BackupCoverage::new(
        &plan,
        read::meta(&view)?.account_count,
        index.selected_accounts.len(),
        index.backed_up_accounts.len(),
    );

    problems.extend(coverage.problem());
    Ok((problems, coverage))
}

fn index_backups(indexes: &mut ProtectionIndexes, directory: &Directory, plan: &BackupPlan) -> Result<(), StoreError> {
    let (tracker, index) = &mut indexes.backups;
    let plan_key = Some((plan.target_set_at, plan.target.as_ref().map(|target| target.interval_hours)));
    if index.plan != plan_key {
        tracker.reset();
    }

    tracker.visit_changes(directory, |change| {
        let TableChange::Row { key, value } = change else {
            *index = BackupIndex { plan: plan_key, ..BackupIndex::default() };
            return Ok(());
        };

        let account: AccountId = read::parse_text_id("a backup", key)?;
        let record = value.map(format::decode::<BackupRecord>).transpose()?;
        let last_backup_at = record.as_ref().and_then(|record| Some(record.backup.last_point.as_ref()?.at));
        index.overdue_at.set(account, record.as_ref().and_then(|record| protection::backup_deadline(plan, record)));
        index.last_backup_at.set(account, last_backup_at);
        index.selected_accounts.remove(&account);
        index.backed_up_accounts.remove(&account);

        if let Some(record) = record.filter(|record| !record.is_stopped) {
            index.selected_accounts.insert(account);
            index
                .backed_up_accounts
                .extend((!record.is_unusable && last_backup_at >= Some(plan.target_set_at)).then_some(account));
        }

        Ok(())
    })
}

/// Returns the problems of standbys and kept copies. Also sets the gauge for the longest time since a standby was in
/// sync.
pub fn copy_problems(
    indexes: &mut ProtectionIndexes,
    directory: &Directory,
    now: Timestamp,
) -> Result<Vec<DetectedProblem>, StoreError> {
    index_copies(indexes, directory)?;
    let view = directory.local_view();
    let index = &indexes.copies.1;
    let mut problems = Vec::new();
    for (account, cell) in index.overdue_at.due_items(now).take(HEALTH_PROBLEMS_MAX) {
        if let Some(copy) = read::moves::account_copy(&view, *account, cell)? {
            problems.extend(rules::copy_problem(*account, cell, &copy, now));
            problems.extend(protection::standby_problem(
                *account,
                cell,
                &copy,
                index.drained_cells.contains(cell),
                now,
            ));
        }
    }

    let oldest = earliest(&index.last_in_sync_at)
        .map(|(account, cell)| read::moves::account_copy(&view, *account, cell))
        .transpose()?;
    let oldest = oldest.flatten().and_then(|copy| Some(copy.standby?.sync_point?.at));
    metrics::gauge!("bulkhead_control_plane_standby_sync_age_seconds").set(age_seconds(oldest, now));
    Ok(problems)
}

fn index_copies(indexes: &mut ProtectionIndexes, directory: &Directory) -> Result<(), StoreError> {
    let (tracker, index) = &mut indexes.copies;
    let drained_cells: BTreeSet<_> =
        read::moves::drains(&directory.local_view())?.into_iter().map(|(cell, _)| cell).collect();
    if index.drained_cells != drained_cells {
        tracker.reset();
    }

    tracker.visit_changes(directory, |change| {
        let TableChange::Row { key, value } = change else {
            *index = CopyIndex { drained_cells: drained_cells.clone(), ..CopyIndex::default() };
            return Ok(());
        };

        let id = read::moves::parse_copy_id(key)?;
        let copy = value.map(format::decode::<CopyRecord>).transpose()?;
        let (account, cell) = id.clone();
        let deadline = copy
            .as_ref()
            .and_then(|copy| protection::copy_deadline(account, &cell, copy, drained_cells.contains(&cell)));
        index.overdue_at.set(id.clone(), deadline);
        index.last_in_sync_at.set(id, copy.as_ref().and_then(|copy| Some(copy.standby?.sync_point?.at)));

        let mut failover_targets = index.failover_targets.remove(&account).unwrap_or_default();
        failover_targets.cells.retain(|(other, _)| *other != cell);
        failover_targets.cells.extend(copy.filter(is_following).map(|copy| (cell, copy.standby.is_some())));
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
            && let Some(failover_targets) = index.failover_targets.get_mut(&read::parse_account_key(key)?)
        {
            failover_targets.current_cell = value.map(format::decode::<Account>).transpose()?.map(|record| record.cell);
        }
        Ok(())
    })
}

/// Returns whether a copy is complete and is being kept up to date with its account. The phase is `None` for a copy
/// that was kept after a move.
fn is_following(copy: &CopyRecord) -> bool {
    copy.state == CopyState::Following && matches!(copy.standby_phase(), None | Some(StandbyPhase::Following))
}

/// The copies to which the accounts of the given cells can fail over.
pub fn failover_candidates(indexes: &ProtectionIndexes, failed_cells: &BTreeSet<CellId>) -> Vec<FailoverCandidate> {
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
                cell,
                is_standby,
            };
            candidates.extend(failover_targets.cells.iter().cloned().map(to_candidate));
        }
    }

    candidates
}

fn earliest<K: Ord + Clone>(times: &Schedule<K, Timestamp>) -> Option<&K> {
    times.due_items(Timestamp(u64::MAX)).next()
}

fn age_seconds(time: Option<Timestamp>, now: Timestamp) -> f64 {
    time.map_or(0, |time| now.unix_seconds().saturating_sub(time.unix_seconds())) as f64
}
