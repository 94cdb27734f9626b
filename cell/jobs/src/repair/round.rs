//! One round of repair: asks the nodes which copies and shards exist, and makes the others. Does not read the index.

use super::plan::{Plan, Task, plan};
use crate::{
    figures::Figures,
    pace::{Throttle, at_rate},
    survey::{Margin, Survey},
};
use bulkhead_cell_chunks::{
    ChunkId, ChunkRepairError, ChunkStore, NodeError, RepairRequest, pace::Class, repairs::MissingChunk,
};
use bulkhead_cell_limits::{
    REPAIR_BYTES_MAX, REPAIR_ROUND, REPAIR_TIMEOUT, REPAIRS_PER_DISK, REPAIRS_WITHOUT_SOURCE_MAX,
};
use bulkhead_model::NodeId;
use bulkhead_service::env::Clock;
use futures::StreamExt as _;
use parking_lot::Mutex;
use std::collections::BTreeSet;
use tokio::time::sleep_until;

/// Rebuilding shards holds about this many times the length of their chunk in memory.
const REBUILD_MEMORY_FACTOR: usize = 4;

/// The copies of a round, by result.
#[derive(Debug, Default)]
pub struct Tally {
    pub made: usize,
    pub failed: usize,
    /// No node has an intact copy of the chunk.
    pub lost: usize,
    /// Chunks that no node has on a disk in service, but that may be on a disk that is out.
    pub unavailable: BTreeSet<ChunkId>,
    /// The target does not answer.
    pub waiting: usize,
}

/// Returns the highest rate for a class of copies, in bytes per second.
type Ceiling<'a> = &'a (dyn Fn(Class) -> u64 + Sync);

pub struct Round<'a> {
    chunks: &'a ChunkStore,
    figures: &'a Figures,
    clock: &'a Clock,
    ceiling: Ceiling<'a>,
    throttle: Mutex<Throttle>,
    /// Targets that are skipped for the rest of the round.
    unreachable: Mutex<BTreeSet<NodeId>>,
    /// Other nodes that had no disk for a shard. They are offered no more shards in this round.
    without_disk: Mutex<BTreeSet<NodeId>>,
    /// Lost coded chunks that were tried again in this round.
    retried: Mutex<BTreeSet<ChunkId>>,
    tally: Mutex<Tally>,
}

/// The number of this node's disks that take new chunks, but at least one.
pub fn writable_disks(chunks: &ChunkStore) -> usize {
    chunks.local().disks().iter().filter(|disk| disk.is_in_service() && disk.takes_writes()).count().max(1)
}

impl<'a> Round<'a> {
    pub fn new(chunks: &'a ChunkStore, figures: &'a Figures, clock: &'a Clock, ceiling: Ceiling<'a>) -> Self {
        let throttle = Mutex::new(Throttle::new(clock.now()));
        let (unreachable, without_disk, retried, tally) = Default::default();
        Self { chunks, figures, clock, ceiling, throttle, unreachable, without_disk, retried, tally }
    }

    /// Makes copies, the most endangered first, until all are made or [`REPAIR_ROUND`] has passed.
    pub async fn run(self, missing: &[(MissingChunk, RepairRequest)]) -> Tally {
        let Some(topology) = self.chunks.topology() else { return Tally::default() };
        let ids: Vec<_> = missing.iter().map(|(copy, _)| copy.chunk).collect();
        let survey = Survey::with_siblings(self.chunks, &topology, &ids, self.clock).await;
        let Plan { mut tasks, settled, waiting } = plan(missing, &survey, &topology);
        let repairs = self.chunks.repairs();
        settled.iter().for_each(|copy| self.chunks.settle(copy));
        let unavailable = self.still_unavailable(&tasks);
        // Unreadable chunks are tried again, since a disk may come back, but after those that can be saved.
        tasks.sort_by_cached_key(|task| (repairs.is_lost(task.wanted.chunk), unavailable.contains(&task.wanted.chunk)));
        self.tally.lock().unavailable = unavailable;
        self.publish(&tasks);
        let has_no_source = |task: &&Task| task.spare.is_none() && task.to.node == self.chunks.node();
        let without_source = tasks.iter().filter(has_no_source).flat_map(|task| task.ids.iter().copied());
        // The surplus is at the front, so it gets an attempt first: a failed disk may still be readable.
        let surplus: Vec<_> = without_source.rev().skip(REPAIRS_WITHOUT_SOURCE_MAX).collect();
        let factor = if tasks.iter().any(Task::is_coded) { REBUILD_MEMORY_FACTOR } else { 1 };
        let largest = tasks.iter().map(|task| task.wanted.len).fold(self.chunks.local().chunk_bytes(), u32::max);
        let fit_in_memory = REPAIR_BYTES_MAX / factor / largest as usize;
        let concurrency = (REPAIRS_PER_DISK * writable_disks(self.chunks)).min(fit_in_memory);
        let until = self.clock.now() + REPAIR_ROUND;
        futures::stream::iter(tasks)
            .take_while(|_| std::future::ready(self.clock.now() < until))
            .for_each_concurrent(concurrency, |task| self.repair(task))
            .await;
        surplus.into_iter().filter(|chunk| !self.chunks.local().has(*chunk)).for_each(|chunk| repairs.postpone(chunk));
        let mut tally = Tally { waiting, ..self.tally.into_inner() };
        tally.unavailable.retain(|chunk| {
            let Margin { spare, is_certain } = survey.margin(*chunk, &topology);
            // A node that is down is reported separately, but that report does not show whether enough shards remain.
            spare.is_none() && (is_certain || chunk.as_shard().is_some()) && !repairs.is_lost(*chunk)
        });
        repairs.set_unavailable(tally.unavailable.iter().copied());
        tally
    }

    /// The coded chunks that an earlier round could not read, and that still have too few shards.
    fn still_unavailable(&self, tasks: &[Task]) -> BTreeSet<ChunkId> {
        let known = self.chunks.repairs().unavailable();
        let short = tasks.iter().filter(|task| task.is_coded() && task.spare.is_none());
        short.map(|task| task.wanted.chunk).filter(|chunk| known.contains(&chunk.whole())).collect()
    }

    fn publish(&self, tasks: &[Task]) {
        let own = || tasks.iter().filter(|task| task.to.node == self.chunks.node());
        let bytes: u64 = own().map(|task| u64::from(task.record_len()) * task.ids.len() as u64).sum();
        let mut redundancy = self.figures.redundancy.lock();
        redundancy.mean_chunk_bytes = bytes.checked_div(own().map(|task| task.ids.len() as u64).sum());
        redundancy.single_copy_chunks = own().filter(|task| task.spare == Some(0)).count() as u64;
    }

    /// Removes shards from the queue if their node has no disk for them, and returns whether it did. That node's census
    /// finds them again.
    fn set_aside(&self, task: &Task) -> bool {
        // Only an attempt to rebuild a chunk shows whether it is lost.
        if !task.is_coded() || task.spare.is_none() || self.chunks.repairs().is_lost(task.wanted.chunk) {
            return false;
        }
        let node = task.to.node;
        if node == self.chunks.node() {
            if task.ids.iter().any(|id| self.chunks.local().has_disk_for(*id)) {
                return false;
            }
            self.figures.redundancy.lock().note_blocked(task.ids[0], task.record_len().into());
        } else if !self.without_disk.lock().contains(&node) {
            return false;
        }
        task.ids.iter().for_each(|&chunk| self.chunks.repairs().settle(&MissingChunk { chunk, node }));
        true
    }

    async fn repair(&self, task: Task) {
        if self.set_aside(&task) {
            return;
        }
        if self.unreachable.lock().contains(&task.to.node) {
            self.tally.lock().failed += task.ids.len();
            return;
        }
        let wanted = task.wanted;
        let is_lost = self.chunks.repairs().is_lost(wanted.chunk);
        // Looking for a lost copy reads nothing, but each attempt at a lost coded chunk reads its remaining shards.
        let is_costly_retry = is_lost && task.is_coded();
        if is_costly_retry && !self.retried.lock().insert(wanted.chunk) {
            self.tally.lock().lost += task.ids.len();
            return;
        }
        let class = if task.spare > Some(0) || is_costly_retry { Class::Background } else { Class::Urgent };
        if !is_lost || is_costly_retry {
            // The ceiling applies to the bytes read, which for any number of shards is the length of their chunk.
            let now = self.clock.now();
            let pause = at_rate(wanted.len.into(), (self.ceiling)(class));
            let slot = self.throttle.lock().slot(now, pause);
            if slot > now {
                sleep_until(slot).await;
            }
        }
        let deadline = self.clock.now() + REPAIR_TIMEOUT;
        let Some(first) = wanted.chunk.as_shard() else {
            let outcome = self.chunks.repair(wanted, &task.to, class, deadline).await;
            return self.count(&task, wanted.chunk, outcome);
        };
        let numbers: Vec<_> = task.ids.iter().filter_map(|id| id.as_shard()).map(|shard| shard.number).collect();
        match self.chunks.rebuild(wanted, first.scheme, &numbers, class, deadline).await {
            Ok(stored) => {
                self.tally.lock().unavailable.remove(&wanted.chunk);
                task.ids.iter().zip(stored).for_each(|(id, stored)| self.count_shard(&task, *id, stored));
            }
            Err(error) => task.ids.iter().for_each(|id| self.count(&task, *id, Err(error.clone()))),
        }
    }

    fn count_shard(&self, task: &Task, id: ChunkId, stored: Result<(), NodeError>) {
        let node = task.to.node;
        match stored {
            Err(error @ (NodeError::Disk(_) | NodeError::Full)) if node != self.chunks.node() => {
                tracing::debug!(shard = %id, %node, %error, "a shard is left for its own node to rebuild");
                self.without_disk.lock().insert(node);
                self.chunks.settle(&MissingChunk { chunk: id, node });
            }
            // The node is not skipped, because other shards and copies can go to its other disks.
            Err(NodeError::Full) => self.tally.lock().failed += 1,
            stored => self.count(task, id, stored.map_err(ChunkRepairError::Target)),
        }
    }

    /// Records the outcome for one copy or shard of a task.
    fn count(&self, task: &Task, id: ChunkId, outcome: Result<(), ChunkRepairError>) {
        let to = &task.to;
        match outcome {
            // The disk has dropped the copy or left service. Counting that would report progress forever.
            Ok(()) if to.node == self.chunks.node() && !self.chunks.local().has(id) => {
                self.tally.lock().failed += 1;
            }
            Ok(()) => {
                self.figures.repaired(task.record_len());
                if to.node == self.chunks.node() {
                    self.figures.redundancy.lock().repaired(task.record_len(), self.clock.now());
                }
                self.chunks.settle(&MissingChunk { chunk: id, node: to.node });
                self.tally.lock().made += 1;
            }
            Err(_) if self.chunks.repairs().is_lost(id) => self.tally.lock().lost += 1,
            Err(error) => {
                tracing::debug!(chunk = %id, node = %to.node, %error, "a copy was not made");
                if let ChunkRepairError::Unavailable(_) = error {
                    self.tally.lock().unavailable.insert(task.wanted.chunk);
                }
                if let ChunkRepairError::Target(NodeError::Unreachable(_) | NodeError::Deadline | NodeError::Full) =
                    error
                {
                    self.unreachable.lock().insert(to.node);
                }
                self.tally.lock().failed += 1;
            }
        }
    }
}
