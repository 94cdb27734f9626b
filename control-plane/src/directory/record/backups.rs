//! Records of the backups of accounts, and of restores from them.

use crate::directory::format::{Record, V11, V13};
use bulkhead_api::{BackupRestore, BackupScope, BackupTarget};
use bulkhead_model::{CellId, Epoch, Timestamp};
use bulkhead_raft_store::fields_added_later;
use serde::{Deserialize, Serialize};

/// When the backup target or one of its options was last set. Since directory format 13.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupTargetChangedAt(pub Timestamp);

/// When scheduled backups of an account, a cell or the whole fleet were last enabled or disabled. Since directory
/// format 13.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupScheduleChangedAt(pub Timestamp);

/// Where backups are stored (the target), and which cells are backed up there.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupConfig {
    pub target: Option<BackupTarget>,
    /// The time since which backups have gone to this target.
    #[serde(rename = "since")]
    pub target_set_at: Timestamp,
    /// The scopes (cells, or the whole fleet) in which new accounts are backed up automatically.
    pub scopes: Vec<BackupScope>,
    /// Incremented by each change that may make a backup due.
    pub revision: u64,
    /// The time at which the last restore drill finished or failed to start, and the error if it failed.
    pub last_drill: Option<(Timestamp, Option<String>)>,
    #[serde(rename = "last_good_drill")]
    pub last_successful_drill: Option<BackupRestore>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    pub restore: BackupRestore,
    /// The cell into which the whole account is restored, and the epoch of the restored copy. `None` if only objects
    /// are restored.
    #[serde(rename = "copy")]
    pub destination: Option<(CellId, Epoch)>,
    /// Whether objects are restored with their retention and legal holds.
    #[serde(rename = "keeps_locks")]
    pub preserves_object_locks: bool,
}

impl Record for RestoreRecord {
    const TYPE_NAME: &'static str = "restore";
    const NEWEST_FORMAT: u8 = V13;

    fields_added_later! { |_| V11; preserves_object_locks: V13 }
}
