//! The status of the control plane, and the targets for metrics.

use crate::TlsStatus;
use bulkhead_model::NodeId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// A process with metrics, as Prometheus' HTTP service discovery expects it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct MetricsTarget {
    pub targets: Vec<String>,
    pub labels: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Status {
    pub build: String,
    pub node: NodeId,
    pub leader: Option<NodeId>,
    /// All nodes of the control plane.
    #[serde(default)]
    pub nodes: Vec<NodeId>,
    /// `None`, like the next three, when the node does not know: it has lost its data, or reaches no majority.
    pub accounts: Option<u64>,
    pub buckets: Option<u64>,
    pub cells: Option<u64>,
    pub routing_version: Option<u64>,
    /// Why the node does not know.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unknown: Option<String>,
    /// Cells of the blueprint `dev` take accounts without a certificate: a configuration for tests.
    #[serde(default)]
    pub uncertified: bool,
    /// The TLS certificates of the fleet's processes. `None` if none are used, and from older builds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsStatus>,
    /// Days for which an account that is deleted with its data can be undeleted; 0 if it cannot.
    #[serde(default)]
    pub restore_days: u64,
}
