//! Tracks how many of its chunk copies and shards this node is missing. An unknown value is `None`, never zero.
//!
//! Missing copies are found by the census, the job that compares this node's chunks with the index.

use crate::stats::SharedJobState;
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
    /// `None` if it cannot be estimated, which includes the case that no disk can accept some of the missing shards.
    pub seconds_left: Option<u64>,
    /// The number of queued chunks that had exactly one reachable copy, or no redundant shard, when the current round
    /// of repair started.
    pub chunks_without_redundancy: u64,
}

/// Counts the events that can leave copies missing without an entry in the repair queue. When a counter changes, a new
/// census is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CensusTriggerCounters {
    pub disk_changes: u64,
    dropped_repairs: u64,
}

impl CensusTriggerCounters {
    pub fn from_store(chunks: &ChunkStore) -> Self {
        Self {
            disk_changes: chunks.local_store().census_request_count(),
            dropped_repairs: chunks.repair_queue().dropped_local_count(),
        }
    }
}

/// Missing shards that this node cannot store, because each usable disk already has another shard of the same chunk.
/// They are counted instead of queued, since they would fill the repair queue until a disk is replaced.
#[derive(Debug, Clone, Copy)]
pub(crate) struct UnplaceableShards {
    pub shards: u64,
    pub bytes: u64,
    /// One of these shards. A new census is started as soon as a disk can accept it.
    pub example: ChunkId,
}

/// The findings of the census and of repair.
#[derive(Debug, Default)]
pub(crate) struct RedundancyState {
    /// The values of the trigger counters at the last census that queued every missing copy for repair.
    pub counters_when_fully_queued: Option<CensusTriggerCounters>,
    /// The missing bytes that the running census has counted but not queued yet, with the counter values at the start
    /// of that census.
    pub unqueued_missing_bytes: Option<(CensusTriggerCounters, u64)>,
    /// The unplaceable shards according to the last complete census.
    pub unplaceable_shards: Option<UnplaceableShards>,
    /// The unplaceable shards that the running census has found so far.
    pub unplaceable_shards_so_far: Option<UnplaceableShards>,
    /// The mean length of the queued chunks in the current round of repair.
    pub mean_chunk_bytes: Option<u64>,
    pub chunks_without_redundancy: u64,
    /// Repaired bytes, in intervals of one second.
    recent_repairs: VecDeque<(Instant, u64)>,
}

impl RedundancyState {
    /// Counts an unplaceable shard that the running census has found.
    pub fn count_unplaceable(&mut self, shard: ChunkId, bytes: u64) {
        let unplaceable =
            self.unplaceable_shards_so_far.get_or_insert(UnplaceableShards { shards: 0, bytes: 0, example: shard });
        unplaceable.shards += 1;
        unplaceable.bytes += bytes;
    }

    /// Records that no disk can accept a shard, so that the node does not report full redundancy until a new census has
    /// examined the shard.
    pub fn mark_unplaceable(&mut self, shard: ChunkId, bytes: u64) {
        let unplaceable = UnplaceableShards { shards: 1, bytes, example: shard };
        self.unplaceable_shards.get_or_insert(unplaceable);
        self.unplaceable_shards_so_far.get_or_insert(unplaceable);
    }

    pub fn record_repair(&mut self, bytes: u32, now: Instant) {
        self.drop_old_repair_samples(now);
        match self.recent_repairs.back_mut() {
            Some((started_at, sum)) if now < *started_at + Duration::from_secs(1) => *sum += u64::from(bytes),
            Some(_) | None => self.recent_repairs.push_back((now, bytes.into())),
        }
    }

    fn drop_old_repair_samples(&mut self, now: Instant) {
        self.recent_repairs.retain(|(started_at, _)| now < *started_at + REPAIR_RATE_WINDOW);
    }

    fn bytes_per_second(&mut self, now: Instant) -> Option<u64> {
        self.drop_old_repair_samples(now);
        let milliseconds = now.saturating_duration_since(self.recent_repairs.front()?.0).as_millis().max(1_000);
        let bytes: u128 = self.recent_repairs.iter().map(|(_, bytes)| u128::from(*bytes)).sum();
        u64::try_from(bytes * 1_000 / milliseconds).ok().filter(|rate| *rate > 0)
    }
}

impl SharedJobState {
    /// Returns the number of copies and shards that this node is missing. After a change of nodes or disks, returns
    /// `None` until a census has found all of them.
    pub fn total_missing_count(&self, chunks: &ChunkStore) -> Option<u64> {
        let are_all_queued =
            self.redundancy.lock().counters_when_fully_queued == Some(CensusTriggerCounters::from_store(chunks));
        (are_all_queued && self.has_census_for_topology(chunks.topology().as_ref()))
            .then(|| self.known_missing_count(chunks))
    }

    /// Returns the number of missing copies and shards that have been found so far.
    pub fn known_missing_count(&self, chunks: &ChunkStore) -> u64 {
        // Hold the lock during both reads, because shards move between the repair queue and `unplaceable_shards`.
        let redundancy = self.redundancy.lock();
        chunks.repair_queue().missing_local_count() as u64
            + redundancy.unplaceable_shards.map_or(0, |unplaceable| unplaceable.shards)
    }

    /// Estimates when this node will hold all its copies.
    pub fn repair_estimate(&self, chunks: &ChunkStore, now: Instant) -> RepairEstimate {
        let missing_count = self.total_missing_count(chunks);
        let trigger_counters = CensusTriggerCounters::from_store(chunks);
        let mut redundancy = self.redundancy.lock();
        let queued_count = chunks.repair_queue().missing_local_count() as u64;
        let unplaceable =
            if missing_count.is_some() { redundancy.unplaceable_shards } else { redundancy.unplaceable_shards_so_far };
        let queued_bytes =
            queued_count * redundancy.mean_chunk_bytes.unwrap_or(chunks.local_store().chunk_bytes().into());
        let found_bytes = queued_bytes + unplaceable.map_or(0, |unplaceable| unplaceable.bytes);

        let bytes_left = if missing_count.is_some() {
            Some(found_bytes)
        } else {
            let unqueued_missing_bytes = redundancy
                .unqueued_missing_bytes
                .filter(|(counters, _)| counters.disk_changes == trigger_counters.disk_changes);
            unqueued_missing_bytes.map(|(_, bytes)| bytes + found_bytes).filter(|bytes| *bytes > 0)
        };

        let bytes_per_second = redundancy.bytes_per_second(now);
        let seconds_left = bytes_left
            .filter(|_| unplaceable.is_none())
            .and_then(|bytes| if bytes == 0 { Some(0) } else { Some(bytes.div_ceil(bytes_per_second?)) });
        let chunks_without_redundancy = redundancy.chunks_without_redundancy.min(queued_count);
        RepairEstimate { bytes_left, bytes_per_second, seconds_left, chunks_without_redundancy }
    }
}
