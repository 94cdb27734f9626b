//! The census is a job that compares all chunks on this node with all chunks that the index places here, in the order
//! of chunk ids.
//!
//! It frees chunks that are no longer needed, and queues missing ones for repair. This catches the cases that normal
//! garbage collection and repair miss: chunks that were never referenced, deletions while the node was down, and all
//! chunks of a node that restarted with empty disks.
//!
//! A lost disk has more chunks than the repair queue holds, so the census advances as repair drains the queue.
//! Meanwhile it looks ahead, to count the missing bytes and to queue the chunks that have no redundant copy or shard
//! left.
//!
//! A change of the cell's nodes can move chunks within an AZ. A copy that now belongs on another node is freed when
//! every node that should have the chunk has it, and only after a complete census since the nodes changed. Otherwise
//! two nodes with different views of the cell could free each other's copy.

mod compare;
pub(crate) mod enqueue;
#[cfg(test)]
mod tests;

pub use compare::{ChunkPage, PageComparison, compare_page};

use super::{
    IndexError, Job, JobContext, JobProgress,
    chunk_survey::{ChunkSurvey, CopyStatus},
    read_blocking,
    redundancy::CensusTriggerCounters,
    stats::CensusStats as CensusCounts,
};
use bulkhead_cell_chunks::{ChunkId, Topology};
use bulkhead_cell_index::blob_liveness::BlobLiveness;
use bulkhead_cell_limits::{
    CENSUS_PAGE_LOCAL_CHUNKS, CENSUS_PAUSE, CENSUS_POLL_INTERVAL, CENSUS_QUEUED_REPAIRS_MAX, CENSUS_TIMEOUT,
    URGENT_REPAIRS_QUEUED_MAX, standalone::FULL_DISK_RECLAIM_INTERVAL,
};
use enqueue::RepairEnqueuer;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Runs a census at startup and then periodically.
pub struct Census {
    cx: JobContext,
    enqueuer: RepairEnqueuer,
    /// Pause between the end of one census and the beginning of the next.
    interval: Duration,
    /// When the next census starts, unless nodes or disks change first.
    due_at: Instant,
    /// When the next census starts if a standalone node's disk is full. Only a census frees failed uploads.
    due_at_if_full: Instant,
    running_census: Option<RunningCensus>,
    /// The census pauses while the repair queue has at least this many entries.
    queued_repairs_max: usize,
}

/// The state of a running census.
#[derive(Clone)]
struct RunningCensus {
    /// The topology when the census began.
    topology: Option<Arc<Topology>>,
    trigger_counters: CensusTriggerCounters,
    last_processed: Option<ChunkId>,
    lookahead: Option<Lookahead>,
}

/// The chunks after [`RunningCensus::last_processed`] that were examined while the repair queue was full.
#[derive(Clone, Copy)]
struct Lookahead {
    /// The last chunk examined, or `None` once all chunks have been examined.
    last_examined: Option<ChunkId>,
    /// The estimated size of the missing chunks in this range that have not been queued for repair.
    unqueued_bytes: u64,
}

impl Job for Census {
    const NAME: &'static str = "census";
    type Error = IndexError;

    /// Processes one page.
    async fn step(&mut self) -> Result<Duration, IndexError> {
        let disk_changes = CensusTriggerCounters::from_store(&self.cx.chunks).disk_changes;
        // Restart the census if the disks have changed, because a lost disk also held chunks that were already checked.
        self.running_census.take_if(|running_census| running_census.trigger_counters.disk_changes != disk_changes);

        let Some(mut running_census) = self.running_census.clone() else { return Ok(self.start_if_due()) };
        let queued_count = self.cx.chunks.repair_queue().queued_local_count();
        if queued_count >= self.queued_repairs_max {
            self.cx.stats.redundancy.lock().counters_when_fully_queued = None;
            if queued_count >= URGENT_REPAIRS_QUEUED_MAX
                || running_census.lookahead.is_some_and(|lookahead| lookahead.last_examined.is_none())
            {
                return Ok(CENSUS_POLL_INTERVAL);
            }

            running_census.lookahead = Some(self.look_ahead(&running_census).await?);
            self.save_progress(running_census);
            return Ok(Duration::ZERO);
        }

        let comparison = self.process_page(running_census.last_processed).await?;
        if let Some(to) = comparison.last_covered {
            let lookahead =
                running_census.lookahead.filter(|lookahead| lookahead.last_examined.is_none_or(|end| end > to));
            let lookahead = lookahead.map(|lookahead| Lookahead {
                unqueued_bytes: lookahead.unqueued_bytes.saturating_sub(comparison.missing_bytes),
                ..lookahead
            });
            self.save_progress(RunningCensus { last_processed: Some(to), lookahead, ..running_census });
            let is_periodic_census = self.cx.stats.total_missing_count(&self.cx.chunks).is_some();
            return Ok(if is_periodic_census { CENSUS_PAUSE } else { Duration::ZERO });
        }

        self.running_census = None;
        self.cx.stats.record_census_end(self.cx.env.clock.wall_time(), running_census.topology);
        let mut redundancy_state = self.cx.stats.redundancy.lock();
        redundancy_state.counters_when_fully_queued = Some(running_census.trigger_counters);
        redundancy_state.unqueued_missing_bytes = None;
        redundancy_state.unplaceable_shards = redundancy_state.unplaceable_shards_so_far;

        let interval = self.enqueuer.finish_census(self.interval);
        self.due_at = self.cx.env.clock.now() + interval + self.cx.env.rng.jitter(interval / 8);
        self.due_at_if_full = self.cx.env.clock.now() + FULL_DISK_RECLAIM_INTERVAL;
        Ok(CENSUS_POLL_INTERVAL)
    }

    fn progress(&self) -> JobProgress {
        let CensusCounts { chunks_checked: chunks, chunks_freed: freed, chunks_missing: missing, .. } =
            self.cx.stats.snapshot().census;
        let activity = if self.running_census.is_some() {
            "comparing chunks with the index"
        } else {
            "waiting for the next census"
        };
        JobProgress {
            activity: activity.to_owned(),
            counts: vec![("chunks", chunks), ("freed", freed), ("missing", missing)],
        }
    }
}

impl Census {
    pub fn new(cx: JobContext, interval: Duration) -> Self {
        let enqueuer = RepairEnqueuer::new(cx.chunks.clone(), Arc::clone(&cx.stats), cx.env.clock.clone());
        Self {
            enqueuer,
            interval,
            due_at: cx.env.clock.now(),
            due_at_if_full: cx.env.clock.now(),
            running_census: None,
            queued_repairs_max: CENSUS_QUEUED_REPAIRS_MAX,
            cx,
        }
    }

    /// Lowers the length of the repair queue at which the census pauses.
    #[must_use]
    pub fn with_queued_repairs_max(self, queued_repairs_max: usize) -> Self {
        Self { queued_repairs_max, ..self }
    }

    fn save_progress(&mut self, running_census: RunningCensus) {
        let complete_lookahead = running_census.lookahead.filter(|lookahead| lookahead.last_examined.is_none());
        self.cx.stats.redundancy.lock().unqueued_missing_bytes =
            complete_lookahead.map(|lookahead| (running_census.trigger_counters, lookahead.unqueued_bytes));
        self.running_census = Some(running_census);
    }

    /// Examines one more page ahead of the census, and queues only its chunks that have no redundancy left.
    async fn look_ahead(&self, running_census: &RunningCensus) -> Result<Lookahead, IndexError> {
        let (after, counted_bytes) = running_census.lookahead.map_or((running_census.last_processed, 0), |lookahead| {
            (lookahead.last_examined, lookahead.unqueued_bytes)
        });
        let (comparison, _) = self.compare(after).await?;
        let unqueued_count = self.enqueuer.enqueue_urgent(&comparison.missing).await;
        let bytes = comparison.missing_bytes * unqueued_count / comparison.missing.len().max(1) as u64;
        Ok(Lookahead { last_examined: comparison.last_covered, unqueued_bytes: counted_bytes + bytes })
    }

    /// Starts a census if one is due. One is due immediately after nodes or disks have changed. A census cannot start
    /// until the topology is known, because it determines the placement of chunks, nor while the local index is far
    /// behind. Returns the pause before the next step.
    fn start_if_due(&mut self) -> Duration {
        let JobContext { index, chunks, stats, env, .. } = &self.cx;
        let topology = chunks.topology();
        let unplaceable_shards = stats.redundancy.lock().unplaceable_shards;
        let has_disk_for_shards_now = unplaceable_shards
            .is_some_and(|unplaceable_shards| chunks.local_store().has_disk_for(unplaceable_shards.example));
        let due_at = if chunks.is_standalone_and_full() { self.due_at_if_full } else { self.due_at };
        let is_due =
            env.clock.now() >= due_at || has_disk_for_shards_now || stats.total_missing_count(chunks).is_none();
        if !is_due || topology.is_none() || !index.replica().status().is_ready {
            return CENSUS_POLL_INTERVAL;
        }

        stats.redundancy.lock().unplaceable_shards_so_far = None;
        stats.record_census_start(env.clock.wall_time());
        self.save_progress(RunningCensus {
            topology,
            trigger_counters: CensusTriggerCounters::from_store(chunks),
            last_processed: None,
            lookahead: None,
        });

        Duration::ZERO
    }

    /// Compares one page without acting on the result. Also returns the number of local chunks that were listed.
    async fn compare(&self, after: Option<ChunkId>) -> Result<(PageComparison, usize), IndexError> {
        let chunks = self.cx.chunks.local_store().list_page(after, CENSUS_PAGE_LOCAL_CHUNKS);
        let local_page = ChunkPage { is_last: chunks.len() < CENSUS_PAGE_LOCAL_CHUNKS, chunks };
        let listed_count = local_page.chunks.len();

        // A shard on the same disk as another shard of its chunk adds no redundancy. It appears in the listing, but is
        // treated as missing below.
        let is_colocated_shard = |id: &ChunkId| id.as_shard().is_some() && !self.cx.chunks.local_store().has_chunk(*id);
        let mut colocated_shards: Vec<_> = local_page.chunks.iter().copied().filter(is_colocated_shard).collect();

        // Read the index after listing the chunks. An older view could miss a reference that a listed chunk already
        // had.
        let view = self.cx.index.linearizable_view(self.cx.env.clock.now() + CENSUS_TIMEOUT).await?;
        let grace_period = self.cx.grace_period;
        let store = self.cx.chunks.clone();
        let is_placed_here = move |chunk| store.belongs_on_this_node(chunk);
        let clock = self.cx.env.clock.clone();
        let mut comparison = read_blocking(&self.cx.env.tasks, move || {
            let blob_liveness = BlobLiveness::new(view, grace_period)?.with_expiry_time_of(&clock)?;
            compare_page(&blob_liveness, after, &local_page, is_placed_here)
        })
        .await?;

        colocated_shards
            .retain(|id| comparison.last_covered.is_none_or(|to| *id <= to) && !comparison.to_free.contains(id));
        comparison.missing.extend(colocated_shards.into_iter().filter(|id| self.cx.chunks.belongs_on_this_node(*id)));
        Ok((comparison, listed_count))
    }

    async fn process_page(&mut self, after: Option<ChunkId>) -> Result<PageComparison, IndexError> {
        let (mut comparison, listed_count) = self.compare(after).await?;
        comparison.to_free.extend(self.surplus_copies(&comparison.misplaced).await);
        self.cx.stats.record_freed(self.cx.chunks.local_store().free_chunks(&comparison.to_free));

        let mean_bytes = comparison.missing_bytes / comparison.missing.len().max(1) as u64;
        // Check again before queuing repairs, because most chunks that appear to be missing were simply written after
        // the page was listed.
        comparison.missing.retain(|chunk| !self.cx.chunks.local_store().has_chunk(*chunk));
        self.enqueuer.enqueue_all(&comparison.missing, mean_bytes).await;
        self.cx.stats.record_census_page(listed_count, comparison.to_free.len(), comparison.missing.len());
        Ok(comparison)
    }

    /// Returns those `misplaced` chunks that are already stored on all the nodes on which they are placed.
    async fn surplus_copies(&self, misplaced: &[ChunkId]) -> Vec<ChunkId> {
        let is_topology_stable = || self.cx.stats.has_census_for_topology(self.cx.chunks.topology().as_ref());
        if misplaced.is_empty() || !is_topology_stable() {
            return Vec::new();
        }

        let survey = ChunkSurvey::query(&self.cx.chunks, misplaced.iter().copied().collect(), &self.cx.env.clock).await;
        let is_surplus = |chunk: &ChunkId| {
            survey.copy_status(*chunk, &self.cx.chunks.replica_nodes(*chunk)) == CopyStatus::AllPresent
        };
        let surplus_copies = misplaced.iter().copied().filter(is_surplus).collect();

        // Check the topology again. If it changed during the query, the chunks may belong on this node again.
        if is_topology_stable() { surplus_copies } else { Vec::new() }
    }
}
