//! Spreads new chunks over the disks.
//!
//! A chunk goes to the disk with the shortest queue, so that a busy node uses every disk fully. Among equal queues a
//! disk with more free space is more likely, so that the disks of a quiet node even out.
//!
//! Shards are spread by free space alone. A chunk needs room on several disks, so the disks should fill up together.

use super::{DiskSet, LocalStore};
use crate::{
    ChunkId, DiskStore, NodeError, erasure::is_wrong_shard, format::encode_table, pace::Class, payload::Chunk,
    pending::PendingWrite,
};
use bulkhead_cell_limits::{DISK_WEIGHT_RATIO_MAX, INDEX_DISK_HEADROOM_BYTES};
use std::sync::Arc;
use tokio::time::Instant;

impl LocalStore {
    /// Stores a chunk. It is durable on return. Its payload must have been verified, see [`crate::payload`].
    ///
    /// # Errors
    /// [`NodeError`] when no disk stored it; the chunk may be durable all the same.
    pub async fn put(&self, chunk: Chunk, deadline: Instant) -> Result<(), NodeError> {
        self.put_as(Class::Foreground, chunk, deadline).await
    }

    /// As [`LocalStore::put`], for any class of work. If a disk fails, hangs or is full, the chunk goes to another.
    ///
    /// # Errors
    /// As [`LocalStore::put`].
    pub async fn put_as(&self, class: Class, chunk: Chunk, deadline: Instant) -> Result<(), NodeError> {
        if bulkhead_service::faults::injected().drops() {
            return Ok(());
        }
        if is_wrong_shard(chunk.id, &chunk.payload) {
            metrics::counter!("bulkhead_chunk_shards_invalid_total").increment(1);
            return Err(NodeError::Protocol("a shard that does not match its trailer".to_owned()));
        }
        let mut tried = self.set.too_full_for(chunk.id, class);
        let mut failure = (!tried.is_empty()).then_some(NodeError::Full);
        while let Some((disk, pending)) = self.set.assign(&chunk, &tried)? {
            match disk.write(class, chunk.clone(), None, pending, deadline).await {
                Ok(_) => return Ok(()),
                Err(NodeError::Full) => failure = Some(NodeError::Full),
                Err(error @ NodeError::Disk(_)) => failure = failure.or(Some(error)),
                Err(error) => return Err(error),
            }
            tried.push(disk);
        }
        let why = match chunk.id.as_shard() {
            Some(_) => "the node has too few disks in service to store each shard on a separate disk",
            None => "no disk is in service",
        };
        Err(failure.unwrap_or_else(|| NodeError::Disk(why.to_owned())))
    }
}

impl DiskSet {
    /// Chooses a disk and registers the write there in one step, so that concurrent puts of an id meet at one writer.
    fn assign(
        &self,
        chunk: &Chunk,
        tried: &[Arc<DiskStore>],
    ) -> Result<Option<(Arc<DiskStore>, PendingWrite)>, NodeError> {
        for present in self.disks.load().iter().filter_map(|disk| disk.parts.index.get(chunk.id)) {
            let table_crc = crc_fast::crc32_iscsi(&encode_table(chunk.payload.crcs()));
            if (present.len as usize, present.table_crc) != (chunk.payload.data().len(), table_crc) {
                return Err(NodeError::Conflict);
            }
        }
        let _deciding = self.deciding.lock();
        Ok(self.choose(chunk.id, tried).map(|disk| {
            let pending = disk.pending.add(chunk);
            (disk, pending)
        }))
    }

    fn choose(&self, id: ChunkId, tried: &[Arc<DiskStore>]) -> Option<Arc<DiskStore>> {
        let disks = self.disks.load();
        let is_usable = |disk: &&Arc<DiskStore>| disk.is_in_service() && !tried.iter().any(|t| Arc::ptr_eq(t, disk));
        if let Some(shard) = id.as_shard() {
            let matching = self.match_shards(|disk| disk.stored_or_pending_shards(shard));
            let unused: Vec<_> = matching.unused().filter(is_usable).collect();
            return matching.disk_of(id).filter(is_usable).cloned().or_else(|| self.choose_among(&unused, |_| 0));
        }
        let usable = || disks.iter().filter(is_usable);
        // In this order: a write stays pending until its chunk is in the index.
        if let Some(disk) = usable().find(|disk| disk.pending.contains(id) || disk.has(id)) {
            return Some(Arc::clone(disk));
        }
        let candidates: Vec<_> = usable().filter(|disk| disk.takes_writes()).collect();
        self.choose_among(&candidates, |disk| disk.pending.bytes())
    }

    fn choose_among(
        &self,
        candidates: &[&Arc<DiskStore>],
        queued_bytes: fn(&DiskStore) -> u64,
    ) -> Option<Arc<DiskStore>> {
        if candidates.len() < 2 {
            return candidates.first().copied().cloned();
        }
        let loads = candidates.iter().map(|disk| Load {
            is_stalled: disk.is_stalled(),
            is_writable: disk.is_writable(),
            queued_bytes: queued_bytes(disk),
            room_bytes: disk.room_bytes(),
        });
        let chosen = pick(&loads.collect::<Vec<_>>(), |bound| self.env.rng.below(bound))?;
        Some(Arc::clone(candidates[chosen]))
    }

    /// Whether `disk` holds the node's index and should leave its remaining space to it.
    fn is_left_to_index(&self, disk: &DiskStore) -> bool {
        let disks = self.disks.load();
        let room = disk.room_bytes();
        disks[0].path() == disk.path()
            && room < INDEX_DISK_HEADROOM_BYTES
            && disks[1..].iter().any(|other| other.accepts() && other.room_bytes() / 2 > room)
    }
}

impl DiskStore {
    /// Whether the node's index is on this disk.
    pub(crate) fn has_index(&self) -> bool {
        self.set.upgrade().is_none_or(|set| set.disks.load().first().is_none_or(|first| first.path() == self.path()))
    }

    /// Whether the disk is a good place for a new chunk now.
    pub fn is_writable(&self) -> bool {
        let is_left_to_index = self.set.upgrade().is_some_and(|set| set.is_left_to_index(self));
        self.accepts() && !self.is_stalled() && !self.is_full() && !is_left_to_index
    }

    /// Whether the disk accepts new chunks if it has room.
    pub(super) fn accepts(&self) -> bool {
        self.takes_writes() && self.is_in_service() && self.parts.health.writable().is_ok()
    }

    /// Whether the writer has run out of room, and there is still none for another extent.
    pub(crate) fn is_full(&self) -> bool {
        self.parts.health.is_full() && self.room_bytes() < self.config.extent_bytes
    }

    fn room_bytes(&self) -> u64 {
        self.parts.disk.last_free_bytes().unwrap_or(0).saturating_sub(self.config.reserve_bytes())
    }
}

struct Load {
    is_stalled: bool,
    is_writable: bool,
    queued_bytes: u64,
    room_bytes: u64,
}

/// The position of the disk to write to. `random` returns a number below its argument.
fn pick(loads: &[Load], random: impl FnOnce(u64) -> u64) -> Option<usize> {
    let rank = |load: &Load| (load.is_stalled, !load.is_writable, load.queued_bytes);
    let best = loads.iter().map(rank).min()?;
    let mebibytes = |load: &Load| load.room_bytes >> 20;
    let least = (loads.iter().map(mebibytes).max()? / DISK_WEIGHT_RATIO_MAX).max(1);
    let weights = loads.iter().map(|load| if rank(load) == best { mebibytes(load).max(least) } else { 0 });
    let drawn = random(weights.clone().sum());
    let mut sum = 0;
    weights.into_iter().position(|weight| {
        sum += weight;
        drawn < sum
    })
}
