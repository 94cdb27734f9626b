//! The state of an account's backups.

use crate::directory::format::V11;
use bulkhead_model::api::control_plane::AccountBackup;
use bulkhead_replica::records;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    pub backup: AccountBackup,
    /// No more backups are made. The record goes once the account's cell keeps no feed for them.
    pub is_stopped: bool,
}

records! { V11; BackupRecord => "backups of an account"; }
