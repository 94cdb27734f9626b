//! Collects the state of a cell's nodes. While the cell is healthy, one node returns a summary of all nodes in a single
//! call. Nodes that are missing from the summary are called directly.
//!
//! Invariant: a node counts as unresponsive only after a direct call to it has failed. It then stays unresponsive until
//! a direct call succeeds.

use super::{CellAdminClient, CellError};
use crate::limits::CELL_SUMMARY_TIMEOUT;
use bulkhead_api::CellNode;
use bulkhead_model::{
    CellId, NodeId, Timestamp,
    api::{
        cell::{
            AccountsNeedingAction, CELL_SUMMARY, CellSummary, IndexRecovery, NODE_JOBS, NODE_LOAD, NODE_STORAGE,
            NodeJobs, NodeLoad, NodeStatus, NodeStorage, NodeSummary, RequestCounts,
        },
        control_plane::DamagedObject,
        endpoint::{ENDPOINT_STATUS, EndpointStatus},
    },
};
use futures::{
    FutureExt as _,
    future::{join, join_all, join5},
};
use tokio::time::Instant;

/// One observation of all nodes of a cell.
#[derive(Debug)]
pub struct CellReport {
    pub polled_at: Instant,
    /// `polled_at` as wall-clock time, for comparison with the nodes' clocks.
    pub polled_at_wall_time: Timestamp,
    /// The nodes, in the same order as in the cell's record.
    pub nodes: Vec<NodeObservation>,
    /// The objects with lost chunks, and the objects that are unreadable until a disk or node is available again.
    /// [`CellAdminClient::fetch_report`] leaves both lists empty for its caller to fill in.
    pub damaged_objects: Vec<DamagedObject>,
    pub unavailable_objects: Vec<DamagedObject>,
    /// Whether the nodes have confirmed that no object needs any of the chunks that they count as lost.
    pub has_lost_only_unused_chunks: bool,
}

/// The state of one node. Parts that the node did not report are `None`.
#[derive(Debug)]
pub struct NodeObservation {
    pub node: NodeId,
    pub status: Result<NodeStatus, CellError>,
    pub load: Option<NodeLoad>,
    pub storage: Option<NodeStorage>,
    pub jobs: Option<NodeJobs>,
    pub endpoint: Result<Option<EndpointStatus>, CellError>,
    pub replication_revision: Option<u64>,
    pub index_damage: Option<String>,
    pub recovery: Option<IndexRecovery>,
    pub request_counts: Vec<RequestCounts>,
    pub accounts_needing_action: Option<AccountsNeedingAction>,
}

impl CellReport {
    pub fn is_unresponsive(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|entry| entry.node == node && entry.status.is_err())
    }

    /// Returns whether any node that responded reports chunks of which no node has an intact copy.
    pub fn has_lost_chunks(&self) -> bool {
        self.nodes.iter().any(NodeObservation::has_lost_chunks)
    }

    /// Returns the node's status, or `None` if the node did not respond.
    pub fn status_of(&self, node: NodeId) -> Option<&NodeStatus> {
        self.nodes.iter().flat_map(|observation| &observation.status).find(|status| status.node == node)
    }

    /// The latest recovery of the cell's index that any node reports.
    pub fn latest_recovery(&self) -> Option<&IndexRecovery> {
        self.nodes.iter().flat_map(|entry| &entry.recovery).max_by_key(|recovery| (recovery.at, recovery.is_finished))
    }

    /// Returns the accounts that need action from the control plane or an operator, as reported by the most up-to-date
    /// node (the one with the highest applied log position).
    pub fn accounts_needing_action(&self) -> Option<&AccountsNeedingAction> {
        let values_by_applied_index = self.nodes.iter().filter_map(|entry| {
            Some((entry.status.as_ref().ok()?.applied_index, entry.accounts_needing_action.as_ref()?))
        });
        values_by_applied_index
            .max_by_key(|(applied, _)| *applied)
            .map(|(_, accounts_needing_action)| accounts_needing_action)
    }

    /// Returns the revision of the cell's S3 bucket replication rules, as reported by the most up-to-date node. Returns
    /// `None` if no node reported one.
    pub fn replication_revision(&self) -> Option<u64> {
        let values_by_applied_index = self
            .nodes
            .iter()
            .filter_map(|entry| Some((entry.status.as_ref().ok()?.applied_index, entry.replication_revision?)));
        values_by_applied_index.max().map(|(_, revision)| revision)
    }
}

impl NodeObservation {
    pub fn has_lost_chunks(&self) -> bool {
        self.storage.as_ref().is_some_and(|storage| storage.chunks_without_intact_copy > 0)
    }

    fn with_only_status(node: NodeId, status: Result<NodeStatus, CellError>) -> Self {
        Self {
            node,
            status,
            load: None,
            storage: None,
            jobs: None,
            endpoint: Ok(None),
            replication_revision: None,
            index_damage: None,
            recovery: None,
            request_counts: Vec::new(),
            accounts_needing_action: None,
        }
    }
}

impl From<NodeSummary> for NodeObservation {
    fn from(summary: NodeSummary) -> Self {
        Self {
            node: summary.status.node,
            status: Ok(summary.status),
            load: Some(summary.load),
            storage: Some(summary.storage),
            jobs: Some(summary.jobs),
            endpoint: Ok(Some(summary.endpoint)),
            replication_revision: summary.replication_revision,
            index_damage: summary.index_damage,
            recovery: summary.recovery,
            request_counts: summary.requests,
            accounts_needing_action: Some(summary.accounts_needing_action),
        }
    }
}

impl CellAdminClient {
    /// Requests the cell's summary from one node, and then queries the nodes that are missing from it. `round` counts
    /// the caller's polls and selects the node that is asked for the summary. Successive polls ask different nodes, and
    /// so detect a node that its peers can reach but the control plane cannot.
    pub async fn fetch_report(
        &self,
        cell: &CellId,
        nodes: &[CellNode],
        round: usize,
        previous_report: Option<&CellReport>,
    ) -> CellReport {
        let polled_at = self.env.clock.now();
        let polled_at_wall_time = self.env.clock.unchecked_time();
        let (unresponsive_nodes, responsive_nodes): (Vec<_>, Vec<_>) = nodes.iter().partition(|node| {
            previous_report.is_some_and(|previous_report| previous_report.is_unresponsive(node.node))
        });
        let unresponsive_node_queries =
            join_all(unresponsive_nodes.into_iter().map(|node| self.query_node(cell, node, true).boxed()));
        let (mut responses, unresponsive_node_responses) =
            join(self.query_via_summary(cell, responsive_nodes, round), unresponsive_node_queries).await;
        responses.extend(unresponsive_node_responses);
        responses.sort_by_key(|entry| nodes.iter().position(|node| node.node == entry.node));
        CellReport {
            polled_at,
            polled_at_wall_time,
            nodes: responses,
            damaged_objects: Vec::new(),
            unavailable_objects: Vec::new(),
            has_lost_only_unused_chunks: false,
        }
    }

    async fn query_via_summary(&self, cell: &CellId, nodes: Vec<&CellNode>, round: usize) -> Vec<NodeObservation> {
        let Some(summary_node) = nodes.get(round % nodes.len().max(1)) else { return Vec::new() };
        let call = self.get_from_node(cell, summary_node.admin, CELL_SUMMARY);
        let mut summaries = match tokio::time::timeout(CELL_SUMMARY_TIMEOUT, call).await {
            Ok(Ok(CellSummary { nodes })) => nodes,
            // The node is down. Treat the summary as empty, so that every node is queried directly.
            Ok(Err(_)) | Err(_) => Vec::new(),
        };

        let mut responses = Vec::new();
        let mut direct_queries = Vec::new();
        for node in nodes {
            match summaries.iter().position(|entry| entry.status.node == node.node && entry.status.cell == *cell) {
                Some(index) => responses.push(summaries.swap_remove(index).into()),
                None => direct_queries.push(self.query_node(cell, node, false).boxed()),
            }
        }

        responses.extend(join_all(direct_queries).await);
        responses
    }

    /// Queries one node directly, with five concurrent calls. A semaphore limits how many nodes are queried in this way
    /// at once, because on an overloaded control plane many summary requests time out, and direct queries would add to
    /// its load.
    ///
    /// If no permit is free, or if the node was unresponsive before, only its status is requested at first. An
    /// unresponsive node therefore costs only one call and never waits for a permit.
    async fn query_node(&self, cell: &CellId, node: &CellNode, was_unresponsive: bool) -> NodeObservation {
        let mut permit = self.direct_call_permits.try_acquire().ok().filter(|_| !was_unresponsive);
        if permit.is_none() {
            let status = self.node_status(cell, node.admin).await;
            if status.is_err() {
                return NodeObservation::with_only_status(node.node, status);
            }

            permit = Some(self.direct_call_permits.acquire().await.expect("the semaphore is never closed"));
        }

        let (status, load, storage, jobs, endpoint) = join5(
            self.node_status(cell, node.admin),
            self.get_from_node(cell, node.admin, NODE_LOAD),
            self.get_from_node(cell, node.admin, NODE_STORAGE),
            self.get_from_node(cell, node.admin, NODE_JOBS),
            self.get_from_node(cell, node.admin, ENDPOINT_STATUS),
        )
        .await;

        drop(permit);
        let storage = storage.ok().map(|storage| NodeStorage { extents: Vec::new(), ..storage });
        let load = load.ok();
        let jobs = jobs.ok();
        let endpoint = endpoint.map(Some);
        NodeObservation { load, storage, jobs, endpoint, ..NodeObservation::with_only_status(node.node, status) }
    }
}
