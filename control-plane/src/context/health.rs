//! The last result of the health checks, and their indexes of the directory.

use super::config::SnapshotConfig;
use crate::directory::{
    changes::{Cached, Schedule, Tracker},
    format, keys,
    read::{moves::CopyId, text_id},
    record::backups::RestoreRecord,
};
use bulkhead_api::health::Health;
use bulkhead_model::{AccountId, CellId, Timestamp};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::time::Instant;

/// The last answers. Cheap to clone.
#[derive(Clone)]
pub struct HealthWatch {
    pub began: Instant,
    pub backup: Option<Arc<SnapshotConfig>>,
    pub latest: Arc<Mutex<Option<Health>>>,
    pub protection: Arc<Mutex<Protection>>,
    /// The retired cells whose nodes have called, with the time of the last call.
    pub returned_cells: Arc<Mutex<BTreeMap<CellId, Instant>>>,
    /// The cells whose last checkpoint this node has failed to write.
    pub failed_checkpoints: Arc<Mutex<BTreeMap<CellId, FailedCheckpoints>>>,
}

#[derive(Default)]
pub struct FailedCheckpoints {
    /// The number of failures in a row.
    pub count: u32,
    pub last_error: String,
}

impl HealthWatch {
    pub fn new(now: Instant, backup: Option<SnapshotConfig>) -> Self {
        Self {
            began: now,
            backup: backup.map(Arc::new),
            latest: Arc::default(),
            protection: Arc::default(),
            returned_cells: Arc::default(),
            failed_checkpoints: Arc::default(),
        }
    }
}

/// Indexes of the per-account tables, with which a health check reads only the rows that have changed or have a problem.
pub struct Protection {
    pub backups: (Tracker, BackupIndex),
    pub copies: (Tracker, CopyIndex),
    pub accounts: Tracker,
    /// The accounts whose last restore or last drill has failed.
    pub failed_restores: [Cached<AccountId, ()>; 2],
}

#[derive(Default)]
pub struct BackupIndex {
    /// The start and the interval in hours of the plan on which the index is based.
    pub plan: Option<(Timestamp, Option<u32>)>,
    /// When each backup becomes a problem.
    pub late: Schedule<AccountId, Timestamp>,
    pub last: Schedule<AccountId, Timestamp>,
    pub selected: BTreeSet<AccountId>,
    /// The selected accounts with a usable backup in the target.
    pub backed_up: BTreeSet<AccountId>,
}

#[derive(Default)]
pub struct CopyIndex {
    /// The drained cells on which the index is based.
    pub drained: BTreeSet<CellId>,
    /// When each copy becomes a problem.
    pub late: Schedule<CopyId, Timestamp>,
    pub in_sync: Schedule<CopyId, Timestamp>,
    /// The accounts that can fail over.
    pub spares: BTreeMap<AccountId, Spares>,
}

#[derive(Default)]
pub struct Spares {
    /// The cell that serves the account.
    pub home: Option<CellId>,
    /// The cells with a complete copy, and whether that copy is a standby.
    pub cells: Vec<(CellId, bool)>,
}

impl Default for Protection {
    fn default() -> Self {
        let failed = |prefix| {
            Cached::new(
                Tracker::new(keys::META, prefix),
                |key| text_id("a restore", key),
                |value| Ok(format::decode::<RestoreRecord>(value)?.restore.outcome.failed.map(drop)),
            )
        };
        Self {
            backups: (Tracker::new(keys::META, keys::BACKUPS), BackupIndex::default()),
            copies: (Tracker::new(keys::META, keys::COPIES), CopyIndex::default()),
            accounts: Tracker::new(keys::ACCOUNTS, ""),
            failed_restores: [keys::ENDED_RESTORES, keys::KEPT_DRILLS].map(failed),
        }
    }
}
