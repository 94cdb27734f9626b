//! How far this node is from holding all its copies and shards. An unknown figure is `None`, never zero.

use crate::figures::Figures;
use bulkhead_cell_chunks::{ChunkId, ChunkStore};
use bulkhead_cell_limits::REPAIR_RATE_WINDOW;
use std::{collections::VecDeque, time::Duration};
use tokio::time::Instant;

/// Estimates for the repair of this node's copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RepairOutlook {
    pub bytes_left: Option<u64>,
    /// `None` if nothing was repaired recently.
    pub bytes_per_second: Option<u64>,
    /// `None` also while shards wait for a disk.
    pub seconds_left: Option<u64>,
    /// Queued chunks that had exactly one reachable copy, or no shard to spare, when the current round began.
    pub single_copy_chunks: u64,
}

/// Counts of the events after which copies may be missing without being queued.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Losses {
    pub disk_changes: u64,
    dropped_repairs: u64,
}

impl Losses {
    pub fn of(chunks: &ChunkStore) -> Self {
        Self { disk_changes: chunks.local().losses(), dropped_repairs: chunks.repairs().dropped_here() }
    }
}

/// Missing shards that this node cannot store, because each usable disk has another shard of the same chunk. They are
/// counted instead of queued, since they would fill the queue until a disk is replaced.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Blocked {
    pub shards: u64,
    pub bytes: u64,
    /// One of the shards. A census is due as soon as there is a disk for it.
    pub example: ChunkId,
}

/// The findings of the census and of repair.
#[derive(Debug, Default)]
pub(crate) struct Redundancy {
    /// The losses for which the census has queued every missing copy.
    pub queued: Option<Losses>,
    /// Missing bytes that the running census has counted but not queued yet, and the losses that they include.
    pub unqueued: Option<(Losses, u64)>,
    /// The blocked shards according to the last complete census.
    pub blocked: Option<Blocked>,
    /// The blocked shards that the running census has found so far.
    pub blocked_so_far: Option<Blocked>,
    /// The mean length of the queued chunks in the current round.
    pub mean_chunk_bytes: Option<u64>,
    pub single_copy_chunks: u64,
    /// Repaired bytes, in intervals of one second.
    recent: VecDeque<(Instant, u64)>,
}

impl Redundancy {
    /// Counts a blocked shard that the running census has found.
    pub fn count_blocked(&mut self, shard: ChunkId, bytes: u64) {
        let blocked = self.blocked_so_far.get_or_insert(Blocked { shards: 0, bytes: 0, example: shard });
        blocked.shards += 1;
        blocked.bytes += bytes;
    }

    /// Keeps the node from counting as complete until a new census has examined this shard.
    pub fn note_blocked(&mut self, shard: ChunkId, bytes: u64) {
        let blocked = Blocked { shards: 1, bytes, example: shard };
        self.blocked.get_or_insert(blocked);
        self.blocked_so_far.get_or_insert(blocked);
    }

    pub fn repaired(&mut self, bytes: u32, now: Instant) {
        self.expire(now);
        match self.recent.back_mut() {
            Some((began, sum)) if now < *began + Duration::from_secs(1) => *sum += u64::from(bytes),
            Some(_) | None => self.recent.push_back((now, bytes.into())),
        }
    }

    fn expire(&mut self, now: Instant) {
        self.recent.retain(|(began, _)| now < *began + REPAIR_RATE_WINDOW);
    }

    fn bytes_per_second(&mut self, now: Instant) -> Option<u64> {
        self.expire(now);
        let milliseconds = now.saturating_duration_since(self.recent.front()?.0).as_millis().max(1_000);
        let bytes: u128 = self.recent.iter().map(|(_, bytes)| u128::from(*bytes)).sum();
        u64::try_from(bytes * 1_000 / milliseconds).ok().filter(|rate| *rate > 0)
    }
}

impl Figures {
    /// The number of copies and shards that this node lacks. `None` from a change of nodes or disks until a census has
    /// found all of them.
    pub fn missing_copies(&self, chunks: &ChunkStore) -> Option<u64> {
        let is_queued = self.redundancy.lock().queued == Some(Losses::of(chunks));
        (is_queued && self.covers(chunks.topology().as_ref())).then(|| self.known_missing(chunks))
    }

    /// The number of copies and shards that this node is known to lack so far.
    pub fn known_missing(&self, chunks: &ChunkStore) -> u64 {
        // Locked during both reads, because shards move between the queue and the count.
        let known = self.redundancy.lock();
        chunks.repairs().here() as u64 + known.blocked.map_or(0, |blocked| blocked.shards)
    }

    /// Estimates when this node will hold all its copies.
    pub fn repair_outlook(&self, chunks: &ChunkStore, now: Instant) -> RepairOutlook {
        let missing = self.missing_copies(chunks);
        let losses = Losses::of(chunks);
        let mut known = self.redundancy.lock();
        let queued = chunks.repairs().here() as u64;
        let blocked = if missing.is_some() { known.blocked } else { known.blocked_so_far };
        let queued_bytes = queued * known.mean_chunk_bytes.unwrap_or(chunks.local().chunk_bytes().into());
        let found_bytes = queued_bytes + blocked.map_or(0, |blocked| blocked.bytes);
        let bytes_left = if missing.is_some() {
            Some(found_bytes)
        } else {
            let unqueued = known.unqueued.filter(|(counted, _)| counted.disk_changes == losses.disk_changes);
            unqueued.map(|(_, bytes)| bytes + found_bytes).filter(|bytes| *bytes > 0)
        };
        let bytes_per_second = known.bytes_per_second(now);
        let seconds_left = bytes_left
            .filter(|_| blocked.is_none())
            .and_then(|left| if left == 0 { Some(0) } else { Some(left.div_ceil(bytes_per_second?)) });
        let single_copy_chunks = known.single_copy_chunks.min(queued);
        RepairOutlook { bytes_left, bytes_per_second, seconds_left, single_copy_chunks }
    }
}
