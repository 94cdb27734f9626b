//! The handle through which a node proposes commands to the replicated directory and reads from it. Cheap to clone.

use super::{
    caller,
    change_tracking::{AccountWatch, CachedTable, ChangeListeners, ChangeTracker},
    command::{CommandOutcome, CommandResult, DisasterRecoveryCommand, Proposal, Rejection},
    format, keys, read,
    record::Cell,
};
use crate::limits::{DIRECTORY_TIMEOUT, FORMAT_VERSION_TIMEOUT, POLL_INTERVAL};
use bulkhead_model::{AccountId, CellId, Timestamp, tombstone::Tombstone, upgrade_floor::Gate};
use bulkhead_raft_store::{ProposeError, Replica, StoreError, View};
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{sync::Notify, time::Instant};

/// Why a command or a read of the directory failed.
#[derive(Debug, thiserror::Error)]
pub enum DirectoryError {
    /// The command was not executed.
    #[error("the directory has no leader or is overloaded: {0}")]
    Unavailable(String),
    /// The command may have been executed, or may be executed later.
    #[error("the directory did not confirm in time: {0}")]
    OutcomeUnknown(String),
    /// The command was rejected and changed nothing. Retrying it would not help.
    #[error(transparent)]
    Rejected(#[from] Rejection),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Handle of one control-plane node to the directory.
#[derive(Clone)]
pub struct Directory {
    replica: Replica,
    env: Env,
    change_notify: Arc<Notify>,
    pub(super) listeners: Arc<ChangeListeners>,
    cell_cache: Arc<Mutex<CachedTable<CellId, Cell>>>,
    pending_item_cache: Arc<Mutex<CachedTable<keys::PendingItem, ()>>>,
}

impl Directory {
    /// Wraps a replica whose state machine is [`crate::machine::DirectoryMachine`].
    pub fn new(replica: Replica, env: Env) -> Self {
        let listeners = Arc::<ChangeListeners>::default();
        replica.add_observer(Arc::<ChangeListeners>::clone(&listeners));
        let cells = CachedTable::new(
            ChangeTracker::new(keys::CELLS, ""),
            |key| read::parse_text_id("cell", key),
            |value| Ok(Some(format::decode(value)?)),
        );

        let pending =
            CachedTable::new(ChangeTracker::new(keys::PENDING, ""), read::parse_pending_key, |_| Ok(Some(())));
        let cells = Arc::new(Mutex::new(cells));
        let pending = Arc::new(Mutex::new(pending));
        Self { replica, env, change_notify: Arc::default(), listeners, cell_cache: cells, pending_item_cache: pending }
    }

    /// Waits up to [`FORMAT_VERSION_TIMEOUT`] for `gate` to open. Returns false on timeout.
    pub async fn wait_for_gate(&self, gate: Gate) -> bool {
        let deadline = self.env.clock.now() + FORMAT_VERSION_TIMEOUT;
        while !gate.is_open_at(self.replica.format_version()) && self.env.clock.now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        gate.is_open_at(self.replica.format_version())
    }

    /// Waits until the format version that all control plane nodes can read is at least `version`, or until `deadline`.
    /// A new Raft group, or one whose last member was just upgraded, reaches it within a second.
    async fn wait_for_format(&self, version: u8, deadline: Instant) {
        while self.replica.format_version() < version && self.env.clock.now() < deadline {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Replicates and applies a command on behalf of the current caller, and returns its result.
    ///
    /// # Errors
    /// Returns a [`DirectoryError`], which distinguishes a rejection, a command that was not executed, and an unknown
    /// outcome.
    pub async fn propose(&self, command: impl Into<Proposal>) -> Result<CommandResult, DirectoryError> {
        self.replicate(command.into()).await
    }

    async fn replicate(&self, command: Proposal) -> Result<CommandResult, DirectoryError> {
        let deadline = self.env.clock.now() + DIRECTORY_TIMEOUT;
        self.wait_for_format(command.format_version, deadline).await;
        let time = self.env.clock.wall_time();
        let expiry_time = self.expiry_time();
        let sends_expiry_time = bulkhead_model::clock::ClockJump::between(time, expiry_time).is_some()
            && format::has_expiry_time(self.replica.format_version());
        let envelope = command.encode(time, Some(caller::current_name()), sends_expiry_time.then_some(expiry_time));
        let outcome = match self.replica.propose(envelope.into(), deadline).await {
            Ok(outcome) => outcome,
            Err(ProposeError::NotExecuted(reason)) => return Err(DirectoryError::Unavailable(reason)),
            Err(ProposeError::OutcomeUnknown(reason)) => return Err(DirectoryError::OutcomeUnknown(reason)),
            Err(error @ ProposeError::TooLarge { .. }) => return Err(DirectoryError::Unavailable(error.to_string())),
        };

        self.change_notify.notify_waiters();
        format::decode::<CommandOutcome>(&outcome).map_err(StoreError::from)?.map_err(DirectoryError::Rejected)
    }

    /// The time by which this node lets things expire.
    pub fn expiry_time(&self) -> Timestamp {
        self.env.clock.expiry_time()
    }

    /// Records deletions as tombstones. Without a tombstone, copies of the deleted data in other cells are not deleted.
    ///
    /// # Errors
    /// Fails in the same cases as [`Directory::propose`].
    pub async fn add_tombstones(&self, tombstones: Vec<Tombstone>) -> Result<(), DirectoryError> {
        if !tombstones.is_empty() {
            self.propose(DisasterRecoveryCommand::AddTombstones(tombstones)).await?;
        }
        Ok(())
    }

    /// Returns a linearizable view, which includes everything acknowledged before the call.
    ///
    /// # Errors
    /// Returns [`DirectoryError::Unavailable`] if no leader confirms the view in time.
    pub async fn linearizable_view(&self) -> Result<View, DirectoryError> {
        let deadline = self.env.clock.now() + DIRECTORY_TIMEOUT;
        self.replica.linearizable_view(deadline).await.map_err(|error| DirectoryError::Unavailable(error.to_string()))
    }

    /// Returns a view of the local replica, which may be stale.
    pub fn local_view(&self) -> View {
        self.replica.local_view()
    }

    /// Runs a read of whole tables on another thread. With a million accounts such a read takes seconds, which would
    /// otherwise delay Raft heartbeats.
    pub async fn read_blocking<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let outcome = self.env.tasks.run_blocking_work(read).await;
        outcome.map_err(|error| StoreError::Store(format!("the read did not finish: {error}")))?
    }

    /// Returns a cell's record from the local replica, which may be stale.
    pub fn local_cell(&self, cell: &CellId) -> Result<Option<Cell>, DirectoryError> {
        Ok(read::cell(&self.replica.local_view(), cell)?)
    }

    /// When a cell was created. Much cheaper than [`Directory::local_cell`].
    pub fn cell_created_at(&self, cell: &CellId) -> Result<Option<Timestamp>, DirectoryError> {
        Ok(self.local_cells()?.get(cell).map(|record| record.created))
    }

    /// Returns all cells from the local replica. Decodes only the records that have changed since the last call.
    pub fn local_cells(&self) -> Result<Arc<BTreeMap<CellId, Cell>>, StoreError> {
        self.cell_cache.lock().get(self)
    }

    /// Returns the changes that controllers must still complete in the cells, from the local replica. They are cached,
    /// because a scan would have to skip over many recently deleted entries.
    pub fn local_pending_items(&self) -> Result<Vec<keys::PendingItem>, StoreError> {
        Ok(self.pending_item_cache.lock().get(self)?.keys().cloned().collect())
    }

    /// Watches an account's record, deletion, move, copies, failovers, backups, restores and tombstones. Also watches
    /// the nodes, state and drain of every cell, the backup configuration and whether the directory is on hold. Create
    /// the watch before reading any of them.
    pub fn watch_account(&self, account: AccountId) -> AccountWatch {
        AccountWatch::new(Arc::clone(&self.listeners), account)
    }

    /// Returns the Raft replica, from which callers read its status.
    pub fn raft_replica(&self) -> &Replica {
        &self.replica
    }

    /// Returns a handle that is notified whenever a command proposed through this node has been applied.
    pub fn change_signal(&self) -> Arc<Notify> {
        Arc::clone(&self.change_notify)
    }
}
