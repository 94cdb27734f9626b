//! Follows the garbage rows of the index, to know how much garbage this node has not freed yet, and which of it the
//! node is still reading. Each row is read twice, however long it exists.

use crate::garbage::position_after;
use bulkhead_cell_index::{
    blob_liveness::{BlobLiveness, GarbagePosition},
    coding,
    running_reads::{RunningReads, UnreadGarbage},
};
use bulkhead_cell_limits::{
    GARBAGE_PAGE_ROWS,
    space::{GARBAGE_IN_USE_MAX, SURVEYED_PAGES_MAX},
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::{StateReader, StoreError};
use std::{collections::BTreeMap, time::Duration};

#[derive(Debug, Default)]
pub struct GarbageSurvey {
    /// The raw bytes of the rows before `counted_up_to`, by the second of their release.
    raw_bytes_by_second: BTreeMap<u64, u64>,
    counted_up_to: GarbagePosition,
    /// The raw bytes that were released in the index's current millisecond, in which further rows may still be added.
    newest_raw_bytes: u64,
    checked_up_to: GarbagePosition,
    /// The garbage that this node does not read.
    pub unread: UnreadGarbage,
}

impl GarbageSurvey {
    /// Counts the new rows. Returns whether it has reached the last.
    pub fn count<R: StateReader>(&mut self, liveness: &BlobLiveness<R>) -> Result<bool, StoreError> {
        let mut position = self.counted_up_to;
        let mut page_count = 0;
        self.newest_raw_bytes = 0;

        while page_count < SURVEYED_PAGES_MAX || position > self.counted_up_to {
            let rows = liveness.released_blobs(position, GARBAGE_PAGE_ROWS)?;
            for &(released_at, segment) in &rows {
                // Later rows exist only until they have been redated, after the index's time was set back.
                if released_at > liveness.now() {
                    return Ok(true);
                }

                let raw_bytes = coding::raw_bytes(segment.len, liveness.coded_blob(segment.blob)?);
                position = position_after(released_at, segment.blob);
                if released_at < liveness.now() {
                    *self.raw_bytes_by_second.entry(released_at.0 / 1_000).or_default() += raw_bytes;
                    self.counted_up_to = position;
                } else {
                    self.newest_raw_bytes += raw_bytes;
                }
            }

            if rows.len() < GARBAGE_PAGE_ROWS {
                return Ok(true);
            }
            page_count += 1;
        }
        Ok(false)
    }

    /// Returns the raw bytes of the counted rows that the garbage job has not reached. It has passed all rows from
    /// before `freed_before`.
    pub fn unfreed_raw_bytes(&mut self, freed_before: Timestamp) -> u64 {
        self.raw_bytes_by_second = self.raw_bytes_by_second.split_off(&(freed_before.0 / 1_000));
        self.raw_bytes_by_second.values().sum::<u64>() + self.newest_raw_bytes
    }

    /// Extends [`Self::unread`] toward `oldest_view_time`, which must have been determined before `liveness`.
    pub fn check_reads<R: StateReader>(
        &mut self,
        liveness: &BlobLiveness<R>,
        reads: &RunningReads,
        oldest_view_time: Timestamp,
    ) -> Result<(), StoreError> {
        let in_use = &mut self.unread.in_use;
        in_use.retain(|blob, time| reads.is_pinned(*blob) && !liveness.is_past_grace_period(*time, Duration::ZERO));

        let end = GarbagePosition { released_at: oldest_view_time.min(liveness.now()), blob: None };
        for _ in 0..SURVEYED_PAGES_MAX {
            if self.checked_up_to >= end || in_use.len() >= GARBAGE_IN_USE_MAX {
                break;
            }

            let mut rows = liveness.released_blobs(self.checked_up_to, GARBAGE_PAGE_ROWS)?;
            rows.retain(|(released_at, _)| *released_at < end.released_at);
            let blobs = rows.iter().map(|(released_at, segment)| (segment.blob, *released_at));
            in_use.extend(blobs.filter(|(blob, _)| reads.is_pinned(*blob)));
            let last_of_full_page = rows.get(GARBAGE_PAGE_ROWS - 1);
            self.checked_up_to = last_of_full_page.map_or(end, |(time, segment)| position_after(*time, segment.blob));
        }

        self.unread.released_before = self.checked_up_to.released_at;
        Ok(())
    }
}
