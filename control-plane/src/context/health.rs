//! The latest results of the health checks, and the in-memory lookup tables that the checks derive from the directory.

use super::config::SnapshotConfig;
use crate::{
    directory::{
        change_tracking::{CachedTable, ChangeTracker, TimeOrderedMap},
        format, keys,
        read::{moves::CopyId, parse_text_id},
        record::backups::RestoreRecord,
    },
    provision::hosts::{HostsRevision, rules::ObservedHost},
};
use bulkhead_api::health::HealthReport;
use bulkhead_model::{AccountId, CellId, Timestamp, api::control_plane::ResourceAmounts};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// The latest health check results and the state that the checks keep. Cheap to clone.
#[derive(Clone)]
pub struct HealthState {
    pub started_at: Instant,
    pub snapshot_config: Option<Arc<SnapshotConfig>>,
    pub latest_report: Arc<Mutex<Option<HealthReport>>>,
    pub history: Arc<Mutex<HealthHistory>>,
    pub data_protection_indexes: Arc<Mutex<DataProtectionIndexes>>,
    /// The retired cells whose nodes have contacted the control plane, with the time of the last contact.
    pub retired_cell_contacts: Arc<Mutex<BTreeMap<CellId, Instant>>>,
    /// The cells for which this node's last attempt to write a freshness marker (a timestamp that reveals a rollback of
    /// the cell's disks) failed.
    pub freshness_marker_failures: Arc<Mutex<BTreeMap<CellId, FreshnessMarkerFailures>>>,
}

#[derive(Default)]
pub struct FreshnessMarkerFailures {
    /// The number of failures in a row.
    pub count: u32,
    pub last_error: String,
}

impl HealthState {
    pub fn new(now: Instant, snapshot_config: Option<SnapshotConfig>) -> Self {
        Self {
            started_at: now,
            snapshot_config: snapshot_config.map(Arc::new),
            latest_report: Arc::default(),
            history: Arc::default(),
            data_protection_indexes: Arc::default(),
            retired_cell_contacts: Arc::default(),
            freshness_marker_failures: Arc::default(),
        }
    }
}

/// The state that the checks of hosts and of capacity keep between health checks.
#[derive(Default)]
pub struct HealthHistory {
    pub conditions: ConditionAges,
    pub capacity: BTreeMap<CellId, CapacityHistory>,
    /// All hosts, with the revision at which they were read.
    pub hosts: (Option<HostsRevision>, Arc<Vec<ObservedHost>>),
}

/// The start times of conditions that are problems only if they persist.
#[derive(Default)]
pub struct ConditionAges {
    previous_check: BTreeMap<String, Instant>,
    current_check: BTreeMap<String, Instant>,
}

impl ConditionAges {
    /// Starts a health check, and forgets the conditions that the previous check did not record.
    pub fn start_check(&mut self) {
        self.previous_check = std::mem::take(&mut self.current_check);
    }

    /// Records that a condition holds, and returns for how long it has held.
    pub fn age(&mut self, condition: String, now: Instant) -> Duration {
        let since = self.previous_check.get(&condition).copied().unwrap_or(now);
        self.current_check.insert(condition, since);
        now.saturating_duration_since(since)
    }
}

#[derive(Default)]
pub struct CapacityHistory {
    /// The cell's usage at regular intervals, oldest first.
    pub samples: VecDeque<(Timestamp, ResourceAmounts)>,
    pub refused_upload: Option<RefusedUpload>,
    pub successor_advice: Option<SuccessorAdvice>,
}

/// The last time that a cell refused an upload for lack of space, and the least space that it had at a recent refusal.
#[derive(Clone, Copy)]
pub struct RefusedUpload {
    pub at: Timestamp,
    pub free_bytes: u64,
}

/// How to replace a cell with a larger one, as computed for one revision of the hosts.
pub struct SuccessorAdvice {
    pub revision: HostsRevision,
    pub computed_at: Instant,
    pub text: String,
}

/// In-memory lookup tables derived from the directory's records of account backups, copies and restores. They let a
/// health check read only the rows that have changed or have a problem. Each `ChangeTracker` follows the changes to one
/// kind of record.
pub struct DataProtectionIndexes {
    pub backups: (ChangeTracker, BackupIndex),
    pub copies: (ChangeTracker, CopyIndex),
    pub accounts: ChangeTracker,
    /// The accounts whose last restore or last restore drill has failed. The first table covers each account's last
    /// finished restore or drill. The second covers drills that were followed by a real restore, which took their place
    /// in the first table.
    pub failed_restores: [CachedTable<AccountId, ()>; 2],
}

#[derive(Default)]
pub struct BackupIndex {
    /// The time at which the backup target was set, and the backup interval in hours, of the configuration that this
    /// index was computed from.
    pub computed_for_config: Option<(Timestamp, Option<u32>)>,
    /// The time at which each account's backup becomes overdue.
    pub overdue_at: TimeOrderedMap<AccountId, Timestamp>,
    pub last_backup_at: TimeOrderedMap<AccountId, Timestamp>,
    pub backup_enabled_accounts: BTreeSet<AccountId>,
    /// The accounts that are selected for backups and that have a usable backup in the backup target.
    pub backed_up_accounts: BTreeSet<AccountId>,
}

#[derive(Default)]
pub struct CopyIndex {
    /// The cells that were being drained, or had been drained, when this index was computed.
    pub draining_cells: BTreeSet<CellId>,
    /// The time at which each account copy (a standby or a kept copy) becomes overdue.
    pub overdue_at: TimeOrderedMap<CopyId, Timestamp>,
    pub last_in_sync_at: TimeOrderedMap<CopyId, Timestamp>,
    /// For each account that can fail over, the cells to which it can do so.
    pub failover_targets: BTreeMap<AccountId, FailoverTargets>,
}

#[derive(Default)]
pub struct FailoverTargets {
    /// The cell that serves the account.
    pub current_cell: Option<CellId>,
    /// The cells with a complete copy, and whether that copy is a standby.
    pub cells: Vec<(CellId, bool)>,
}

impl Default for DataProtectionIndexes {
    fn default() -> Self {
        let failed_restore_table = |prefix| {
            CachedTable::new(
                ChangeTracker::new(keys::META, prefix),
                |key| parse_text_id("a restore", key),
                |value| Ok(format::decode::<RestoreRecord>(value)?.restore.outcome.failure_reason.map(drop)),
            )
        };

        Self {
            backups: (ChangeTracker::new(keys::META, keys::BACKUP_PREFIX), BackupIndex::default()),
            copies: (ChangeTracker::new(keys::META, keys::COPY_PREFIX), CopyIndex::default()),
            accounts: ChangeTracker::new(keys::ACCOUNTS, ""),
            failed_restores: [keys::FINISHED_RESTORE_PREFIX, keys::PRESERVED_DRILL_PREFIX].map(failed_restore_table),
        }
    }
}
