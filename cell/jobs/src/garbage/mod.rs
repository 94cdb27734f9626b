//! Frees garbage whose grace period has passed. Each node frees its own chunks; the leader deletes the garbage rows and
//! closes abandoned upload epochs (the periods in which a node writes new blobs).
//!
//! This is the fast path, which reads the garbage rows of the index: one for each released blob. [`super::census`]
//! finds the remaining cases: data that was never referenced, and data that was deleted while the node was down. Data
//! is freed only if [`BlobLiveness`] reports it as collectable. That verdict stays true in every later state of the
//! index.

#[cfg(test)]
mod tests;

use super::{IndexError, Job, JobContext, JobProgress, execute, read_blocking};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    blob_liveness::{BlobLiveness, GarbagePosition, chunk_count},
    command::Command,
    record::{BlobId, OpenUploadEpoch, Segment, UploadEpoch},
};
use bulkhead_cell_limits::{
    ABANDONED_EPOCH_CLOSE_DELAY, GARBAGE_INTERVAL, GARBAGE_PAGE_ROWS, GARBAGE_ROW_RETENTION, GARBAGE_ROWS_PER_COMMAND,
    GARBAGE_TIMEOUT, UPLOAD_EPOCH_LIFETIME,
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError};
use futures::future::try_join_all;
use std::{collections::BTreeSet, time::Duration};

/// A page of garbage rows that are past their grace period.
#[derive(Debug, PartialEq, Eq)]
pub struct GarbagePage {
    /// Rows whose blob's upload epoch is closed, in the order in which the blobs were released.
    pub freeable_rows: Vec<(Timestamp, Segment)>,
    /// The first row whose blob's upload epoch is still open, so that the blob cannot be freed yet.
    pub first_in_open_epoch: Option<GarbagePosition>,
    /// Where the next page starts; `None` if there are no more rows, or the remaining rows are within their grace
    /// period.
    pub next: Option<GarbagePosition>,
    /// Position after the last row that was past its grace period.
    pub end: GarbagePosition,
}

/// Reads a page of garbage rows, starting at `from`, and determines which can be freed. Considers only rows that were
/// released longer ago than the grace period plus `extra_delay`. Has no side effects.
pub fn read_garbage_page<R: StateReader>(
    blob_liveness: &BlobLiveness<R>,
    from: GarbagePosition,
    extra_delay: Duration,
) -> Result<GarbagePage, StoreError> {
    let rows = blob_liveness.released_blobs(from, GARBAGE_PAGE_ROWS)?;
    let is_full = rows.len() == GARBAGE_PAGE_ROWS;
    let mut page = GarbagePage { freeable_rows: Vec::new(), first_in_open_epoch: None, next: None, end: from };
    for (released_at, segment) in rows {
        if !blob_liveness.is_past_grace_period(released_at, extra_delay) {
            return Ok(page);
        }

        let position_of = |blob| GarbagePosition { released_at, blob: Some(blob) };
        if blob_liveness.is_epoch_closed(segment.blob.epoch) {
            page.freeable_rows.push((released_at, segment));
        } else {
            page.first_in_open_epoch = page.first_in_open_epoch.or(Some(position_of(segment.blob)));
        }

        page.end = position_of(next_blob_id(segment.blob));
    }

    page.next = is_full.then_some(page.end);
    Ok(page)
}

fn next_blob_id(blob: BlobId) -> BlobId {
    u128::from(blob).saturating_add(1).into()
}

/// The chunks of a segment.
pub fn chunks_of(segment: &Segment) -> impl Iterator<Item = ChunkId> {
    let blob = u128::from(segment.blob);
    let count = u32::try_from(chunk_count(segment.len, segment.chunk_bytes)).unwrap_or(u32::MAX);
    (0..count).map(move |index| ChunkId { blob, index })
}

/// Returns the upload epochs that only the leader can close: those of nodes that have left the cell, have been down for
/// a long time, or do not rotate their epochs.
pub fn abandoned_epochs(
    open_epochs: &[(UploadEpoch, OpenUploadEpoch)],
    members: &BTreeSet<NodeId>,
    now: Timestamp,
) -> Vec<UploadEpoch> {
    let is_too_old = |(_, epoch): &&(UploadEpoch, OpenUploadEpoch)| {
        let max_age = if members.contains(&epoch.node) {
            UPLOAD_EPOCH_LIFETIME + ABANDONED_EPOCH_CLOSE_DELAY
        } else {
            ABANDONED_EPOCH_CLOSE_DELAY
        };
        Duration::from_millis(now.0.saturating_sub(epoch.opened_at.0)) > max_age
    };
    open_epochs.iter().filter(is_too_old).map(|(epoch, _)| *epoch).collect()
}

/// Frees chunks and deletes garbage rows.
pub struct GarbageCollector {
    cx: JobContext,
    /// `free_cursor` is where this node's next pass of freeing chunks starts, and `delete_cursor` is where the leader's
    /// next pass of deleting rows starts. Earlier rows have been processed.
    free_cursor: GarbagePosition,
    delete_cursor: GarbagePosition,
    freed_chunks: u64,
}

impl Job for GarbageCollector {
    const NAME: &'static str = "garbage";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        // After the index's time was set back, new rows come before the cursors.
        let now = self.cx.index.local_view().last_command_time()?;
        if self.free_cursor.max(self.delete_cursor).released_at > now {
            self.free_cursor = GarbagePosition::default();
            self.delete_cursor = GarbagePosition::default();
        }

        self.free_chunks().await?;
        if self.cx.index.replica().is_leader() {
            self.close_abandoned_epochs().await?;
            self.delete_rows().await?;
        } else {
            // Another node is the leader and deletes the rows. If this node becomes the leader, it starts over and
            // finds only the remaining rows.
            self.delete_cursor = GarbagePosition::default();
        }

        Ok(GARBAGE_INTERVAL + self.cx.env.rng.jitter(GARBAGE_INTERVAL / 4))
    }

    fn progress(&self) -> JobProgress {
        [("freed chunks", self.freed_chunks)].into()
    }
}

impl GarbageCollector {
    pub fn new(cx: JobContext) -> Self {
        Self { cx, free_cursor: GarbagePosition::default(), delete_cursor: GarbagePosition::default(), freed_chunks: 0 }
    }

    /// Frees the local chunks that are garbage according to this node's copy of the index, which may lag behind the
    /// leader.
    async fn free_chunks(&mut self) -> Result<(), IndexError> {
        let mut position = self.free_cursor;
        let mut first_in_open_epoch = None;
        loop {
            let page = self.read_page(position, Duration::ZERO).await?;
            for (_, segment) in &page.freeable_rows {
                let mut chunks: Vec<_> = chunks_of(segment).collect();
                // Also free any shards. A blob that was deleted while it was being erasure-coded has shards that the
                // index does not record.
                if let Some(&scheme) = self.cx.stats.coding_scheme.get() {
                    chunks.extend(chunks_of(segment).flat_map(|chunk| chunk.shard_ids(scheme)));
                }

                let freed = self.cx.chunks.local_store().free_chunks(&chunks);
                self.freed_chunks += freed.chunk_count;
                self.cx.stats.record_freed(freed);
            }

            first_in_open_epoch = first_in_open_epoch.or(page.first_in_open_epoch);
            self.free_cursor = first_in_open_epoch.unwrap_or(page.end);
            match page.next {
                Some(next) => position = next,
                None => return Ok(()),
            }
        }
    }

    /// Deletes garbage rows that every running node has had the time to see.
    async fn delete_rows(&mut self) -> Result<(), IndexError> {
        let mut position = self.delete_cursor;
        let mut first_in_open_epoch = None;
        loop {
            let page = self.read_page(position, GARBAGE_ROW_RETENTION).await?;
            let rows: Vec<_> =
                page.freeable_rows.iter().map(|(released_at, segment)| (*released_at, segment.blob)).collect();
            let commands =
                rows.chunks(GARBAGE_ROWS_PER_COMMAND).map(|rows| Command::ExpireGarbage { rows: rows.to_vec() });
            let commits: Vec<_> = commands.map(|command| self.execute(command)).collect();
            try_join_all(commits).await?;
            first_in_open_epoch = first_in_open_epoch.or(page.first_in_open_epoch);
            self.delete_cursor = first_in_open_epoch.unwrap_or(page.end);
            match page.next {
                Some(next) => position = next,
                None => return Ok(()),
            }
        }
    }

    async fn close_abandoned_epochs(&self) -> Result<(), IndexError> {
        let blob_liveness = BlobLiveness::new(self.cx.index.local_view(), self.cx.grace_period)?;
        let members = self.cx.index.replica().status().members.iter().map(|member| member.node).collect();
        let epochs = abandoned_epochs(&blob_liveness.view().open_upload_epochs()?, &members, blob_liveness.now());
        if epochs.is_empty() {
            return Ok(());
        }
        tracing::warn!(?epochs, "closing upload epochs that their nodes did not close");
        self.execute(Command::CloseUploadEpochs { epochs }).await
    }

    async fn read_page(&self, from: GarbagePosition, extra_delay: Duration) -> Result<GarbagePage, IndexError> {
        let view = self.cx.index.local_view();
        let grace_period = self.cx.grace_period;
        Ok(read_blocking(&self.cx.env.tasks, move || {
            read_garbage_page(&BlobLiveness::new(view, grace_period)?, from, extra_delay)
        })
        .await?)
    }

    async fn execute(&self, command: Command) -> Result<(), IndexError> {
        let deadline = self.cx.env.clock.now() + GARBAGE_TIMEOUT;
        execute(&self.cx.index, command, deadline).await.map(|_| ())
    }
}
