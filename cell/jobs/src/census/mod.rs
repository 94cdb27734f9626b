//! The census: compares all chunks on this node with all chunks that the index places here, in the order of chunk ids.
//!
//! Frees chunks that nobody needs, and reports missing ones to repair. It finds what the fast paths miss: chunks that were never
//! referenced, deletions while the node was down, and everything, on a node that came back empty.
//!
//! A lost disk has more chunks than the repair queue holds, so the census advances as repair makes room. Meanwhile it
//! looks ahead, to count the missing bytes and to queue the chunks that have only one copy left.
//!
//! A change of the cell's nodes can move chunks within an AZ. A copy that now belongs on another node is freed when every node
//! that should have the chunk has it, and not before a complete census since the nodes changed: two nodes that see the cell differently
//! could otherwise free each other's copy.

#[cfg(test)]
mod tests;

use super::{
    Context, IndexError, Job, Progress, blocking,
    figures::Census as Counts,
    redundancy::Losses,
    survey::{Holders, Survey},
};
use bulkhead_cell_chunks::{ChunkId, Topology};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    bytes::{Bytes, Verdict, chunk_count},
    record::BlobId,
};
use bulkhead_cell_limits::{
    CENSUS_BLOBS, CENSUS_CHUNKS, CENSUS_LOOK, CENSUS_PAGE, CENSUS_PAUSE, CENSUS_TIMEOUT, REPAIRS_CENSUS_MAX,
    REPAIRS_URGENT_MAX,
};
use bulkhead_replica::{Reader, StoreError};
use std::{collections::HashSet, sync::Arc, time::Duration};
use tokio::time::Instant;

/// A page of this node's chunks, in the order of their ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkPage {
    pub chunks: Vec<ChunkId>,
    /// No more chunks follow.
    pub is_all: bool,
}

/// Result of a part of the census.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// Chunks here that nobody needs.
    pub free: Vec<ChunkId>,
    /// Needed chunks that are placed here, but not in the page of held chunks.
    pub missing: Vec<ChunkId>,
    /// Their total length.
    pub missing_bytes: u64,
    /// Needed chunks that are here, but placed on other nodes only.
    pub misplaced: Vec<ChunkId>,
    /// The last chunk id that this part covers; `None` when it covers all that follow.
    pub to: Option<ChunkId>,
}

/// Compares the chunks after `after` with the index, as far as both pages reach. Pure.
pub fn plan<R: Reader>(
    bytes: &Bytes<R>,
    after: Option<ChunkId>,
    held: &ChunkPage,
    is_placed_here: impl Fn(ChunkId) -> bool,
) -> Result<Part, StoreError> {
    let Some(from) = first_blob(after) else { return Ok(Part::default()) };
    let (rows, is_all) = bytes.blobs(from, CENSUS_BLOBS, CENSUS_CHUNKS)?;
    let held_to = if held.is_all { None } else { held.chunks.last().copied() };
    let rows_to = if is_all { None } else { rows.last().map(|(blob, _)| last_chunk(*blob)) };
    let to = held_to.into_iter().chain(rows_to).min();
    let within = |chunk: &ChunkId| after.is_none_or(|after| *chunk > after) && to.is_none_or(|to| *chunk <= to);

    let mut part = Part { to, ..Part::default() };
    let is_named = |blob: u128| {
        let row = rows.binary_search_by_key(&blob, |(id, _)| u128::from(*id));
        row.is_ok_and(|at| matches!(rows[at].1, BlobState::Named { .. }))
    };
    let mut last: Option<(u128, Verdict)> = None;
    for chunk in held.chunks.iter().filter(|chunk| within(chunk)) {
        let verdict = match last {
            Some((blob, verdict)) if blob == chunk.blob => verdict,
            // Saves a point read for nearly every blob.
            Some(_) | None if is_named(chunk.blob) => Verdict::Needed,
            Some(_) | None => bytes.verdict(chunk.blob.into())?,
        };
        last = Some((chunk.blob, verdict));
        match verdict {
            Verdict::Free => part.free.push(*chunk),
            Verdict::Needed if !is_placed_here(*chunk) => part.misplaced.push(*chunk),
            Verdict::Needed | Verdict::Kept => {}
        }
    }
    let here: HashSet<_> = held.chunks.iter().collect();
    for (blob, state) in &rows {
        for (chunk, len) in chunks_needed(*blob, state) {
            if within(&chunk) && !here.contains(&chunk) && is_placed_here(chunk) {
                part.missing.push(chunk);
                part.missing_bytes += len;
            }
        }
    }
    Ok(part)
}

/// The first blob that may have chunks after `after`; `None` when there is none.
fn first_blob(after: Option<ChunkId>) -> Option<BlobId> {
    let Some(after) = after else { return Some(0.into()) };
    if after.index < u32::MAX { Some(after.blob.into()) } else { Some(after.blob.checked_add(1)?.into()) }
}

fn last_chunk(blob: BlobId) -> ChunkId {
    ChunkId { blob: blob.into(), index: u32::MAX }
}

/// The chunks of a blob that must be stored, with their lengths.
fn chunks_needed(blob: BlobId, state: &BlobState) -> impl Iterator<Item = (ChunkId, u64)> + use<> {
    let (count, len, size) = match state {
        BlobState::Named { len, chunk_bytes, .. } => (chunk_count(*len, *chunk_bytes), *len, u64::from(*chunk_bytes)),
        BlobState::Released { .. } => (0, 0, 0),
    };
    (0..u32::try_from(count).unwrap_or(u32::MAX))
        .map(move |index| (ChunkId { blob: blob.into(), index }, len.saturating_sub(u64::from(index) * size).min(size)))
}

/// Takes a census at start and then repeatedly.
pub struct Census {
    cx: Context,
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
        (redundancy.queued, redundancy.unqueued) = (Some(running.losses), None);
        self.due = self.cx.env.clock.now() + self.interval + self.cx.env.rng.jitter(self.interval / 8);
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
        Self { interval, due: cx.env.clock.now(), running: None, queue_max: REPAIRS_CENSUS_MAX, cx }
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

    /// Examines one more part ahead of the census, and queues only its chunks that have one copy left.
    async fn look_ahead(&self, running: &Running) -> Result<Lookahead, IndexError> {
        let Context { chunks, env, .. } = &self.cx;
        let (after, counted) = running.ahead.map_or((running.after, 0), |ahead| (ahead.to, ahead.bytes));
        let (part, _) = self.compare(after).await?;
        let survey = Survey::of(chunks, part.missing.iter().copied().collect(), &env.clock).await;
        let mut unqueued = 0;
        for chunk in &part.missing {
            let replicas = chunks.placed_on(*chunk);
            // Chunks without any copy are left for later, because they would only fill the queue.
            let has_source = replicas.iter().any(|member| survey.has(member.node, *chunk) == Some(true));
            match survey.copies(*chunk, &replicas) {
                Holders::TooFew if has_source => chunks.lacks_here(*chunk),
                Holders::TooFew | Holders::Enough | Holders::Unknown => unqueued += 1,
                Holders::All => {}
            }
        }
        let bytes = part.missing_bytes * unqueued / part.missing.len().max(1) as u64;
        Ok(Lookahead { to: part.to, bytes: counted + bytes })
    }

    /// Begins a census if it is due: at once when nodes or disks have changed. The nodes must be
    /// known, since they decide the placement, and the index must not be far behind. Returns the pause before the next step.
    fn begin(&mut self) -> Duration {
        let Context { index, chunks, figures, env, .. } = &self.cx;
        let topology = chunks.topology();
        let is_due = env.clock.now() >= self.due || figures.missing_copies(chunks).is_none();
        if !is_due || topology.is_none() || !index.replica().status().ready {
            return CENSUS_LOOK;
        }
        figures.census_began(env.clock.wall());
        self.advance(Running { topology, losses: Losses::of(chunks), after: None, ahead: None });
        Duration::ZERO
    }

    /// Compares one part without acting on it. Also returns the number of local chunks that were listed.
    async fn compare(&self, after: Option<ChunkId>) -> Result<(Part, usize), IndexError> {
        let chunks = self.cx.chunks.local().page(after, CENSUS_PAGE);
        let held = ChunkPage { is_all: chunks.len() < CENSUS_PAGE, chunks };
        let seen = held.chunks.len();
        // Read after the page, so that this view has every reference that its chunks had by then.
        let view = self.cx.index.read(self.cx.env.clock.now() + CENSUS_TIMEOUT).await?;
        let (grace, store) = (self.cx.grace, self.cx.chunks.clone());
        let is_placed_here = move |chunk| store.is_placed_here(chunk);
        let part =
            blocking(&self.cx.env.tasks, move || plan(&Bytes::new(view, grace)?, after, &held, is_placed_here)).await?;
        Ok((part, seen))
    }

    async fn part(&self, after: Option<ChunkId>) -> Result<Part, IndexError> {
        let (mut part, seen) = self.compare(after).await?;
        part.free.extend(self.spare(&part.misplaced).await);
        self.cx.figures.freed(self.cx.chunks.local().free(&part.free));
        // Most of these were written since the page was taken.
        part.missing.retain(|chunk| !self.cx.chunks.local().has(*chunk));
        for chunk in &part.missing {
            self.cx.chunks.lacks_here(*chunk);
        }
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
