//! Stores the shards of the blobs that are due, and records them in the index.
//!
//! Invariant: a blob is recorded as coded only after every shard of every chunk was stored durably and read back.

use super::{
    Scan, commit,
    failures::{Failure, Failures},
    plan, ready,
};
use crate::{
    Context, IndexError, Job, Progress,
    garbage::chunks_of,
    pace::{Throttle, at_rate},
    repair::{Need, need, writable_disks},
};
use bulkhead_cell_chunks::{ChunkId, Topology, erasure::CodeError, pace::Class};
use bulkhead_cell_index::{
    bytes::Bytes,
    coding::{CodingCommand, Queue},
    record::{BlobId, Segment},
};
use bulkhead_cell_limits::coding::{CHUNK_TIMEOUT, INTERVAL, MEMORY_BYTES, RETRY_PAUSE};
use bulkhead_model::{NodeId, Timestamp, erasure::Scheme, raw_space::RawBudget, settings::CODING};
use futures::StreamExt as _;
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep_until;

#[derive(Debug, thiserror::Error)]
pub enum CodingError {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("cannot code chunk {chunk}, so its blob stays replicated for now: {error}")]
    Chunk { chunk: ChunkId, error: Box<CodeError> },
}

/// Why the remaining chunks of a blob are skipped.
enum Stop {
    /// The blob was deleted or coded by another node, or coding was paused.
    Cancelled,
    Failed(CodingError),
}

pub struct Coder {
    cx: Context,
    node: NodeId,
    scheme: Scheme,
    budget: RawBudget,
    /// The cell's declared throughput, in bytes per second.
    throughput: u64,
    waiting: Scan,
    failures: Failures,
    throttle: Mutex<Throttle>,
    doing: &'static str,
    coded_bytes: u64,
}

impl Job for Coder {
    const NAME: &'static str = "coding";
    const YIELDS: bool = true;
    const RETRY_MAX: Duration = RETRY_PAUSE;
    type Error = CodingError;

    /// Codes one batch of blobs that have failed before, and one batch of new blobs.
    async fn step(&mut self) -> Result<Duration, CodingError> {
        let topology = match ready(&self.cx, self.scheme) {
            Ok(topology) => topology,
            Err(reason) => {
                self.doing = reason;
                return Ok(INTERVAL);
            }
        };
        let before = self.coded_bytes;
        let retries = self.retries()?;
        let retried = self.code(&retries).await;
        let new = self.next_batch(&topology).await?;
        let outcome = self.code(&new).await.and(retried);
        if self.coded_bytes > before {
            // Backing off because of some blobs would delay all others.
            if let Err(error) = outcome {
                tracing::warn!(%error, "some blobs were not coded and will be retried");
            }
            return Ok(Duration::ZERO);
        }
        outcome.map(|()| if self.waiting.next.is_some() { Duration::ZERO } else { INTERVAL })
    }

    fn progress(&self) -> Progress {
        let counts = vec![("coded bytes", self.coded_bytes), ("failed blobs", self.failures.count())];
        Progress { doing: self.doing.to_owned(), counts }
    }
}

impl Coder {
    pub fn new(cx: Context, node: NodeId, budget: RawBudget, throughput: u64) -> Self {
        let throttle = Mutex::new(Throttle::new(cx.env.clock.now()));
        let failures = Failures::default();
        Self {
            cx,
            node,
            scheme: budget.scheme(),
            budget,
            throughput,
            waiting: Scan::new(Queue::Waiting),
            failures,
            throttle,
            doing: "",
            coded_bytes: 0,
        }
    }

    fn retries(&self) -> Result<Vec<Segment>, IndexError> {
        let due = self.failures.due(self.cx.env.clock.now());
        let entries: Vec<_> = due.into_iter().map(|segment| (Timestamp(0), segment)).collect();
        let mut usage = self.cx.index.local().raw_usage()?;
        // The budget admits any length while nothing is coded. Only the leader may rely on that.
        usage.coded += u64::from(!self.cx.index.replica().is_leader());
        Ok(plan::batch(&entries, Timestamp(0), &self.budget, usage, |_| true).blobs)
    }

    async fn next_batch(&mut self, topology: &Topology) -> Result<Vec<Segment>, IndexError> {
        let usage = self.failures.add_shards_to(self.cx.index.local().raw_usage()?, self.scheme);
        let mut nodes: Vec<_> = topology.members().map(|member| member.node).collect();
        nodes.sort_unstable();
        let is_shared = plan::has_space_for_all(&self.budget, usage, nodes.len());
        let obstacles = [
            (usage.waiting == 0, "no blobs are waiting"),
            (self.failures.is_stalled(), "waiting for a node or disk that cannot store shards"),
            (!is_shared && !self.cx.index.replica().is_leader(), "only the leader codes while raw space is short"),
        ];
        if let Some((_, reason)) = obstacles.into_iter().find(|(applies, _)| *applies) {
            self.doing = reason;
            self.waiting.next = None;
            return Ok(Vec::new());
        }
        let entries = self.waiting.page(&self.cx).await?;
        // The time of an idle index advances only once a tick.
        let now = self.cx.index.local().time()?.max(self.cx.env.clock.wall());
        let batch = plan::batch(&entries, now, &self.budget, usage, |blob| {
            self.failures.get(blob).is_none() && (!is_shared || plan::assignee(blob, &nodes) == Some(self.node))
        });
        self.waiting.next = batch.next;
        self.doing =
            if batch.lacks_space { "waiting for copies to be freed" } else { "coding blobs as they become due" };
        Ok(batch.blobs)
    }

    /// Codes blobs and records those that succeed. Returns the first error of the others.
    async fn code(&mut self, blobs: &[Segment]) -> Result<(), CodingError> {
        let mut stopped = self.store_shards(blobs).await;
        let mut complete = Vec::new();
        let mut bytes = 0;
        let mut outcome = Ok(());
        for &segment in blobs {
            self.failures.forget(segment.blob);
            match stopped.remove(&segment.blob) {
                None => {
                    complete.push(segment.blob);
                    bytes += segment.len;
                }
                Some(Stop::Cancelled) => {}
                Some(Stop::Failed(error)) => {
                    self.note_failure(segment, &error);
                    outcome = outcome.and(Err(error));
                }
            }
        }
        if !complete.is_empty() {
            // If the commit fails, these blobs come first again. Otherwise uncounted shards would accumulate.
            let next = self.waiting.next.take();
            commit(&self.cx, CodingCommand::MarkCoded(complete)).await?;
            self.waiting.next = next;
            self.coded_bytes += bytes;
            metrics::counter!("bulkhead_coding_coded_bytes_total").increment(bytes);
            // The next batch is planned from this node's own state, which must include this one.
            self.cx.index.read(self.cx.env.clock.now() + CHUNK_TIMEOUT).await.map_err(IndexError::from)?;
        }
        outcome
    }

    fn note_failure(&mut self, segment: Segment, error: &CodingError) {
        metrics::counter!("bulkhead_coding_failures_total").increment(1);
        if let CodingError::Chunk { chunk, error } = error {
            let is_unstored = matches!(**error, CodeError::Store { .. } | CodeError::ReadBack { .. });
            let retry_at = self.cx.env.clock.now() + RETRY_PAUSE;
            self.failures.note(Failure { segment, chunk: chunk.index, is_unstored, retry_at });
        }
    }

    /// Codes every chunk of the blobs. Returns the blobs for which that did not succeed.
    async fn store_shards(&self, blobs: &[Segment]) -> BTreeMap<BlobId, Stop> {
        let mut chunks = Vec::new();
        for segment in blobs {
            let mut own: Vec<_> = chunks_of(segment).collect();
            own.rotate_left(self.failures.get(segment.blob).map_or(0, |failure| failure.chunk as usize));
            chunks.append(&mut own);
        }
        let largest = blobs.iter().map(|blob| blob.chunk_bytes).fold(self.cx.chunks.local().chunk_bytes(), u32::max);
        let fit_in_memory = MEMORY_BYTES / (3 * largest as usize);
        let concurrency = (writable_disks(&self.cx.chunks) + 1).min(fit_in_memory).max(1);
        let stopped = Mutex::new(BTreeMap::new());
        let attempt = |chunk: ChunkId| {
            let stopped = &stopped;
            let blob = BlobId::from(chunk.blob);
            async move {
                let is_stopped = stopped.lock().contains_key(&blob);
                if !is_stopped && let Err(stop) = self.code_chunk(chunk).await {
                    stopped.lock().entry(blob).or_insert(stop);
                }
            }
        };
        futures::stream::iter(chunks).for_each_concurrent(concurrency, attempt).await;
        stopped.into_inner()
    }

    /// The highest rate of this node in bytes per second, or `None` if only the disks limit it.
    fn rate_limit(&self, pace: &str) -> Result<Option<u64>, IndexError> {
        let Context { index, chunks, tenants, .. } = &self.cx;
        let nodes = chunks.topology().map_or(1, |topology| topology.members().len().max(1));
        let is_shared = plan::has_space_for_all(&self.budget, index.local().raw_usage()?, nodes);
        let share = self.throughput / if is_shared { nodes as u64 } else { 1 };
        let is_gentle = pace == "gentle" || tenants.saturate_node();
        Ok(plan::rate_limit(is_gentle, tenants.use_node(), writable_disks(chunks), share))
    }

    async fn code_chunk(&self, chunk: ChunkId) -> Result<(), Stop> {
        let Context { index, chunks, settings, env, grace, .. } = &self.cx;
        let pace = settings.choice(&CODING, None, None);
        let state = Bytes::new(index.local(), *grace)
            .and_then(|bytes| Ok((need(&bytes, chunk)?, bytes.coding(chunk.blob.into())?)));
        let wanted = match state {
            Ok((Need::Copy(wanted), None)) if pace != "paused" => wanted,
            Ok(_) => return Err(Stop::Cancelled),
            Err(error) => return Err(Stop::Failed(IndexError::from(error).into())),
        };
        if let Some(rate) = self.rate_limit(pace).map_err(|error| Stop::Failed(error.into()))? {
            let pause = at_rate(wanted.len.into(), rate);
            let slot = self.throttle.lock().slot(env.clock.now(), pause);
            sleep_until(slot).await;
        }
        let coded = chunks.code(wanted, self.scheme, Class::Background, env.clock.now() + CHUNK_TIMEOUT).await;
        coded.map_err(|error| Stop::Failed(CodingError::Chunk { chunk, error: Box::new(error) }))?;
        Ok(())
    }
}
