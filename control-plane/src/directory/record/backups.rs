//! Records of the backups of accounts, and of restores from them.

use crate::directory::format::{Record, V11, V13, V14};
use bulkhead_api::{BackupRestore, BackupScope, BackupTarget};
use bulkhead_model::{AccountId, CellId, Epoch, HostName, NodeId, Timestamp, tagged_record};
use bulkhead_raft_store::{fields_added_later, records};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};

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
    pub target_set_at: Timestamp,
    /// The scopes (cells, or the whole fleet) in which new accounts are backed up automatically.
    pub scopes: Vec<BackupScope>,
    /// Incremented by each change that may make a backup due.
    pub revision: u64,
    /// The time at which the last restore drill finished or failed to start, and the error if it failed.
    pub last_drill: Option<(Timestamp, Option<String>)>,
    pub last_successful_drill: Option<BackupRestore>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RestoreRecord {
    pub restore: BackupRestore,
    /// The cell into which the whole account is restored, and the epoch of the restored copy. `None` if only objects
    /// are restored, or if a drill only reads the backup back.
    pub destination: Option<(CellId, Epoch)>,
    /// Whether objects are restored with their retention and legal holds.
    pub preserves_object_locks: bool,
}

impl Record for RestoreRecord {
    const TYPE_NAME: &'static str = "restore";
    const NEWEST_FORMAT: u8 = V13;

    fields_added_later! { |_| V11; preserves_object_locks: V13 }
}

/// A process that may need the backup target.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TargetChecker {
    ControlPlane(NodeId),
    Worker(String),
}

/// The result of one process's latest check of the backup target. It is written only when it changes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetCheck {
    pub checker: TargetChecker,
    /// The name of the process in messages.
    pub process_name: String,
    /// Why the process cannot use the target or the key.
    pub error: Option<String>,
    /// The accounts whose latest backup the process did not find.
    pub missing_backups: BTreeSet<AccountId>,
    /// For a failed check, the time of the fleet's newest backup. The failure does not apply to later backups.
    pub newest_backup_at: Option<Timestamp>,
    /// The host of this fleet on which the target is stored.
    pub fleet_host: Option<HostName>,
}

impl TargetCheck {
    pub fn has_failed(&self) -> bool {
        self.error.is_some() || !self.missing_backups.is_empty()
    }
}

/// The checks of the current backup target by the processes that are running.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TargetChecks(pub Vec<TargetCheck>);

impl TargetChecks {
    pub const KEY: &'static [u8] = b"target-checks";

    pub fn get(&self, checker: &TargetChecker) -> Option<&TargetCheck> {
        self.0.iter().find(|check| check.checker == *checker)
    }

    /// Returns the checks of the control plane nodes. Only they have the key, so a restore needs one of them.
    pub fn of_nodes(&self) -> impl Iterator<Item = &TargetCheck> {
        self.0.iter().filter(|check| matches!(check.checker, TargetChecker::ControlPlane(_)))
    }

    /// Returns the time of the newest backup that may be unreadable, or `None` unless every node's check has failed.
    pub fn unreadable_until(&self) -> Option<Timestamp> {
        self.of_nodes().map(|check| check.newest_backup_at).min().flatten()
    }

    /// Returns whether no node can read the account's latest backup, which was taken at `at`.
    pub fn is_unreadable(&self, account: AccountId, at: Timestamp) -> bool {
        Some(at) <= self.unreadable_until()
            && self.of_nodes().all(|check| check.error.is_some() || check.missing_backups.contains(&account))
    }
}

records! { V13; TargetChecks => "checks of the backup target"; }

/// Allows the backups of a purged account to expire. Only the command that finishes the purge writes this record, and a
/// restore of the account deletes it. Unlike a tombstone, it is never rebuilt by a recovery.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct ExpiringBackups {
    pub purged_at: Timestamp,
}

/// A job with which the leader maintains the backup target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum TargetJob {
    RestrictionExport,
    Expiry,
}

/// The jobs that keep failing, with their errors. They are stored so that every node can report them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TargetJobErrors {
    pub errors: BTreeMap<TargetJob, String>,
}

impl TargetJobErrors {
    pub const KEY: &'static [u8] = b"target-job-errors";
}

tagged_record!(ExpiringBackups => "expiring backups", V14);
tagged_record!(TargetJobErrors => "errors of backup jobs", V14);
