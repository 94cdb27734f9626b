//! Directory commands for backups and restores. Their encoding is persisted in the Raft log, and must not change.

use crate::directory::{
    command::{DirectoryCommand, placement::RequestCellForPurpose},
    format::V14,
    record::{
        backups::{TargetCheck, TargetChecker, TargetJob},
        target_claims::{MissedPeriod, TargetClaims},
    },
};
use bulkhead_api::{BackupPoint, BackupRestore, BackupScope, BackupTarget, RestoreOutcome};
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp};
use bulkhead_worker::backups::repository::TargetClaimId;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    SetBackupTarget(BackupTarget),
    /// Sets whether the accounts in `scope` (one cell or all cells) are backed up automatically, including those that
    /// are added later.
    SetBackupScope {
        scope: BackupScope,
        is_enabled: bool,
    },
    /// Enables scheduled backups of each account, and makes the first one due now.
    StartBackups {
        accounts: Vec<AccountId>,
    },
    StopBackups {
        accounts: Vec<AccountId>,
    },
    /// Records the result of a backup that was due at `expected_due_at`. If another backup was requested in the
    /// meantime, that one remains due.
    #[serde(rename = "NoteBackup")]
    RecordBackupResult {
        account: AccountId,
        expected_due_at: Timestamp,
        result: Result<BackupPoint, String>,
        next_due_at: Timestamp,
    },
    /// Deletes the backup record of an account that no longer exists, or whose backups are stopped.
    #[serde(rename = "ForgetBackups")]
    DeleteBackupRecord {
        account: AccountId,
    },
    /// Starts a restore. Its start time is set to the command's timestamp. For a whole account or a drill,
    /// `destination` is the cell that receives the restored copy, and that copy's starting epoch.
    BeginRestore {
        restore: BackupRestore,
        destination: Option<(CellId, Epoch)>,
    },
    /// Records the progress of the restore that started at `started_at`. If `is_final` is set, the restore is marked as
    /// finished. Otherwise, a failure reason that is already recorded takes precedence over the one in `outcome`.
    #[serde(rename = "NoteRestore")]
    RecordRestoreProgress {
        account: AccountId,
        started_at: Timestamp,
        outcome: RestoreOutcome,
        is_final: bool,
    },
    /// Records why no drill (test restore) could start.
    #[serde(rename = "RefuseDrill")]
    RecordDrillStartFailure {
        reason: String,
    },
    /// Marks the account's backup as unusable, and makes the next one due now.
    #[serde(rename = "ReplaceBackup")]
    MarkBackupUnusable {
        account: AccountId,
    },
    /// Copies the record of the account's last finished drill to a separate directory key, so that the record of the
    /// next restore does not overwrite it.
    #[serde(rename = "KeepDrill")]
    PreserveLastDrill {
        account: AccountId,
    },
    /// Reserves the names of buckets that exist only in the account's backup, so that no other account can claim them.
    #[serde(rename = "ReserveNames")]
    ReserveBucketNames {
        account: AccountId,
        names: Vec<String>,
    },
    /// Like `BeginRestore`, but restores selected objects together with their Object Lock retention periods and legal
    /// holds.
    BeginRestoreWithLocks(BackupRestore),
    /// Starts a drill and requests the temporary cell for its copy. The command that finishes the drill also starts the
    /// removal of the cell.
    BeginDrillInTemporaryCell {
        restore: BackupRestore,
        copy_epoch: Epoch,
        cell: Box<RequestCellForPurpose>,
    },
    /// Records a check of the target that was set at `target_changed_at`. Ignored if the target has changed since.
    RecordTargetCheck {
        target_changed_at: Timestamp,
        check: TargetCheck,
    },
    /// Deletes the check of a process that is no longer running.
    DeleteTargetCheck(TargetChecker),
}

impl DirectoryCommand for BackupCommand {
    const TAG: Option<u32> = Some(63);
}

/// The commands of the jobs that maintain the backup target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum TargetJobCommand {
    /// Records that the backups of a purged account have been removed, or must be kept. Ignored unless the account was
    /// last purged at `purged_at`.
    EndBackupExpiry {
        account: AccountId,
        purged_at: Timestamp,
    },
    /// Records why a job keeps failing, or that it works again.
    RecordTargetJobError {
        job: TargetJob,
        error: Option<String>,
    },
    ChangeClaims(ClaimChange),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub enum ClaimChange {
    /// Records a claim before it is written, so that a crash is never mistaken for a copy. `parent` is the newest claim
    /// in the target, if the fleet accepts it as its own.
    Announce {
        location: String,
        parent: Option<TargetClaimId>,
        claim: TargetClaimId,
    },
    /// Ignored unless the fleet is a writer.
    BecomeOlderCopy(MissedPeriod),
    /// The period is ignored unless the fleet is a writer.
    Detach(Option<MissedPeriod>),
    BecomeWriter,
    /// Records that all accounts have been paused and have received the target's revocations.
    FinishMissedPeriod(MissedPeriod),
    /// Takes over the provisional claims of an unfinished upgrade.
    Replace(TargetClaims),
    /// Applies until the missed period is finished.
    ReportUnreadableRevocations,
}

impl DirectoryCommand for TargetJobCommand {
    const TAG: Option<u32> = Some(91);

    fn required_format(&self) -> u8 {
        V14
    }
}
