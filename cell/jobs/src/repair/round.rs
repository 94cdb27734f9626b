//! One round of repair: asks the nodes which copies exist, and makes the others. Does not read the index.

use super::plan::{Plan, Task, plan};
use crate::{
    figures::Figures,
    pace::{Throttle, at_rate},
    survey::Survey,
};
use bulkhead_cell_chunks::{
    ChunkId, ChunkRepairError, ChunkStore, NodeError, RepairRequest, pace::Class, repairs::MissingChunk,
    replicate::COPIES_NEEDED,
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
    tally: Mutex<Tally>,
}

/// The number of this node's disks that take new chunks, but at least one.
pub fn writable_disks(chunks: &ChunkStore) -> usize {
    chunks.local().disks().iter().filter(|disk| disk.is_in_service() && disk.takes_writes()).count().max(1)
}

impl<'a> Round<'a> {
    pub fn new(chunks: &'a ChunkStore, figures: &'a Figures, clock: &'a Clock, ceiling: Ceiling<'a>) -> Self {
        let throttle = Mutex::new(Throttle::new(clock.now()));
        Self { chunks, figures, clock, ceiling, throttle, unreachable: Mutex::default(), tally: Mutex::default() }
    }

    /// Makes copies, the most endangered first, until all are made or [`REPAIR_ROUND`] has passed.
    pub async fn run(self, missing: &[(MissingChunk, RepairRequest)]) -> Tally {
        let ids = missing.iter().map(|(copy, _)| copy.chunk).collect();
        let survey = Survey::of(self.chunks, ids, self.clock).await;
        let Plan { mut tasks, settled, waiting } = plan(missing, &survey, |chunk| self.chunks.placed_on(chunk));
        let repairs = self.chunks.repairs();
        settled.iter().for_each(|copy| self.chunks.settle(copy));
        // Lost chunks are tried again, since a disk may come back, but after those that can be saved.
        tasks.sort_by_cached_key(|task| repairs.is_lost(task.wanted.chunk));
        self.publish(&tasks);
        let has_no_source = |task: &&Task| task.copies == 0 && task.to.node == self.chunks.node();
        let without_source = tasks.iter().filter(has_no_source).map(|task| task.wanted.chunk);
        // The surplus is at the front, so it gets an attempt first: a failed disk may still be readable.
        let surplus: Vec<_> = without_source.rev().skip(REPAIRS_WITHOUT_SOURCE_MAX).collect();
        let fit_in_memory = REPAIR_BYTES_MAX / self.chunks.local().chunk_bytes() as usize;
        let concurrency = (REPAIRS_PER_DISK * writable_disks(self.chunks)).min(fit_in_memory);
        let until = self.clock.now() + REPAIR_ROUND;
        futures::stream::iter(tasks)
            .take_while(|_| std::future::ready(self.clock.now() < until))
            .for_each_concurrent(concurrency, |task| self.copy(task))
            .await;
        surplus.into_iter().filter(|chunk| !self.chunks.local().has(*chunk)).for_each(|chunk| repairs.postpone(chunk));
        let mut tally = Tally { waiting, ..self.tally.into_inner() };
        // A node that is down is reported separately.
        tally.unavailable.retain(|chunk| {
            self.chunks.placed_on(*chunk).iter().all(|member| survey.has(member.node, *chunk) == Some(false))
        });
        tally
    }

    fn publish(&self, tasks: &[Task]) {
        let own = || tasks.iter().filter(|task| task.to.node == self.chunks.node());
        let bytes: u64 = own().map(|task| u64::from(task.wanted.len)).sum();
        let mut redundancy = self.figures.redundancy.lock();
        redundancy.mean_chunk_bytes = bytes.checked_div(own().count() as u64);
        redundancy.single_copy_chunks = own().filter(|task| task.copies == 1).count() as u64;
    }

    async fn copy(&self, Task { wanted, to, copies }: Task) {
        if self.unreachable.lock().contains(&to.node) {
            self.tally.lock().failed += 1;
            return;
        }
        let class = if copies < COPIES_NEEDED { Class::Urgent } else { Class::Background };
        let is_lost = || self.chunks.repairs().is_lost(wanted.chunk);
        if !is_lost() {
            let (now, pause) = (self.clock.now(), at_rate(wanted.len.into(), (self.ceiling)(class)));
            let slot = self.throttle.lock().slot(now, pause);
            if slot > now {
                sleep_until(slot).await;
            }
        }
        match self.chunks.repair(wanted, &to, class, self.clock.now() + REPAIR_TIMEOUT).await {
            // The disk has dropped the copy or left service. Counting that would report progress forever.
            Ok(()) if to.node == self.chunks.node() && !self.chunks.local().has(wanted.chunk) => {
                self.tally.lock().failed += 1;
            }
            Ok(()) => {
                self.figures.repaired(wanted.len);
                if to.node == self.chunks.node() {
                    self.figures.redundancy.lock().repaired(wanted.len, self.clock.now());
                }
                self.chunks.settle(&MissingChunk { chunk: wanted.chunk, node: to.node });
                self.tally.lock().made += 1;
            }
            Err(_) if is_lost() => self.tally.lock().lost += 1,
            Err(error) => {
                tracing::debug!(chunk = %wanted.chunk, node = %to.node, %error, "a copy was not made");
                if let ChunkRepairError::Unavailable(_) = error {
                    self.tally.lock().unavailable.insert(wanted.chunk);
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
