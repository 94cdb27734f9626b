//! Frees garbage whose grace period has passed and, while [space](crate::space) is short, all garbage that no read
//! uses. Each node frees its own chunks; the leader deletes the garbage rows and closes abandoned upload epochs (the
//! periods in which a node writes new blobs).
//!
//! This is the fast path, which reads the garbage rows of the index: one for each released blob. [`super::census`]
//! finds the remaining cases: data that was never referenced, and data that was deleted while the node was down. Data
//! is freed only if [`BlobLiveness`] reports it as collectable. That verdict stays true in every later state of the
//! index.

#[cfg(test)]
mod tests;

use super::{IndexError, Job, JobContext, JobProgress, execute, read_blocking, space::GarbageProgress};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    blob_liveness::{BlobLiveness, GarbagePosition, chunk_count},
    coding,
    command::Command,
    record::{BlobId, OpenUploadEpoch, Segment, UploadEpoch},
};
use bulkhead_cell_limits::{
    ABANDONED_EPOCH_CLOSE_DELAY, GARBAGE_INTERVAL, GARBAGE_PAGE_ROWS, GARBAGE_ROW_RETENTION, GARBAGE_ROWS_PER_COMMAND,
    GARBAGE_TIMEOUT, UPLOAD_EPOCH_LIFETIME,
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_raft_store::{StateReader, StoreError, View};
use futures::future::try_join_all;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::{sync::Notify, time::Instant};

/// A page of garbage rows that are old enough to be acted on.
#[derive(Debug, PartialEq, Eq)]
pub struct GarbagePage {
    /// The rows, in the order in which their blobs were released.
    pub due_rows: Vec<(Timestamp, Segment)>,
    /// The rows that must wait although later ones are due.
    pub delayed_rows: Vec<(Timestamp, Segment)>,
    /// Where the next page starts; `None` if there are no more rows that are old enough.
    pub next: Option<GarbagePosition>,
    /// Position after the last row of the page.
    pub end: GarbagePosition,
}

/// The action to take on garbage rows.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GarbageAction {
    /// A row is delayed while a read uses its blob.
    FreeChunks,
    /// A row is delayed while the upload epoch of its blob is open.
    DeleteRows,
}

/// Reads a page of garbage rows, starting at `from`, and determines which are due for `action`. Has no side effects.
pub fn read_garbage_page<R: StateReader>(
    blob_liveness: &BlobLiveness<R>,
    from: GarbagePosition,
    action: GarbageAction,
) -> Result<GarbagePage, StoreError> {
    let rows = blob_liveness.released_blobs(from, GARBAGE_PAGE_ROWS)?;
    let is_full = rows.len() == GARBAGE_PAGE_ROWS;
    let mut page = GarbagePage { due_rows: Vec::new(), delayed_rows: Vec::new(), next: None, end: from };
    for (released_at, segment) in rows {
        let (is_old_enough, is_due) = match action {
            GarbageAction::FreeChunks => {
                (blob_liveness.is_release_settled(released_at), blob_liveness.can_free(segment.blob, released_at))
            }
            GarbageAction::DeleteRows => (
                blob_liveness.is_past_grace_period(released_at, GARBAGE_ROW_RETENTION),
                blob_liveness.is_epoch_closed(segment.blob.epoch),
            ),
        };
        if !is_old_enough {
            return Ok(page);
        }

        if is_due { &mut page.due_rows } else { &mut page.delayed_rows }.push((released_at, segment));
        page.end = position_after(released_at, segment.blob);
    }

    page.next = is_full.then_some(page.end);
    Ok(page)
}

pub(crate) fn position_after(released_at: Timestamp, blob: BlobId) -> GarbagePosition {
    GarbagePosition { released_at, blob: Some(u128::from(blob).saturating_add(1).into()) }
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
    /// The rows before `free_cursor` whose blobs were being read, each with its raw size. Reports limit their number.
    rows_in_use: Vec<(Timestamp, Segment, u64)>,
    /// When the leader next deletes rows.
    next_deletion_at: Instant,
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
            self.rows_in_use.clear();
        }

        self.free_chunks().await?;
        if self.cx.index.replica().is_leader() {
            // While space is short, this job is woken much more often than rows are worth deleting.
            if self.cx.env.clock.now() >= self.next_deletion_at {
                self.close_abandoned_epochs().await?;
                self.delete_rows().await?;
                self.next_deletion_at = self.cx.env.clock.now() + GARBAGE_INTERVAL / 2;
            }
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

    fn wake_signal(&self) -> Option<Arc<Notify>> {
        Some(Arc::clone(&self.cx.stats.space.garbage_became_unread))
    }
}

impl GarbageCollector {
    pub fn new(cx: JobContext) -> Self {
        Self {
            next_deletion_at: cx.env.clock.now(),
            cx,
            free_cursor: GarbagePosition::default(),
            delete_cursor: GarbagePosition::default(),
            rows_in_use: Vec::new(),
            freed_chunks: 0,
        }
    }

    /// Frees the local chunks that are garbage according to this node's copy of the index, which may lag behind the
    /// leader.
    async fn free_chunks(&mut self) -> Result<(), IndexError> {
        loop {
            // Read the time before the page. Later rows cannot have an earlier time.
            let now = self.cx.index.local_view().last_command_time()?;
            let page = self.read_page(self.free_cursor, GarbageAction::FreeChunks).await?;
            let blob_liveness = self.blob_liveness()?;
            let mut rows_in_use = Vec::new();
            for (released_at, segment) in page.delayed_rows {
                let raw_bytes = coding::raw_bytes(segment.len, blob_liveness.coded_blob(segment.blob)?);
                rows_in_use.push((released_at, segment, raw_bytes));
            }

            page.due_rows.iter().for_each(|(_, segment)| self.free_segment(segment));
            self.rows_in_use.append(&mut rows_in_use);
            self.free_cursor = page.end;
            if page.next.is_some() {
                continue;
            }

            let is_freeable = |row: &mut (Timestamp, Segment, u64)| blob_liveness.can_free(row.1.blob, row.0);
            let freeable_rows: Vec<_> = self.rows_in_use.extract_if(.., is_freeable).collect();
            freeable_rows.iter().for_each(|(_, segment, _)| self.free_segment(segment));

            let first_unfreed_row = blob_liveness.released_blobs(self.free_cursor, 1)?.pop();
            *self.cx.stats.space.garbage_progress.lock() = GarbageProgress {
                freed_before: first_unfreed_row.map_or(now, |(released_at, _)| released_at.min(now)),
                in_use_raw_bytes: self.rows_in_use.iter().map(|(_, _, raw_bytes)| raw_bytes).sum(),
            };
            return Ok(());
        }
    }

    fn free_segment(&mut self, segment: &Segment) {
        let mut chunks: Vec<_> = chunks_of(segment).collect();
        // Also free any shards. A blob that was deleted while it was being erasure-coded has shards that the index does
        // not record.
        if let Some(&scheme) = self.cx.stats.coding_scheme.get() {
            chunks.extend(chunks_of(segment).flat_map(|chunk| chunk.shard_ids(scheme)));
        }

        let freed = self.cx.chunks.local_store().free_chunks(&chunks);
        self.freed_chunks += freed.chunk_count;
        self.cx.stats.record_freed(freed);
    }

    /// Deletes garbage rows that every running node has had the time to see.
    async fn delete_rows(&mut self) -> Result<(), IndexError> {
        let mut position = self.delete_cursor;
        let mut first_in_open_epoch = None;
        loop {
            let page = self.read_page(position, GarbageAction::DeleteRows).await?;
            let rows: Vec<_> =
                page.due_rows.iter().map(|(released_at, segment)| (*released_at, segment.blob)).collect();
            let commands =
                rows.chunks(GARBAGE_ROWS_PER_COMMAND).map(|rows| Command::ExpireGarbage { rows: rows.to_vec() });
            let commits: Vec<_> = commands.map(|command| self.execute(command)).collect();
            try_join_all(commits).await?;
            let position_of =
                |row: &(Timestamp, Segment)| GarbagePosition { released_at: row.0, blob: Some(row.1.blob) };
            first_in_open_epoch = first_in_open_epoch.or(page.delayed_rows.first().map(position_of));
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

    fn blob_liveness(&self) -> Result<BlobLiveness<View>, StoreError> {
        let unread_garbage = self.cx.stats.space.policy().unread_garbage;
        Ok(BlobLiveness::new(self.cx.index.local_view(), self.cx.grace_period)?.with_unread_garbage(unread_garbage))
    }

    async fn read_page(&self, from: GarbagePosition, action: GarbageAction) -> Result<GarbagePage, IndexError> {
        let blob_liveness = self.blob_liveness()?;
        Ok(read_blocking(&self.cx.env.tasks, move || read_garbage_page(&blob_liveness, from, action)).await?)
    }

    async fn execute(&self, command: Command) -> Result<(), IndexError> {
        let deadline = self.cx.env.clock.now() + GARBAGE_TIMEOUT;
        execute(&self.cx.index, command, deadline).await.map(|_| ())
    }
}
