//! Progress and results of this node's jobs, for the admin API. A restart resets them.

use crate::redundancy::Redundancy;
pub use crate::redundancy::RepairOutlook;
use bulkhead_cell_chunks::{Emptied, Freed, Topology};
use bulkhead_model::{NodeId, Timestamp, api::cell::QueueSurvey, erasure::Scheme};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use tokio::sync::Notify;

/// Progress of all jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Snapshot {
    pub census: Census,
    pub scrub: Scrub,
    pub repair: Repair,
    /// Chunks that nobody needs any more, left to compaction.
    pub freed: Freed,
    /// Records removed with their extents, after it was proven that nobody needs them here.
    pub removed: Removed,
    /// The last complete pass over the queues.
    pub queues: Option<QueueSurvey>,
}

/// The census: the comparison of this node's chunks with the index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Census {
    /// When the running census began, or else the last one.
    pub began: Option<Timestamp>,
    /// When the last complete census ended.
    pub ended: Option<Timestamp>,
    /// Counts of the running census, or else of the last one.
    pub chunks: u64,
    pub freed: u64,
    pub missing: u64,
}

/// Scrub: the verification of all chunks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Scrub {
    /// Every chunk that was here at this time has been read since, and was intact or went to repair.
    pub whole_since: Option<Timestamp>,
    /// When the running pass began.
    pub began: Option<Timestamp>,
    /// Chunks that it has read, and how many there were when it began.
    pub read: u64,
    pub of: u64,
    /// Damaged chunks found.
    pub damaged: u64,
    /// The last [request](Figures::request_scrub) for which a pass has finished.
    pub finished_request: Option<NodeId>,
}

/// Repair: the making of missing copies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Repair {
    pub copies: u64,
    pub bytes: u64,
    /// Waiting chunks of which no node has an intact copy, as of the last round.
    pub without_source: u64,
}

/// Extents removed from trash.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Removed {
    pub extents: u64,
    pub bytes: u64,
    /// Records that nobody needed, and their bytes.
    pub dead: u64,
    pub dead_bytes: u64,
    /// Records that lie elsewhere on this disk.
    pub moved: u64,
    /// Records that were needed after all. Their extents are in use again. Always 0, unless something is wrong.
    pub rescued: u64,
}

/// Shared by the jobs and the admin API.
#[derive(Default)]
pub struct Figures {
    /// The cell's erasure coding scheme. Never set in a replicated cell.
    pub scheme: OnceLock<Scheme>,
    now: Mutex<Snapshot>,
    /// The cell's nodes when the last complete census began.
    covered: Mutex<Option<Arc<Topology>>>,
    pub(crate) scrub_request: Mutex<Option<NodeId>>,
    pub(crate) redundancy: Mutex<Redundancy>,
    /// Notified when the census has queued missing copies.
    pub(crate) found_missing: Arc<Notify>,
}

impl Figures {
    pub fn snapshot(&self) -> Snapshot {
        self.now.lock().clone()
    }

    pub fn freed(&self, freed: Freed) {
        let total = &mut self.now.lock().freed;
        total.chunks += freed.chunks;
        total.bytes += freed.bytes;
    }

    pub fn emptied(&self, emptied: &Emptied) {
        let removed = &mut self.now.lock().removed;
        removed.extents += emptied.extents as u64;
        removed.bytes += emptied.bytes;
        removed.dead += emptied.dead as u64;
        removed.dead_bytes += emptied.dead_bytes;
        removed.moved += emptied.moved as u64;
        removed.rescued += emptied.rescued as u64;
    }

    pub fn census_began(&self, at: Timestamp) {
        let mut now = self.now.lock();
        now.census = Census { began: Some(at), ended: now.census.ended, ..Census::default() };
    }

    pub fn census_part(&self, chunks: usize, freed: usize, missing: usize) {
        let census = &mut self.now.lock().census;
        census.chunks += chunks as u64;
        census.freed += freed as u64;
        census.missing += missing as u64;
        if missing > 0 {
            self.found_missing.notify_waiters();
        }
    }

    /// `topology` is that of the time when this census began.
    pub fn census_ended(&self, at: Timestamp, topology: Option<Arc<Topology>>) {
        self.now.lock().census.ended = Some(at);
        *self.covered.lock() = topology;
    }

    /// Whether a complete census was taken under this very topology. See also [`Self::missing_copies`].
    pub fn covers(&self, topology: Option<&Arc<Topology>>) -> bool {
        let covered = self.covered.lock();
        covered.as_ref().zip(topology).is_some_and(|(covered, topology)| Arc::ptr_eq(covered, topology))
    }

    pub fn scrub(&self, change: impl FnOnce(&mut Scrub)) {
        change(&mut self.now.lock().scrub);
    }

    /// Requests one pass of scrub at full speed before `new_node` replaces a node. Returns whether it has finished.
    pub fn request_scrub(&self, new_node: NodeId) -> bool {
        *self.scrub_request.lock() = Some(new_node);
        self.now.lock().scrub.finished_request == Some(new_node)
    }

    pub fn repaired(&self, bytes: u32) {
        metrics::counter!("bulkhead_chunk_copies_repaired_total").increment(1);
        let repair = &mut self.now.lock().repair;
        repair.copies += 1;
        repair.bytes += u64::from(bytes);
    }

    pub fn queues_surveyed(&self, survey: QueueSurvey) {
        self.now.lock().queues = Some(survey);
    }

    pub fn without_source(&self, chunks: u64) {
        self.now.lock().repair.without_source = chunks;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_missing_is_known_only_after_a_census_under_the_present_topology() {
        let figures = Figures::default();
        let [before, now] = [(), ()].map(|()| Arc::new(Topology::new(Vec::new())));
        assert!(!figures.covers(None));
        assert!(!figures.covers(Some(&now)));
        figures.census_ended(Timestamp(1), Some(Arc::clone(&before)));
        assert!(!figures.covers(Some(&now)), "the nodes changed while it was taken");
        figures.census_ended(Timestamp(2), Some(Arc::clone(&now)));
        assert!(figures.covers(Some(&now)));
        figures.census_ended(Timestamp(3), None);
        assert!(!figures.covers(None) && !figures.covers(Some(&now)));
    }
}
