//! API types for backups of accounts to an external store, restores from backups, and drills (test restores).
//!
//! These types are stored in the directory, and some of them in backups, so their formats must not change.

use bulkhead_model::{AccountId, CellId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The backup target: the store to which backups are written, and their schedule. File paths refer to the control
/// plane's machines.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupTarget {
    /// A directory, `https://HOST/BUCKET[/PREFIX]` or `https://BUCKET.HOST[/PREFIX]?style=virtual`.
    #[serde(rename = "to")]
    pub location: String,
    /// File containing the backup encryption key, as 64 hex digits.
    pub key_file: String,
    /// File that contains the store's access key or specifies a role.
    pub credentials_file: Option<String>,
    /// The CA of the store's certificate, if the system does not trust it.
    pub ca_file: Option<String>,
    /// The region used to sign requests to the store.
    pub signing_region: String,
    /// The fleet region in which the target is considered to be. An account that is restricted to certain regions is
    /// backed up only if this region is one of them.
    pub region: Option<String>,
    /// Whether to use compliance mode instead of governance mode, if the bucket has Object Lock.
    #[serde(rename = "compliance")]
    pub use_compliance_mode: bool,
    #[serde(rename = "every_hours")]
    pub interval_hours: u32,
    /// The number of days after which a new chain is started with a full backup.
    #[serde(rename = "full_days")]
    pub full_interval_days: u32,
    /// The minimum number of days for which each backup is kept.
    pub keep_days: u32,
    /// The number of days between drills. 0 disables drills.
    #[serde(rename = "drill_days")]
    pub drill_interval_days: u32,
    /// The cell in which drills run. If omitted, the cell with the most free capacity is used.
    pub drill_cell: Option<CellId>,
}

impl BackupTarget {
    /// Returns a target with the defaults of `bulkhead backup target`.
    pub fn new(location: String, key_file: String) -> Self {
        Self {
            location,
            key_file,
            credentials_file: None,
            ca_file: None,
            signing_region: "us-east-1".into(),
            region: None,
            use_compliance_mode: false,
            interval_hours: 24,
            full_interval_days: 30,
            keep_days: 30,
            drill_interval_days: 7,
            drill_cell: None,
        }
    }
}

/// A set of accounts to back up.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupScope {
    Account(AccountId),
    /// All current and future accounts of the cell.
    Cell(CellId),
    All,
}

/// A point in time to which an account can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupPoint {
    pub at: Timestamp,
    pub chain: String,
    /// The number of the last backup index file in the chain that is needed to restore this point.
    #[serde(rename = "index")]
    pub last_index_number: u32,
    pub cell: CellId,
    pub objects: u64,
    pub bytes: u64,
    /// The number of bytes that this backup added to the target.
    #[serde(rename = "written")]
    pub written_bytes: u64,
}

/// The backup status of one account, as recorded in the directory.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "AccountBackup")]
pub struct AccountBackupStatus {
    pub account_id: AccountId,
    #[serde(rename = "last")]
    pub last_backup: Option<BackupPoint>,
    #[serde(rename = "due")]
    pub due_at: Timestamp,
    /// The reason that the last attempt failed.
    #[serde(rename = "why")]
    pub last_error: Option<String>,
}

/// The requests for an immediate backup of one account, which are numbered from 1.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRequests {
    /// The number of the latest request.
    pub latest: u64,
    /// The number of the latest request after which a backup has started and succeeded.
    pub completed: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Backups")]
pub struct BackupOverview {
    pub target: Option<BackupTarget>,
    /// The scopes in which new accounts are also backed up.
    pub scopes: Vec<BackupScope>,
    pub accounts: Vec<AccountBackupStatus>,
    /// By account id. Requests are not numbered until an upgrade from release 0.1.0 is finished.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    #[schemars(with = "BTreeMap<String, BackupRequests>")]
    pub requests: BTreeMap<AccountId, BackupRequests>,
    #[serde(rename = "last_good_drill")]
    pub last_successful_drill: Option<BackupRestore>,
    /// The reason that this fleet can restore from the target but not write to it. Present only in the response to
    /// setting the target.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "read_only")]
    pub read_only_reason: Option<String>,
    /// The problems that control plane nodes and workers have found with the target or its key.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The accounts that scheduled drills skip, because the hosts have no room for a copy of them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub accounts_without_drill_room: Vec<AccountId>,
    /// Whether this is a rehearsal or a test copy, which never writes to the target.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_detached: bool,
}

impl BackupOverview {
    /// Describes the accounts that scheduled drills skip, if there are any.
    pub fn drill_room_note(accounts: &[AccountId]) -> Option<String> {
        const LISTED_MAX: usize = 10;
        let mut listed: Vec<_> = accounts.iter().take(LISTED_MAX).map(|id| format!("account {id}")).collect();
        if accounts.len() > LISTED_MAX {
            listed.push(format!("and {} more", accounts.len() - LISTED_MAX));
        }
        (!accounts.is_empty()).then(|| format!("the hosts have no room to drill {}", listed.join(", ")))
    }
}

/// The backups of an account that are stored in the target.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredBackups {
    pub account_id: AccountId,
    /// The restore points, oldest first.
    pub points: Vec<BackupPoint>,
    /// Files that cannot be read.
    #[serde(rename = "damaged")]
    pub damaged_files: Vec<String>,
    /// The account's name, if this fleet or a backup has it.
    pub display_name: Option<String>,
    /// Whether the account was purged after its newest backup.
    pub purged: bool,
    /// When the backups of a purged account are deleted. If this is absent, they are kept until an operator removes
    /// them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<Timestamp>,
    /// The account's cell, if this fleet has the account.
    pub cell: Option<CellId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "BeginBackupRestore")]
pub struct BackupRestoreRequest {
    /// Restore the last backup made at or before this time. If omitted, the newest backup is restored.
    pub at: Option<Timestamp>,
    #[serde(rename = "what")]
    pub kind: RestoreKind,
    /// Skips and reports items that cannot be read. Otherwise, such an item makes the restore of an account fail, and
    /// nothing is restored.
    #[serde(default)]
    pub skip_damaged: bool,
    /// Objects are restored with their legal holds and unexpired retention, unless this is false. If one of them is
    /// locked and the destination bucket has no Object Lock, the restore fails before it copies anything.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub keep_locks: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(rename = "Restored")]
pub enum RestoreKind {
    /// Restores an account that does not exist in the fleet. If no cell is given, the cell with the most free capacity
    /// is used.
    Account { to: Option<CellId> },
    /// Restores the current objects of a bucket into an existing bucket of the account.
    Objects {
        bucket: String,
        prefix: String,
        #[serde(rename = "is_one_key")]
        is_single_key: bool,
        #[serde(rename = "into")]
        destination_bucket: String,
    },
    /// Restores a temporary copy, verifies and reads it, and then deletes it. In a response, a missing cell means that
    /// the backup is only read back and verified, because a standalone server has no other cell.
    Drill { to: Option<CellId> },
}

/// A restore or a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRestore {
    pub account_id: AccountId,
    #[serde(rename = "point")]
    pub backup_point: BackupPoint,
    #[serde(rename = "what")]
    pub kind: RestoreKind,
    pub skip_damaged: bool,
    #[serde(rename = "began")]
    pub started_at: Timestamp,
    #[serde(rename = "ended")]
    pub finished_at: Option<Timestamp>,
    pub outcome: RestoreOutcome,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreOutcome {
    /// The number of objects restored so far.
    pub objects: u64,
    pub bytes: u64,
    /// The reason for the failure, once the restore has definitely failed.
    #[serde(rename = "failed")]
    pub failure_reason: Option<String>,
    /// The reason that the restore cannot continue at the moment.
    #[serde(rename = "trouble")]
    pub last_error: Option<String>,
    /// The number of skipped items. The first of them are listed in `skipped_examples`.
    #[serde(rename = "left_out")]
    pub skipped_count: u64,
    #[serde(rename = "named")]
    pub skipped_examples: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupProgress {
    pub copied_bytes: u64,
    /// The size of the account. The size of an incremental backup is not known in advance.
    pub total_bytes: Option<u64>,
}
