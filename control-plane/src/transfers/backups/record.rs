//! The state of an account's backups.

use crate::directory::format::{Record, V11, V12, V14};
use bulkhead_api::{AccountBackupStatus, BackupRequests};
use bulkhead_raft_store::fields_added_later;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    pub backup: AccountBackupStatus,
    /// Whether backups are disabled. The record is deleted once the backup's change feed consumer has been removed from
    /// the cell.
    pub is_stopped: bool,
    /// Whether a restore or a drill has found a backup missing or damaged. Cleared when a backup that started
    /// afterwards succeeds.
    pub is_unusable: bool,
    pub requests: BackupRequests,
}

impl BackupRecord {
    /// Whether a requested backup has yet to succeed or fail. It is then due, whatever any clock shows.
    pub fn is_requested(&self) -> bool {
        self.requests.completed < self.requests.latest && self.backup.last_error.is_none()
    }
}

impl Record for BackupRecord {
    const TYPE_NAME: &'static str = "backups of an account";
    const NEWEST_FORMAT: u8 = V14;

    fields_added_later! { |_| V11; is_unusable: V12, requests: V14 }
}
