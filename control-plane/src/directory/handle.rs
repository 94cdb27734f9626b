//! The handle to the replicated directory: propose a command, read a view. Cheap to clone.

use super::{
    caller,
    changes::{AccountWatch, Cached, Listeners, Tracker},
    command::{DisasterCommand, Done, Outcome, Proposal, Refusal},
    format, keys, read,
    record::Cell,
};
use crate::limits::{DIRECTORY_DEADLINE, POLL_PAUSE, VERSION_TIMEOUT};
use bulkhead_model::{AccountId, CellId, Timestamp, tombstone::Tombstone};
use bulkhead_replica::{ProposeError, Replica, StoreError, View};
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
    /// The command may have been executed, or may still be.
    #[error("the directory did not confirm in time: {0}")]
    Unknown(String),
    /// The command was refused: nothing was done, and repeating it would not help.
    #[error(transparent)]
    Refused(#[from] Refusal),
    #[error(transparent)]
    Store(#[from] StoreError),
}

/// Handle of one control-plane node to the directory.
#[derive(Clone)]
pub struct Directory {
    replica: Replica,
    env: Env,
    changed: Arc<Notify>,
    pub(super) listeners: Arc<Listeners>,
    cells: Arc<Mutex<Cached<CellId, Cell>>>,
    unsettled: Arc<Mutex<Cached<keys::Unsettled, ()>>>,
}

impl Directory {
    /// Wraps a replica whose machine is [`crate::machine::DirectoryMachine`].
    pub fn new(replica: Replica, env: Env) -> Self {
        let listeners = Arc::<Listeners>::default();
        replica.observe(Arc::<Listeners>::clone(&listeners));
        let cells = Cached::new(
            Tracker::new(keys::CELLS, ""),
            |key| read::text_id("cell", key),
            |value| Ok(Some(format::decode(value)?)),
        );
        let unsettled = Cached::new(Tracker::new(keys::UNSETTLED, ""), read::unsettled_key, |_| Ok(Some(())));
        let cells = Arc::new(Mutex::new(cells));
        let unsettled = Arc::new(Mutex::new(unsettled));
        Self { replica, env, changed: Arc::default(), listeners, cells, unsettled }
    }

    /// Waits up to [`VERSION_TIMEOUT`] until all nodes of the control plane can read format `version`; false when they cannot.
    pub async fn reads(&self, version: u8) -> bool {
        self.agree(version, self.env.clock.now() + VERSION_TIMEOUT).await;
        self.replica.version() >= version
    }

    /// Waits until the group's format version is at least `version`. A new group, or one whose last member was just upgraded, gets there within a second.
    async fn agree(&self, version: u8, deadline: Instant) {
        while self.replica.version() < version && self.env.clock.now() < deadline {
            tokio::time::sleep(POLL_PAUSE).await;
        }
    }

    /// Replicates and applies a command on behalf of the current caller, and returns its result.
    ///
    /// # Errors
    /// [`DirectoryError`] distinguishes a refusal, a command that was not executed, and an unknown outcome.
    pub async fn propose(&self, command: impl Into<Proposal>) -> Result<Done, DirectoryError> {
        self.replicate(command.into()).await
    }

    async fn replicate(&self, command: Proposal) -> Result<Done, DirectoryError> {
        let deadline = self.env.clock.now() + DIRECTORY_DEADLINE;
        self.agree(command.version, deadline).await;
        let who = (self.replica.version() >= format::V2).then(caller::name);
        let envelope = command.encode(self.env.clock.wall(), who);
        let outcome = match self.replica.propose(envelope.into(), deadline).await {
            Ok(outcome) => outcome,
            Err(ProposeError::NotExecuted(why)) => return Err(DirectoryError::Unavailable(why)),
            Err(ProposeError::Unknown(why)) => return Err(DirectoryError::Unknown(why)),
            Err(error @ ProposeError::TooLarge { .. }) => return Err(DirectoryError::Unavailable(error.to_string())),
        };
        self.changed.notify_waiters();
        format::decode::<Outcome>(&outcome).map_err(StoreError::from)?.map_err(DirectoryError::Refused)
    }

    /// Records deletions. Does nothing while a node of the control plane cannot read tombstones; copies of the deleted data are then kept.
    ///
    /// # Errors
    /// As [`Directory::propose`].
    pub async fn add_tombstones(&self, tombstones: Vec<Tombstone>) -> Result<(), DirectoryError> {
        if !tombstones.is_empty() && self.replica.version() >= format::V12 {
            self.propose(DisasterCommand::AddTombstones(tombstones)).await?;
        }
        Ok(())
    }

    /// A linearizable view: it includes everything acknowledged before the call.
    ///
    /// # Errors
    /// [`DirectoryError::Unavailable`] when no leader confirms the view in time.
    pub async fn view(&self) -> Result<View, DirectoryError> {
        let deadline = self.env.clock.now() + DIRECTORY_DEADLINE;
        self.replica.view(deadline).await.map_err(|error| DirectoryError::Unavailable(error.to_string()))
    }

    /// This node's own state, which may be stale.
    pub fn local_view(&self) -> View {
        self.replica.local_view()
    }

    /// Runs a read of whole tables on another thread. With a million accounts it takes seconds, which would delay heartbeats.
    pub async fn long_read<T: Send + 'static>(
        &self,
        read: impl FnOnce() -> Result<T, StoreError> + Send + 'static,
    ) -> Result<T, StoreError> {
        let outcome = self.env.tasks.blocking(read).await;
        outcome.map_err(|error| StoreError::Store(format!("the read did not finish: {error}")))?
    }

    /// A cell's record in this node's own state, which may be stale.
    pub fn local_cell(&self, cell: &CellId) -> Result<Option<Cell>, DirectoryError> {
        Ok(read::cell(&self.replica.local_view(), cell)?)
    }

    /// When a cell was created. Much cheaper than [`Directory::local_cell`].
    pub fn cell_created(&self, cell: &CellId) -> Result<Option<Timestamp>, DirectoryError> {
        Ok(self.local_cells()?.get(cell).map(|record| record.created))
    }

    /// All cells in this node's own state. Decodes only the records that have changed since the last call.
    pub fn local_cells(&self) -> Result<Arc<BTreeMap<CellId, Cell>>, StoreError> {
        self.cells.lock().get(self)
    }

    /// The unsettled items in this node's own state. Unlike a scan, this does not step over the items that were settled recently.
    pub fn local_unsettled(&self) -> Result<Vec<keys::Unsettled>, StoreError> {
        Ok(self.unsettled.lock().get(self)?.keys().cloned().collect())
    }

    /// Watches an account's record, deletion, move, copies, failovers, backups, restores and tombstones. Also watches the nodes, state and
    /// drain of every cell, the backup plan and the hold. Create the watch before reading any of them.
    pub fn watch(&self, account: AccountId) -> AccountWatch {
        AccountWatch::new(Arc::clone(&self.listeners), account)
    }

    /// The replica, for its status.
    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    /// Notified when a command that was proposed through this node has been applied.
    pub fn on_change(&self) -> Arc<Notify> {
        Arc::clone(&self.changed)
    }
}
