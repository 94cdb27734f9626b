//! The status of the control plane, and the processes from which Prometheus collects metrics.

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
#[schemars(rename = "Status")]
pub struct ControlPlaneStatus {
    pub build: String,
    pub node: NodeId,
    pub leader: Option<NodeId>,
    /// All nodes of the control plane.
    #[serde(default)]
    pub nodes: Vec<NodeId>,
    /// This and the next three fields are `None` if the node has lost its data or cannot reach a majority.
    pub accounts: Option<u64>,
    pub buckets: Option<u64>,
    pub cells: Option<u64>,
    pub routing_version: Option<u64>,
    /// The reason that the node cannot report these values.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "unknown")]
    pub unavailable_reason: Option<String>,
    /// Whether cells of the blueprint `dev` accept accounts without a certificate. This configuration is for tests.
    #[serde(default)]
    #[serde(rename = "uncertified")]
    pub certification_waived: bool,
    /// The TLS certificates of the fleet's processes. `None` if none are used.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tls: Option<TlsStatus>,
    /// The number of days for which an account that was deleted with its data can be undeleted. 0 if undeleting is
    /// disabled.
    #[serde(default)]
    #[serde(rename = "restore_days")]
    pub undelete_days: u64,
}
