//! Checks that a cell has all copies of all chunks.

use super::runner::{Fixture, poll};
use crate::limits::FULL_REDUNDANCY_TIMEOUT;
use bulkhead_api::CellStorage;
use bulkhead_loadtest::clock;
use bulkhead_model::{Timestamp, api::cell::NodeStorage};

/// The background scans (census and scrub) that every node must have finished since a given time.
#[derive(Debug, Clone, Copy)]
pub struct RequiredScans {
    /// Only scans that started at or after this time count.
    pub since: Timestamp,
    /// Whether every node must have compared all its chunks with the index.
    pub census: bool,
    /// Whether every node must have read all its chunks.
    pub scrub: bool,
}

impl RequiredScans {
    /// Requires a census that starts now or later.
    pub fn census_from_now() -> Self {
        Self { since: Timestamp(clock::unix_millis()), census: true, scrub: false }
    }
}

impl Fixture {
    /// Waits until every node has finished a new census, and reports no missing or damaged chunk copy.
    pub async fn wait_for_full_redundancy(&self) -> anyhow::Result<CellStorage> {
        self.watch_repair(RequiredScans::census_from_now(), |_| {}).await
    }

    /// Like [`Self::wait_for_full_redundancy`], for other scans. `on_poll` is called with each storage report.
    pub async fn watch_repair(
        &self,
        scans: RequiredScans,
        mut on_poll: impl FnMut(&CellStorage),
    ) -> anyhow::Result<CellStorage> {
        let check = async || {
            let storage = self.storage().await?;
            on_poll(&storage);
            redundancy_problem(&storage, scans).map_or(Ok(storage), |problem| Err(anyhow::Error::msg(problem)))
        };
        poll("the cell is not whole", FULL_REDUNDANCY_TIMEOUT, check).await
    }
}

/// Returns the storage reports of all nodes that responded.
pub fn node_reports(storage: &CellStorage) -> impl Iterator<Item = &NodeStorage> {
    storage.nodes.iter().filter_map(|node| node.storage.as_ref())
}

/// The first problem that keeps the cell from full redundancy, if any.
fn redundancy_problem(storage: &CellStorage, scans: RequiredScans) -> Option<String> {
    storage.nodes.iter().find_map(|node| match &node.storage {
        None => Some(format!("node {} does not answer", node.node)),
        Some(report) => node_problem(report, scans).map(|description| format!("node {}: {description}", node.node)),
    })
}

fn node_problem(node: &NodeStorage, scans: RequiredScans) -> Option<String> {
    let counts = [
        (node.missing_copies, "copies are missing"),
        (node.corrupt_chunks, "copies are damaged"),
        (node.repair_backlog, "copies must still be made"),
        (node.chunks_without_intact_copy, "chunks are on no node"),
    ];

    if let Some((count, description)) = counts.into_iter().find(|(count, _)| *count > 0) {
        return Some(format!("{count} {description}"));
    }

    let census = &node.census;
    let census_finished =
        census.started_at.is_some_and(|started_at| started_at >= scans.since) && census.finished_at > census.started_at;
    if scans.census && !census_finished {
        return Some("it has not compared its chunks with the index since".into());
    }

    let scrub_finished = node.scrub.verified_since.is_some_and(|scrubbed_at| scrubbed_at >= scans.since);
    (scans.scrub && !scrub_finished).then(|| "it has not read its chunks since".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{
        NodeId,
        api::cell::{CensusStatus, DiskCondition, DiskLatency, DiskStatus, ScrubStatus, TrashStatus},
    };

    /// Builds a node report. `timestamps` holds the start and end of its census and the time of its scrub.
    fn node_report(missing: u64, corrupt: u64, timestamps: [u64; 3]) -> NodeStorage {
        let [started_at, finished_at, scrubbed_at] = timestamps.map(|timestamp| Some(Timestamp(timestamp)));
        let disk = DiskStatus {
            condition: DiskCondition::Healthy,
            full: false,
            free_bytes: None,
            reserve_bytes: 0,
            sync_latency: DiskLatency::default(),
            read_latency: DiskLatency::default(),
        };

        NodeStorage {
            node: NodeId(1),
            az: "az-a".parse().expect("a valid AZ name"),
            now: Timestamp(9),
            machine_time: None,
            clock: None,
            stored_time: None,
            space: None,
            shortened_undo_logs: None,
            disk_totals: disk,
            disks: Vec::new(),
            shard_disks: None,
            repair_progress: None,
            erasure_coding: None,
            chunks: 1,
            extents: Vec::new(),
            trash: TrashStatus::default(),
            missing_copies: missing,
            corrupt_chunks: corrupt,
            repair_backlog: 0,
            chunks_without_intact_copy: 0,
            repaired_copies: 0,
            repaired_bytes: 0,
            freed_chunks: 0,
            freed_bytes: 0,
            open_upload_epochs: 1,
            census: CensusStatus { started_at, finished_at, ..CensusStatus::default() },
            scrub: ScrubStatus { verified_since: scrubbed_at, ..ScrubStatus::default() },
        }
    }

    fn single_node_cell(storage: Option<NodeStorage>) -> CellStorage {
        use bulkhead_api::CellNodeStorage;
        CellStorage {
            nodes: vec![CellNodeStorage {
                node: NodeId(1),
                storage,
                unreachable_reason: None,
                slow_disk_operations: Vec::new(),
            }],
        }
    }

    #[test]
    fn full_redundancy_requires_recent_scans_and_no_bad_copies() {
        let scans = RequiredScans { since: Timestamp(5), census: true, scrub: true };
        let find_problem = |storage| redundancy_problem(&single_node_cell(storage), scans);
        assert_eq!(find_problem(Some(node_report(0, 0, [5, 6, 5]))), None);
        for (case, storage) in [
            ("silent", None),
            ("missing", Some(node_report(1, 0, [5, 6, 5]))),
            ("corrupt", Some(node_report(0, 1, [5, 6, 5]))),
            ("compared before", Some(node_report(0, 0, [4, 6, 5]))),
            ("compared in part", Some(node_report(0, 0, [7, 6, 5]))),
            ("read before", Some(node_report(0, 0, [5, 6, 4]))),
        ] {
            assert!(find_problem(storage).is_some(), "{case}");
        }
    }
}
