//! Backups of accounts in another store, restores from them, and drills.
//!
//! The directory stores these types, and backups some of them: their formats are frozen.

use bulkhead_model::{AccountId, CellId, Timestamp};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Where backups go, and how often. Files are named as the control plane's machines have them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BackupTarget {
    /// A directory, `https://HOST/BUCKET[/PREFIX]` or `https://BUCKET.HOST[/PREFIX]?style=virtual`.
    pub to: String,
    /// Has the key that encrypts all backups: 64 hex digits.
    pub key_file: String,
    /// File that contains the store's access key, or names a role.
    pub credentials_file: Option<String>,
    /// The CA of the store's certificate, if the system does not trust it.
    pub ca_file: Option<String>,
    /// The region for signatures.
    pub signing_region: String,
    /// The region of the fleet that the target counts as. An account that names its regions is backed up only if this is one of them.
    pub region: Option<String>,
    /// Compliance instead of governance mode, if the bucket has object lock.
    pub compliance: bool,
    pub every_hours: u32,
    /// Days after which a new chain begins, with a full backup.
    pub full_days: u32,
    /// Days for which each backup is kept at least.
    pub keep_days: u32,
    /// Days between two drills; 0 makes none.
    pub drill_days: u32,
    /// The cell for drills. Left out: the one with the most room.
    pub drill_cell: Option<CellId>,
}

/// Some accounts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum BackupScope {
    Account(AccountId),
    /// Those in the cell, today and later.
    Cell(CellId),
    All,
}

/// A moment to which an account can be restored.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupPoint {
    pub at: Timestamp,
    pub chain: String,
    /// The last index of the chain that it needs.
    pub index: u32,
    pub cell: CellId,
    pub objects: u64,
    pub bytes: u64,
    /// The bytes that this backup has added to the target.
    pub written: u64,
}

/// The backups of one account, as the directory knows them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct AccountBackup {
    pub account_id: AccountId,
    pub last: Option<BackupPoint>,
    pub due: Timestamp,
    /// Why the last try has failed.
    pub why: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Backups {
    pub target: Option<BackupTarget>,
    /// Whose new accounts are backed up too.
    pub scopes: Vec<BackupScope>,
    pub accounts: Vec<AccountBackup>,
    pub last_good_drill: Option<BackupRestore>,
    /// Only in the response to setting the target: why this fleet can restore from the target, but not write to it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub read_only: Option<String>,
}

/// What the target has of an account.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct StoredBackups {
    pub account_id: AccountId,
    /// The oldest first.
    pub points: Vec<BackupPoint>,
    /// Files that cannot be read.
    pub damaged: Vec<String>,
    /// The account's name, if this fleet or a backup has it.
    #[serde(default)]
    pub display_name: Option<String>,
    /// The account was purged after its newest backup.
    #[serde(default)]
    pub purged: bool,
    /// The account's cell, if this fleet has the account.
    #[serde(default)]
    pub cell: Option<CellId>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BeginBackupRestore {
    /// The last backup up to this time; left out, the last of all.
    #[serde(default)]
    pub at: Option<Timestamp>,
    pub what: Restored,
    /// Leaves out what cannot be read, and names it. Otherwise the restore of an account fails, and leaves nothing.
    #[serde(default)]
    pub skip_damaged: bool,
    /// Restores objects with their legal holds and unexpired retention. The destination bucket must have Object Lock.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub keep_locks: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Restored {
    /// An account that the fleet does not have. Without a cell, into the one with the most room.
    Account { to: Option<CellId> },
    /// The current objects of a bucket, into a bucket that the account has today.
    Objects { bucket: String, prefix: String, is_one_key: bool, into: String },
    /// A copy that is compared, read and deleted again.
    Drill { to: Option<CellId> },
}

/// A restore or a drill.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupRestore {
    pub account_id: AccountId,
    pub point: BackupPoint,
    pub what: Restored,
    pub skip_damaged: bool,
    pub began: Timestamp,
    pub ended: Option<Timestamp>,
    pub outcome: RestoreOutcome,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RestoreOutcome {
    /// The objects that are restored so far.
    pub objects: u64,
    pub bytes: u64,
    /// Why it has failed, once that is certain.
    pub failed: Option<String>,
    /// Why the restore cannot go on at the moment.
    pub trouble: Option<String>,
    /// The number of things that are left out, and the first of them.
    pub left_out: u64,
    pub named: Vec<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct BackupProgress {
    pub copied_bytes: u64,
    /// The size of the account. The size of an incremental backup is not known in advance.
    pub total_bytes: Option<u64>,
}
