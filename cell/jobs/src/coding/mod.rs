//! Erasure coding in the background: [`Coder`] stores the shards of blobs, and [`Copies`] later frees their copies.
//!
//! Both work from the [queues of the index](bulkhead_cell_index::coding) and keep nothing on disk. After a crash they
//! repeat the step that the index has not recorded.

mod coder;
mod copies;
mod failures;
mod layouts;
mod plan;

pub use coder::{Coder, CodingError};
pub use copies::Copies;
pub use layouts::IndexLayouts;

use super::{Context, IndexError, Runner, blocking, execute};
use bulkhead_cell_chunks::Topology;
use bulkhead_cell_index::{
    coding::{CodingCommand, Position, Queue},
    command::Command,
    format::V14,
    record::Segment,
};
use bulkhead_cell_limits::{COMMIT_TIMEOUT, coding::PAGE_ENTRIES};
use bulkhead_model::{NodeId, Timestamp, erasure::Scheme, raw_space::RawBudget, settings::CODING};
use std::{collections::BTreeSet, sync::Arc};

type Entry = (Timestamp, Segment);

/// Lets the chunk store read coded chunks, and starts both jobs. Does nothing in a replicated cell.
/// Call this before anything reads or repairs a chunk. `throughput` is the blueprint's `capacity.bytes_per_second`.
pub fn start(cx: &Context, node: NodeId, budget: Option<RawBudget>, throughput: u64, runner: &Runner) {
    let Some(budget) = budget else { return };
    let scheme = budget.scheme();
    cx.figures.scheme.get_or_init(|| scheme);
    cx.chunks.set_layouts(Arc::new(IndexLayouts(cx.index.clone())));
    runner.start(Coder::new(cx.clone(), node, budget, throughput));
    runner.start(Copies::new(cx.clone(), scheme));
}

/// The cell's nodes if blobs may advance to their next phase, or else the reason why they may not.
fn ready(cx: &Context, scheme: Scheme) -> Result<Arc<Topology>, &'static str> {
    if cx.settings.choice(&CODING, None, None) == "paused" {
        return Err("paused by the setting cell.coding");
    }
    if !cx.index.replica().status().ready {
        return Err("waiting for the index");
    }
    if cx.index.replica().version() < V14 {
        return Err("waiting for the cell's format upgrade");
    }
    let azs = |topology: &Topology| topology.members().map(|member| &member.az).collect::<BTreeSet<_>>().len();
    let complete = cx.chunks.topology().filter(|topology| azs(topology) * scheme.per_az() >= scheme.total());
    complete.ok_or("waiting for a node in every AZ")
}

/// Reads a page of a queue from this node's state of the index, which may lag behind.
async fn page(cx: &Context, queue: Queue, from: Position) -> Result<Vec<Entry>, IndexError> {
    let view = cx.index.local();
    Ok(blocking(&cx.env.tasks, move || queue.page(view.reader(), from, PAGE_ENTRIES)).await?)
}

/// Reads a queue in repeated passes.
struct Scan {
    queue: Queue,
    /// No entry is or will be earlier. Passes begin here, to skip the tombstones of deleted entries.
    head: Timestamp,
    /// Where the current pass continues. The caller sets this after each page.
    next: Option<Position>,
}

impl Scan {
    fn new(queue: Queue) -> Self {
        Self { queue, head: Timestamp(0), next: None }
    }

    async fn page(&mut self, cx: &Context) -> Result<Vec<Entry>, IndexError> {
        if let Some(next) = self.next.take() {
            return page(cx, self.queue, next).await;
        }
        let now = cx.index.local().time()?;
        let entries = page(cx, self.queue, (self.head, 0.into())).await?;
        self.head = entries.first().map_or(now, |(time, _)| now.min(*time));
        Ok(entries)
    }
}

/// Where the next page begins, or `None` if this one is the last.
fn next_page(entries: &[Entry]) -> Option<Position> {
    let (time, last) = entries.get(PAGE_ENTRIES - 1)?;
    Some((*time, u128::from(last.blob).saturating_add(1).into()))
}

async fn commit(cx: &Context, command: CodingCommand) -> Result<(), IndexError> {
    execute(&cx.index, Command::Coding(command), cx.env.clock.now() + COMMIT_TIMEOUT).await.map(|_| ())
}
