//! Tracks how many of its chunk copies and shards this node is missing. An unknown value is `None`, never zero.
//!
//! Missing copies are found by the census, the job that compares this node's chunks with the index.

use crate::stats::JobStats;
use bulkhead_cell_chunks::{ChunkId, ChunkStore};
use bulkhead_cell_limits::REPAIR_RATE_WINDOW;
use std::{collections::VecDeque, time::Duration};
use tokio::time::Instant;

/// Estimates for the repair of this node's copies.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct RepairEstimate {
    pub bytes_left: Option<u64>,
    /// `None` if nothing was repaired recently.
    pub bytes_per_second: Option<u64>,
    /// Also `None` while shards wait for a disk.
    pub seconds_left: Option<u64>,
    /// Queued chunks that had exactly one reachable copy, or no redundant shard, when the current round started.
    pub single_copy_chunks: u64,
}

/// Counts the events that can leave copies missing without an entry in the repair queue. When a counter changes, a new
/// census is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LossCounters {
    pub disk_changes: u64,
    dropped_repairs: u64,
}

impl LossCounters {
    pub fn from_store(chunks: &ChunkStore) -> Self {
        Self {
            disk_changes: chunks.local_store().loss_event_count(),
            dropped_repairs: chunks.repair_queue().dropped_local_count(),
        }
    }
}

/// Missing shards that this node cannot store, because each usable disk already has another shard of the same chunk.
/// They are counted instead of queued, since they would fill the repair queue until a disk is replaced.
#[derive(Debug, Clone, Copy)]
pub(crate) struct BlockedShards {
    pub shards: u64,
    pub bytes: u64,
    /// One of the blocked shards. A new census is started as soon as a disk can accept it.
    pub example: ChunkId,
}

/// The findings of the census and of repair.
#[derive(Debug, Default)]
pub(crate) struct RedundancyState {
    /// The values of the loss counters at the last census that queued every missing copy.
    pub counters_when_fully_queued: Option<LossCounters>,
    /// The missing bytes that the running census has counted but not queued yet, with the loss counters that they
    /// reflect.
    pub unqueued: Option<(LossCounters, u64)>,
    /// The blocked shards according to the last complete census.
    pub blocked_shards: Option<BlockedShards>,
    /// The blocked shards that the running census has found so far.
    pub blocked_shards_so_far: Option<BlockedShards>,
    /// The mean length of the queued chunks in the current round.
    pub mean_chunk_bytes: Option<u64>,
    pub single_copy_chunks: u64,
    /// Repaired bytes, in intervals of one second.
    recent_repairs: VecDeque<(Instant, u64)>,
}

impl RedundancyState {
    /// Counts a blocked shard that the running census has found.
    pub fn count_blocked(&mut self, shard: ChunkId, bytes: u64) {
        let blocked = self.blocked_shards_so_far.get_or_insert(BlockedShards { shards: 0, bytes: 0, example: shard });
        blocked.shards += 1;
        blocked.bytes += bytes;
    }

    /// Records that a shard is blocked, so that the node does not report full redundancy until a new census has
    /// examined the shard.
    pub fn mark_blocked(&mut self, shard: ChunkId, bytes: u64) {
        let blocked = BlockedShards { shards: 1, bytes, example: shard };
        self.blocked_shards.get_or_insert(blocked);
        self.blocked_shards_so_far.get_or_insert(blocked);
    }

    pub fn record_repair(&mut self, bytes: u32, now: Instant) {
        self.expire(now);
        match self.recent_repairs.back_mut() {
            Some((started_at, sum)) if now < *started_at + Duration::from_secs(1) => *sum += u64::from(bytes),
            Some(_) | None => self.recent_repairs.push_back((now, bytes.into())),
        }
    }

    fn expire(&mut self, now: Instant) {
        self.recent_repairs.retain(|(started_at, _)| now < *started_at + REPAIR_RATE_WINDOW);
    }

    fn bytes_per_second(&mut self, now: Instant) -> Option<u64> {
        self.expire(now);
        let milliseconds = now.saturating_duration_since(self.recent_repairs.front()?.0).as_millis().max(1_000);
        let bytes: u128 = self.recent_repairs.iter().map(|(_, bytes)| u128::from(*bytes)).sum();
        u64::try_from(bytes * 1_000 / milliseconds).ok().filter(|rate| *rate > 0)
    }
}

impl JobStats {
    /// Returns the number of copies and shards that this node is missing. After a change of nodes or disks, returns
    /// `None` until a census has found all of them.
    pub fn missing_copies(&self, chunks: &ChunkStore) -> Option<u64> {
        let are_all_queued =
            self.redundancy.lock().counters_when_fully_queued == Some(LossCounters::from_store(chunks));
        (are_all_queued && self.has_census_for(chunks.topology().as_ref())).then(|| self.known_missing_count(chunks))
    }

    /// Returns the number of missing copies and shards that have been found so far.
    pub fn known_missing_count(&self, chunks: &ChunkStore) -> u64 {
        // Hold the lock during both reads, because shards move between the queue and the count.
        let redundancy = self.redundancy.lock();
        chunks.repair_queue().missing_local_count() as u64
            + redundancy.blocked_shards.map_or(0, |blocked| blocked.shards)
    }

    /// Estimates when this node will hold all its copies.
    pub fn repair_estimate(&self, chunks: &ChunkStore, now: Instant) -> RepairEstimate {
        let missing_count = self.missing_copies(chunks);
        let loss_counters = LossCounters::from_store(chunks);
        let mut redundancy = self.redundancy.lock();
        let queued_count = chunks.repair_queue().missing_local_count() as u64;
        let blocked =
            if missing_count.is_some() { redundancy.blocked_shards } else { redundancy.blocked_shards_so_far };
        let queued_bytes =
            queued_count * redundancy.mean_chunk_bytes.unwrap_or(chunks.local_store().chunk_bytes().into());
        let found_bytes = queued_bytes + blocked.map_or(0, |blocked| blocked.bytes);

        let bytes_left = if missing_count.is_some() {
            Some(found_bytes)
        } else {
            let unqueued =
                redundancy.unqueued.filter(|(counters, _)| counters.disk_changes == loss_counters.disk_changes);
            unqueued.map(|(_, bytes)| bytes + found_bytes).filter(|bytes| *bytes > 0)
        };

        let bytes_per_second = redundancy.bytes_per_second(now);
        let seconds_left = bytes_left
            .filter(|_| blocked.is_none())
            .and_then(|bytes| if bytes == 0 { Some(0) } else { Some(bytes.div_ceil(bytes_per_second?)) });
        let single_copy_chunks = redundancy.single_copy_chunks.min(queued_count);
        RepairEstimate { bytes_left, bytes_per_second, seconds_left, single_copy_chunks }
    }
}
