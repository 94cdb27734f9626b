//! Frees the full copies of erasure-coded blobs. The leader decides when, and each node frees its own copies.
//!
//! Invariant: the leader drops the copies of a blob only after the grace period, and only if every node then reports
//! that it has its shards. A node that misses the decision frees its copies in its next [census](crate::census), which
//! compares the node's chunks with the index.

use super::{QueueScan, commit, next_page_start, read_page, topology_if_ready};
use crate::{IndexError, Job, JobContext, JobProgress, garbage::chunks_of, survey::ChunkSurvey};
use bulkhead_cell_chunks::{ChunkId, Topology, repair_queue::MissingCopy};
use bulkhead_cell_index::{
    coding::{CodingCommand, CodingQueue, CodingQueuePosition},
    liveness::{BlobLiveness, GcVerdict, chunk_count},
    record::Segment,
};
use bulkhead_cell_limits::{
    GARBAGE_ROW_RETENTION,
    coding::{PAGE_ENTRIES, SCAN_INTERVAL, SURVEY_CHUNKS},
};
use bulkhead_model::erasure::ErasureScheme;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

pub struct CopyReclaimer {
    cx: JobContext,
    scheme: ErasureScheme,
    coded_scan: QueueScan,
    dropped_scan: QueueScan,
    /// The position in the `CopiesDropped` queue up to which this node has freed its copies.
    free_cursor: CodingQueuePosition,
    freed_chunks: u64,
    /// The number of blobs in the latest pass that keep their copies because a shard was not found.
    incomplete_blobs: u64,
}

impl Job for CopyReclaimer {
    const NAME: &'static str = "coded copies";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let mut has_more = self.free_local_copies().await?;
        if self.cx.index.replica().is_leader()
            && let Ok(topology) = topology_if_ready(&self.cx, self.scheme)
        {
            has_more |= self.drop_copies(&topology).await?;
            has_more |= self.dequeue().await?;
        } else {
            self.coded_scan.next_position = None;
            self.incomplete_blobs = 0;
        }

        Ok(if has_more { Duration::ZERO } else { SCAN_INTERVAL })
    }

    fn progress(&self) -> JobProgress {
        [("freed chunks", self.freed_chunks), ("blobs with missing shards", self.incomplete_blobs)].into()
    }
}

impl CopyReclaimer {
    pub fn new(cx: JobContext, scheme: ErasureScheme) -> Self {
        let [coded_scan, dropped_scan] = [CodingQueue::CopiesAndShards, CodingQueue::CopiesDropped].map(QueueScan::new);
        Self {
            cx,
            scheme,
            coded_scan,
            dropped_scan,
            free_cursor: CodingQueue::start_position(),
            freed_chunks: 0,
            incomplete_blobs: 0,
        }
    }

    /// Frees this node's copies of one page of blobs. Returns whether more follow.
    async fn free_local_copies(&mut self) -> Result<bool, IndexError> {
        // Read the time before the page. Later commands can add entries at this time, but not before it.
        let now = self.cx.index.local_view().last_command_time()?;
        let entries = read_page(&self.cx, CodingQueue::CopiesDropped, self.free_cursor).await?;
        let blob_liveness = BlobLiveness::new(self.cx.index.local_view(), self.cx.grace_period)?;
        for (_, segment) in &entries {
            if blob_liveness.verdicts(segment.blob)?.copies == GcVerdict::Collectable {
                let freed = self.cx.chunks.local_store().free_chunks(&chunks_of(segment).collect::<Vec<_>>());
                self.freed_chunks += freed.chunk_count;
                self.cx.stats.record_freed(freed);
            }
        }

        let next = next_page_start(&entries);
        self.free_cursor = next.unwrap_or((now, 0.into()));
        Ok(next.is_some())
    }

    /// Queries the nodes for the shards of one batch of blobs, and drops the copies of the blobs that have all shards.
    /// Returns whether to continue immediately.
    async fn drop_copies(&mut self, topology: &Arc<Topology>) -> Result<bool, IndexError> {
        let blobs = self.next_batch().await?;
        let shards: BTreeSet<_> = blobs.iter().flat_map(|segment| self.shard_ids(segment)).collect();
        let survey = ChunkSurvey::query(&self.cx.chunks, shards, &self.cx.env.clock).await;
        let complete_blobs: Vec<_> = blobs
            .iter()
            .filter(|segment| self.has_all_shards(segment, &survey, topology))
            .map(|segment| segment.blob)
            .collect();

        self.incomplete_blobs += (blobs.len() - complete_blobs.len()) as u64;
        // Act on the responses only if the topology is unchanged, because a node that responded may have left the cell
        // since.
        let is_current = self.cx.chunks.topology().is_some_and(|current| Arc::ptr_eq(&current, topology));
        if complete_blobs.is_empty() || !is_current {
            return Ok(false);
        }

        commit(&self.cx, CodingCommand::DropCopies(complete_blobs)).await?;
        Ok(true)
    }

    /// The next coded blobs whose grace period has passed.
    async fn next_batch(&mut self) -> Result<Vec<Segment>, IndexError> {
        if self.coded_scan.next_position.is_none() {
            self.incomplete_blobs = 0;
        }

        let entries = self.coded_scan.read_next_page(&self.cx).await?;
        let blob_liveness = BlobLiveness::new(self.cx.index.local_view(), self.cx.grace_period)?;
        let mut blobs = Vec::new();
        let mut total_chunks = 0;
        for &(coded_at, segment) in &entries {
            if !blob_liveness.is_past_grace(coded_at, Duration::ZERO) {
                return Ok(blobs);
            }

            total_chunks += chunk_count(segment.len, segment.chunk_bytes);
            if total_chunks > SURVEY_CHUNKS && !blobs.is_empty() {
                self.coded_scan.next_position = Some((coded_at, segment.blob));
                return Ok(blobs);
            }
            blobs.push(segment);
        }

        self.coded_scan.next_position = next_page_start(&entries);
        Ok(blobs)
    }

    fn shard_ids(&self, segment: &Segment) -> Vec<ChunkId> {
        chunks_of(segment).flat_map(|chunk| chunk.shard_ids(self.scheme)).collect()
    }

    /// Returns whether every shard of the blob is stored. Also queues missing shards for repair, because a census does
    /// not notice a shard that was lost before its blob was marked as coded.
    fn has_all_shards(&self, segment: &Segment, survey: &ChunkSurvey, topology: &Topology) -> bool {
        let mut has_all = true;
        for shard in self.shard_ids(segment) {
            let Some(node) = topology.replica_nodes(shard).first().map(|member| member.node) else { return false };
            let has_shard = survey.node_has_chunk(node, shard);
            if has_shard == Some(false) {
                self.cx.chunks.repair_queue().add(MissingCopy { chunk_id: shard, node });
            }
            has_all &= has_shard == Some(true);
        }

        has_all
    }

    /// Deletes one page of entries from the `CopiesDropped` queue, once every running node has had time to process
    /// them. Returns whether more follow.
    async fn dequeue(&mut self) -> Result<bool, IndexError> {
        let now = self.cx.index.local_view().last_command_time()?;
        let entries = self.dropped_scan.read_next_page(&self.cx).await?;
        let mut expired_entries: Vec<_> =
            entries.into_iter().map(|(dropped_at, segment)| (dropped_at, segment.blob)).collect();
        expired_entries.retain(|(dropped_at, _)| dropped_at.plus(GARBAGE_ROW_RETENTION) <= now);

        let has_more = expired_entries.len() == PAGE_ENTRIES;
        if !expired_entries.is_empty() {
            commit(&self.cx, CodingCommand::Dequeue(expired_entries)).await?;
        }
        Ok(has_more)
    }
}
