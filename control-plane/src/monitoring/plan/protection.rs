//! Finds the problems of backups, drills, standbys and kept copies without scanning their tables.

use crate::{
    context::health::{BackupIndex, CopyIndex, Protection},
    directory::{
        Directory,
        changes::{Change, Schedule},
        format, read,
        record::{
            Account,
            backups::BackupPlan,
            moves::{CopyRecord, CopyState, Phase},
        },
    },
    limits::PROBLEMS_MAX,
    monitoring::rules::{
        self, Found, Spare,
        protection::{self, Coverage},
    },
    transfers::backups::{self, record::BackupRecord},
};
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_replica::StoreError;
use std::collections::BTreeSet;

/// Problems of backups and drills. Also sets their gauge.
pub fn of_backups(
    known: &mut Protection,
    directory: &Directory,
    now: Timestamp,
) -> Result<(Vec<Found>, Coverage), StoreError> {
    let plan = read::backups::plan(&directory.local_view())?;
    index_backups(known, directory, &plan)?;
    let view = directory.local_view();
    let index = &known.backups.1;
    let mut found = Vec::new();
    for account in index.late.due(now).take(PROBLEMS_MAX) {
        let record = backups::read::backup(&view, *account)?;
        found.extend(record.and_then(|record| protection::of_backup(&plan, &record, now)));
    }
    let oldest = earliest(&index.last).map(|account| backups::read::backup(&view, *account)).transpose()?;
    let oldest = oldest.flatten().and_then(|record| Some(record.backup.last?.at));
    metrics::gauge!("bulkhead_control_plane_account_backup_age_seconds").set(age(oldest, now));
    found.extend(protection::of_drills(&plan, oldest.is_some(), now));
    let mut failed = BTreeSet::new();
    for table in &mut known.failed_restores {
        failed.extend(table.get(directory)?.keys().copied());
    }
    for account in failed.intersection(&index.selected) {
        let last = backups::read::last_drill(&view, *account)?;
        found.extend(last.and_then(|last| protection::of_failed_drill(&plan, &last.restore)));
    }
    let coverage = Coverage::new(&plan, read::meta(&view)?.accounts, index.selected.len(), index.backed_up.len());
    found.extend(coverage.problem());
    Ok((found, coverage))
}

fn index_backups(known: &mut Protection, directory: &Directory, plan: &BackupPlan) -> Result<(), StoreError> {
    let (tracker, index) = &mut known.backups;
    let basis = Some((plan.since, plan.target.as_ref().map(|target| target.every_hours)));
    if index.plan != basis {
        tracker.reset();
    }
    tracker.update(directory, |change| {
        let Change::Row { key, value } = change else {
            *index = BackupIndex { plan: basis, ..BackupIndex::default() };
            return Ok(());
        };
        let account: AccountId = read::text_id("a backup", key)?;
        let record = value.map(format::decode::<BackupRecord>).transpose()?;
        let last = record.as_ref().and_then(|record| Some(record.backup.last.as_ref()?.at));
        index.late.set(account, record.as_ref().and_then(|record| protection::backup_deadline(plan, record)));
        index.last.set(account, last);
        index.selected.remove(&account);
        index.backed_up.remove(&account);
        if let Some(record) = record.filter(|record| !record.is_stopped) {
            index.selected.insert(account);
            index.backed_up.extend((!record.is_unusable && last >= Some(plan.since)).then_some(account));
        }
        Ok(())
    })
}

/// Problems of standbys and kept copies. Also sets their gauge.
pub fn of_copies(known: &mut Protection, directory: &Directory, now: Timestamp) -> Result<Vec<Found>, StoreError> {
    index_copies(known, directory)?;
    let view = directory.local_view();
    let index = &known.copies.1;
    let mut found = Vec::new();
    for (account, cell) in index.late.due(now).take(PROBLEMS_MAX) {
        if let Some(copy) = read::moves::copy(&view, *account, cell)? {
            found.extend(rules::of_copy(*account, cell, &copy, now));
            found.extend(protection::of_standby(*account, cell, &copy, index.drained.contains(cell), now));
        }
    }
    let oldest =
        earliest(&index.in_sync).map(|(account, cell)| read::moves::copy(&view, *account, cell)).transpose()?;
    let oldest = oldest.flatten().and_then(|copy| Some(copy.standby?.in_sync?.at));
    metrics::gauge!("bulkhead_control_plane_standby_sync_age_seconds").set(age(oldest, now));
    Ok(found)
}

fn index_copies(known: &mut Protection, directory: &Directory) -> Result<(), StoreError> {
    let (tracker, index) = &mut known.copies;
    let drained: BTreeSet<_> =
        read::moves::drains(&directory.local_view())?.into_iter().map(|(cell, _)| cell).collect();
    if index.drained != drained {
        tracker.reset();
    }
    tracker.update(directory, |change| {
        let Change::Row { key, value } = change else {
            *index = CopyIndex { drained: drained.clone(), ..CopyIndex::default() };
            return Ok(());
        };
        let id = read::moves::copy_id(key)?;
        let copy = value.map(format::decode::<CopyRecord>).transpose()?;
        let (account, cell) = id.clone();
        let deadline =
            copy.as_ref().and_then(|copy| protection::copy_deadline(account, &cell, copy, drained.contains(&cell)));
        index.late.set(id.clone(), deadline);
        index.in_sync.set(id, copy.as_ref().and_then(|copy| Some(copy.standby?.in_sync?.at)));
        let mut spares = index.spares.remove(&account).unwrap_or_default();
        spares.cells.retain(|(other, _)| *other != cell);
        spares.cells.extend(copy.filter(follows).map(|copy| (cell, copy.standby.is_some())));
        spares.cells.sort();
        if !spares.cells.is_empty() {
            spares.home = read::account(&directory.local_view(), account)?.map(|record| record.cell);
            index.spares.insert(account, spares);
        }
        Ok(())
    })?;
    if index.spares.is_empty() {
        return Ok(());
    }
    known.accounts.update(directory, |change| {
        if let Change::Row { key, value } = change
            && let Some(spares) = index.spares.get_mut(&read::account_key(key)?)
        {
            spares.home = value.map(format::decode::<Account>).transpose()?.map(|record| record.cell);
        }
        Ok(())
    })
}

/// A copy that a move has left has no phase.
fn follows(copy: &CopyRecord) -> bool {
    copy.state == CopyState::Following && matches!(copy.phase(), None | Some(Phase::Following))
}

/// The copies to which the accounts of the given cells can fail over.
pub fn spares(known: &Protection, homes: &BTreeSet<CellId>) -> Vec<Spare> {
    let mut found = Vec::new();
    if homes.is_empty() {
        return found;
    }
    for (&account, spares) in &known.copies.1.spares {
        if let Some(home) = spares.home.as_ref().filter(|home| homes.contains(*home)) {
            let spare = |(cell, is_standby)| Spare { account, home: home.clone(), cell, is_standby };
            found.extend(spares.cells.iter().cloned().map(spare));
        }
    }
    found
}

fn earliest<K: Ord + Clone>(times: &Schedule<K, Timestamp>) -> Option<&K> {
    times.due(Timestamp(u64::MAX)).next()
}

fn age(at: Option<Timestamp>, now: Timestamp) -> f64 {
    at.map_or(0, |at| now.seconds().saturating_sub(at.seconds())) as f64
}
