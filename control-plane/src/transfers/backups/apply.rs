//! Applies the commands that track backup schedules, backup results and running restores. The backup data itself is in the target.

use super::{command::BackupCommand, record::BackupRecord};
use crate::{
    directory::{
        change_set::{ChangeSet, Decision},
        command::{Done, Refusal},
        format::V13,
        keys, read,
        record::{
            backups::{BackupPlan, RestoreRecord, ScheduleChanged, TargetChanged},
            gone::ReservedName,
        },
    },
    limits::backups::RESTORES_MAX,
};
use bulkhead_api::{AccountBackup, BackupPoint, RestoreOutcome, Restored};
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_replica::StoreError;

pub fn run(set: &mut ChangeSet<'_>, command: BackupCommand) -> Decision {
    let before = read::backups::plan(set.view)?;
    let now = set.time();
    let mut plan = before.clone();
    match command {
        BackupCommand::SetBackupTarget(target) => {
            set.audit("target of backups".into(), before.target.as_ref(), Some(&target));
            if before.target.as_ref().is_none_or(|before| before.to != target.to) {
                plan.since = now;
                plan.last_drill = None;
                plan.last_good_drill = None;
            }
            if set.format >= V13 {
                set.put(keys::META, keys::TARGET_CHANGED_KEY.into(), &TargetChanged(now));
            }
            plan.target = Some(target);
            plan.revision = plan.revision + 1;
        }
        BackupCommand::SetBackupScope { scope, is_wanted } => {
            record_time(set, if is_wanted { keys::BACKUPS_STARTED_KEY } else { keys::BACKUPS_STOPPED_KEY });
            plan.scopes.retain(|known| *known != scope);
            plan.scopes.extend(is_wanted.then_some(scope));
            set.audit("scopes of backups".into(), Some(&before.scopes), Some(&plan.scopes));
        }
        BackupCommand::StartBackups { accounts } => start(set, &mut plan, accounts)?,
        BackupCommand::StopBackups { accounts } => {
            record_time(set, keys::BACKUPS_STOPPED_KEY);
            for account in accounts {
                if let Some(record) = super::read::backup(set.view, account)? {
                    set.note_change_of(format!("backups of account {account}"));
                    put(set, account, Some(&BackupRecord { is_stopped: true, ..record }));
                }
            }
            plan.revision += 1;
        }
        BackupCommand::NoteBackup { account, seen, ended, next } => note(set, account, seen, ended, next)?,
        BackupCommand::ForgetBackups { account } => {
            let is_stopped = super::read::backup(set.view, account)?.is_some_and(|record| record.is_stopped);
            if is_stopped || read::account(set.view, account)?.is_none() {
                put(set, account, None);
            }
        }
        BackupCommand::BeginRestore { restore, copy } => {
            return begin(set, RestoreRecord { restore, copy, keeps_locks: false });
        }
        BackupCommand::BeginRestoreWithLocks(restore) => {
            return begin(set, RestoreRecord { restore, copy: None, keeps_locks: true });
        }
        BackupCommand::NoteRestore { account, began, outcome, ends } => {
            note_restore(set, &mut plan, (account, began), outcome, ends)?;
        }
        BackupCommand::RefuseDrill { why } => plan.last_drill = Some((now, Some(why))),
        BackupCommand::ReplaceBackup { account } => {
            if let Some(mut record) = super::read::backup(set.view, account)? {
                record.is_unusable = true;
                record.backup.due = now;
                record.backup.why = None;
                put(set, account, Some(&record));
                plan.revision += 1;
            }
        }
        BackupCommand::KeepDrill { account } => {
            let drill = super::read::last_drill(set.view, account)?;
            set.put_or_delete(keys::of_account(keys::KEPT_DRILLS, account), drill.as_ref());
        }
        BackupCommand::ReserveNames { account, names } => {
            for name in names {
                set.put(keys::META, keys::reserved_name(&name), &ReservedName(account));
            }
        }
    }
    if plan != before {
        set.put_or_delete(keys::BACKUP_PLAN_KEY.into(), Some(&plan));
    }
    Ok(Done::Ok)
}

/// Lets a recovery see whether the directory or the cells know of the latest start or stop.
fn record_time(set: &mut ChangeSet<'_>, key: &[u8]) {
    if set.format >= V13 {
        set.put(keys::META, key.into(), &ScheduleChanged(set.time()));
    }
}

fn put(set: &mut ChangeSet<'_>, account: AccountId, record: Option<&BackupRecord>) {
    set.put_or_delete(keys::of_account(keys::BACKUPS, account), record);
}

fn start(set: &mut ChangeSet<'_>, plan: &mut BackupPlan, accounts: Vec<AccountId>) -> Result<(), StoreError> {
    for account_id in accounts {
        let known = super::read::backup(set.view, account_id)?;
        if known.as_ref().is_none_or(|known| known.is_stopped) {
            set.note_change_of(format!("backups of account {account_id}"));
            record_time(set, keys::BACKUPS_STARTED_KEY);
        }
        let is_unusable = known.as_ref().is_some_and(|known| known.is_unusable);
        let backup =
            AccountBackup { account_id, last: known.and_then(|known| known.backup.last), due: set.time(), why: None };
        put(set, account_id, Some(&BackupRecord { backup, is_stopped: false, is_unusable }));
    }
    plan.revision += 1;
    Ok(())
}

fn note(
    set: &mut ChangeSet<'_>,
    account: AccountId,
    seen: Timestamp,
    ended: Result<BackupPoint, String>,
    next: Timestamp,
) -> Result<(), StoreError> {
    let Some(mut record) = super::read::backup(set.view, account)? else { return Ok(()) };
    let backup = &mut record.backup;
    if backup.due == seen {
        backup.due = next;
        backup.why = ended.as_ref().err().cloned();
        // Setting the marker changes `due`, so this backup began afterwards.
        record.is_unusable &= ended.is_err();
    }
    backup.last = ended.ok().or(backup.last.take());
    put(set, account, Some(&record));
    Ok(())
}

fn begin(set: &mut ChangeSet<'_>, mut record: RestoreRecord) -> Decision {
    let id = record.restore.account_id;
    let account = read::account(set.view, id)?;
    let running = read::backups::all_restoring(set.view)?;
    let has_account = |cell: &CellId| {
        let is_target = read::moves::running(set.view, id)?
            .is_some_and(|record| record.state.to == *cell || record.state.from == *cell);
        let is_home = account.as_ref().is_some_and(|account| account.cell == *cell);
        Ok::<_, StoreError>(is_target || is_home || read::moves::copy(set.view, id, cell)?.is_some())
    };
    let why = match (&record.restore.what, &record.copy) {
        _ if running.iter().any(|(of, _)| *of == id) => {
            format!(
                "a restore or drill of account {id} is under way; wait for it, or run `bulkhead backup cancel {id}`"
            )
        }
        _ if running.len() >= RESTORES_MAX => {
            format!("the limit of {RESTORES_MAX} pending restores has been reached; try again later")
        }
        (Restored::Account { .. }, _) if account.is_some() => format!("account {id} already exists"),
        (_, Some((cell, _))) if has_account(cell)? => format!("cell {cell} already has account {id} or a copy of it"),
        _ => {
            record.restore.began = set.time();
            let target = if record.keeps_locks { "restore with locks" } else { "restore" };
            set.audit(
                format!("{target} of account {id}"),
                None,
                Some(&(&record.restore.what, record.restore.point.at)),
            );
            set.put_or_delete(keys::of_account(keys::RUNNING_RESTORES, id), Some(&record));
            return Ok(Done::Ok);
        }
    };
    Err(Refusal::Backup { why }.into())
}

fn note_restore(
    set: &mut ChangeSet<'_>,
    plan: &mut BackupPlan,
    (account, began): (AccountId, Timestamp),
    mut outcome: RestoreOutcome,
    ends: bool,
) -> Result<(), StoreError> {
    let known = read::backups::restoring(set.view, account)?;
    let Some(mut record) = known.filter(|record| record.restore.began == began) else { return Ok(()) };
    let restore = &mut record.restore;
    let running = keys::of_account(keys::RUNNING_RESTORES, account);
    if !ends {
        outcome.failed = restore.outcome.failed.take().or(outcome.failed);
        restore.outcome = outcome;
        set.put_or_delete(running, Some(&record));
        return Ok(());
    }
    restore.outcome = outcome;
    restore.ended = Some(set.time());
    if matches!(restore.what, Restored::Drill { .. }) {
        let failed = restore.outcome.failed.as_ref().map(|why| format!("account {account}: {why}"));
        if failed.is_none() {
            plan.last_good_drill = Some(restore.clone());
        }
        plan.last_drill = Some((set.time(), failed));
    }
    set.put_or_delete::<RestoreRecord>(running, None);
    set.put_or_delete(keys::of_account(keys::ENDED_RESTORES, account), Some(&record));
    Ok(())
}
