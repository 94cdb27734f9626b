//! The state store of one node without consensus, for benchmarks. The store, its options, batches and checkpoints are
//! those of a real node, but there is no log and no other node. Commands do not advance the applied log position, so
//! the store of a stopped node can be filled here and the node can then be started again.

use crate::{
    apply::apply_batch,
    format_version::RaiseFormatVersion,
    machine::{StateMachine, StoreError},
    medium::StorageMedium,
    resources::ResourceLimits,
    snapshot::Checkpoints,
    store::{OpenMode, Store, View, WriteStallPolicy},
    types::{Command, Entry, LogId},
};
use bytes::Bytes;
use openraft::{EntryPayload, impls::leader_id_adv::LeaderId};
use rocksdb::{PerfContext, PerfMetric};
use std::{path::Path, sync::Arc};

pub use crate::store::StoreMemoryUsage;

/// A state store that applies commands directly, without a log or peers.
pub struct UnreplicatedStore {
    store: Store,
    machine: Arc<dyn StateMachine>,
    checkpoints: Checkpoints,
    checkpoint_log_bytes: u64,
    /// The total size of the commands that were applied since the last checkpoint.
    bytes_since_checkpoint: u64,
}

impl UnreplicatedStore {
    /// Opens the state below `dir`, or creates it. The last three parameters are as in [`crate::ReplicaConfig`].
    ///
    /// # Errors
    /// Fails if the state cannot be opened.
    pub fn open(
        dir: &Path,
        machine: Arc<dyn StateMachine>,
        cache_bytes: usize,
        resources: ResourceLimits,
        checkpoint_log_bytes: u64,
    ) -> Result<Self, StoreError> {
        let store = Store::open(
            dir.join("state"),
            machine.families(),
            cache_bytes,
            resources,
            StorageMedium::Files,
            OpenMode::CreateIfMissing,
        )?;

        Ok(Self {
            store,
            machine,
            checkpoints: Checkpoints::open(dir)?,
            checkpoint_log_bytes,
            bytes_since_checkpoint: 0,
        })
    }

    /// Applies commands as one batch, and returns their outcomes. Takes a checkpoint when one is due.
    ///
    /// # Errors
    /// Fails if the state cannot be read or written.
    pub fn apply(&mut self, commands: impl IntoIterator<Item = Bytes>) -> Result<Vec<Bytes>, StoreError> {
        let log_id = self
            .store
            .database()
            .applied_state()?
            .last_log_id
            .unwrap_or(LogId::new(LeaderId { term: 1, node_id: 1 }, 0));
        let to_entry = |command: Bytes| {
            self.bytes_since_checkpoint += command.len() as u64;
            Entry { log_id, payload: EntryPayload::Normal(Command(command)) }
        };

        let batch: Vec<Entry> = commands.into_iter().map(to_entry).collect();
        let outcomes = apply_batch(&self.store, &*self.machine, &batch, WriteStallPolicy::Wait)?.unwrap_or_default();
        if self.bytes_since_checkpoint >= self.checkpoint_log_bytes {
            self.checkpoint()?;
        }
        Ok(outcomes.into_iter().map(|outcome| outcome.0).collect())
    }

    /// Returns the command that raises the format version of a store that has never been part of a Raft group. The
    /// command's outcome is empty.
    pub fn raise_version_command(to: u8) -> Bytes {
        RaiseFormatVersion { to, members: Default::default() }.encode().into()
    }

    /// Takes a checkpoint.
    ///
    /// # Errors
    /// Fails if the checkpoint cannot be written.
    pub fn checkpoint(&mut self) -> Result<(), StoreError> {
        self.bytes_since_checkpoint = 0;
        self.checkpoints.create(&self.store.database(), self.store.families()).map(drop)
    }

    /// The current state.
    pub fn view(&self) -> View {
        self.store.view()
    }

    /// Writes the memtables to SST files, and waits until no compaction is due.
    ///
    /// # Errors
    /// Fails if a file cannot be written.
    pub fn flush_and_compact(&self) -> Result<(), StoreError> {
        self.store.database().flush_and_compact()
    }

    /// Returns the memory that the store uses.
    ///
    /// # Errors
    /// Fails if RocksDB does not report its memory usage.
    pub fn memory_usage(&self) -> Result<StoreMemoryUsage, StoreError> {
        self.store.database().memory_usage()
    }
}

/// The RocksDB blocks that a thread has read from disk because they were not in the block cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BlocksRead {
    pub blocks: u64,
    /// The size of the blocks as they are stored in the files, compressed.
    pub bytes: u64,
}

impl BlocksRead {
    /// Returns the totals since this thread started.
    pub fn by_this_thread() -> Self {
        let counters = PerfContext::default();
        Self { blocks: counters.metric(PerfMetric::BlockReadCount), bytes: counters.metric(PerfMetric::BlockReadByte) }
    }
}
