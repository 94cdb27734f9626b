//! One round of repair: queries the nodes for the copies and shards that exist, and creates the missing ones. Does not
//! read the index.

use super::plan::{RepairPlan, RepairTask, plan_repairs};
use crate::{
    chunk_survey::{ChunkSurvey, RedundancyMargin},
    stats::SharedJobState,
    throttling::{Throttle, duration_at_rate},
};
use bulkhead_cell_chunks::{
    ChunkId, ChunkRepairError, ChunkStore, RepairRequest, ReplicaWriteError, io_pacer::IoClass,
    repair_queue::MissingCopy,
};
use bulkhead_cell_limits::{
    REPAIR_MEMORY_BYTES_MAX, REPAIR_ROUND_DURATION, REPAIR_TIMEOUT, REPAIRS_PER_DISK, REPAIRS_WITHOUT_SOURCE_MAX,
};
use bulkhead_model::NodeId;
use bulkhead_service::env::Clock;
use futures::StreamExt as _;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use tokio::time::sleep_until;

/// Rebuilding shards holds about this many times the length of their chunk in memory.
const REBUILD_MEMORY_FACTOR: usize = 4;

/// The number of copies with each outcome in a round.
#[derive(Debug, Default)]
pub struct RoundSummary {
    pub repaired: usize,
    pub failed: usize,
    /// Copies of chunks of which no node has an intact copy.
    pub lost: usize,
    /// Chunks that no node has on a disk in service, but that may be on a disk that is out of service.
    pub unavailable: BTreeSet<ChunkId>,
    /// Copies that were not attempted because their target node did not respond.
    pub waiting: usize,
}

/// Returns the maximum rate of repairs with the given I/O class, in bytes per second.
type RateLimit<'a> = &'a (dyn Fn(IoClass) -> u64 + Sync);

pub struct RepairRound<'a> {
    chunks: &'a ChunkStore,
    stats: &'a SharedJobState,
    clock: &'a Clock,
    rate_limit: RateLimit<'a>,
    throttle: Mutex<Throttle>,
    /// Target nodes that are skipped for the rest of the round, because they were unreachable, timed out or had a full
    /// disk.
    skipped_target_nodes: Mutex<BTreeSet<NodeId>>,
    /// Other nodes that had no disk for a shard. They are offered no more shards in this round.
    nodes_without_disk: Mutex<BTreeSet<NodeId>>,
    /// Lost erasure-coded chunks that were retried in this round.
    retried_chunks: Mutex<BTreeSet<ChunkId>>,
    summary: Mutex<RoundSummary>,
}

/// The number of this node's disks that accept new chunks, but at least one.
pub fn writable_disk_count(chunks: &ChunkStore) -> usize {
    chunks.local_store().disks().iter().filter(|disk| disk.is_in_service() && disk.writes_enabled()).count().max(1)
}

impl<'a> RepairRound<'a> {
    pub fn new(chunks: &'a ChunkStore, stats: &'a SharedJobState, clock: &'a Clock, rate_limit: RateLimit<'a>) -> Self {
        let throttle = Mutex::new(Throttle::new(clock.now()));
        let (skipped_target_nodes, nodes_without_disk, retried_chunks, summary) = Default::default();
        Self {
            chunks,
            stats,
            clock,
            rate_limit,
            throttle,
            skipped_target_nodes,
            nodes_without_disk,
            retried_chunks,
            summary,
        }
    }

    /// Makes copies, starting with the chunks most at risk, until all are made or [`REPAIR_ROUND_DURATION`] has passed.
    pub async fn run(self, missing: &[(MissingCopy, RepairRequest)]) -> RoundSummary {
        let Some(topology) = self.chunks.topology() else { return RoundSummary::default() };
        let ids: Vec<_> = missing.iter().map(|(copy, _)| copy.chunk_id).collect();
        let survey = ChunkSurvey::query_with_siblings(self.chunks, &topology, &ids, self.clock).await;
        let RepairPlan { mut tasks, resolved, waiting_count: waiting } = plan_repairs(missing, &survey, &topology);
        let repair_queue = self.chunks.repair_queue();
        resolved.iter().for_each(|copy| self.chunks.dequeue_repair(copy));

        let unavailable = self.still_unavailable(&tasks);
        // Unreadable chunks are retried, since a disk may return to service, but only after the chunks that can be
        // saved.
        tasks.sort_by_cached_key(|task| {
            (repair_queue.is_lost(task.request.chunk_id), unavailable.contains(&task.request.chunk_id))
        });

        self.summary.lock().unavailable = unavailable;
        self.publish_stats(&tasks);
        let has_no_source =
            |task: &&RepairTask| task.tolerable_losses.is_none() && task.target.node == self.chunks.node();
        let without_source = tasks.iter().filter(has_no_source).flat_map(|task| task.missing_ids.iter().copied());

        // Keep at most `REPAIRS_WITHOUT_SOURCE_MAX` chunks that have no known source copy in the queue, and leave the
        // others to the next census after this round. Choose the others from the front of the task list, so that this
        // round attempts them before they are removed: a failed disk may still be readable.
        let chunks_to_postpone: Vec<_> = without_source.rev().skip(REPAIRS_WITHOUT_SOURCE_MAX).collect();
        let memory_factor = if tasks.iter().any(RepairTask::rebuilds_shards) { REBUILD_MEMORY_FACTOR } else { 1 };
        let largest_chunk_bytes =
            tasks.iter().map(|task| task.request.chunk_len).fold(self.chunks.local_store().chunk_bytes(), u32::max);
        let concurrency_by_memory = REPAIR_MEMORY_BYTES_MAX / memory_factor / largest_chunk_bytes as usize;
        let concurrency = (REPAIRS_PER_DISK * writable_disk_count(self.chunks)).min(concurrency_by_memory);
        let deadline = self.clock.now() + REPAIR_ROUND_DURATION;
        futures::stream::iter(tasks)
            .take_while(|_| std::future::ready(self.clock.now() < deadline))
            .for_each_concurrent(concurrency, |task| self.repair(task))
            .await;

        chunks_to_postpone
            .into_iter()
            .filter(|chunk| !self.chunks.local_store().has_chunk(*chunk))
            .for_each(|chunk| repair_queue.leave_to_next_census(chunk));

        let mut summary = RoundSummary { waiting, ..self.summary.into_inner() };
        summary.unavailable.retain(|chunk| {
            let RedundancyMargin { tolerable_losses, is_certain: all_nodes_responded } =
                survey.redundancy_margin(*chunk, &topology);
            // Report a replicated chunk as unavailable only if all its nodes responded, because a node that is down is
            // reported separately. Always report a coded chunk, because knowing that a node is down does not show
            // whether enough shards remain.
            tolerable_losses.is_none()
                && (all_nodes_responded || chunk.as_shard().is_some())
                && !repair_queue.is_lost(*chunk)
        });

        repair_queue.set_unavailable(summary.unavailable.iter().copied());
        summary
    }

    /// The coded chunks that an earlier round could not read, and that still have too few shards.
    fn still_unavailable(&self, tasks: &[RepairTask]) -> BTreeSet<ChunkId> {
        let previously_unavailable = self.chunks.repair_queue().unavailable_chunks();
        let unreadable = tasks.iter().filter(|task| task.rebuilds_shards() && task.tolerable_losses.is_none());
        unreadable
            .map(|task| task.request.chunk_id)
            .filter(|chunk| previously_unavailable.contains(&chunk.whole_chunk_id()))
            .collect()
    }

    fn publish_stats(&self, tasks: &[RepairTask]) {
        let local_tasks = || tasks.iter().filter(|task| task.target.node == self.chunks.node());
        let bytes: u64 =
            local_tasks().map(|task| u64::from(task.copy_or_shard_len()) * task.missing_ids.len() as u64).sum();
        let mut redundancy = self.stats.redundancy.lock();
        redundancy.mean_chunk_bytes = bytes.checked_div(local_tasks().map(|task| task.missing_ids.len() as u64).sum());
        redundancy.chunks_without_redundancy =
            local_tasks().filter(|task| task.tolerable_losses == Some(0)).count() as u64;
    }

    /// Removes the task's shards from the repair queue if their node has no disk for them, and returns whether it did.
    /// That node's census (its comparison of local chunks with the index) finds them again later.
    fn skip_if_no_disk(&self, task: &RepairTask) -> bool {
        // Never skip a chunk that may be unreadable, because only an attempt to rebuild it shows whether it is lost.
        if !task.rebuilds_shards()
            || task.tolerable_losses.is_none()
            || self.chunks.repair_queue().is_lost(task.request.chunk_id)
        {
            return false;
        }

        let node = task.target.node;
        if node == self.chunks.node() {
            if task.missing_ids.iter().any(|id| self.chunks.local_store().has_disk_for(*id)) {
                return false;
            }
            self.stats.redundancy.lock().mark_unplaceable(task.missing_ids[0], task.copy_or_shard_len().into());
        } else if !self.nodes_without_disk.lock().contains(&node) {
            return false;
        }

        task.missing_ids
            .iter()
            .for_each(|&chunk| self.chunks.repair_queue().remove(&MissingCopy { chunk_id: chunk, node }));
        true
    }

    async fn repair(&self, task: RepairTask) {
        if self.skip_if_no_disk(&task) {
            return;
        }

        if self.skipped_target_nodes.lock().contains(&task.target.node) {
            self.summary.lock().failed += task.missing_ids.len();
            return;
        }

        let request = task.request;
        let is_lost = self.chunks.repair_queue().is_lost(request.chunk_id);
        // Retrying a lost replicated chunk reads no data, but retrying a lost coded chunk reads its remaining shards.
        // The latter is therefore done only once per round, in the background and at a limited rate.
        let is_lost_coded_chunk = is_lost && task.rebuilds_shards();
        if is_lost_coded_chunk && !self.retried_chunks.lock().insert(request.chunk_id) {
            self.summary.lock().lost += task.missing_ids.len();
            return;
        }

        let class =
            if task.tolerable_losses > Some(0) || is_lost_coded_chunk { IoClass::Background } else { IoClass::Urgent };
        if !is_lost || is_lost_coded_chunk {
            // The rate limit applies to the bytes read, which for any number of shards is the length of their chunk.
            let now = self.clock.now();
            let pause = duration_at_rate(request.chunk_len.into(), (self.rate_limit)(class));
            let start_at = self.throttle.lock().reserve_start_time(now, pause);
            if start_at > now {
                sleep_until(start_at).await;
            }
        }

        let deadline = self.clock.now() + REPAIR_TIMEOUT;
        let Some(first_shard) = request.chunk_id.as_shard() else {
            let outcome = self.chunks.repair(request, &task.target, class, deadline).await;
            return self.record_outcome(&task, request.chunk_id, outcome);
        };

        let shard_numbers: Vec<_> =
            task.missing_ids.iter().filter_map(|id| id.as_shard()).map(|shard| shard.number).collect();
        match self.chunks.rebuild_shards(request, first_shard.scheme, &shard_numbers, class, deadline).await {
            Ok(results) => {
                self.summary.lock().unavailable.remove(&request.chunk_id);
                task.missing_ids
                    .iter()
                    .zip(results)
                    .for_each(|(id, result)| self.record_shard_outcome(&task, *id, result));
            }
            Err(error) => task.missing_ids.iter().for_each(|id| self.record_outcome(&task, *id, Err(error.clone()))),
        }
    }

    fn record_shard_outcome(&self, task: &RepairTask, id: ChunkId, result: Result<(), ReplicaWriteError>) {
        let node = task.target.node;
        match result {
            Err(error @ (ReplicaWriteError::DiskFailed(_) | ReplicaWriteError::DiskFull))
                if node != self.chunks.node() =>
            {
                tracing::debug!(shard = %id, %node, %error, "a shard is left for its own node to rebuild");
                self.nodes_without_disk.lock().insert(node);
                self.chunks.dequeue_repair(&MissingCopy { chunk_id: id, node });
            }
            // Count a failure, but do not skip the node for the rest of the round, because its other disks can still
            // accept shards and copies.
            Err(ReplicaWriteError::DiskFull) => self.summary.lock().failed += 1,
            result => self.record_outcome(task, id, result.map_err(ChunkRepairError::TargetWriteFailed)),
        }
    }

    /// Records the outcome for one copy or shard of a task.
    fn record_outcome(&self, task: &RepairTask, id: ChunkId, outcome: Result<(), ChunkRepairError>) {
        let target = &task.target;
        match outcome {
            // The write succeeded, but the disk has since dropped the copy or left service. Count a failure, or else
            // the job would repeat the repair and report progress forever.
            Ok(()) if target.node == self.chunks.node() && !self.chunks.local_store().has_chunk(id) => {
                self.summary.lock().failed += 1;
            }
            Ok(()) => {
                self.stats.record_repair(task.copy_or_shard_len());
                if target.node == self.chunks.node() {
                    self.stats.redundancy.lock().record_repair(task.copy_or_shard_len(), self.clock.now());
                }
                self.chunks.dequeue_repair(&MissingCopy { chunk_id: id, node: target.node });
                self.summary.lock().repaired += 1;
            }
            Err(_) if self.chunks.repair_queue().is_lost(id) => self.summary.lock().lost += 1,
            Err(error) => {
                tracing::debug!(chunk = %id, node = %target.node, %error, "a copy was not made");
                if let ChunkRepairError::SourceUnavailable(_) = error {
                    self.summary.lock().unavailable.insert(task.request.chunk_id);
                }

                if let ChunkRepairError::TargetWriteFailed(
                    ReplicaWriteError::Unreachable(_)
                    | ReplicaWriteError::DeadlineExceeded
                    | ReplicaWriteError::DiskFull,
                ) = error
                {
                    self.skipped_target_nodes.lock().insert(target.node);
                }

                self.summary.lock().failed += 1;
            }
        }
    }
}
