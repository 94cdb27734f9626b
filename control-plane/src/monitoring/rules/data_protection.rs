//! Checks whether standbys, backups and restore drills are as recent as they should be. Performs no I/O.

use super::{DetectedProblem, warning};
use crate::{
    directory::{
        record::{
            backups::{BackupConfig, TargetChecks, TargetJob},
            moves::{CopyRecord, StandbyPhase},
        },
        rules::cell::format_time,
    },
    limits::{JOB_FAILURES_BEFORE_REPORT, OPERATION_STUCK_AFTER, standbys::STANDBY_OUT_OF_SYNC_REPORT_AFTER},
    transfers::backups::{record::BackupRecord, rules::target_problems},
};
use bulkhead_api::{BackupRestore, health::ProblemKind};
use bulkhead_model::{AccountId, CellId, Timestamp, api::cell::JobStatus, text};
use bulkhead_worker::backups::repository::days;
use std::time::Duration;

fn protection_warning(kind: ProblemKind, subject: String, description: String, remediation: &str) -> DetectedProblem {
    warning(kind, &subject, description, "none, unless their cell is lost", remediation)
}

/// Reports a standby that is not ready for a failover, or that is so far behind that a failover would lose many writes.
pub fn standby_problem(
    account: AccountId,
    cell: &CellId,
    copy: &CopyRecord,
    is_cell_draining: bool,
    now: Timestamp,
) -> Option<DetectedProblem> {
    let last_synced_at = copy.standby?.sync_point.map(|sync_point| sync_point.at);
    let (description, remediation) = match (copy.standby_phase()?, copy.error_text()) {
        (StandbyPhase::Deposed, Some(error)) => (
            format!("unsent writes have not been collected from this cell since the failover: {error}"),
            "start that cell, or write it off and add another standby; see `bulkhead account unsent`",
        ),
        (StandbyPhase::Deposed, None) => (
            "its cell has not answered since the failover".into(),
            "start that cell, or write it off and add another standby",
        ),
        (_, Some(error)) => (format!("not replicating: {error}"), "bulkhead account standby"),
        (StandbyPhase::Clearing | StandbyPhase::Copying, None) => {
            ("the initial copy is still running, so failover is not possible yet".into(), "wait")
        }
        (StandbyPhase::Following, None) if is_cell_draining => (
            "its cell is being drained".into(),
            "add another standby with `bulkhead account standby add`, then remove this one",
        ),
        (StandbyPhase::Following, None) => {
            let synced_at = last_synced_at.filter(|at| at.plus(STANDBY_OUT_OF_SYNC_REPORT_AFTER) < now)?;
            (format!("last in sync at {}", format_time(synced_at)), "bulkhead account standby")
        }
    };

    let mut problem = protection_warning(
        ProblemKind::StandbyBehind,
        format!("standby of account {account} in {cell}"),
        description,
        remediation,
    );
    if copy.standby_phase() == Some(StandbyPhase::Deposed) {
        problem.tenant_impact = "their last writes and revocations before the failover may be missing".into();
    }
    Some(problem)
}

/// Reports a backup that has failed, is unusable, or is overdue by more than one backup interval.
pub fn backup_problem(
    backup_config: &BackupConfig,
    BackupRecord { backup, is_stopped, is_unusable, .. }: &BackupRecord,
    now: Timestamp,
) -> Option<DetectedProblem> {
    let interval =
        Duration::from_secs(u64::from(backup_config.target.as_ref().filter(|_| !is_stopped)?.interval_hours) * 3_600);
    let last_backup_text = backup.last_backup.as_ref().map_or_else(
        || "no backup exists yet".into(),
        |last| format!("the last backup was at {}", format_time(last.at)),
    );

    let description = match &backup.last_error {
        Some(reason) => format!("{last_backup_text}; the latest attempt failed: {reason}"),
        None if *is_unusable => "a backup is missing or damaged, and its replacement has not finished".into(),
        None if backup.due_at.plus(interval) < now => {
            format!("{last_backup_text}, and the next has been due since {}", format_time(backup.due_at))
        }
        // Also check the age of the last backup. `backup start` resets both the error and the due time, which would
        // otherwise hide an old backup.
        None if backup.last_backup.as_ref().is_some_and(|last| last.at.plus(2 * interval) < now) => last_backup_text,
        None => return None,
    };

    Some(protection_warning(
        ProblemKind::AccountBackupOld,
        format!("backups of account {}", backup.account_id),
        description,
        "bulkhead backup list",
    ))
}

/// Returns the time after which [`backup_problem`] reports a problem for this record, or `None` if it never does.
pub fn backup_overdue_at(backup_config: &BackupConfig, record: &BackupRecord) -> Option<Timestamp> {
    let interval =
        Duration::from_hours(backup_config.target.as_ref().filter(|_| !record.is_stopped)?.interval_hours.into());
    let already_overdue_at = backup_problem(backup_config, record, Timestamp(0)).map(|_| Timestamp(0));
    let too_old_at = record.backup.last_backup.as_ref().map(|last| last.at.plus(2 * interval));
    [already_overdue_at, too_old_at, Some(record.backup.due_at.plus(interval))].into_iter().flatten().min()
}

/// Returns the time after which [`standby_problem`] or [`super::leftover_copy_problem`] reports a problem for this
/// copy, or `None` if neither ever does.
pub fn copy_overdue_at(
    account: AccountId,
    cell: &CellId,
    copy: &CopyRecord,
    is_cell_draining: bool,
) -> Option<Timestamp> {
    match copy.standby_phase().and(copy.standby) {
        Some(_) if standby_problem(account, cell, copy, is_cell_draining, Timestamp(0)).is_some() => Some(Timestamp(0)),
        Some(standby) => standby.sync_point.map(|sync_point| sync_point.at.plus(STANDBY_OUT_OF_SYNC_REPORT_AFTER)),
        None if copy.needs_operator_decision() => Some(Timestamp(0)),
        None => copy.last_error.as_ref().map(|_| copy.expires_at.plus(OPERATION_STUCK_AFTER)),
    }
}

/// How many accounts have a backup in the current backup target (the storage to which backups are written).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BackupCoverage {
    has_target: bool,
    /// The number of accounts in the fleet.
    accounts: u64,
    /// The number of accounts for which backups are enabled.
    backup_enabled: u64,
    /// The number of those accounts that have a usable backup in the target.
    backed_up: u64,
}

impl BackupCoverage {
    pub fn new(backup_config: &BackupConfig, accounts: u64, backup_enabled: usize, backed_up: usize) -> Self {
        Self {
            has_target: backup_config.target.is_some(),
            accounts,
            backup_enabled: backup_enabled as u64,
            backed_up: backed_up as u64,
        }
    }

    /// Reports a backup target that no account uses, or accounts that are still waiting for their first backup. Backing
    /// up only some accounts is the operator's choice and is not a problem.
    pub fn problem(self) -> Option<DetectedProblem> {
        let (description, remediation) = if !self.has_target || self.accounts == 0 {
            return None;
        } else if self.backup_enabled == 0 {
            ("a target is set, but no account is backed up".to_owned(), "bulkhead backup start --all")
        } else if self.backed_up < self.backup_enabled {
            let missing = self.backup_enabled - self.backed_up;
            let backup_enabled = self.backup_enabled;
            (
                format!(
                    "no backup in the target yet for {missing} of {}",
                    text::format_count(backup_enabled, "selected account")
                ),
                "bulkhead backup list",
            )
        } else {
            return None;
        };

        Some(protection_warning(ProblemKind::AccountBackupMissing, "backups".into(), description, remediation))
    }

    /// Stops counting the accounts whose backups no node can read.
    #[must_use]
    pub fn without_unreadable(self, unreadable: usize) -> Self {
        Self { backed_up: self.backed_up.saturating_sub(unreadable as u64), ..self }
    }

    pub fn summary(self) -> String {
        if self.has_target {
            // Cap the count at the number of accounts, because the backup record of a purged account stays until its
            // next backup is due.
            format!(
                "{} of {} backed up",
                self.backed_up.min(self.accounts),
                text::format_count(self.accounts, "account")
            )
        } else {
            "no account is backed up, because no target is set".into()
        }
    }
}

/// Reports a backup target that a running process cannot use, or that is stored on one of the fleet's own hosts.
pub fn backup_target_problems(checks: &TargetChecks) -> Vec<DetectedProblem> {
    target_problems(checks)
        .into_iter()
        .map(|problem| protection_warning(problem.kind, "backup target".into(), problem.description, &problem.remedy))
        .collect()
}

/// Reports repeated failures of `job`, which backs up the audit log, unless they are a known problem of the target.
pub fn audit_backup_problem(job: &JobStatus, checks: &TargetChecks) -> Option<DetectedProblem> {
    let error = job.last_error.as_ref().filter(|_| job.consecutive_failures >= JOB_FAILURES_BEFORE_REPORT)?;
    checks.0.iter().all(|check| check.error.is_none()).then(|| {
        let description = format!("it cannot be backed up: {}", error.reason);
        let remediation = "let the control plane write to the backup target";
        warning(ProblemKind::JobFailing, "audit log", description, "none", remediation)
    })
}

/// Reports a job that keeps failing to maintain the backup target.
pub fn target_job_problem(job: TargetJob, error: &str) -> DetectedProblem {
    let (subject, description, tenant_impact) = match job {
        TargetJob::RestrictionExport => (
            "revocations",
            "they do not reach the backup target",
            "a restore into a new fleet could bring back access that was revoked recently",
        ),
        TargetJob::Expiry => (
            "expired backups",
            "those of a purged account cannot be removed",
            "the account's data stays in the backup target",
        ),
    };

    let remediation = "let the control plane read, write and delete files in the backup target";
    warning(ProblemKind::JobFailing, subject, format!("{description}: {error}"), tenant_impact, remediation)
}

/// Reports that the latest restore drill (a test restore of a backup) failed, or that a successful drill is more than a
/// day overdue.
pub fn drill_schedule_problem(
    backup_config: &BackupConfig,
    has_backups: bool,
    now: Timestamp,
) -> Option<DetectedProblem> {
    let interval_days = backup_config
        .target
        .as_ref()
        .map(|target| target.drill_interval_days)
        .filter(|interval_days| *interval_days > 0 && has_backups)?;

    let last_success_at = backup_config.last_successful_drill.as_ref().and_then(|drill| drill.finished_at);
    let last_success_text = last_success_at.map_or_else(
        || "no drill has succeeded".into(),
        |at| format!("the last successful drill was at {}", format_time(at)),
    );

    let description = match &backup_config.last_drill {
        Some((_, Some(reason))) => format!("{last_success_text}; the latest drill failed: {reason}"),
        Some((_, None)) | None
            if last_success_at.unwrap_or(backup_config.target_set_at).plus(days(interval_days + 1)) < now =>
        {
            last_success_text
        }
        Some((_, None)) | None => return None,
    };

    Some(protection_warning(
        ProblemKind::DrillFailedOrOverdue,
        "drills".into(),
        description,
        "bulkhead backup drill ACCOUNT",
    ))
}

/// Reports an account whose last restore drill from the current backup target has failed. A successful drill of another
/// account does not clear the problem.
pub fn failed_drill_problem(backup_config: &BackupConfig, last_drill: &BackupRestore) -> Option<DetectedProblem> {
    let reason =
        last_drill.outcome.failure_reason.as_ref().filter(|_| last_drill.started_at >= backup_config.target_set_at)?;
    let account = last_drill.account_id;
    let description = format!("the latest drill failed: {reason}");
    let remediation = format!("bulkhead backup drill {account}");
    Some(protection_warning(
        ProblemKind::DrillFailedOrOverdue,
        format!("drills of account {account}"),
        description,
        &remediation,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_api::{AccountBackupStatus, BackupPoint};

    #[test]
    fn starting_backup_does_not_hide_old_last_backup() {
        let target = r#"{"to": "", "key_file": "", "signing_region": "", "compliance": false,
            "every_hours": 24, "full_days": 30, "keep_days": 30, "drill_days": 0}"#;
        let backup_config =
            BackupConfig { target: serde_json::from_str(target).expect("a target"), ..BackupConfig::default() };
        let is_reported_after = |age| {
            let at = Timestamp(1);
            let cell = "c1".parse().expect("a valid name");
            let last = Some(BackupPoint {
                at,
                chain: String::new(),
                last_index_number: 0,
                cell,
                objects: 0,
                bytes: 0,
                written_bytes: 0,
            });
            let backup = AccountBackupStatus {
                account_id: AccountId::PROBE,
                last_backup: last,
                due_at: at.plus(age),
                last_error: None,
            };
            backup_problem(
                &backup_config,
                &BackupRecord { backup, is_stopped: false, is_unusable: false, requests: Default::default() },
                at.plus(age),
            )
            .is_some()
        };

        assert_eq!([1, 3].map(days).map(is_reported_after), [false, true]);
    }
}
