//! Frees garbage whose grace period has passed. Each node frees its own chunks; the leader deletes the garbage rows and closes abandoned
//! upload epochs.
//!
//! This is the fast path: it reads the `garbage` rows. [`super::census`] finds what it misses: bytes that were never referenced, and
//! deletions while the node was down. Bytes are freed only by the verdict of [`Bytes`], which holds in every later state of the index.

#[cfg(test)]
mod tests;

use super::{Context, IndexError, Job, Progress, blocking, execute};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    bytes::{Bytes, GarbageKey, chunk_count},
    command::Command,
    record::{BlobId, OpenEpoch, Segment, UploadEpoch},
};
use bulkhead_cell_limits::{
    EPOCH_ABSENT_MAX, EPOCH_LIFE, GARBAGE_INTERVAL, GARBAGE_LINGER, GARBAGE_PAGE_ROWS, GARBAGE_ROWS_PER_COMMAND,
    GARBAGE_TIMEOUT,
};
use bulkhead_model::{NodeId, Timestamp};
use bulkhead_replica::{Reader, StoreError};
use futures::future::try_join_all;
use std::{collections::BTreeSet, time::Duration};

/// A page of garbage rows that are past their grace period.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// Rows whose epoch is closed, in the order of their release.
    pub ready: Vec<(Timestamp, Segment)>,
    /// The first row whose epoch is still open, so that it cannot be freed yet.
    pub held: Option<GarbageKey>,
    /// Where the next page begins; `None` when the rest is within its grace period, or there is none.
    pub next: Option<GarbageKey>,
    /// Position after the last row that was past its grace period.
    pub end: GarbageKey,
}

/// Sorts the garbage rows from `from` on that were released longer ago than the grace period and `more`. Pure.
pub fn plan<R: Reader>(bytes: &Bytes<R>, from: GarbageKey, more: Duration) -> Result<Page, StoreError> {
    let rows = bytes.garbage(from, GARBAGE_PAGE_ROWS)?;
    let full = rows.len() == GARBAGE_PAGE_ROWS;
    let mut page = Page { ready: Vec::new(), held: None, next: None, end: from };
    for (released, segment) in rows {
        if !bytes.is_past_grace(released, more) {
            return Ok(page);
        }
        let key = |blob| GarbageKey { released, blob: Some(blob) };
        if bytes.is_closed(segment.blob.epoch) {
            page.ready.push((released, segment));
        } else {
            page.held = page.held.or(Some(key(segment.blob)));
        }
        page.end = key(after(segment.blob));
    }
    page.next = full.then_some(page.end);
    Ok(page)
}

fn after(blob: BlobId) -> BlobId {
    u128::from(blob).saturating_add(1).into()
}

/// The chunks of a segment.
pub fn chunks_of(segment: &Segment) -> impl Iterator<Item = ChunkId> {
    let blob = u128::from(segment.blob);
    let count = u32::try_from(chunk_count(segment.len, segment.chunk_bytes)).unwrap_or(u32::MAX);
    (0..count).map(move |index| ChunkId { blob, index })
}

/// Epochs that only the leader can close: of nodes that have left, and of nodes that are long gone or do not rotate. Pure.
pub fn abandoned(open: &[(UploadEpoch, OpenEpoch)], members: &BTreeSet<NodeId>, now: Timestamp) -> Vec<UploadEpoch> {
    let too_old = |(_, open): &&(UploadEpoch, OpenEpoch)| {
        let allowed = if members.contains(&open.node) { EPOCH_LIFE + EPOCH_ABSENT_MAX } else { EPOCH_ABSENT_MAX };
        Duration::from_millis(now.0.saturating_sub(open.opened.0)) > allowed
    };
    open.iter().filter(too_old).map(|(epoch, _)| *epoch).collect()
}

/// Frees chunks and deletes garbage rows.
pub struct Garbage {
    cx: Context,
    /// Where this node's next pass begins, and where the leader's does. Rows before that are done.
    freed_to: GarbageKey,
    forgotten_to: GarbageKey,
    freed: u64,
}

impl Job for Garbage {
    const NAME: &'static str = "garbage";
    type Error = IndexError;

    async fn step(&mut self) -> Result<Duration, IndexError> {
        self.free().await?;
        if self.cx.index.replica().is_leader() {
            self.close_abandoned().await?;
            self.forget().await?;
        } else {
            // Another node leads and deletes rows. A later pass of this one starts over and finds only what is left.
            self.forgotten_to = GarbageKey::default();
        }
        Ok(GARBAGE_INTERVAL + self.cx.env.rng.jitter(GARBAGE_INTERVAL / 4))
    }

    fn progress(&self) -> Progress {
        [("freed chunks", self.freed)].into()
    }
}

impl Garbage {
    pub fn new(cx: Context) -> Self {
        Self { cx, freed_to: GarbageKey::default(), forgotten_to: GarbageKey::default(), freed: 0 }
    }

    /// Frees this node's chunks that are garbage in its own state of the index, which may lag behind.
    async fn free(&mut self) -> Result<(), IndexError> {
        let mut at = self.freed_to;
        let mut held = None;
        loop {
            let page = self.page(at, Duration::ZERO).await?;
            for (_, segment) in &page.ready {
                let mut chunks: Vec<_> = chunks_of(segment).collect();
                // A blob that was deleted while it was being coded has shards, but no row that says so.
                if let Some(&scheme) = self.cx.figures.scheme.get() {
                    chunks.extend(chunks_of(segment).flat_map(|chunk| chunk.shards(scheme)));
                }
                let freed = self.cx.chunks.local().free(&chunks);
                self.freed += freed.chunks;
                self.cx.figures.freed(freed);
            }
            held = held.or(page.held);
            self.freed_to = held.unwrap_or(page.end);
            match page.next {
                Some(next) => at = next,
                None => return Ok(()),
            }
        }
    }

    /// Deletes garbage rows that every running node has had the time to see.
    async fn forget(&mut self) -> Result<(), IndexError> {
        let mut at = self.forgotten_to;
        let mut held = None;
        loop {
            let page = self.page(at, GARBAGE_LINGER).await?;
            let rows: Vec<_> = page.ready.iter().map(|(released, segment)| (*released, segment.blob)).collect();
            let commands =
                rows.chunks(GARBAGE_ROWS_PER_COMMAND).map(|rows| Command::ExpireGarbage { rows: rows.to_vec() });
            let commits: Vec<_> = commands.map(|command| self.execute(command)).collect();
            try_join_all(commits).await?;
            held = held.or(page.held);
            self.forgotten_to = held.unwrap_or(page.end);
            match page.next {
                Some(next) => at = next,
                None => return Ok(()),
            }
        }
    }

    async fn close_abandoned(&self) -> Result<(), IndexError> {
        let bytes = Bytes::new(self.cx.index.local(), self.cx.grace)?;
        let members = self.cx.index.replica().status().members.iter().map(|member| member.node).collect();
        let epochs = abandoned(&bytes.view().open_epochs()?, &members, bytes.now());
        if epochs.is_empty() {
            return Ok(());
        }
        tracing::warn!(?epochs, "closing upload epochs that their nodes did not close");
        self.execute(Command::CloseEpochs { epochs }).await
    }

    async fn page(&self, from: GarbageKey, more: Duration) -> Result<Page, IndexError> {
        let view = self.cx.index.local();
        let grace = self.cx.grace;
        Ok(blocking(&self.cx.env.tasks, move || plan(&Bytes::new(view, grace)?, from, more)).await?)
    }

    async fn execute(&self, command: Command) -> Result<(), IndexError> {
        let deadline = self.cx.env.clock.now() + GARBAGE_TIMEOUT;
        execute(&self.cx.index, command, deadline).await.map(|_| ())
    }
}
