//! Whether standbys, backups and drills are as recent as they should be. Pure.

use super::Found;
use crate::{
    directory::{
        record::{
            backups::BackupPlan,
            moves::{CopyRecord, Phase},
        },
        rules::cell::time,
    },
    limits::{OPERATION_STUCK, standbys::IN_SYNC_OLD},
    transfers::backups::record::BackupRecord,
};
use bulkhead_api::{
    BackupRestore,
    health::{Kind, Severity},
};
use bulkhead_model::{AccountId, CellId, Timestamp, text};
use bulkhead_worker::backups::archive::days;
use std::time::Duration;

fn warning(kind: Kind, subject: String, what: String, help: &str) -> Found {
    let tenants = "none, unless their cell is lost".into();
    Found { severity: Severity::Warning, kind, subject, what, tenants, help: help.into() }
}

/// A standby that could not take over, or would lose much.
pub fn of_standby(
    account: AccountId,
    cell: &CellId,
    copy: &CopyRecord,
    is_drained: bool,
    now: Timestamp,
) -> Option<Found> {
    let in_sync = copy.standby?.in_sync.map(|in_sync| in_sync.at);
    let (what, help) = match (copy.phase()?, &copy.trouble) {
        (Phase::Deposed, Some(trouble)) => (
            format!("unsent writes have not been collected from this cell since the failover: {trouble}"),
            "start that cell, or write it off and add another standby; see `bulkhead account unsent`",
        ),
        (Phase::Deposed, None) => (
            "its cell has not answered since the failover".into(),
            "start that cell, or write it off and add another standby",
        ),
        (_, Some(trouble)) => (format!("not replicating: {trouble}"), "bulkhead account standby"),
        (Phase::Clearing | Phase::Copying, None) => {
            ("the initial copy is still running, so failover is not possible yet".into(), "wait")
        }
        (Phase::Following, None) if is_drained => (
            "its cell is being drained".into(),
            "add another standby with `bulkhead account standby add`, then remove this one",
        ),
        (Phase::Following, None) => {
            let last = in_sync.filter(|at| at.plus(IN_SYNC_OLD) < now)?;
            (format!("last in sync at {}", time(last)), "bulkhead account standby")
        }
    };

    let mut problem = warning(Kind::StandbyBehind, format!("standby of account {account} in {cell}"), what, help);
    if copy.phase() == Some(Phase::Deposed) {
        problem.tenants = "their last writes and revocations before the failover may be missing".into();
    }
    Some(problem)
}

/// A backup that has failed, is unusable, or is a whole interval late.
pub fn of_backup(
    plan: &BackupPlan,
    BackupRecord { backup, is_stopped, is_unusable }: &BackupRecord,
    now: Timestamp,
) -> Option<Found> {
    let every = Duration::from_secs(u64::from(plan.target.as_ref().filter(|_| !is_stopped)?.every_hours) * 3_600);
    let last = backup
        .last
        .as_ref()
        .map_or_else(|| "no backup exists yet".into(), |last| format!("the last backup was at {}", time(last.at)));
    let what = match &backup.why {
        Some(why) => format!("{last}; the latest attempt failed: {why}"),
        None if *is_unusable => "a backup is missing or damaged, and its replacement has not finished".into(),
        None if backup.due.plus(every) < now => format!("{last}, and the next has been due since {}", time(backup.due)),
        // `backup start` resets both the failure and the due time.
        None if backup.last.as_ref().is_some_and(|last| last.at.plus(2 * every) < now) => last,
        None => return None,
    };
    Some(warning(
        Kind::AccountBackupOld,
        format!("backups of account {}", backup.account_id),
        what,
        "bulkhead backup list",
    ))
}

/// The time after which [`of_backup`] reports this record, if ever.
pub fn backup_deadline(plan: &BackupPlan, record: &BackupRecord) -> Option<Timestamp> {
    let every = Duration::from_hours(plan.target.as_ref().filter(|_| !record.is_stopped)?.every_hours.into());
    let always = of_backup(plan, record, Timestamp(0)).map(|_| Timestamp(0));
    let old = record.backup.last.as_ref().map(|last| last.at.plus(2 * every));
    [always, old, Some(record.backup.due.plus(every))].into_iter().flatten().min()
}

/// The time after which [`of_standby`] or [`super::of_copy`] reports this record, if ever.
pub fn copy_deadline(account: AccountId, cell: &CellId, copy: &CopyRecord, is_drained: bool) -> Option<Timestamp> {
    match copy.phase().and(copy.standby) {
        Some(_) if of_standby(account, cell, copy, is_drained, Timestamp(0)).is_some() => Some(Timestamp(0)),
        Some(standby) => standby.in_sync.map(|in_sync| in_sync.at.plus(IN_SYNC_OLD)),
        None if copy.needs_decision() => Some(Timestamp(0)),
        None => copy.trouble.as_ref().map(|_| copy.until.plus(OPERATION_STUCK)),
    }
}

/// How many accounts have a backup in the current target.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Coverage {
    has_target: bool,
    /// The accounts of the fleet.
    accounts: u64,
    /// Those for which backups were started.
    selected: u64,
    /// Those of them that have a usable backup in the target.
    backed_up: u64,
}

impl Coverage {
    pub fn new(plan: &BackupPlan, accounts: u64, selected: usize, backed_up: usize) -> Self {
        Self { has_target: plan.target.is_some(), accounts, selected: selected as u64, backed_up: backed_up as u64 }
    }

    /// A target that no account uses, or accounts that still wait for their first backup. To select only some accounts is the operator's choice.
    pub fn problem(self) -> Option<Found> {
        let (what, help) = if !self.has_target || self.accounts == 0 {
            return None;
        } else if self.selected == 0 {
            ("a target is set, but no account is backed up".to_owned(), "bulkhead backup start --all")
        } else if self.backed_up < self.selected {
            let missing = self.selected - self.backed_up;
            let selected = self.selected;
            (
                format!("no backup in the target yet for {missing} of {}", text::count(selected, "selected account")),
                "bulkhead backup list",
            )
        } else {
            return None;
        };
        Some(warning(Kind::AccountBackupMissing, "backups".into(), what, help))
    }

    pub fn summary(self) -> String {
        if self.has_target {
            // The record of a purged account stays until its next backup is due.
            format!("{} of {} backed up", self.backed_up.min(self.accounts), text::count(self.accounts, "account"))
        } else {
            "no account is backed up, because no target is set".into()
        }
    }
}

/// A drill that has failed, or none for a day longer than planned.
pub fn of_drills(plan: &BackupPlan, has_backups: bool, now: Timestamp) -> Option<Found> {
    let every = plan.target.as_ref().map(|target| target.drill_days).filter(|every| *every > 0 && has_backups)?;
    let good = plan.last_good_drill.as_ref().and_then(|drill| drill.ended);
    let last = good
        .map_or_else(|| "no drill has succeeded".into(), |at| format!("the last successful drill was at {}", time(at)));
    let what = match &plan.last_drill {
        Some((_, Some(why))) => format!("{last}; the latest drill failed: {why}"),
        Some((_, None)) | None if good.unwrap_or(plan.since).plus(days(every + 1)) < now => last,
        Some((_, None)) | None => return None,
    };
    Some(warning(Kind::DrillOld, "drills".into(), what, "bulkhead backup drill ACCOUNT"))
}

/// An account whose last drill in the current target has failed. A good drill of another account says nothing about it.
pub fn of_failed_drill(plan: &BackupPlan, last: &BackupRestore) -> Option<Found> {
    let why = last.outcome.failed.as_ref().filter(|_| last.began >= plan.since)?;
    let account = last.account_id;
    let what = format!("the latest drill failed: {why}");
    let help = format!("bulkhead backup drill {account}");
    Some(warning(Kind::DrillOld, format!("drills of account {account}"), what, &help))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::{AccountBackup, BackupPoint};

    #[test]
    fn starting_a_backup_does_not_hide_that_the_last_one_is_old() {
        let target = r#"{"to": "", "key_file": "", "signing_region": "", "compliance": false,
            "every_hours": 24, "full_days": 30, "keep_days": 30, "drill_days": 0}"#;
        let plan = BackupPlan { target: serde_json::from_str(target).expect("a target"), ..BackupPlan::default() };
        let is_reported_after = |age| {
            let at = Timestamp(1);
            let cell = "c1".parse().expect("a label");
            let last = Some(BackupPoint { at, chain: String::new(), index: 0, cell, objects: 0, bytes: 0, written: 0 });
            let backup = AccountBackup { account_id: AccountId::PROBE, last, due: at.plus(age), why: None };
            of_backup(&plan, &BackupRecord { backup, is_stopped: false, is_unusable: false }, at.plus(age)).is_some()
        };
        assert_eq!([1, 3].map(days).map(is_reported_after), [false, true]);
    }
}
