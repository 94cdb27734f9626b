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
    /// Records the result of a backup that was due at `expected_due`. A backup that was requested in the meantime
    /// remains due.
    NoteBackup {
        account: AccountId,
        #[serde(rename = "seen")]
        expected_due: Timestamp,
        #[serde(rename = "ended")]
        result: Result<BackupPoint, String>,
        #[serde(rename = "next")]
        next_due: Timestamp,
    },
    /// Deletes the record of an account that no longer exists, or whose backups are stopped.
    ForgetBackups {
        account: AccountId,
    },
    /// Starts a restore. Its start time is set to the command's timestamp.
    BeginRestore {
        restore: BackupRestore,
        #[serde(rename = "copy")]
        destination: Option<(CellId, Epoch)>,
    },
    /// Records the progress of a restore, identified by its start time. A recorded failure is kept unless `is_final` is
    /// set.
    NoteRestore {
        account: AccountId,
        #[serde(rename = "began")]
        started_at: Timestamp,
        outcome: RestoreOutcome,
        #[serde(rename = "ends")]
        is_final: bool,
    },
    /// Records why no drill (test restore) could start.
    RefuseDrill {
        #[serde(rename = "why")]
        reason: String,
    },
    /// Marks the account's backup as unusable, and makes the next one due now.
    ReplaceBackup {
        account: AccountId,
    },
    /// Copies the account's last finished restore, if it is a drill, to a key that the next restore does not overwrite.
    KeepDrill {
        account: AccountId,
    },
    /// Reserves the names of buckets that exist only in the account's backup, so that no other account can claim them.
    ReserveNames {
        account: AccountId,
        names: Vec<String>,
    },
    /// Like `BeginRestore`, for objects that keep their retention and legal holds.
    BeginRestoreWithLocks(BackupRestore),
}

impl DirectoryCommand for BackupCommand {
    const TAG: Option<u32> = Some(63);

    fn version(&self) -> u8 {
        match self {
            Self::ReserveNames { .. } | Self::BeginRestoreWithLocks(_) => V13,
            Self::ReplaceBackup { .. } | Self::KeepDrill { .. } => V12,
            _ => V11,
        }
    }
}
