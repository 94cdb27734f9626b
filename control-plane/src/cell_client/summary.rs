//! Collects the state of a cell's nodes, with one call while the cell is healthy.
//!
//! Invariant: a node counts as silent only after a direct call to it has failed, and until a direct call succeeds.

use super::{CellError, Cells};
use crate::limits::SUMMARY_TIMEOUT;
use bulkhead_api::CellNode;
use bulkhead_model::{
    CellId, NodeId, Timestamp,
    api::{
        cell::{
            CellSummary, IndexRecovery, NodeJobs, NodeLoad, NodeStatus, NodeStorage, NodeSummary, PendingAccounts,
            RequestCounts, SUMMARY_PATH,
        },
        control_plane::DamagedObject,
        endpoint::EndpointStatus,
    },
};
use futures::{
    FutureExt as _,
    future::{join, join_all, join5},
};
use http::Method;
use tokio::time::Instant;

/// One observation of all nodes of a cell.
#[derive(Debug)]
pub struct CellReport {
    pub asked: Instant,
    /// The same moment as wall time, for comparing clocks.
    pub asked_at: Timestamp,
    /// In the order of the cell's record.
    pub nodes: Vec<NodeAnswer>,
    /// The objects with lost chunks, and those that need a disk or node to return. The observer adds them.
    pub damaged: Vec<DamagedObject>,
    pub unavailable: Vec<DamagedObject>,
}

/// The state of one node. Parts that the node did not report are `None`.
#[derive(Debug)]
pub struct NodeAnswer {
    pub node: NodeId,
    pub status: Result<NodeStatus, CellError>,
    pub load: Option<NodeLoad>,
    pub storage: Option<NodeStorage>,
    pub jobs: Option<NodeJobs>,
    pub endpoint: Result<Option<EndpointStatus>, CellError>,
    pub replication_revision: Option<u64>,
    pub index_damage: Option<String>,
    pub recovery: Option<IndexRecovery>,
    pub requests: Vec<RequestCounts>,
    pub pending: Option<PendingAccounts>,
}

impl CellReport {
    pub fn is_silent(&self, node: NodeId) -> bool {
        self.nodes.iter().any(|one| one.node == node && one.status.is_err())
    }

    /// Whether a node that answered knows of chunks that no node can supply.
    pub fn has_lost_chunks(&self) -> bool {
        self.nodes.iter().flat_map(|one| &one.storage).any(|storage| storage.without_source > 0)
    }

    /// `None` if the node did not respond.
    pub fn status_of(&self, node: NodeId) -> Option<&NodeStatus> {
        self.nodes.iter().flat_map(|summary| &summary.status).find(|status| status.node == node)
    }

    /// The latest recovery of the cell's index that any node knows.
    pub fn recovery(&self) -> Option<&IndexRecovery> {
        self.nodes.iter().flat_map(|one| &one.recovery).max_by_key(|recovery| (recovery.at, recovery.is_finished))
    }

    /// The lists of the node that has applied the most.
    pub fn pending(&self) -> Option<&PendingAccounts> {
        let known =
            self.nodes.iter().filter_map(|one| Some((one.status.as_ref().ok()?.applied, one.pending.as_ref()?)));
        known.max_by_key(|(applied, _)| *applied).map(|(_, pending)| pending)
    }

    /// The revision according to the node that has applied the most, or `None` if no node reported one.
    pub fn replication_revision(&self) -> Option<u64> {
        let known =
            self.nodes.iter().filter_map(|one| Some((one.status.as_ref().ok()?.applied, one.replication_revision?)));
        known.max().map(|(_, revision)| revision)
    }
}

impl From<NodeSummary> for NodeAnswer {
    fn from(summary: NodeSummary) -> Self {
        let NodeSummary {
            status,
            load,
            storage,
            jobs,
            endpoint,
            replication_revision,
            index_damage,
            recovery,
            requests,
            pending,
        } = summary;
        let load = Some(load);
        let storage = Some(storage);
        let jobs = Some(jobs);
        let endpoint = Ok(Some(endpoint));
        Self {
            node: status.node,
            status: Ok(status),
            load,
            storage,
            jobs,
            endpoint,
            replication_revision,
            index_damage,
            recovery,
            requests,
            pending: Some(pending),
        }
    }
}

impl Cells {
    /// Asks one node for the cell's summary, and then the nodes that are missing from it. `turn` selects the first node, so that
    /// successive calls find a node that only its peers can reach.
    pub async fn report(
        &self,
        cell: &CellId,
        nodes: &[CellNode],
        turn: usize,
        last: Option<&CellReport>,
    ) -> CellReport {
        let asked = self.env.clock.now();
        let asked_at = self.env.clock.wall();
        let (silent, others): (Vec<_>, Vec<_>) =
            nodes.iter().partition(|node| last.is_some_and(|last| last.is_silent(node.node)));
        let retried = join_all(silent.into_iter().map(|node| self.ask_node(cell, node, true).boxed()));
        let (mut answers, retried) = join(self.summarise(cell, others, turn), retried).await;
        answers.extend(retried);
        answers.sort_by_key(|one| nodes.iter().position(|node| node.node == one.node));
        CellReport { asked, asked_at, nodes: answers, damaged: Vec::new(), unavailable: Vec::new() }
    }

    async fn summarise(&self, cell: &CellId, nodes: Vec<&CellNode>, turn: usize) -> Vec<NodeAnswer> {
        let Some(first) = nodes.get(turn % nodes.len().max(1)) else { return Vec::new() };
        let call = self.on_node(cell, first.admin, Method::GET, SUMMARY_PATH, None::<&()>);
        let mut known = match tokio::time::timeout(SUMMARY_TIMEOUT, call).await {
            Ok(Ok(CellSummary { nodes })) => nodes,
            // The node is down or runs an older build. The direct calls show which.
            Ok(Err(_)) | Err(_) => Vec::new(),
        };
        let mut answers = Vec::new();
        let mut direct = Vec::new();
        for node in nodes {
            match known.iter().position(|one| one.status.node == node.node && one.status.cell == *cell) {
                Some(at) => answers.push(known.swap_remove(at).into()),
                None => direct.push(self.ask_node(cell, node, false).boxed()),
            }
        }
        answers.extend(join_all(direct).await);
        answers
    }

    /// Only a few nodes get all five calls at once, because an overloaded control plane misses many summaries and must not add to its own load.
    /// A silent node costs one call and never waits for a permit.
    async fn ask_node(&self, cell: &CellId, node: &CellNode, was_silent: bool) -> NodeAnswer {
        let mut permit = self.direct.try_acquire().ok().filter(|_| !was_silent);
        if permit.is_none() {
            let status = self.status(cell, node.admin).await;
            if status.is_err() {
                let node = node.node;
                let endpoint = Ok(None);
                return NodeAnswer {
                    node,
                    status,
                    load: None,
                    storage: None,
                    jobs: None,
                    endpoint,
                    replication_revision: None,
                    index_damage: None,
                    recovery: None,
                    requests: Vec::new(),
                    pending: None,
                };
            }
            permit = Some(self.direct.acquire().await.expect("the semaphore is never closed"));
        }
        let (status, load, storage, jobs, endpoint) = join5(
            self.status(cell, node.admin),
            self.on_node(cell, node.admin, Method::GET, "/admin/v1/load", None::<&()>),
            self.on_node(cell, node.admin, Method::GET, "/admin/v1/storage", None::<&()>),
            self.on_node(cell, node.admin, Method::GET, "/admin/v1/jobs", None::<&()>),
            self.endpoint(cell, node.admin),
        )
        .await;
        drop(permit);
        let storage = storage.ok().map(|storage| NodeStorage { extents: Vec::new(), ..storage });
        let load = load.ok();
        let jobs = jobs.ok();
        NodeAnswer {
            node: node.node,
            status,
            load,
            storage,
            jobs,
            endpoint,
            replication_revision: None,
            index_damage: None,
            recovery: None,
            requests: Vec::new(),
            pending: None,
        }
    }
}
