//! Hands the copies and shards that the census finds missing to repair.

use crate::{
    figures::Figures,
    survey::{Margin, Survey},
};
use bulkhead_cell_chunks::{ChunkId, ChunkStore};
use bulkhead_cell_limits::REPAIR_ROUND;
use bulkhead_service::env::Clock;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// The longest pause after a census that could not determine the margin of every blocked shard.
const UNCERTAIN_INTERVAL: Duration = Duration::from_secs(300);

pub(crate) struct Enqueuer {
    chunks: ChunkStore,
    figures: Arc<Figures>,
    clock: Clock,
    /// Blocked shards are not surveyed before this time, so that a hung node does not delay every part of the census.
    next_survey: Instant,
    /// The chunk of a blocked shard may be lost without having been queued.
    is_uncertain: bool,
}

impl Enqueuer {
    pub fn new(chunks: ChunkStore, figures: Arc<Figures>, clock: Clock) -> Self {
        Self { next_survey: clock.now(), is_uncertain: false, chunks, figures, clock }
    }

    /// Queues missing copies and shards. A shard for which this node has no disk is only counted, unless its chunk is
    /// unreadable: repair must then determine whether the chunk is lost.
    pub async fn all(&mut self, missing: &[ChunkId], mean_bytes: u64) {
        let (storable, blocked): (Vec<_>, Vec<_>) =
            missing.iter().copied().partition(|id| self.chunks.local().has_disk_for(*id));
        storable.into_iter().for_each(|id| self.chunks.lacks_here(id));
        let margins = if self.clock.now() < self.next_survey { Vec::new() } else { self.margins(&blocked).await };
        if margins.iter().any(|margin| !margin.is_certain) {
            self.next_survey = self.clock.now() + REPAIR_ROUND;
        }
        for (position, shard) in blocked.into_iter().enumerate() {
            self.is_uncertain |=
                margins.get(position).is_none_or(|margin| margin.spare.is_none() && !margin.is_certain);
            if margins.get(position) == Some(&Margin::UNREADABLE) {
                self.chunks.lacks_here(shard);
            } else {
                self.figures.redundancy.lock().count_blocked(shard, mean_bytes);
            }
        }
    }

    /// Queues only the copies and shards of chunks without margin. Returns how many others are still missing.
    pub async fn urgent(&self, missing: &[ChunkId]) -> u64 {
        let margins = self.margins(missing).await;
        let local = self.chunks.local();
        let mut unqueued = 0;
        for (position, id) in missing.iter().copied().enumerate().filter(|(_, id)| !local.has(*id)) {
            // Unreadable chunks are left for later, because they would only fill the queue.
            if margins.get(position) == Some(&Margin::ZERO) && local.has_disk_for(id) {
                self.chunks.lacks_here(id);
            } else {
                unqueued += 1;
            }
        }
        unqueued
    }

    /// Ends a census, and returns the pause before the next one.
    pub fn finish(&mut self, interval: Duration) -> Duration {
        if std::mem::take(&mut self.is_uncertain) { interval.min(UNCERTAIN_INTERVAL) } else { interval }
    }

    /// Asks the nodes for the margin of each chunk. Empty if the nodes are not known.
    async fn margins(&self, ids: &[ChunkId]) -> Vec<Margin> {
        let Some(topology) = self.chunks.topology() else { return Vec::new() };
        let survey = Survey::with_siblings(&self.chunks, &topology, ids, &self.clock).await;
        ids.iter().map(|id| survey.margin(*id, &topology)).collect()
    }
}
