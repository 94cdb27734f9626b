//! Records of the backups of accounts, and of restores from them.

use crate::directory::format::{Record, V11, V13};
use bulkhead_api::{BackupRestore, BackupScope, BackupTarget};
use bulkhead_model::{CellId, Epoch, Timestamp};
use bulkhead_replica::later_fields;
use serde::{Deserialize, Serialize};

/// When the backup target or one of its options was last set. Since version 13.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetChanged(pub Timestamp);

/// When the backups of an account or a scope were last started or stopped. Since version 13.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScheduleChanged(pub Timestamp);

/// What is backed up, and where to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPlan {
    pub target: Option<BackupTarget>,
    /// Since when backups go there.
    pub since: Timestamp,
    /// Cells, or all: their new accounts are backed up too.
    pub scopes: Vec<BackupScope>,
    /// Counts the changes after which a backup may be due.
    pub revision: u64,
    /// When the last drill ended or could not begin, and why it failed.
    pub last_drill: Option<(Timestamp, Option<String>)>,
    pub last_good_drill: Option<BackupRestore>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    pub restore: BackupRestore,
    /// The cell that gets a copy, and the epoch at which that begins. `None` if objects are restored.
    pub copy: Option<(CellId, Epoch)>,
    /// Objects are restored with their retention and legal holds.
    pub keeps_locks: bool,
}

impl Record for RestoreRecord {
    const WHAT: &'static str = "restore";
    const NEWEST: u8 = V13;

    later_fields! { |_| V11; keeps_locks: V13 }
}
