//! Finds slow disks by comparing their latency with the cell's median.

use crate::limits::{SLOW_DISK_MIN_MICROSECONDS, SLOW_DISK_RATIO, SLOW_DISK_SAMPLES_MIN};
use bulkhead_api::CellNodeStorage;
use bulkhead_model::{
    NodeId,
    api::cell::{DiskLatency, NodeDisk, NodeDiskState, NodeStorage},
};

/// A node's storage statistics, or the reason why they are unavailable.
#[derive(Debug, Clone)]
pub struct NodeStorageResponse {
    pub node: NodeId,
    pub storage: Result<NodeStorage, String>,
}

/// Compares the disk latencies of a cell's nodes, and marks the slow disks.
pub fn compare_disk_latencies(mut responses: Vec<NodeStorageResponse>) -> Vec<CellNodeStorage> {
    // Index disks and data disks are compared separately, because the index is often on a faster kind of disk.
    for has_index in [true, false] {
        let disks = responses.iter_mut().flat_map(|response| &mut response.storage).flat_map(|node| &mut node.disks);
        mark_slow(disks.filter(|disk| disk.has_index == has_index && disk.state == NodeDiskState::Healthy).collect());
    }

    let disks: Vec<_> =
        responses.iter().filter_map(|response| response.storage.as_ref().ok()).map(|node| &node.disk_totals).collect();
    let median_sync_latency = median_p99(&disks, |disk| disk.sync_latency);
    let median_read_latency = median_p99(&disks, |disk| disk.read_latency);
    let slowness_reasons = |node: &NodeStorage| {
        let latencies = [
            ("fsync", node.disk_totals.sync_latency, median_sync_latency),
            ("read", node.disk_totals.read_latency, median_read_latency),
        ];
        latencies
            .into_iter()
            .filter_map(|(operation, latency, median)| slowness_reason(operation, latency, median))
            .collect()
    };

    let nodes = responses.iter().map(|response| CellNodeStorage {
        node: response.node,
        slow_disk_operations: response.storage.as_ref().map(slowness_reasons).unwrap_or_default(),
        storage: response.storage.as_ref().ok().cloned(),
        unreachable_reason: response.storage.as_ref().err().cloned(),
    });

    nodes.collect()
}

fn mark_slow(disks: Vec<&mut NodeDisk>) {
    let median_sync_latency = median_p99(&disks, |disk| disk.sync_latency);
    let median_read_latency = median_p99(&disks, |disk| disk.read_latency);
    for disk in disks {
        if let Some(reason) = slowness_reason("fsync", disk.sync_latency, median_sync_latency)
            .or_else(|| slowness_reason("read", disk.read_latency, median_read_latency))
        {
            disk.state = NodeDiskState::Slow;
            disk.reason = Some(reason);
        }
    }
}

/// Returns the median of the p99 latencies, in microseconds, of the disks that have enough samples. Returns `None` if
/// there are fewer than three such disks.
fn median_p99<D>(disks: &[D], latency_of: impl Fn(&D) -> DiskLatency) -> Option<u64> {
    let mut latencies: Vec<_> =
        disks.iter().map(latency_of).filter(has_enough_samples).map(|latency| latency.p99_microseconds).collect();
    latencies.sort_unstable();
    (latencies.len() >= 3).then(|| latencies[latencies.len() / 2])
}

fn has_enough_samples(latency: &DiskLatency) -> bool {
    latency.samples >= SLOW_DISK_SAMPLES_MIN
}

fn slowness_reason(operation: &str, latency: DiskLatency, median: Option<u64>) -> Option<String> {
    let median = median?;
    let latency = Some(latency).filter(has_enough_samples)?.p99_microseconds;
    let threshold = median.saturating_mul(SLOW_DISK_RATIO).max(SLOW_DISK_MIN_MICROSECONDS);
    (latency > threshold)
        .then(|| format!("{operation}: p99 {} ms, cell's median {} ms", latency / 1_000, median / 1_000))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use bulkhead_model::{
        Timestamp,
        api::cell::{CensusStatus, DiskCondition, DiskStatus, ScrubStatus, TrashStatus},
    };

    pub fn node_response(node: u64, samples: u64, p99_milliseconds: u64) -> NodeStorageResponse {
        let sync_latency = DiskLatency { samples, p99_microseconds: p99_milliseconds * 1_000 };
        let disk = DiskStatus {
            condition: DiskCondition::Healthy,
            full: false,
            free_bytes: None,
            reserve_bytes: 0,
            sync_latency,
            read_latency: DiskLatency::default(),
        };

        let storage = NodeStorage {
            node: NodeId(node),
            az: "az-a".parse().expect("a valid AZ name"),
            now: Timestamp(0),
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
            chunks: 0,
            extents: vec![],
            trash: TrashStatus::default(),
            missing_copies: 0,
            corrupt_chunks: 0,
            repair_backlog: 0,
            chunks_without_intact_copy: 0,
            repaired_copies: 0,
            repaired_bytes: 0,
            freed_chunks: 0,
            freed_bytes: 0,
            open_upload_epochs: 0,
            census: CensusStatus::default(),
            scrub: ScrubStatus::default(),
        };

        NodeStorageResponse { node: NodeId(node), storage: Ok(storage) }
    }

    fn slow_nodes(responses: Vec<NodeStorageResponse>) -> Vec<u64> {
        compare_disk_latencies(responses)
            .into_iter()
            .filter(|node| !node.slow_disk_operations.is_empty())
            .map(|node| node.node.0)
            .collect()
    }

    #[test]
    fn data_disk_is_compared_only_with_other_data_disks() {
        let node = |(node, data_disk_latency_ms): (u64, u64)| {
            let disk = |has_index, milliseconds: u64| {
                let read_latency = DiskLatency { samples: 500, p99_microseconds: milliseconds * 1_000 };
                NodeDisk { has_index, read_latency, state: NodeDiskState::Healthy, ..NodeDisk::default() }
            };
            let mut response = node_response(node, 0, 0);
            response.storage.as_mut().expect("the node reported its storage").disks =
                vec![disk(true, 1), disk(false, data_disk_latency_ms)];
            response
        };

        let nodes = compare_disk_latencies([(1, 25), (2, 110), (3, 900)].map(node).into());
        let disks = nodes.iter().flat_map(|node| &node.storage).flat_map(|node| &node.disks);
        let states: Vec<_> = disks.map(|disk| disk.state.name()).collect();
        assert_eq!(states, ["healthy", "healthy", "healthy", "healthy", "healthy", "slow"]);
    }

    #[test]
    fn disk_far_above_median_latency_is_slow() {
        assert_eq!(
            slow_nodes(vec![node_response(1, 500, 10), node_response(2, 500, 12), node_response(3, 500, 200)]),
            [3]
        );

        assert_eq!(
            slow_nodes(vec![node_response(1, 500, 10), node_response(2, 500, 12), node_response(3, 500, 40)]),
            [0; 0]
        );

        assert_eq!(
            slow_nodes(vec![node_response(1, 500, 1), node_response(2, 500, 1), node_response(3, 500, 9)]),
            [0; 0],
            "a latency below the minimum threshold is not slow"
        );
    }

    #[test]
    fn too_few_samples_or_nodes_mark_no_disk_as_slow() {
        assert_eq!(
            slow_nodes(vec![node_response(1, 500, 10), node_response(2, 500, 12), node_response(3, 3, 900)]),
            [0; 0]
        );

        let unreachable_node = NodeStorageResponse { node: NodeId(1), storage: Err("refused".into()) };
        let nodes =
            compare_disk_latencies(vec![unreachable_node, node_response(2, 500, 1), node_response(3, 500, 900)]);
        assert_eq!(nodes[0].unreachable_reason.as_deref(), Some("refused"));
        assert!(nodes.iter().all(|node| node.slow_disk_operations.is_empty()));
    }
}
