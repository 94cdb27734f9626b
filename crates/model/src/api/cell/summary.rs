//! The state of all nodes of a cell in one response.

use super::{NodeJobs, NodeLoad, NodeStatus, NodeStorage};
use crate::api::endpoint::EndpointStatus;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CellSummary {
    /// The node that received the request, and the peers that responded to it in time. The state of the other nodes is
    /// unknown.
    pub nodes: Vec<NodeSummary>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeSummary {
    pub status: NodeStatus,
    /// The node's load, without the list of accounts.
    pub load: NodeLoad,
    /// The node's storage, without the list of extents.
    pub storage: NodeStorage,
    /// Only the jobs whose last step failed.
    pub jobs: NodeJobs,
    pub endpoint: EndpointStatus,
    /// Changes whenever the cell's bucket replication rules change.
    pub replication_revision: Option<u64>,
    /// The damage that the node has found in its copy of the index.
    pub index_damage: Option<String>,
    pub recovery: Option<super::IndexRecovery>,
    pub requests: Vec<RequestCounts>,
    #[serde(rename = "pending")]
    pub accounts_needing_action: super::AccountsNeedingAction,
}

/// Kinds of requests that often fail independently of each other.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RequestGroup {
    Reads,
    Uploads,
    Others,
}

/// Counts the tenant requests of one group that finished in a recent interval. Requests that exceeded their account's
/// limits are not counted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestCounts {
    pub group: RequestGroup,
    /// The sequence number of the time interval. All nodes number the intervals in the same way.
    #[serde(rename = "interval")]
    pub interval_number: u64,
    pub total: u64,
    /// The requests that the cell rejected or failed.
    pub failed: u64,
    /// The rejection reason or error code of the first failed request.
    pub error: Option<String>,
}
