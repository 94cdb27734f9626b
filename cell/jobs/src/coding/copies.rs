//! Frees the whole copies of coded blobs. The leader decides, and each node frees its own.
//!
//! Invariant: the leader drops the copies of a blob only after the grace period, and only if every node then reports
//! that it has its shards. A node that misses the decision frees its copies in its next [census](crate::census).

use super::{Scan, commit, next_page, page, ready};
use crate::{Context, IndexError, Job, Progress, garbage::chunks_of, survey::Survey};
use bulkhead_cell_chunks::{ChunkId, Topology, repairs::MissingChunk};
use bulkhead_cell_index::{
    bytes::{Bytes, Verdict, chunk_count},
    coding::{CodingCommand, Position, Queue},
    record::Segment,
};
use bulkhead_cell_limits::{
    GARBAGE_LINGER,
    coding::{INTERVAL, PAGE_ENTRIES, SURVEY_CHUNKS},
};
use bulkhead_model::erasure::Scheme;
use std::{collections::BTreeSet, sync::Arc, time::Duration};

pub struct Copies {
    cx: Context,
    scheme: Scheme,
    coded: Scan,
    dropped: Scan,
    /// This node has freed the copies of all earlier entries.
    freed_to: Position,
    freed: u64,
    /// Blobs of the latest pass that keep their copies because a shard was not found.
    incomplete: u64,
}

impl Job for Copies {
    const NAME: &'static str = "coded copies";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        let mut has_more = self.free().await?;
        if self.cx.index.replica().is_leader()
            && let Ok(topology) = ready(&self.cx, self.scheme)
        {
            has_more |= self.drop_copies(&topology).await?;
            has_more |= self.dequeue().await?;
        } else {
            self.coded.next = None;
            self.incomplete = 0;
        }
        Ok(if has_more { Duration::ZERO } else { INTERVAL })
    }

    fn progress(&self) -> Progress {
        [("freed chunks", self.freed), ("blobs with missing shards", self.incomplete)].into()
    }
}

impl Copies {
    pub fn new(cx: Context, scheme: Scheme) -> Self {
        let [coded, dropped] = [Queue::Coded, Queue::Dropped].map(Scan::new);
        Self { cx, scheme, coded, dropped, freed_to: Queue::start(), freed: 0, incomplete: 0 }
    }

    /// Frees this node's copies of one page of blobs. Returns whether more follow.
    async fn free(&mut self) -> Result<bool, IndexError> {
        // Read before the page. Later commands can add entries at this time, but not before it.
        let now = self.cx.index.local().time()?;
        let entries = page(&self.cx, Queue::Dropped, self.freed_to).await?;
        let bytes = Bytes::new(self.cx.index.local(), self.cx.grace)?;
        for (_, segment) in &entries {
            if bytes.verdicts(segment.blob)?.copies == Verdict::Free {
                let freed = self.cx.chunks.local().free(&chunks_of(segment).collect::<Vec<_>>());
                self.freed += freed.chunks;
                self.cx.figures.freed(freed);
            }
        }
        let next = next_page(&entries);
        self.freed_to = next.unwrap_or((now, 0.into()));
        Ok(next.is_some())
    }

    /// Surveys one batch of blobs and drops the copies of the complete ones. Returns whether to continue at once.
    async fn drop_copies(&mut self, topology: &Arc<Topology>) -> Result<bool, IndexError> {
        let blobs = self.next_batch().await?;
        let shards: BTreeSet<_> = blobs.iter().flat_map(|segment| self.shards_of(segment)).collect();
        let survey = Survey::of(&self.cx.chunks, shards, &self.cx.env.clock).await;
        let complete: Vec<_> = blobs
            .iter()
            .filter(|segment| self.has_all_shards(segment, &survey, topology))
            .map(|segment| segment.blob)
            .collect();
        self.incomplete += (blobs.len() - complete.len()) as u64;
        // A node that has answered may have left the cell since.
        let is_current = self.cx.chunks.topology().is_some_and(|current| Arc::ptr_eq(&current, topology));
        if complete.is_empty() || !is_current {
            return Ok(false);
        }
        commit(&self.cx, CodingCommand::DropCopies(complete)).await?;
        Ok(true)
    }

    /// The next coded blobs whose grace period has passed.
    async fn next_batch(&mut self) -> Result<Vec<Segment>, IndexError> {
        if self.coded.next.is_none() {
            self.incomplete = 0;
        }
        let entries = self.coded.page(&self.cx).await?;
        let bytes = Bytes::new(self.cx.index.local(), self.cx.grace)?;
        let mut blobs = Vec::new();
        let mut chunks = 0;
        for &(since, segment) in &entries {
            if !bytes.is_past_grace(since, Duration::ZERO) {
                return Ok(blobs);
            }
            chunks += chunk_count(segment.len, segment.chunk_bytes);
            if chunks > SURVEY_CHUNKS && !blobs.is_empty() {
                self.coded.next = Some((since, segment.blob));
                return Ok(blobs);
            }
            blobs.push(segment);
        }
        self.coded.next = next_page(&entries);
        Ok(blobs)
    }

    fn shards_of(&self, segment: &Segment) -> Vec<ChunkId> {
        chunks_of(segment).flat_map(|chunk| chunk.shards(self.scheme)).collect()
    }

    /// Also queues missing shards for repair. A census ignores a shard that was lost before its blob was recorded.
    fn has_all_shards(&self, segment: &Segment, survey: &Survey, topology: &Topology) -> bool {
        let mut has_all = true;
        for shard in self.shards_of(segment) {
            let Some(node) = topology.replicas(shard).first().map(|member| member.node) else { return false };
            let answer = survey.has(node, shard);
            if answer == Some(false) {
                self.cx.chunks.repairs().add(MissingChunk { chunk: shard, node });
            }
            has_all &= answer == Some(true);
        }
        has_all
    }

    /// Deletes one page of entries that every running node has had time to see. Returns whether more follow.
    async fn dequeue(&mut self) -> Result<bool, IndexError> {
        let now = self.cx.index.local().time()?;
        let entries = self.dropped.page(&self.cx).await?;
        let mut old: Vec<_> = entries.into_iter().map(|(since, segment)| (since, segment.blob)).collect();
        old.retain(|(since, _)| since.plus(GARBAGE_LINGER) <= now);
        let has_more = old.len() == PAGE_ENTRIES;
        if !old.is_empty() {
            commit(&self.cx, CodingCommand::Dequeue(old)).await?;
        }
        Ok(has_more)
    }
}
