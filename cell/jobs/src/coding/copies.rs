//! Frees the full copies of erasure-coded blobs. The leader decides when, and each node frees its own copies.
//!
//! Invariant: the leader marks the copies of a blob as freeable only if every node reports that it has its shards.
//! The leader waits for the grace period first, unless space is short; a read that finds no copy uses the shards. A
//! node that misses the decision frees its copies in its next [census](crate::census), which compares its chunks with
//! the index.

use super::{QueueScan, commit, next_page_start, read_page, topology_if_ready};
use crate::{IndexError, Job, JobContext, JobProgress, chunk_survey::ChunkSurvey, garbage::chunks_of};
use bulkhead_cell_chunks::{ChunkId, Topology, repair_queue::MissingCopy};
use bulkhead_cell_index::{
    blob_liveness::{BlobLiveness, GcVerdict, chunk_count},
    coding::{CodingCommand, CodingQueue, CodingQueuePosition},
    record::Segment,
};
use bulkhead_cell_limits::{
    GARBAGE_ROW_RETENTION,
    coding::{CODING_QUEUE_PAGE_ENTRIES, CODING_SCAN_INTERVAL, SHARD_LOOKUP_CHUNKS_MAX},
};
use bulkhead_model::erasure::ErasureScheme;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

pub struct FullCopyReclaimer {
    cx: JobContext,
    scheme: ErasureScheme,
    coded_queue_scan: QueueScan,
    copies_to_free_scan: QueueScan,
    /// The position in the `CopiesToFree` queue up to which this node has freed its copies.
    freed_up_to: CodingQueuePosition,
    freed_chunks: u64,
    /// The number of blobs that keep their copies because a shard was not found, in the latest pass over the
    /// `CopiesAndShards` queue.
    blobs_missing_shards: u64,
}

impl Job for FullCopyReclaimer {
    const NAME: &'static str = "coded copies";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let mut has_more = self.free_local_copies().await?;
        if self.cx.index.replica().is_leader()
            && let Ok(topology) = topology_if_ready(&self.cx, self.scheme)
        {
            has_more |= self.mark_copies_freeable(&topology).await?;
            has_more |= self.delete_processed_entries().await?;
        } else {
            self.coded_queue_scan.next_position = None;
            self.blobs_missing_shards = 0;
        }

        Ok(if has_more { Duration::ZERO } else { self.cx.stats.space.policy().pause(CODING_SCAN_INTERVAL) })
    }

    fn progress(&self) -> JobProgress {
        [("freed chunks", self.freed_chunks), ("blobs with missing shards", self.blobs_missing_shards)].into()
    }
}

impl FullCopyReclaimer {
    pub fn new(cx: JobContext, scheme: ErasureScheme) -> Self {
        let [coded_queue_scan, copies_to_free_scan] =
            [CodingQueue::CopiesAndShards, CodingQueue::CopiesToFree].map(QueueScan::new);
        Self {
            cx,
            scheme,
            coded_queue_scan,
            copies_to_free_scan,
            freed_up_to: CodingQueue::start_position(),
            freed_chunks: 0,
            blobs_missing_shards: 0,
        }
    }

    /// Frees this node's copies of one page of blobs. Returns whether more follow.
    async fn free_local_copies(&mut self) -> Result<bool, IndexError> {
        // Read the index's time before the page. Later commands can add queue entries with this time, but not with an
        // earlier one.
        let now = self.cx.index.local_view().last_command_time()?;
        let entries = read_page(&self.cx, CodingQueue::CopiesToFree, self.freed_up_to).await?;
        let blob_liveness = BlobLiveness::new(self.cx.index.local_view(), self.cx.grace_period)?;
        for (_, segment) in &entries {
            if blob_liveness.verdicts(segment.blob)?.copies == GcVerdict::Collectable {
                let freed = self.cx.chunks.local_store().free_chunks(&chunks_of(segment).collect::<Vec<_>>());
                self.freed_chunks += freed.chunk_count;
                self.cx.stats.record_freed(freed);
            }
        }

        let next = next_page_start(&entries);
        self.freed_up_to = next.unwrap_or((now, 0.into()));
        Ok(next.is_some())
    }

    /// Queries the nodes for the shards of one batch of blobs, and marks the copies as freeable if a blob has all its
    /// shards. Returns whether to continue immediately.
    async fn mark_copies_freeable(&mut self, topology: &Arc<Topology>) -> Result<bool, IndexError> {
        let blobs = self.next_batch().await?;
        let shards: BTreeSet<_> = blobs.iter().flat_map(|segment| self.shard_ids(segment)).collect();
        let survey = ChunkSurvey::query(&self.cx.chunks, shards, &self.cx.env.clock).await;
        let complete_blobs: Vec<_> = blobs
            .iter()
            .filter(|segment| self.has_all_shards(segment, &survey, topology))
            .map(|segment| segment.blob)
            .collect();

        self.blobs_missing_shards += (blobs.len() - complete_blobs.len()) as u64;
        // Act on the responses only if the topology is unchanged, because a node that responded may have left the cell
        // since.
        let is_topology_unchanged = self.cx.chunks.topology().is_some_and(|current| Arc::ptr_eq(&current, topology));
        if complete_blobs.is_empty() || !is_topology_unchanged {
            return Ok(false);
        }

        commit(&self.cx, CodingCommand::MarkCopiesFreeable(complete_blobs)).await?;
        Ok(true)
    }

    /// The next coded blobs whose copies are due to be freed.
    async fn next_batch(&mut self) -> Result<Vec<Segment>, IndexError> {
        if self.coded_queue_scan.next_position.is_none() {
            self.blobs_missing_shards = 0;
        }

        let entries = self.coded_queue_scan.read_next_page(&self.cx).await?;
        let blob_liveness = BlobLiveness::new(self.cx.index.local_view(), self.cx.grace_period)?;
        let mut blobs = Vec::new();
        let mut total_chunks = 0;
        let is_space_short = self.cx.stats.space.policy().is_space_short();
        for &(coded_at, segment) in &entries {
            if !is_space_short && !blob_liveness.is_past_grace_period(coded_at, Duration::ZERO) {
                return Ok(blobs);
            }

            total_chunks += chunk_count(segment.len, segment.chunk_bytes);
            if total_chunks > SHARD_LOOKUP_CHUNKS_MAX && !blobs.is_empty() {
                self.coded_queue_scan.next_position = Some((coded_at, segment.blob));
                return Ok(blobs);
            }
            blobs.push(segment);
        }

        self.coded_queue_scan.next_position = next_page_start(&entries);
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

    /// Deletes one page of entries from the `CopiesToFree` queue, once every running node has had time to process them.
    /// Returns whether more follow.
    async fn delete_processed_entries(&mut self) -> Result<bool, IndexError> {
        let now = self.cx.index.local_view().last_command_time()?;
        let entries = self.copies_to_free_scan.read_next_page(&self.cx).await?;
        let mut expired_entries: Vec<_> =
            entries.into_iter().map(|(marked_at, segment)| (marked_at, segment.blob)).collect();
        expired_entries.retain(|(marked_at, _)| marked_at.plus(GARBAGE_ROW_RETENTION) <= now);

        let has_more = expired_entries.len() == CODING_QUEUE_PAGE_ENTRIES;
        if !expired_entries.is_empty() {
            commit(&self.cx, CodingCommand::Dequeue(expired_entries)).await?;
        }
        Ok(has_more)
    }
}
