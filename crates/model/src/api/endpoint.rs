//! Messages about cell endpoints, the listeners through which S3 clients connect directly to a cell's nodes: the status
//! that a node reports, and the call with which it checks where accounts are routed.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use super::typed_endpoint::Endpoint;
use crate::{AccountId, CellId, Epoch, NodeId, RoutingTable, routing::NodeRoute};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, net::SocketAddr};

/// The path at which a node serves its [`EndpointStatus`], both on its internal S3 listener (with the machine token)
/// and on its admin listener (with the admin token).
pub const ENDPOINT_STATUS_PATH: &str = "/_bulkhead/endpoint";
pub const ENDPOINT_STATUS: Endpoint<(), EndpointStatus> =
    Endpoint::get(ENDPOINT_STATUS_PATH, "The status of this node's cell endpoint");
/// The path at which the control plane and a router's admin listener accept a [`RouteLookup`].
pub const ROUTE_LOOKUP_PATH: &str = "/v1/routing/lookup";
/// The path at which the control plane accepts a [`FreshnessMarkerLookup`].
pub const FRESHNESS_MARKER_PATH: &str = "/v1/routing/checkpoint";
/// The only name in the self-signed certificate that a node serves until it has the certificate of account names.
pub const PLACEHOLDER_CERTIFICATE_NAME: &str = "no-account-certificate.invalid";

/// The state of one node's part of the cell endpoint: its HTTP and HTTPS listeners for S3 clients.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct EndpointStatus {
    pub cell: CellId,
    pub node: NodeId,
    /// The advertised address for plain HTTP. Absent if the node is not listening.
    pub http: Option<SocketAddr>,
    /// The advertised address for HTTPS.
    pub https: Option<SocketAddr>,
    /// The host names and wildcards in the HTTPS listener's certificates, and the advertised IP address if it is
    /// covered. Absent without HTTPS.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate_names: Option<Vec<String>>,
    /// Whether plain HTTP requests are redirected to HTTPS.
    #[serde(default)]
    #[serde(rename = "redirects")]
    pub redirects_to_https: bool,
    /// Whether clients should be directed to this node.
    pub ready: bool,
    /// Why a configured endpoint is not listening.
    #[serde(default)]
    pub problem: Option<String>,
    /// Why the node cannot reach any router. Reported only on the admin listener.
    #[serde(default)]
    pub relay_problem: Option<String>,
}

impl EndpointStatus {
    /// Whether a certificate of the node is valid for a host name or an IP address. `None` if the node does not say.
    pub fn certificate_covers(&self, host: &str) -> Option<bool> {
        let wildcard = host.split_once('.').map(|(_, parent)| format!("*.{parent}"));
        Some(self.certificate_names.as_ref()?.iter().any(|name| name == host || Some(name) == wildcard.as_ref()))
    }
}

/// Requests the last freshness marker of a node's cell: a timestamp with which the node detects that it was started
/// from older disks. The result is zero if the node is not in service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "CheckpointLookup")]
pub struct FreshnessMarkerLookup {
    pub cell: CellId,
    pub node: NodeId,
}

/// Queries whether accounts are routed to a cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct RouteLookup {
    pub cell: CellId,
    pub accounts: Vec<AccountId>,
}

/// The result of a [`RouteLookup`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellRoutes {
    /// The version of the routing table.
    pub version: u64,
    /// False if the table comes from a router that has lost contact with the control plane.
    pub is_current: bool,
    /// The requested accounts that are not routed to the cell, with their epochs if they are routed to another.
    #[serde(rename = "elsewhere")]
    pub accounts_not_routed_here: BTreeMap<AccountId, Option<Epoch>>,
    /// The nodes of the cell.
    pub nodes: Vec<NodeRoute>,
    /// The admin addresses of the routers that have reported recently. Only the control plane lists them.
    pub routers: Vec<SocketAddr>,
}

impl RouteLookup {
    /// Looks the accounts up in `table`.
    pub fn look_up_in(&self, table: &RoutingTable, is_current: bool) -> CellRoutes {
        let routes = self.accounts.iter().map(|account| (*account, table.accounts.get(account)));
        let accounts_not_routed_here = routes
            .filter(|(_, route)| route.as_ref().is_none_or(|route| route.cell != self.cell))
            .map(|(account, route)| (account, route.map(|route| route.epoch)))
            .collect();
        let nodes = table.cells.get(&self.cell).cloned().unwrap_or_default();
        CellRoutes { version: table.version, is_current, accounts_not_routed_here, nodes, routers: Vec::new() }
    }
}
