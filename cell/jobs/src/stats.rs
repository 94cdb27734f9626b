//! Progress and results of this node's jobs, for the admin API. A restart resets them.

pub use crate::redundancy::RepairEstimate;
use crate::{redundancy::RedundancyState, space::SharedSpaceState, space_report::SpaceReport};
use bulkhead_cell_chunks::{FreedStats, Topology, TrashReport};
use bulkhead_model::{NodeId, Timestamp, api::cell::QueueScanResult, erasure::ErasureScheme};
use parking_lot::Mutex;
use std::sync::{Arc, OnceLock};
use tokio::{sync::Notify, time::Instant};

/// Progress of all jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobStatsSnapshot {
    pub census: CensusStats,
    pub scrub: ScrubStats,
    pub repair: RepairStats,
    /// Chunks that are no longer needed, and whose space compaction will reclaim.
    pub freed: FreedStats,
    /// Extents that were deleted from the trash after it was proven that this node no longer needs their records.
    pub trash_removal: TrashRemovalStats,
    /// The result of the last complete scan of tenants' message queues.
    pub last_queue_scan: Option<QueueScanResult>,
}

/// The census: the comparison of this node's chunks with the index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CensusStats {
    /// When the running census started, or else the last one.
    pub started_at: Option<Timestamp>,
    /// When the last complete census ended.
    pub ended_at: Option<Timestamp>,
    /// The numbers of chunks that the running census, or else the last one, has checked, freed and found missing.
    pub chunks_checked: u64,
    pub chunks_freed: u64,
    pub chunks_missing: u64,
}

/// Scrub: the verification of all chunks.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ScrubStats {
    /// Every chunk that was on this node at this time has been read since, and was either intact or queued for repair.
    pub verified_since: Option<Timestamp>,
    /// When the running pass started.
    pub started_at: Option<Timestamp>,
    /// The number of chunks that the pass has read, and the number of chunks when it started.
    pub chunks_read: u64,
    pub chunks_total: u64,
    /// The number of damaged chunks that were found.
    pub chunks_damaged: u64,
    /// Identifies the last [requested](SharedJobState::request_scrub) pass that has finished, by the id of the new
    /// node whose replacement of another node required it.
    pub scrub_finished_for_node: Option<NodeId>,
}

/// Repair: the recreation of missing copies.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RepairStats {
    pub copies_repaired: u64,
    pub bytes_repaired: u64,
    /// The number of queued chunks of which no node has an intact copy, as of the last round.
    pub chunks_without_intact_copy: u64,
}

/// Totals for the compacted extents (append-only files of chunks) that were deleted from the trash. A record is one
/// stored chunk or shard.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TrashRemovalStats {
    pub extents: u64,
    pub bytes: u64,
    /// Records that were no longer needed, and their bytes.
    pub dead_records: u64,
    pub dead_bytes: u64,
    /// Records that compaction had copied to another extent of the same disk.
    pub moved_records: u64,
    /// Records that turned out to be needed, so that their extents were put back into use. A value above 0 indicates a
    /// fault.
    pub reinstated_records: u64,
}

/// The statistics and shared state of this node's jobs, used by the jobs and the admin API.
#[derive(Default)]
pub struct SharedJobState {
    /// The cell's erasure coding scheme. Never set in a replicated cell.
    pub coding_scheme: OnceLock<ErasureScheme>,
    pub space: SharedSpaceState,
    current: Mutex<JobStatsSnapshot>,
    /// The cell's topology when the last complete census started.
    census_topology: Mutex<Option<Arc<Topology>>>,
    pub(crate) scrub_requested_for_node: Mutex<Option<NodeId>>,
    pub(crate) redundancy: Mutex<RedundancyState>,
    pub(crate) space_report: Mutex<Option<SpaceReport>>,
    /// Notified when the census has queued missing copies.
    pub(crate) missing_copies_queued: Arc<Notify>,
}

impl SharedJobState {
    pub fn snapshot(&self) -> JobStatsSnapshot {
        self.current.lock().clone()
    }

    /// Returns where the disk space is, or `None` if it has not been measured recently.
    pub fn space_report(&self, now: Instant) -> Option<SpaceReport> {
        self.space_report.lock().filter(|report| report.is_current(now))
    }

    pub fn record_freed(&self, freed: FreedStats) {
        let total = &mut self.current.lock().freed;
        total.chunk_count += freed.chunk_count;
        total.bytes += freed.bytes;
    }

    pub fn record_trash_removal(&self, trash_report: &TrashReport) {
        let removal_stats = &mut self.current.lock().trash_removal;
        removal_stats.extents += trash_report.removed_extents as u64;
        removal_stats.bytes += trash_report.reclaimed_bytes;
        removal_stats.dead_records += trash_report.dead_records as u64;
        removal_stats.dead_bytes += trash_report.dead_bytes;
        removal_stats.moved_records += trash_report.moved_records as u64;
        removal_stats.reinstated_records += trash_report.restored_records as u64;
    }

    pub fn record_census_start(&self, started_at: Timestamp) {
        let mut current = self.current.lock();
        current.census =
            CensusStats { started_at: Some(started_at), ended_at: current.census.ended_at, ..CensusStats::default() };
    }

    pub fn record_census_page(&self, chunks: usize, freed: usize, missing: usize) {
        let census = &mut self.current.lock().census;
        census.chunks_checked += chunks as u64;
        census.chunks_freed += freed as u64;
        census.chunks_missing += missing as u64;
        if missing > 0 {
            self.missing_copies_queued.notify_waiters();
        }
    }

    /// Records the end of a census. `topology` is the cell's topology at the start of that census.
    pub fn record_census_end(&self, ended_at: Timestamp, topology: Option<Arc<Topology>>) {
        self.current.lock().census.ended_at = Some(ended_at);
        *self.census_topology.lock() = topology;
    }

    /// Whether a complete census has run under exactly this topology. See also [`Self::total_missing_count`].
    pub fn has_census_for_topology(&self, topology: Option<&Arc<Topology>>) -> bool {
        let census_topology = self.census_topology.lock();
        census_topology
            .as_ref()
            .zip(topology)
            .is_some_and(|(census_topology, topology)| Arc::ptr_eq(census_topology, topology))
    }

    pub fn update_scrub(&self, change: impl FnOnce(&mut ScrubStats)) {
        change(&mut self.current.lock().scrub);
    }

    /// Requests one pass of scrub at full speed before `new_node` replaces a node. Returns whether it has finished.
    pub fn request_scrub(&self, new_node: NodeId) -> bool {
        *self.scrub_requested_for_node.lock() = Some(new_node);
        self.current.lock().scrub.scrub_finished_for_node == Some(new_node)
    }

    pub fn record_repair(&self, bytes: u32) {
        metrics::counter!("bulkhead_chunk_copies_repaired_total").increment(1);
        let repair = &mut self.current.lock().repair;
        repair.copies_repaired += 1;
        repair.bytes_repaired += u64::from(bytes);
    }

    pub fn record_queue_scan(&self, scan_result: QueueScanResult) {
        self.current.lock().last_queue_scan = Some(scan_result);
    }

    pub fn set_chunks_without_intact_copy(&self, chunks: u64) {
        self.current.lock().repair.chunks_without_intact_copy = chunks;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_chunks_are_known_only_after_census_of_current_topology() {
        let stats = SharedJobState::default();
        let [previous, current] = [(), ()].map(|()| Arc::new(Topology::new(Vec::new())));
        assert!(!stats.has_census_for_topology(None));
        assert!(!stats.has_census_for_topology(Some(&current)));
        stats.record_census_end(Timestamp(1), Some(Arc::clone(&previous)));
        assert!(!stats.has_census_for_topology(Some(&current)), "the topology changed during the census");
        stats.record_census_end(Timestamp(2), Some(Arc::clone(&current)));
        assert!(stats.has_census_for_topology(Some(&current)));
        stats.record_census_end(Timestamp(3), None);
        assert!(!stats.has_census_for_topology(None) && !stats.has_census_for_topology(Some(&current)));
    }
}
