//! Tracks whether enough nodes have free disk space. Every write adds to the Raft log and the metadata index of all
//! nodes, including those whose disks are full. The cell keeps working as long as no more than a minority of its nodes
//! fail for lack of space, so writes are accepted only while a majority of all nodes and a majority of the Raft voters
//! have space.

use super::{ChunkStore, upload_pacer::UploadPacer};
use bulkhead_cell_limits::FAILED_SPACE_POLLS_MAX;
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_raft_store::PeerStatusExchange;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicBool, Ordering},
};
use tokio::time::Instant;

/// The request for a node's shortfall, the number of bytes that it must free to have space again.
const SHORTFALL_REQUEST: [u8; 1] = [1];

/// The disk space that each node last reported, and whether space is *scarce*: at least one node is full, and no
/// majority is known to have space.
#[derive(Debug, Default)]
pub struct DiskSpaceTracker {
    node_states: Mutex<BTreeMap<NodeId, NodeSpaceState>>,
    is_scarce: AtomicBool,
}

#[derive(Debug, Clone, Copy, Default)]
struct NodeSpaceState {
    is_voter: bool,
    /// Whether the node last reported that its disk is full.
    is_full: bool,
    /// The number of requests that have failed since the node's last response.
    consecutive_failed_polls: u32,
}

/// Encodes a node's response: a byte that is 0 if its disk is full, and the shortfall as a big-endian `u64`.
fn encode_shortfall(shortfall_bytes: u64) -> Vec<u8> {
    [&[u8::from(shortfall_bytes == 0)], shortfall_bytes.to_be_bytes().as_slice()].concat()
}

fn decode_shortfall(response: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(response.get(1..)?.try_into().ok()?))
}

impl DiskSpaceTracker {
    /// Records the shortfalls of one round of polling. `None` means that the node did not respond. The state of nodes
    /// that are not listed is dropped.
    fn record_poll_results(&self, responses: &[(NodeId, Option<u64>)], is_voter: impl Fn(NodeId) -> bool) {
        let mut node_states = self.node_states.lock();
        let previous_states = std::mem::take(&mut *node_states);
        for (node, report) in responses {
            let previous_state = previous_states.get(node).copied().unwrap_or_default();
            let is_voter = is_voter(*node);
            let state = match *report {
                Some(shortfall) => NodeSpaceState { is_voter, is_full: shortfall > 0, consecutive_failed_polls: 0 },
                None => NodeSpaceState {
                    is_voter,
                    consecutive_failed_polls: previous_state.consecutive_failed_polls.saturating_add(1),
                    ..previous_state
                },
            };

            node_states.insert(*node, state);
        }

        let counts = all_nodes_and_voters(&node_states).map(|nodes| {
            let full_count = nodes.iter().filter(|node_state| node_state.is_full).count();
            let unresponsive_count = nodes
                .iter()
                .filter(|node_state| {
                    !node_state.is_full && node_state.consecutive_failed_polls >= FAILED_SPACE_POLLS_MAX
                })
                .count();
            (nodes.len(), full_count, unresponsive_count)
        });

        let is_scarce = counts
            .iter()
            .any(|&(node_count, full_count, unresponsive_count)| is_scarce(node_count, full_count, unresponsive_count));
        let [(_, full, unresponsive), _] = counts;
        drop(node_states);
        if self.is_scarce.swap(is_scarce, Ordering::Relaxed) != is_scarce {
            tracing::warn!(is_scarce, full, silent = unresponsive, "the cell's disk-full status changed");
        }
    }
}

/// Returns the states of all nodes, and those of the voters only. A majority of each set must have space.
fn all_nodes_and_voters(node_states: &BTreeMap<NodeId, NodeSpaceState>) -> [Vec<NodeSpaceState>; 2] {
    [
        node_states.values().copied().collect(),
        node_states.values().copied().filter(|node_state| node_state.is_voter).collect(),
    ]
}

/// Returns whether at least one node is full and no majority is known to have space.
fn is_scarce(node_count: usize, full_count: usize, unresponsive_count: usize) -> bool {
    full_count > 0 && node_count.saturating_sub(full_count + unresponsive_count) <= node_count / 2
}

impl ChunkStore {
    /// Returns whether object bodies are rejected because too few nodes have space for the log and index entries that
    /// come with them.
    pub fn is_space_scarce(&self) -> bool {
        self.inner.disk_space.is_scarce.load(Ordering::Relaxed)
    }

    /// Returns the number of consecutive rounds of status reports in which `node` has not responded.
    pub fn missed_status_rounds(&self, node: NodeId) -> u32 {
        self.inner.disk_space.node_states.lock().get(&node).map_or(0, |state| state.consecutive_failed_polls)
    }

    pub fn upload_pacer(&self) -> &UploadPacer {
        &self.inner.upload_pacer
    }
}

/// Contributes this node's disk space to the status reports that nodes exchange periodically, and collects that of the
/// other nodes.
impl PeerStatusExchange for ChunkStore {
    fn name(&self) -> &'static str {
        "/chunks/room"
    }

    fn build_request(&self, _nodes: usize) -> Vec<u8> {
        SHORTFALL_REQUEST.into()
    }

    fn respond(&self, _request: &[u8]) -> Option<Vec<u8>> {
        Some(encode_shortfall(self.local_shortfall()))
    }

    fn on_responses(&self, responses: Vec<(NodeId, Option<Vec<u8>>)>, _requested_at: Instant) {
        let Some(topology) = self.inner.topology.load_full() else { return };
        let responses = responses.into_iter().chain([(self.inner.node, self.respond(&SHORTFALL_REQUEST))]);
        let reports: BTreeMap<_, _> =
            responses.map(|(node, response)| (node, response.as_deref().and_then(decode_shortfall))).collect();
        let report_of = |member: &Member| (member.node, reports.get(&member.node).copied().flatten());
        self.inner.disk_space.record_poll_results(&topology.members().map(report_of).collect::<Vec<_>>(), |node| {
            topology.is_voter(node)
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn response_keeps_its_encoding() {
        for (shortfall, response) in [(0, [1, 0, 0, 0, 0, 0, 0, 0, 0]), (258, [0, 0, 0, 0, 0, 0, 0, 1, 2])] {
            assert_eq!(encode_shortfall(shortfall), response);
            assert_eq!(decode_shortfall(&response), Some(shortfall));
        }
    }

    #[test]
    fn writes_continue_while_most_nodes_have_space() {
        for (nodes, full, unresponsive, expected) in [
            (3, 0, 0, false),
            (3, 1, 0, false),
            (3, 2, 0, true),
            (3, 1, 1, true),
            (3, 0, 2, false),
            (9, 4, 0, false),
            (9, 4, 1, true),
            (1, 1, 0, true),
            (0, 0, 0, false),
        ] {
            assert_eq!(is_scarce(nodes, full, unresponsive), expected, "{full} and {unresponsive} of {nodes}");
        }
    }

    #[test]
    fn learners_with_space_do_not_compensate_for_full_voters() {
        let tracker = DiskSpaceTracker::default();
        for (full_nodes, expected) in [(1..=2, true), (3..=6, false), (4..=8, true)] {
            let report = |is_full: bool| Some(u64::from(is_full));
            let responses: Vec<_> = (1..=9).map(|node| (NodeId(node), report(full_nodes.contains(&node)))).collect();
            tracker.record_poll_results(&responses, |node| node.0 <= 3);
            assert_eq!(tracker.is_scarce.load(Ordering::Relaxed), expected);
        }
    }

    #[test]
    fn last_report_applies_until_a_node_is_unresponsive_for_too_long() {
        let tracker = DiskSpaceTracker::default();
        let is_scarce_after_round = |first, second| {
            let report = |has_space: Option<bool>| has_space.map(|has_space| u64::from(!has_space));
            tracker.record_poll_results(
                &[(NodeId(1), report(first)), (NodeId(2), report(second)), (NodeId(3), report(Some(true)))],
                |_| true,
            );
            tracker.is_scarce.load(Ordering::Relaxed)
        };

        assert!(!is_scarce_after_round(Some(false), Some(true)));
        for _ in 1..FAILED_SPACE_POLLS_MAX {
            assert!(!is_scarce_after_round(None, None), "the node is not considered unresponsive yet");
        }

        assert!(is_scarce_after_round(None, None));
        assert!(!is_scarce_after_round(None, Some(true)));
    }
}
