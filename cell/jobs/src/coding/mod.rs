//! Erasure coding in the background: [`ErasureCodingJob`] stores the shards of blobs, and [`FullCopyReclaimer`] later
//! frees their full copies.
//!
//! Both work from the [queues of the index](bulkhead_cell_index::coding) and keep nothing on disk. After a crash they
//! repeat the step that the index has not recorded.

mod coder;
mod copies;
mod failures;
mod layouts;
mod plan;

pub use coder::{CodingError, ErasureCodingJob};
pub use copies::FullCopyReclaimer;
pub use layouts::IndexLayoutLookup;

use super::{IndexError, JobContext, JobRunner, execute, read_blocking};
use bulkhead_cell_chunks::Topology;
use bulkhead_cell_index::{
    coding::{CodingCommand, CodingQueue, CodingQueuePosition},
    command::Command,
    record::Segment,
};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, coding::CODING_QUEUE_PAGE_ENTRIES};
use bulkhead_model::{
    NodeId, Timestamp, erasure::ErasureScheme, raw_space::RawSpaceBudget, settings::ERASURE_CODING_PACE,
};
use std::{collections::BTreeSet, sync::Arc};

type QueueEntry = (Timestamp, Segment);

/// Lets the chunk store read erasure-coded chunks, and starts both jobs. Does nothing in a cell without erasure coding.
/// Call this before anything reads or repairs a chunk. `cell_bytes_per_second` is the blueprint's
/// `capacity.bytes_per_second`.
pub fn start(
    cx: &JobContext,
    node: NodeId,
    budget: Option<RawSpaceBudget>,
    cell_bytes_per_second: u64,
    runner: &JobRunner,
) {
    let Some(budget) = budget else { return };
    let scheme = budget.scheme();
    cx.stats.coding_scheme.get_or_init(|| scheme);
    cx.chunks.set_layout_source(Arc::new(IndexLayoutLookup(cx.index.clone())));
    runner.start(ErasureCodingJob::new(cx.clone(), node, budget, cell_bytes_per_second));
    runner.start(FullCopyReclaimer::new(cx.clone(), scheme));
}

/// Returns the cell's topology if blobs may now be erasure-coded or have their full copies freed, or else the reason
/// why they may not.
fn topology_if_ready(cx: &JobContext, scheme: ErasureScheme) -> Result<Arc<Topology>, &'static str> {
    if cx.settings.selected_option(&ERASURE_CODING_PACE, None, None) == "paused" {
        return Err("paused by the setting cell.coding");
    }
    if !cx.index.replica().status().is_ready {
        return Err("waiting for the index");
    }

    let az_count = |topology: &Topology| topology.members().map(|member| &member.az).collect::<BTreeSet<_>>().len();
    let complete_topology =
        cx.chunks.topology().filter(|topology| az_count(topology) * scheme.shards_per_az() >= scheme.total_shards());
    complete_topology.ok_or("waiting for a node in every AZ")
}

/// Reads a page of a queue from this node's copy of the index, which may lag behind the leader.
async fn read_page(
    cx: &JobContext,
    queue: CodingQueue,
    from: CodingQueuePosition,
) -> Result<Vec<QueueEntry>, IndexError> {
    let view = cx.index.local_view();
    Ok(read_blocking(&cx.env.tasks, move || queue.list_page(view.reader(), from, CODING_QUEUE_PAGE_ENTRIES)).await?)
}

/// Reads a queue in repeated passes.
struct QueueScan {
    queue: CodingQueue,
    /// No current or future entry is earlier than this time. Passes start here, to skip the RocksDB tombstones of
    /// deleted entries.
    pass_start_time: Timestamp,
    /// Where the current pass continues. The caller sets this after each page.
    next_position: Option<CodingQueuePosition>,
}

impl QueueScan {
    fn new(queue: CodingQueue) -> Self {
        Self { queue, pass_start_time: Timestamp(0), next_position: None }
    }

    async fn read_next_page(&mut self, cx: &JobContext) -> Result<Vec<QueueEntry>, IndexError> {
        if let Some(next) = self.next_position.take() {
            return read_page(cx, self.queue, next).await;
        }
        let now = cx.index.local_view().last_command_time()?;
        if now < self.pass_start_time {
            // The index's time has been set back.
            self.pass_start_time = Timestamp(0);
        }

        let entries = read_page(cx, self.queue, (self.pass_start_time, 0.into())).await?;
        self.pass_start_time = entries.first().map_or(now, |(time, _)| now.min(*time));
        Ok(entries)
    }
}

/// Where the next page begins, or `None` if this one is the last.
fn next_page_start(entries: &[QueueEntry]) -> Option<CodingQueuePosition> {
    let (time, last) = entries.get(CODING_QUEUE_PAGE_ENTRIES - 1)?;
    Some((*time, u128::from(last.blob).saturating_add(1).into()))
}

async fn commit(cx: &JobContext, command: CodingCommand) -> Result<(), IndexError> {
    execute(&cx.index, Command::ErasureCoding(command), cx.env.clock.now() + COMMIT_TIMEOUT).await.map(|_| ())
}
