//! The state of one node without consensus, for measurements: the store, its options, batches and checkpoints are those of a node, but there is no log and
//! no other node. The position in the log stays as it is, so a stopped node can go on with a state that was filled here.

use crate::{
    apply::apply_batch,
    machine::{Machine, StoreError},
    medium::Medium,
    resources::Resources,
    snapshot::Checkpoints,
    store::{Make, Stall, Store, View},
    types::{Command, Entry, LogId},
    version::Raise,
};
use bytes::Bytes;
use openraft::{EntryPayload, impls::leader_id_adv::LeaderId};
use rocksdb::{PerfContext, PerfMetric};
use std::{path::Path, sync::Arc};

pub use crate::store::StoreMemory;

/// See the module.
pub struct Unreplicated {
    store: Store,
    machine: Arc<dyn Machine>,
    checkpoints: Checkpoints,
    checkpoint_log_bytes: u64,
    /// Bytes of commands since the last checkpoint.
    log_bytes: u64,
}

impl Unreplicated {
    /// Opens the state below `dir`, or makes it. The last three are those of [`crate::ReplicaConfig`].
    ///
    /// # Errors
    /// When the state cannot be opened.
    pub fn open(
        dir: &Path,
        machine: Arc<dyn Machine>,
        cache_bytes: usize,
        resources: Resources,
        checkpoint_log_bytes: u64,
    ) -> Result<Self, StoreError> {
        let store =
            Store::open(dir.join("state"), machine.families(), cache_bytes, resources, Medium::Files, Make::Absent)?;
        Ok(Self { store, machine, checkpoints: Checkpoints::open(dir)?, checkpoint_log_bytes, log_bytes: 0 })
    }

    /// Applies commands as one batch, and returns their outcomes. Takes a checkpoint when one is due.
    ///
    /// # Errors
    /// When the state cannot be read or written.
    pub fn apply(&mut self, commands: impl IntoIterator<Item = Bytes>) -> Result<Vec<Bytes>, StoreError> {
        let log_id = self.store.database().applied()?.last.unwrap_or(LogId::new(LeaderId { term: 1, node_id: 1 }, 0));
        let entry = |command: Bytes| {
            self.log_bytes += command.len() as u64;
            Entry { log_id, payload: EntryPayload::Normal(Command(command)) }
        };
        let batch: Vec<Entry> = commands.into_iter().map(entry).collect();
        let outcomes = apply_batch(&self.store, &*self.machine, &batch, Stall::Wait)?.unwrap_or_default();
        if self.log_bytes >= self.checkpoint_log_bytes {
            self.checkpoint()?;
        }
        Ok(outcomes.into_iter().map(|outcome| outcome.0).collect())
    }

    /// The command that raises the format version of a state without members. Its outcome is empty.
    pub fn raise_version(to: u8) -> Bytes {
        Raise { to, members: Default::default() }.encode().into()
    }

    /// Takes a checkpoint.
    ///
    /// # Errors
    /// When it cannot be written.
    pub fn checkpoint(&mut self) -> Result<(), StoreError> {
        self.log_bytes = 0;
        self.checkpoints.take(&self.store.database(), self.store.families()).map(drop)
    }

    /// The current state.
    pub fn view(&self) -> View {
        self.store.view()
    }

    /// Writes what is in memory to sorted files, and waits until no compaction is due.
    ///
    /// # Errors
    /// When a file cannot be written.
    pub fn settle(&self) -> Result<(), StoreError> {
        self.store.database().settle()
    }

    /// The memory that the store uses.
    ///
    /// # Errors
    /// When RocksDB does not report it.
    pub fn memory(&self) -> Result<StoreMemory, StoreError> {
        self.store.database().memory()
    }
}

/// Blocks that a thread has read from the files of state stores because they were not in the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlocksRead {
    pub blocks: u64,
    /// As they are in the files, compressed.
    pub bytes: u64,
}

impl BlocksRead {
    /// All since this thread began.
    pub fn by_this_thread() -> Self {
        let counted = PerfContext::default();
        Self { blocks: counted.metric(PerfMetric::BlockReadCount), bytes: counted.metric(PerfMetric::BlockReadByte) }
    }
}
