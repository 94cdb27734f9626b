//! Erasure-codes the blobs that are due: stores their shards, and records them in the index.
//!
//! Invariant: a blob is recorded as coded only after every shard of every chunk was stored durably and read back.

use super::{
    QueueScan, commit,
    failures::{CodingFailure, CodingFailures},
    plan, topology_if_ready,
};
use crate::{
    IndexError, Job, JobContext, JobProgress,
    garbage::chunks_of,
    repair::{RepairNeed, repair_need, writable_disk_count},
    throttling::{Throttle, duration_at_rate},
};
use bulkhead_cell_chunks::{ChunkId, Topology, erasure::ErasureCodeError, io_pacer::IoClass};
use bulkhead_cell_index::{
    blob_liveness::BlobLiveness,
    coding::{CodingCommand, CodingQueue},
    record::{BlobId, Segment},
};
use bulkhead_cell_limits::coding::{CHUNK_CODING_TIMEOUT, CODING_MEMORY_BYTES_MAX, CODING_SCAN_INTERVAL, RETRY_PAUSE};
use bulkhead_model::{
    NodeId, Timestamp, erasure::ErasureScheme, raw_space::RawSpaceBudget, settings::ERASURE_CODING_PACE,
};
use futures::StreamExt as _;
use parking_lot::Mutex;
use std::{collections::BTreeMap, time::Duration};
use tokio::time::sleep_until;

#[derive(Debug, thiserror::Error)]
pub enum CodingError {
    #[error(transparent)]
    Index(#[from] IndexError),
    #[error("cannot code chunk {chunk}, so its blob stays replicated for now: {error}")]
    Chunk { chunk: ChunkId, error: Box<ErasureCodeError> },
}

/// Why the remaining chunks of a blob are skipped.
enum StopReason {
    /// The blob was deleted or coded by another node, or coding was paused.
    Cancelled,
    Failed(CodingError),
}

pub struct ErasureCodingJob {
    cx: JobContext,
    node: NodeId,
    scheme: ErasureScheme,
    space_budget: RawSpaceBudget,
    /// The throughput that the cell's blueprint declares, in bytes per second.
    cell_bytes_per_second: u64,
    waiting_queue_scan: QueueScan,
    failures: CodingFailures,
    throttle: Mutex<Throttle>,
    activity: &'static str,
    coded_bytes: u64,
}

impl Job for ErasureCodingJob {
    const NAME: &'static str = "coding";
    const YIELDS_TO_TRAFFIC: bool = true;
    const RETRY_DELAY_MAX: Duration = RETRY_PAUSE;
    type Error = CodingError;

    /// Codes one batch of blobs that have failed before, and one batch of new blobs.
    async fn step(&mut self) -> Result<Duration, CodingError> {
        let topology = match topology_if_ready(&self.cx, self.scheme) {
            Ok(topology) => topology,
            Err(reason) => {
                self.activity = reason;
                return Ok(CODING_SCAN_INTERVAL);
            }
        };

        let coded_bytes_before = self.coded_bytes;
        let retries = self.next_retry_batch()?;
        let retry_outcome = self.code_blobs(&retries).await;
        let new_blobs = self.next_batch(&topology).await?;
        let outcome = self.code_blobs(&new_blobs).await.and(retry_outcome);

        if self.coded_bytes > coded_bytes_before {
            // Some blobs were coded, so only log the error. Returning it would make the job back off and delay all
            // other blobs.
            if let Err(error) = outcome {
                tracing::warn!(%error, "some blobs were not coded and will be retried");
            }
            return Ok(Duration::ZERO);
        }

        outcome.map(|()| {
            if self.waiting_queue_scan.next_position.is_some() {
                Duration::ZERO
            } else {
                self.cx.stats.space.policy().pause(CODING_SCAN_INTERVAL)
            }
        })
    }

    fn progress(&self) -> JobProgress {
        let counts = vec![("coded bytes", self.coded_bytes), ("failed blobs", self.failures.count())];
        JobProgress { activity: self.activity.to_owned(), counts }
    }
}

impl ErasureCodingJob {
    pub fn new(cx: JobContext, node: NodeId, space_budget: RawSpaceBudget, cell_bytes_per_second: u64) -> Self {
        let throttle = Mutex::new(Throttle::new(cx.env.clock.now()));
        let failures = CodingFailures::default();
        Self {
            cx,
            node,
            scheme: space_budget.scheme(),
            space_budget,
            cell_bytes_per_second,
            waiting_queue_scan: QueueScan::new(CodingQueue::Waiting),
            failures,
            throttle,
            activity: "",
            coded_bytes: 0,
        }
    }

    fn next_retry_batch(&self) -> Result<Vec<Segment>, IndexError> {
        let due = self.failures.due_for_retry(self.cx.env.clock.now());
        let entries: Vec<_> = due.into_iter().map(|segment| (Timestamp(0), segment)).collect();
        let mut usage = self.cx.index.raw_usage()?;
        // The space budget always admits one blob, of any length, while no blob has both copies and shards. If several
        // nodes relied on that at once, they could exceed the budget, so all nodes except the leader assume that at
        // least one byte is in that phase.
        usage.copies_and_shards += u64::from(!self.cx.index.replica().is_leader());
        Ok(plan::select_batch(&entries, Timestamp(0), &self.space_budget, usage, |_| true).blobs)
    }

    async fn next_batch(&mut self, topology: &Topology) -> Result<Vec<Segment>, IndexError> {
        let usage = self.failures.with_leftover_shards(self.cx.index.raw_usage()?, self.scheme);
        let mut nodes: Vec<_> = topology.members().map(|member| member.node).collect();
        nodes.sort_unstable();

        let can_all_nodes_code = plan::has_space_for_all_nodes_to_code(&self.space_budget, usage, nodes.len());
        let reasons_to_wait = [
            (usage.awaiting_coding == 0, "no blobs are waiting"),
            (self.failures.should_pause_new_blobs(), "waiting for a node or disk that cannot store shards"),
            (
                !can_all_nodes_code && !self.cx.index.replica().is_leader(),
                "only the leader codes while raw space is short",
            ),
        ];

        if let Some((_, reason)) = reasons_to_wait.into_iter().find(|(applies, _)| *applies) {
            self.activity = reason;
            self.waiting_queue_scan.next_position = None;
            return Ok(Vec::new());
        }

        let entries = self.waiting_queue_scan.read_next_page(&self.cx).await?;
        // The time of an idle index advances only with the periodic tick command, so use the wall clock if it is later.
        let now = self.cx.index.local_view().last_command_time()?.max(self.cx.env.clock.wall_time());
        let batch = plan::select_batch(&entries, now, &self.space_budget, usage, |blob| {
            self.failures.get(blob).is_none()
                && (!can_all_nodes_code || plan::assignee(blob, &nodes) == Some(self.node))
        });

        self.waiting_queue_scan.next_position = batch.next;
        self.activity =
            if batch.is_out_of_space { "waiting for copies to be freed" } else { "coding blobs as they become due" };
        Ok(batch.blobs)
    }

    /// Erasure-codes the blobs and marks the successful ones as coded in the index. Returns the first error if any blob
    /// fails.
    async fn code_blobs(&mut self, blobs: &[Segment]) -> Result<(), CodingError> {
        let mut stop_reasons = self.store_shards(blobs).await;
        let mut coded_blobs = Vec::new();
        let mut bytes = 0;
        let mut outcome = Ok(());
        for &segment in blobs {
            self.failures.remove(segment.blob);
            match stop_reasons.remove(&segment.blob) {
                None => {
                    coded_blobs.push(segment.blob);
                    bytes += segment.len;
                }
                Some(StopReason::Cancelled) => {}
                Some(StopReason::Failed(error)) => {
                    self.record_failure(segment, &error);
                    outcome = outcome.and(Err(error));
                }
            }
        }

        if !coded_blobs.is_empty() {
            // Clear the scan position during the commit, so that a failed commit makes the scan restart with these
            // blobs. Otherwise their shards would stay on the disks without being counted in the index.
            let next = self.waiting_queue_scan.next_position.take();
            commit(&self.cx, CodingCommand::MarkCoded(coded_blobs)).await?;
            self.waiting_queue_scan.next_position = next;
            self.coded_bytes += bytes;
            metrics::counter!("bulkhead_coding_coded_bytes_total").increment(bytes);

            // Wait until this node's copy of the index includes the commit, because the next batch is planned from that
            // copy.
            self.cx
                .index
                .linearizable_view(self.cx.env.clock.now() + CHUNK_CODING_TIMEOUT)
                .await
                .map_err(IndexError::from)?;
        }

        outcome
    }

    fn record_failure(&mut self, segment: Segment, error: &CodingError) {
        metrics::counter!("bulkhead_coding_failures_total").increment(1);
        if let CodingError::Chunk { chunk, error } = error {
            let is_shard_write_failure =
                matches!(**error, ErasureCodeError::WriteFailed { .. } | ErasureCodeError::ReadBackFailed { .. });
            let retry_at = self.cx.env.clock.now() + RETRY_PAUSE;
            self.failures.record(CodingFailure { segment, chunk_index: chunk.index, is_shard_write_failure, retry_at });
        }
    }

    /// Stores the shards of every chunk of the blobs. Returns the blobs for which that did not succeed, each with the
    /// reason.
    async fn store_shards(&self, blobs: &[Segment]) -> BTreeMap<BlobId, StopReason> {
        let mut chunks = Vec::new();
        for segment in blobs {
            let mut blob_chunks: Vec<_> = chunks_of(segment).collect();
            blob_chunks.rotate_left(self.failures.get(segment.blob).map_or(0, |failure| failure.chunk_index as usize));
            chunks.append(&mut blob_chunks);
        }

        let max_chunk_bytes =
            blobs.iter().map(|blob| blob.chunk_bytes).fold(self.cx.chunks.local_store().chunk_bytes(), u32::max);
        let max_chunks_in_memory = CODING_MEMORY_BYTES_MAX / (3 * max_chunk_bytes as usize);
        let concurrency = (writable_disk_count(&self.cx.chunks) + 1).min(max_chunks_in_memory).max(1);
        let stop_reasons = Mutex::new(BTreeMap::new());

        let code_unless_stopped = |chunk: ChunkId| {
            let stop_reasons = &stop_reasons;
            let blob = BlobId::from(chunk.blob);
            async move {
                let is_stopped = stop_reasons.lock().contains_key(&blob);
                if !is_stopped && let Err(reason) = self.code_chunk(chunk).await {
                    stop_reasons.lock().entry(blob).or_insert(reason);
                }
            }
        };

        futures::stream::iter(chunks).for_each_concurrent(concurrency, code_unless_stopped).await;
        stop_reasons.into_inner()
    }

    /// Returns this node's maximum coding rate in bytes per second, or `None` if only the disks limit it. `pace` is the
    /// value of the setting `cell.coding`.
    fn rate_limit(&self, pace: &str) -> Result<Option<u64>, IndexError> {
        let JobContext { index, chunks, tenant_load, .. } = &self.cx;
        let node_count = chunks.topology().map_or(1, |topology| topology.members().len().max(1));
        let can_all_nodes_code =
            plan::has_space_for_all_nodes_to_code(&self.space_budget, index.raw_usage()?, node_count);
        let throughput_share = self.cell_bytes_per_second / if can_all_nodes_code { node_count as u64 } else { 1 };
        let force_min_rate = pace == "gentle" || tenant_load.is_node_saturated();
        Ok(plan::rate_limit(force_min_rate, tenant_load.is_node_busy(), writable_disk_count(chunks), throughput_share))
    }

    async fn code_chunk(&self, chunk: ChunkId) -> Result<(), StopReason> {
        let JobContext { index, chunks, settings, env, grace_period, .. } = &self.cx;
        let pace = settings.selected_option(&ERASURE_CODING_PACE, None, None);
        let _read_pin = index.running_reads().pin([chunk.blob.into()]);
        let state = BlobLiveness::new(index.local_view(), *grace_period).and_then(|blob_liveness| {
            Ok((repair_need(&blob_liveness, chunk)?, blob_liveness.coded_blob(chunk.blob.into())?))
        });

        let chunk_spec = match state {
            Ok((RepairNeed::Needed(chunk_spec), None)) if pace != "paused" => chunk_spec,
            Ok(_) => return Err(StopReason::Cancelled),
            Err(error) => return Err(StopReason::Failed(IndexError::from(error).into())),
        };

        if let Some(rate) = self.rate_limit(pace).map_err(|error| StopReason::Failed(error.into()))? {
            let pause = duration_at_rate(chunk_spec.chunk_len.into(), rate);
            let start_at = self.throttle.lock().reserve_start_time(env.clock.now(), pause);
            sleep_until(start_at).await;
        }

        let result = chunks
            .erasure_code(chunk_spec, self.scheme, IoClass::Background, env.clock.now() + CHUNK_CODING_TIMEOUT)
            .await;
        result.map_err(|error| StopReason::Failed(CodingError::Chunk { chunk, error: Box::new(error) }))?;
        Ok(())
    }
}
