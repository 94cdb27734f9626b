//! Directory commands for backups and restores. Their encoding is persisted in the Raft log, and must not change.

use crate::directory::{
    command::DirectoryCommand,
    format::{V11, V12, V13},
};
use bulkhead_api::{BackupPoint, BackupRestore, BackupScope, BackupTarget, RestoreOutcome};
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    SetBackupTarget(BackupTarget),
    /// Sets whether new accounts in one cell, or in all cells, are backed up.
    SetBackupScope {
        scope: BackupScope,
        #[serde(rename = "is_wanted")]
        is_enabled: bool,
    },
    /// Schedules an immediate backup of each account.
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
        #[serde(rename = "seen")]
        expected_due_at: Timestamp,
        #[serde(rename = "ended")]
        result: Result<BackupPoint, String>,
        #[serde(rename = "next")]
        next_due_at: Timestamp,
    },
    /// Deletes the backup record of an account that no longer exists, or whose backups are stopped.
    #[serde(rename = "ForgetBackups")]
    DeleteBackupRecord {
        account: AccountId,
    },
    /// Starts a restore. Its start time is set to the command's timestamp.
    BeginRestore {
        restore: BackupRestore,
        #[serde(rename = "copy")]
        destination: Option<(CellId, Epoch)>,
    },
    /// Records the progress of a restore, identified by its start time. `is_final` finishes the restore. Until then,
    /// `outcome` does not replace a failure reason that is already recorded.
    #[serde(rename = "NoteRestore")]
    RecordRestoreProgress {
        account: AccountId,
        #[serde(rename = "began")]
        started_at: Timestamp,
        outcome: RestoreOutcome,
        #[serde(rename = "ends")]
        is_final: bool,
    },
    /// Records why no drill (test restore) could start.
    #[serde(rename = "RefuseDrill")]
    RecordDrillStartFailure {
        #[serde(rename = "why")]
        reason: String,
    },
    /// Marks the account's backup as unusable, and makes the next one due now.
    #[serde(rename = "ReplaceBackup")]
    MarkBackupUnusable {
        account: AccountId,
    },
    /// Copies the record of the account's last finished restore, if it is a drill, to a directory key that the next
    /// restore does not overwrite.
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
    /// Like `BeginRestore`, for objects that keep their retention and legal holds.
    BeginRestoreWithLocks(BackupRestore),
}

impl DirectoryCommand for BackupCommand {
    const TAG: Option<u32> = Some(63);

    fn min_format_version(&self) -> u8 {
        match self {
            Self::ReserveBucketNames { .. } | Self::BeginRestoreWithLocks(_) => V13,
            Self::MarkBackupUnusable { .. } | Self::PreserveLastDrill { .. } => V12,
            _ => V11,
        }
    }
}
