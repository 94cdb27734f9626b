//! Changes the disks of a node, and finds slow disks by comparing their latency with the cell's median.

use super::{CellError, Cells};
use crate::limits::{SLOW_DISK_FLOOR_MICROSECONDS, SLOW_DISK_RATIO, SLOW_DISK_SAMPLES_MIN};
use bulkhead_api::CellNodeStorage;
use bulkhead_model::{
    CellId, NodeId,
    api::cell::{
        AddDisk, DiskLatency, NodeDisk, NodeDiskState, NodeStorage, RemoveDisk, ReplaceDisk, ScrubProgress,
        ScrubRequest,
    },
};
use http::Method;
use std::net::SocketAddr;

impl Cells {
    pub async fn add_disk(&self, cell: &CellId, node: SocketAddr, body: &AddDisk) -> Result<NodeDisk, CellError> {
        self.on_node(cell, node, Method::POST, "/admin/v1/disks", Some(body)).await
    }

    pub async fn scrub(
        &self,
        cell: &CellId,
        node: SocketAddr,
        body: &ScrubRequest,
    ) -> Result<ScrubProgress, CellError> {
        self.on_node(cell, node, Method::POST, "/admin/v1/scrub", Some(body)).await
    }

    pub async fn remove_disk(&self, cell: &CellId, node: SocketAddr, body: &RemoveDisk) -> Result<NodeDisk, CellError> {
        self.on_node(cell, node, Method::POST, "/admin/v1/disks/remove", Some(body)).await
    }

    pub async fn replace_disk(
        &self,
        cell: &CellId,
        node: SocketAddr,
        body: &ReplaceDisk,
    ) -> Result<NodeDisk, CellError> {
        self.on_node(cell, node, Method::POST, "/admin/v1/disks/replace", Some(body)).await
    }
}

/// A node's storage figures, or the reason why there are none.
#[derive(Debug, Clone)]
pub struct Answer {
    pub node: NodeId,
    pub storage: Result<NodeStorage, String>,
}

/// Compares the nodes of a cell, and marks slow disks.
pub fn compare(mut answers: Vec<Answer>) -> Vec<CellNodeStorage> {
    // The index is often on a faster kind of disk.
    for has_index in [true, false] {
        let disks = answers.iter_mut().flat_map(|answer| &mut answer.storage).flat_map(|node| &mut node.disks);
        mark_slow(disks.filter(|disk| disk.has_index == has_index && disk.state == NodeDiskState::Healthy).collect());
    }
    let disks: Vec<_> =
        answers.iter().filter_map(|answer| answer.storage.as_ref().ok()).map(|node| &node.disk).collect();
    let syncs = median(&disks, |disk| disk.sync);
    let reads = median(&disks, |disk| disk.read);
    let slow_for = |node: &NodeStorage| {
        let seen = [("fsync", node.disk.sync, syncs), ("read", node.disk.read, reads)];
        seen.into_iter().filter_map(|(what, own, median)| slow(what, own, median)).collect()
    };
    let shown = answers.iter().map(|answer| CellNodeStorage {
        node: answer.node,
        slow: answer.storage.as_ref().map(slow_for).unwrap_or_default(),
        storage: answer.storage.as_ref().ok().cloned(),
        unreachable: answer.storage.as_ref().err().cloned(),
    });
    shown.collect()
}

fn mark_slow(disks: Vec<&mut NodeDisk>) {
    let syncs = median(&disks, |disk| disk.sync);
    let reads = median(&disks, |disk| disk.read);
    for disk in disks {
        if let Some(why) = slow("fsync", disk.sync, syncs).or_else(|| slow("read", disk.read, reads)) {
            disk.state = NodeDiskState::Slow;
            disk.why = Some(why);
        }
    }
}

/// The median p99 of the disks with enough samples; `None` when these are fewer than three.
fn median<D>(disks: &[D], of: impl Fn(&D) -> DiskLatency) -> Option<u64> {
    let mut seen: Vec<_> = disks.iter().map(of).filter(enough).map(|latency| latency.p99_microseconds).collect();
    seen.sort_unstable();
    (seen.len() >= 3).then(|| seen[seen.len() / 2])
}

fn enough(latency: &DiskLatency) -> bool {
    latency.samples >= SLOW_DISK_SAMPLES_MIN
}

fn slow(what: &str, own: DiskLatency, median: Option<u64>) -> Option<String> {
    let median = median?;
    let own = Some(own).filter(enough)?.p99_microseconds;
    let bound = median.saturating_mul(SLOW_DISK_RATIO).max(SLOW_DISK_FLOOR_MICROSECONDS);
    (own > bound).then(|| format!("{what}: p99 {} ms, cell's median {} ms", own / 1_000, median / 1_000))
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use bulkhead_model::{
        Timestamp,
        api::cell::{CensusStorage, DiskCondition, DiskStorage, ScrubStorage, TrashStorage},
    };

    pub fn answer(node: u64, samples: u64, p99_milliseconds: u64) -> Answer {
        let sync = DiskLatency { samples, p99_microseconds: p99_milliseconds * 1_000 };
        let disk = DiskStorage {
            condition: DiskCondition::Healthy,
            full: false,
            free_bytes: None,
            reserve_bytes: 0,
            sync,
            read: DiskLatency::default(),
        };
        let storage = NodeStorage {
            node: NodeId(node),
            az: "az-a".parse().expect("a label"),
            now: Timestamp(0),
            machine_clock: None,
            disk,
            disks: Vec::new(),
            shard_disks: None,
            redundancy: None,
            coding: None,
            chunks: 0,
            extents: vec![],
            trash: TrashStorage::default(),
            missing: 0,
            corrupt: 0,
            repair_backlog: 0,
            without_source: 0,
            repaired_copies: 0,
            repaired_bytes: 0,
            freed_chunks: 0,
            freed_bytes: 0,
            open_epochs: 0,
            census: CensusStorage::default(),
            scrub: ScrubStorage::default(),
        };
        Answer { node: NodeId(node), storage: Ok(storage) }
    }

    fn slow_nodes(answers: Vec<Answer>) -> Vec<u64> {
        compare(answers).into_iter().filter(|node| !node.slow.is_empty()).map(|node| node.node.0).collect()
    }

    #[test]
    fn a_data_disk_is_compared_with_the_other_data_disks() {
        let node = |(node, data_ms): (u64, u64)| {
            let disk = |has_index, milliseconds: u64| {
                let read = DiskLatency { samples: 500, p99_microseconds: milliseconds * 1_000 };
                NodeDisk { has_index, read, state: NodeDiskState::Healthy, ..NodeDisk::default() }
            };
            let mut answer = answer(node, 0, 0);
            answer.storage.as_mut().expect("answered").disks = vec![disk(true, 1), disk(false, data_ms)];
            answer
        };
        let nodes = compare([(1, 25), (2, 110), (3, 900)].map(node).into());
        let disks = nodes.iter().flat_map(|node| &node.storage).flat_map(|node| &node.disks);
        let states: Vec<_> = disks.map(|disk| disk.state.name()).collect();
        assert_eq!(states, ["healthy", "healthy", "healthy", "healthy", "healthy", "slow"]);
    }

    #[test]
    fn a_disk_that_takes_much_longer_than_most_is_slow() {
        assert_eq!(slow_nodes(vec![answer(1, 500, 10), answer(2, 500, 12), answer(3, 500, 200)]), [3]);
        assert_eq!(slow_nodes(vec![answer(1, 500, 10), answer(2, 500, 12), answer(3, 500, 40)]), [0; 0]);
        assert_eq!(
            slow_nodes(vec![answer(1, 500, 1), answer(2, 500, 1), answer(3, 500, 9)]),
            [0; 0],
            "below the floor"
        );
    }

    #[test]
    fn few_operations_and_few_nodes_tell_nothing() {
        assert_eq!(slow_nodes(vec![answer(1, 500, 10), answer(2, 500, 12), answer(3, 3, 900)]), [0; 0]);
        let silent = Answer { node: NodeId(1), storage: Err("refused".into()) };
        let shown = compare(vec![silent, answer(2, 500, 1), answer(3, 500, 900)]);
        assert_eq!(shown[0].unreachable.as_deref(), Some("refused"));
        assert!(shown.iter().all(|node| node.slow.is_empty()));
    }
}
