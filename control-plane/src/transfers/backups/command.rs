//! Directory commands for backups and restores. Formats are frozen.

use crate::directory::{
    command::CommandSet,
    format::{V11, V12, V13},
};
use bulkhead_api::{BackupPoint, BackupRestore, BackupScope, BackupTarget, RestoreOutcome};
use bulkhead_model::{AccountId, CellId, Epoch, Timestamp};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupCommand {
    SetBackupTarget(BackupTarget),
    /// Says whether new accounts of a cell, or of all, are backed up.
    SetBackupScope {
        scope: BackupScope,
        is_wanted: bool,
    },
    /// Schedules an immediate backup of each account.
    StartBackups {
        accounts: Vec<AccountId>,
    },
    StopBackups {
        accounts: Vec<AccountId>,
    },
    /// Records the end of a backup that was due at `seen`. One that was asked for meanwhile stays due.
    NoteBackup {
        account: AccountId,
        seen: Timestamp,
        ended: Result<BackupPoint, String>,
        next: Timestamp,
    },
    /// Deletes the record of an account that is gone, or whose backups are stopped.
    ForgetBackups {
        account: AccountId,
    },
    /// The restore's start time is set to the command's timestamp.
    BeginRestore {
        restore: BackupRestore,
        copy: Option<(CellId, Epoch)>,
    },
    /// Records the progress of a restore, identified by its start time. A recorded failure is kept unless `ends` is set.
    NoteRestore {
        account: AccountId,
        began: Timestamp,
        outcome: RestoreOutcome,
        ends: bool,
    },
    /// Records why no drill could begin.
    RefuseDrill {
        why: String,
    },
    /// Marks the account's backup as unusable, and makes the next one due now.
    ReplaceBackup {
        account: AccountId,
    },
    /// Copies the account's last finished restore, if it is a drill, to a key that the next restore does not overwrite.
    KeepDrill {
        account: AccountId,
    },
    /// Reserves the names of buckets that only the account's backup has.
    ReserveNames {
        account: AccountId,
        names: Vec<String>,
    },
    /// Like `BeginRestore`, for objects that keep their retention and legal holds.
    BeginRestoreWithLocks(BackupRestore),
}

impl CommandSet for BackupCommand {
    const TAG: Option<u32> = Some(63);

    fn version(&self) -> u8 {
        match self {
            Self::ReserveNames { .. } | Self::BeginRestoreWithLocks(_) => V13,
            Self::ReplaceBackup { .. } | Self::KeepDrill { .. } => V12,
            _ => V11,
        }
    }
}
