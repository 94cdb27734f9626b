//! The reports in which the nodes of a cell tell each other about their space and their reads, once a second.

use super::plan::SpaceRequest;
use bulkhead_cell_index::running_reads::UnreadGarbage;
use bulkhead_model::NodeId;
use bulkhead_raft_store::PeerStatusExchange;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;
use tokio::time::Instant;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeReport {
    pub request: Option<SpaceRequest>,
    /// The rate of the uploads that this node receives from clients.
    pub uploaded_bytes_per_second: u64,
    pub is_space_short: bool,
    /// Empty in a response to a node that has no use for it.
    pub unread_garbage: UnreadGarbage,
}

/// This node's report, and those that the other nodes sent in the last round.
#[derive(Debug, Default)]
pub struct ReportExchange {
    own: Mutex<NodeReport>,
    peers: Mutex<BTreeMap<NodeId, NodeReport>>,
}

impl ReportExchange {
    pub fn publish(&self, report: NodeReport) {
        *self.own.lock() = report;
    }

    /// Returns the report of each member, or `None` if the member has not responded.
    pub fn reports_of(&self, members: &[NodeId], this_node: NodeId) -> Vec<Option<NodeReport>> {
        let own = self.own.lock().clone();
        let peers = self.peers.lock();
        members.iter().map(|node| if *node == this_node { Some(&own) } else { peers.get(node) }.cloned()).collect()
    }
}

impl PeerStatusExchange for ReportExchange {
    fn name(&self) -> &'static str {
        "/jobs/space"
    }

    fn build_request(&self, _node_count: usize) -> Vec<u8> {
        vec![u8::from(self.own.lock().is_space_short)]
    }

    fn respond(&self, request: &[u8]) -> Option<Vec<u8>> {
        let own = self.own.lock();
        let unread_garbage = if *request.first()? == 0 { UnreadGarbage::default() } else { own.unread_garbage.clone() };
        postcard::to_vec(&NodeReport { unread_garbage, ..*own }).ok()
    }

    fn on_responses(&self, responses: Vec<(NodeId, Option<Vec<u8>>)>, _requested_at: Instant) {
        let decode = |(node, response): (NodeId, Option<Vec<u8>>)| Some((node, postcard::from_bytes(&response?).ok()?));
        *self.peers.lock() = responses.into_iter().filter_map(decode).collect();
    }
}
