//! Queues repairs for the copies and shards that are missing from this node. The census, a job that compares the node's
//! chunks with the index, finds them.

use crate::{
    chunk_survey::{ChunkSurvey, RedundancyMargin},
    stats::SharedJobState,
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore};
use bulkhead_cell_limits::REPAIR_ROUND_DURATION;
use bulkhead_service::env::Clock;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// The longest pause before the next census if this node has no disk for some shards, and could not determine whether
/// their chunks are still readable.
const UNVERIFIED_SHARDS_RETRY_INTERVAL: Duration = Duration::from_secs(300);

pub(crate) struct RepairEnqueuer {
    chunks: ChunkStore,
    stats: Arc<SharedJobState>,
    clock: Clock,
    /// Other nodes are not queried about shards without a disk before this time, so that a hung node does not delay
    /// every page of the census.
    next_query_at: Instant,
    /// Whether this census has found a missing shard for which this node has no disk, and could not determine whether
    /// its chunk is still readable. Such a shard has not been queued.
    has_unverified_shards: bool,
}

impl RepairEnqueuer {
    pub fn new(chunks: ChunkStore, stats: Arc<SharedJobState>, clock: Clock) -> Self {
        Self { next_query_at: clock.now(), has_unverified_shards: false, chunks, stats, clock }
    }

    /// Queues missing copies and shards. A shard for which this node has no disk is only counted, unless its chunk is
    /// unreadable: repair must then determine whether the chunk is lost.
    pub async fn enqueue_all(&mut self, missing: &[ChunkId], mean_bytes: u64) {
        let (storable_ids, shards_without_disk): (Vec<_>, Vec<_>) =
            missing.iter().copied().partition(|id| self.chunks.local_store().has_disk_for(*id));
        storable_ids.into_iter().for_each(|id| self.chunks.report_missing_locally(id));

        let margins = if self.clock.now() < self.next_query_at {
            Vec::new()
        } else {
            self.query_redundancy_margins(&shards_without_disk).await
        };
        if margins.iter().any(|margin| !margin.is_certain) {
            self.next_query_at = self.clock.now() + REPAIR_ROUND_DURATION;
        }

        for (position, shard) in shards_without_disk.into_iter().enumerate() {
            self.has_unverified_shards |=
                margins.get(position).is_none_or(|margin| margin.tolerable_losses.is_none() && !margin.is_certain);
            if margins.get(position) == Some(&RedundancyMargin::UNREADABLE) {
                self.chunks.report_missing_locally(shard);
            } else {
                self.stats.redundancy.lock().count_unplaceable(shard, mean_bytes);
            }
        }
    }

    /// Queues only the copies and shards of chunks that have no redundancy left. Returns how many of the others are
    /// still missing.
    pub async fn enqueue_urgent(&self, missing: &[ChunkId]) -> u64 {
        let margins = self.query_redundancy_margins(missing).await;
        let local_store = self.chunks.local_store();
        let mut unqueued_count = 0;
        for (position, id) in missing.iter().copied().enumerate().filter(|(_, id)| !local_store.has_chunk(*id)) {
            // Do not queue unreadable chunks yet. They cannot be repaired now, and would only fill the queue.
            if margins.get(position) == Some(&RedundancyMargin::NO_REDUNDANCY) && local_store.has_disk_for(id) {
                self.chunks.report_missing_locally(id);
            } else {
                unqueued_count += 1;
            }
        }

        unqueued_count
    }

    /// Finishes a census, and returns the pause before the next one.
    pub fn finish_census(&mut self, interval: Duration) -> Duration {
        if std::mem::take(&mut self.has_unverified_shards) {
            interval.min(UNVERIFIED_SHARDS_RETRY_INTERVAL)
        } else {
            interval
        }
    }

    /// Queries the nodes for each chunk's redundancy margin: how many more copies or shards it can lose. Returns an
    /// empty list if the cell's topology is not known.
    async fn query_redundancy_margins(&self, ids: &[ChunkId]) -> Vec<RedundancyMargin> {
        let Some(topology) = self.chunks.topology() else { return Vec::new() };
        let survey = ChunkSurvey::query_with_siblings(&self.chunks, &topology, ids, &self.clock).await;
        ids.iter().map(|id| survey.redundancy_margin(*id, &topology)).collect()
    }
}
