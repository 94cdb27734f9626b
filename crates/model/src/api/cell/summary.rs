//! The state of all nodes of a cell in one response.

use super::{NodeJobs, NodeLoad, NodeStatus, NodeStorage};
use crate::api::endpoint::EndpointStatus;
use serde::{Deserialize, Serialize};

/// Returns a [`CellSummary`].
pub const SUMMARY_PATH: &str = "/admin/v1/summary";

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellSummary {
    /// The node that was asked, and the peers that answered it in time. Nothing is known about the others.
    pub nodes: Vec<NodeSummary>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSummary {
    pub status: NodeStatus,
    /// Without the list of accounts.
    pub load: NodeLoad,
    /// Without the list of extents.
    pub storage: NodeStorage,
    /// Only the jobs whose last step failed.
    pub jobs: NodeJobs,
    pub endpoint: EndpointStatus,
    /// Changes whenever the cell's bucket replication rules change.
    pub replication_revision: Option<u64>,
}
