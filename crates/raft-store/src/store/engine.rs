//! The database that holds a node's copy of the replicated state: RocksDB, or memory in a simulation.

use super::{
    AppliedState, DamageMarker, View,
    memory::MemoryDatabase,
    rocks::{RocksBatch, RocksDatabase},
};
use crate::{
    machine::{Cursor, Mutation, StateColumnFamily, StateReader, StoreError},
    medium::StorageMedium,
    resources::ResourceLimits,
    types::{LogId, StoredMembership},
};
use bytes::Bytes;
use std::{
    io,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// One open database.
pub(crate) enum Database {
    Rocks(Arc<RocksDatabase>),
    Memory(MemoryDatabase),
}

/// Whether opening may create a database that does not exist.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OpenMode {
    /// Creates an empty database, because the node is new.
    CreateIfMissing,
    /// Fails if the database is missing. Starting with an empty one would lose data, because the commands that built it
    /// may have been purged from every log.
    MustExist,
}

/// What a write does during a write stall, when the store must wait for flushes or compactions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WriteStallPolicy {
    Wait,
    /// Returns without writing anything.
    Reject,
}

/// Bytes of memory that a RocksDB uses.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct StoreMemoryUsage {
    /// The block cache, which holds data blocks and the parts of SST indexes and filters that are in use. Bounded by
    /// the configured cache size.
    pub cache_bytes: u64,
    pub memtable_bytes: u64,
    /// The memory used for open files, outside of the cache.
    pub open_file_bytes: u64,
}

/// Changes that are written atomically.
pub(crate) enum Batch {
    Rocks(RocksBatch),
    Memory(Vec<Mutation>),
}

impl Database {
    /// Opens the database in `dir`, or creates it if `open_mode` allows that.
    pub fn open(
        dir: PathBuf,
        families: &[StateColumnFamily],
        cache_bytes: usize,
        resources: ResourceLimits,
        medium: &StorageMedium,
        open_mode: OpenMode,
    ) -> Result<Self, StoreError> {
        match medium {
            StorageMedium::Files => {
                Ok(Self::Rocks(Arc::new(RocksDatabase::open(dir, families, cache_bytes, resources, open_mode)?)))
            }
            StorageMedium::Memory(disk) => Ok(Self::Memory(MemoryDatabase::open(dir, disk, open_mode)?)),
        }
    }

    /// Reads the applied state of a checkpoint of this database, without changing the checkpoint.
    pub fn checkpoint_applied_state(
        &self,
        dir: &Path,
        families: &[StateColumnFamily],
    ) -> Result<AppliedState, StoreError> {
        match self {
            Self::Rocks(rocks) => rocks.checkpoint_applied_state(dir, families),
            Self::Memory(_) => MemoryDatabase::checkpoint_applied_state(dir),
        }
    }

    /// Returns the damage marker, or `None` for an intact in-memory database.
    pub fn damage_marker(&self) -> Option<&DamageMarker> {
        match self {
            Self::Rocks(rocks) => Some(&rocks.damage_marker),
            Self::Memory(memory) => memory.damage_marker.as_ref(),
        }
    }

    /// Arranges for the files to be deleted when the last reference is dropped.
    pub fn mark_for_deletion(&self) {
        match self {
            Self::Rocks(rocks) => rocks.mark_for_deletion(),
            Self::Memory(memory) => memory.mark_for_deletion(),
        }
    }

    /// Returns the last log id, the membership and the format version that this database has applied.
    pub fn applied_state(&self) -> Result<AppliedState, StoreError> {
        match self {
            Self::Rocks(rocks) => rocks.applied_state(),
            Self::Memory(memory) => memory.applied_state(),
        }
    }

    /// Puts everything written so far on stable storage.
    pub fn sync(&self) -> Result<(), StoreError> {
        match self {
            Self::Rocks(rocks) => rocks.sync(),
            Self::Memory(memory) => {
                memory.sync();
                Ok(())
            }
        }
    }

    /// Writes the memtables to SST files, and waits until no compaction is due. Does nothing for a database in memory.
    pub fn flush_and_compact(&self) -> Result<(), StoreError> {
        match self {
            Self::Rocks(rocks) => rocks.flush_and_compact(),
            Self::Memory(_) => Ok(()),
        }
    }

    /// Frees some space of deleted large values. Returns whether a file has become obsolete.
    pub fn reclaim_large_values(&self, bytes_min: u64) -> Result<bool, StoreError> {
        match self {
            Self::Rocks(rocks) => rocks.reclaim_large_values(bytes_min),
            Self::Memory(_) => Ok(false),
        }
    }

    /// The space that [`Self::reclaim_large_values`] can free, as far as it is known.
    pub fn reclaimable_bytes(&self) -> Result<u64, StoreError> {
        match self {
            Self::Rocks(rocks) => rocks.reclaimable_bytes(),
            Self::Memory(_) => Ok(0),
        }
    }

    /// The size of the write-ahead log. Zero for a database in memory.
    pub fn wal_bytes(&self) -> io::Result<u64> {
        match self {
            Self::Rocks(rocks) => rocks.wal_bytes(),
            Self::Memory(_) => Ok(0),
        }
    }

    /// Returns the memory that RocksDB uses. All values are zero for a simulated database.
    pub fn memory_usage(&self) -> Result<StoreMemoryUsage, StoreError> {
        match self {
            Self::Rocks(rocks) => rocks.memory_usage(),
            Self::Memory(_) => Ok(StoreMemoryUsage::default()),
        }
    }

    /// Writes a consistent copy of this database to `dir`, which must not exist.
    pub fn checkpoint(&self, dir: &Path) -> Result<(), StoreError> {
        match self {
            Self::Rocks(rocks) => rocks.checkpoint(dir),
            Self::Memory(memory) => memory.checkpoint(dir),
        }
    }

    /// An empty batch.
    pub fn new_batch(&self) -> Batch {
        match self {
            Self::Rocks(_) => Batch::Rocks(RocksBatch::default()),
            Self::Memory(_) => Batch::Memory(Vec::new()),
        }
    }

    /// Adds a write of one key to a batch.
    pub fn put(
        &self,
        batch: &mut Batch,
        family: StateColumnFamily,
        key: &[u8],
        value: &[u8],
    ) -> Result<(), StoreError> {
        match (self, batch) {
            (Self::Rocks(rocks), Batch::Rocks(batch)) => rocks.put(batch, family, key, value),
            (Self::Memory(_), Batch::Memory(batch)) => {
                batch.push(Mutation::Put { family, key: key.to_vec(), value: value.to_vec() });
                Ok(())
            }
            (Self::Rocks(_), Batch::Memory(_)) | (Self::Memory(_), Batch::Rocks(_)) => Err(wrong_batch_kind()),
        }
    }

    /// Adds a deletion to a batch.
    pub fn delete(&self, batch: &mut Batch, family: StateColumnFamily, key: &[u8]) -> Result<(), StoreError> {
        match (self, batch) {
            (Self::Rocks(rocks), Batch::Rocks(batch)) => rocks.delete(batch, family, key),
            (Self::Memory(_), Batch::Memory(batch)) => {
                batch.push(Mutation::Delete { family, key: key.to_vec() });
                Ok(())
            }
            (Self::Rocks(_), Batch::Memory(_)) | (Self::Memory(_), Batch::Rocks(_)) => Err(wrong_batch_kind()),
        }
    }

    /// Adds the deletion of a range to a batch.
    pub fn delete_range(
        &self,
        batch: &mut Batch,
        family: StateColumnFamily,
        keys: &Range<Vec<u8>>,
    ) -> Result<(), StoreError> {
        match (self, batch) {
            (Self::Rocks(rocks), Batch::Rocks(batch)) => rocks.delete_range(batch, family, keys),
            (Self::Memory(_), Batch::Memory(batch)) => {
                batch.push(Mutation::DeleteRange { family, keys: keys.clone() });
                Ok(())
            }
            (Self::Rocks(_), Batch::Memory(_)) | (Self::Memory(_), Batch::Rocks(_)) => Err(wrong_batch_kind()),
        }
    }

    /// Adds the applied log id to a batch, and the membership and format version if they changed, and writes the batch.
    /// Returns false if nothing was written because of [`WriteStallPolicy::Reject`].
    pub fn commit(
        &self,
        batch: Batch,
        last_applied: &LogId,
        membership: Option<&StoredMembership>,
        format_version: Option<u8>,
        stall_policy: WriteStallPolicy,
    ) -> Result<bool, StoreError> {
        match (self, batch) {
            (Self::Rocks(rocks), Batch::Rocks(batch)) => {
                rocks.commit(batch, last_applied, membership, format_version, stall_policy)
            }
            (Self::Memory(memory), Batch::Memory(batch)) => {
                memory.commit(batch, last_applied, membership, format_version).map(|()| true)
            }
            (Self::Rocks(_), Batch::Memory(_)) | (Self::Memory(_), Batch::Rocks(_)) => Err(wrong_batch_kind()),
        }
    }
}

fn wrong_batch_kind() -> StoreError {
    StoreError::Store("the batch belongs to another kind of database".into())
}

/// Only the task that commits may read the database directly. All others use a [`View`].
impl StateReader for Database {
    fn get(&self, family: StateColumnFamily, key: &[u8]) -> Result<Option<Bytes>, StoreError> {
        match self {
            Self::Rocks(rocks) => rocks.get(family, key),
            Self::Memory(memory) => memory.snapshot().get(family, key),
        }
    }

    fn cursor(&self, family: StateColumnFamily) -> Box<dyn Cursor + '_> {
        match self {
            Self::Rocks(rocks) => rocks.cursor(family),
            Self::Memory(_) => Box::new(OwnedViewCursor { view: View::new(self), family, entry: None }),
        }
    }

    fn cursor_with_upper_bound(&self, family: StateColumnFamily, end: &[u8]) -> Box<dyn Cursor + '_> {
        match self {
            Self::Rocks(rocks) => rocks.cursor_with_upper_bound(family, end),
            Self::Memory(_) => self.cursor(family),
        }
    }
}

/// A cursor that owns the [`View`] in which it reads one column family.
struct OwnedViewCursor {
    view: View,
    family: StateColumnFamily,
    entry: Option<(Vec<u8>, Vec<u8>)>,
}

impl OwnedViewCursor {
    fn move_to(&mut self, key: &[u8]) -> Result<(), StoreError> {
        let mut cursor = self.view.cursor(self.family);
        cursor.seek(key)?;
        self.entry = cursor.entry().map(|(key, value)| (key.to_vec(), value.to_vec()));
        Ok(())
    }
}

impl Cursor for OwnedViewCursor {
    fn seek(&mut self, key: &[u8]) -> Result<(), StoreError> {
        self.move_to(key)
    }

    fn entry(&self) -> Option<(&[u8], &[u8])> {
        self.entry.as_ref().map(|(key, value)| (key.as_slice(), value.as_slice()))
    }

    fn advance(&mut self) -> Result<(), StoreError> {
        let Some((mut key, _)) = self.entry.take() else { return Ok(()) };
        // Appending a zero byte gives the smallest key that is greater than the current one.
        key.push(0);
        self.move_to(&key)
    }
}
