//! The census: compares all chunks on this node with all chunks that the index places here, in the order of chunk ids.
//!
//! Frees chunks that nobody needs, and reports missing ones to repair. It finds what the fast paths miss: chunks that were never
//! referenced, deletions while the node was down, and everything, on a node that came back empty.
//!
//! A lost disk has more chunks than the repair queue holds, so the census advances as repair makes room. Meanwhile it
//! looks ahead, to count the missing bytes and to queue the chunks that have no copy or shard to spare.
//!
//! A change of the cell's nodes can move chunks within an AZ. A copy that now belongs on another node is freed when every node
//! that should have the chunk has it, and not before a complete census since the nodes changed: two nodes that see the cell differently
//! could otherwise free each other's copy.

mod compare;
pub(crate) mod enqueue;
#[cfg(test)]
mod tests;

pub use compare::{ChunkPage, Part, plan};

use super::{
    Context, IndexError, Job, Progress, blocking,
    figures::Census as Counts,
    redundancy::Losses,
    survey::{Holders, Survey},
};
use bulkhead_cell_chunks::{ChunkId, Topology};
use bulkhead_cell_index::bytes::Bytes;
use bulkhead_cell_limits::{
    CENSUS_LOOK, CENSUS_PAGE, CENSUS_PAUSE, CENSUS_TIMEOUT, REPAIRS_CENSUS_MAX, REPAIRS_URGENT_MAX,
};
use enqueue::Enqueuer;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// Takes a census at start and then repeatedly.
pub struct Census {
    cx: Context,
    enqueuer: Enqueuer,
    /// Pause between the end of one census and the beginning of the next.
    interval: Duration,
    /// When the next one begins, unless nodes or disks change before.
    due: Instant,
    running: Option<Running>,
    /// The census waits for repair while this many copies are queued.
    queue_max: usize,
}

/// A census that has begun.
#[derive(Clone)]
struct Running {
    /// The topology when the census began.
    topology: Option<Arc<Topology>>,
    losses: Losses,
    after: Option<ChunkId>,
    ahead: Option<Lookahead>,
}

/// The chunks after [`Running::after`] that were examined while the repair queue was full.
#[derive(Clone, Copy)]
struct Lookahead {
    /// The last chunk examined, or `None` once all were.
    to: Option<ChunkId>,
    /// An estimate of their bytes that are missing and not queued.
    bytes: u64,
}

impl Job for Census {
    const NAME: &'static str = "census";
    type Error = IndexError;

    /// Compares one part.
    async fn step(&mut self) -> Result<Duration, IndexError> {
        let disk_changes = Losses::of(&self.cx.chunks).disk_changes;
        // A lost disk also held chunks that this census has already passed.
        self.running.take_if(|running| running.losses.disk_changes != disk_changes);
        let Some(mut running) = self.running.clone() else { return Ok(self.begin()) };
        let queued = self.cx.chunks.repairs().queued_here();
        if queued >= self.queue_max {
            self.cx.figures.redundancy.lock().queued = None;
            if queued >= REPAIRS_URGENT_MAX || running.ahead.is_some_and(|ahead| ahead.to.is_none()) {
                return Ok(CENSUS_LOOK);
            }
            running.ahead = Some(self.look_ahead(&running).await?);
            self.advance(running);
            return Ok(Duration::ZERO);
        }
        let part = self.part(running.after).await?;
        if let Some(to) = part.to {
            let ahead = running.ahead.filter(|ahead| ahead.to.is_none_or(|end| end > to));
            let ahead = ahead.map(|ahead| Lookahead { bytes: ahead.bytes.saturating_sub(part.missing_bytes), ..ahead });
            self.advance(Running { after: Some(to), ahead, ..running });
            let is_routine = self.cx.figures.missing_copies(&self.cx.chunks).is_some();
            return Ok(if is_routine { CENSUS_PAUSE } else { Duration::ZERO });
        }
        self.running = None;
        self.cx.figures.census_ended(self.cx.env.clock.wall(), running.topology);
        let mut redundancy = self.cx.figures.redundancy.lock();
        redundancy.queued = Some(running.losses);
        redundancy.unqueued = None;
        redundancy.blocked = redundancy.blocked_so_far;
        let interval = self.enqueuer.finish(self.interval);
        self.due = self.cx.env.clock.now() + interval + self.cx.env.rng.jitter(interval / 8);
        Ok(CENSUS_LOOK)
    }

    fn progress(&self) -> Progress {
        let Counts { chunks, freed, missing, .. } = self.cx.figures.snapshot().census;
        let doing =
            if self.running.is_some() { "comparing chunks with the index" } else { "waiting for the next census" };
        Progress { doing: doing.to_owned(), counts: vec![("chunks", chunks), ("freed", freed), ("missing", missing)] }
    }
}

impl Census {
    pub fn new(cx: Context, interval: Duration) -> Self {
        let enqueuer = Enqueuer::new(cx.chunks.clone(), Arc::clone(&cx.figures), cx.env.clock.clone());
        Self { enqueuer, interval, due: cx.env.clock.now(), running: None, queue_max: REPAIRS_CENSUS_MAX, cx }
    }

    /// Lowers the number of queued copies at which the census waits for repair.
    #[must_use]
    pub fn with_queue_max(self, queue_max: usize) -> Self {
        Self { queue_max, ..self }
    }

    fn advance(&mut self, running: Running) {
        let counted = running.ahead.filter(|ahead| ahead.to.is_none());
        self.cx.figures.redundancy.lock().unqueued = counted.map(|ahead| (running.losses, ahead.bytes));
        self.running = Some(running);
    }

    /// Examines one more part ahead of the census, and queues only its chunks that have no margin left.
    async fn look_ahead(&self, running: &Running) -> Result<Lookahead, IndexError> {
        let (after, counted) = running.ahead.map_or((running.after, 0), |ahead| (ahead.to, ahead.bytes));
        let (part, _) = self.compare(after).await?;
        let unqueued = self.enqueuer.urgent(&part.missing).await;
        let bytes = part.missing_bytes * unqueued / part.missing.len().max(1) as u64;
        Ok(Lookahead { to: part.to, bytes: counted + bytes })
    }

    /// Begins a census if it is due: at once when nodes or disks have changed. The nodes must be
    /// known, since they decide the placement, and the index must not be far behind. Returns the pause before the next step.
    fn begin(&mut self) -> Duration {
        let Context { index, chunks, figures, env, .. } = &self.cx;
        let topology = chunks.topology();
        let blocked = figures.redundancy.lock().blocked;
        let is_unblocked = blocked.is_some_and(|blocked| chunks.local().has_disk_for(blocked.example));
        let is_due = env.clock.now() >= self.due || is_unblocked || figures.missing_copies(chunks).is_none();
        if !is_due || topology.is_none() || !index.replica().status().ready {
            return CENSUS_LOOK;
        }
        figures.redundancy.lock().blocked_so_far = None;
        figures.census_began(env.clock.wall());
        self.advance(Running { topology, losses: Losses::of(chunks), after: None, ahead: None });
        Duration::ZERO
    }

    /// Compares one part without acting on it. Also returns the number of local chunks that were listed.
    async fn compare(&self, after: Option<ChunkId>) -> Result<(Part, usize), IndexError> {
        let chunks = self.cx.chunks.local().page(after, CENSUS_PAGE);
        let held = ChunkPage { is_all: chunks.len() < CENSUS_PAGE, chunks };
        let seen = held.chunks.len();
        // A shard that shares its disk with another shard of the chunk is listed, but does not count as held.
        let is_uncounted = |id: &ChunkId| id.as_shard().is_some() && !self.cx.chunks.local().has(*id);
        let mut uncounted: Vec<_> = held.chunks.iter().copied().filter(is_uncounted).collect();
        // Read after the page, so that this view has every reference that its chunks had by then.
        let view = self.cx.index.read(self.cx.env.clock.now() + CENSUS_TIMEOUT).await?;
        let grace = self.cx.grace;
        let store = self.cx.chunks.clone();
        let is_placed_here = move |chunk| store.is_placed_here(chunk);
        let mut part =
            blocking(&self.cx.env.tasks, move || plan(&Bytes::new(view, grace)?, after, &held, is_placed_here)).await?;
        uncounted.retain(|id| part.to.is_none_or(|to| *id <= to) && !part.free.contains(id));
        part.missing.extend(uncounted.into_iter().filter(|id| self.cx.chunks.is_placed_here(*id)));
        Ok((part, seen))
    }

    async fn part(&mut self, after: Option<ChunkId>) -> Result<Part, IndexError> {
        let (mut part, seen) = self.compare(after).await?;
        part.free.extend(self.spare(&part.misplaced).await);
        self.cx.figures.freed(self.cx.chunks.local().free(&part.free));
        let mean_bytes = part.missing_bytes / part.missing.len().max(1) as u64;
        // Most of these were written since the page was taken.
        part.missing.retain(|chunk| !self.cx.chunks.local().has(*chunk));
        self.enqueuer.all(&part.missing, mean_bytes).await;
        self.cx.figures.census_part(seen, part.free.len(), part.missing.len());
        Ok(part)
    }

    /// Of these chunks, which are placed on other nodes, returns those that all of these nodes have.
    async fn spare(&self, misplaced: &[ChunkId]) -> Vec<ChunkId> {
        let is_settled = || self.cx.figures.covers(self.cx.chunks.topology().as_ref());
        if misplaced.is_empty() || !is_settled() {
            return Vec::new();
        }
        let survey = Survey::of(&self.cx.chunks, misplaced.iter().copied().collect(), &self.cx.env.clock).await;
        let is_spare = |chunk: &ChunkId| survey.copies(*chunk, &self.cx.chunks.placed_on(*chunk)) == Holders::All;
        let spare = misplaced.iter().copied().filter(is_spare).collect();
        // The nodes may have changed meanwhile, so that the chunks are placed here again.
        if is_settled() { spare } else { Vec::new() }
    }
}
