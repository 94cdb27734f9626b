//! Cells and their nodes: state, storage, load and replacements.

use crate::CellCertificate;
use bulkhead_model::{
    Az, CellId, NodeId, Timestamp,
    api::{
        cell::{NodeJobs, NodeLoad, NodeStorage, QuarantinedRequest},
        control_plane::ResourceAmounts,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, net::SocketAddr};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StampCell {
    pub name: CellId,
    /// The name of a blueprint that the control plane knows, for example `dev`.
    pub blueprint: String,
    /// The cell's region. Default: the control plane's region.
    pub region: Option<String>,
    /// The blueprint itself (TOML), if the control plane does not have it. Later cells need only its name.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub blueprint_text: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Cell {
    pub cell: CellId,
    pub blueprint: String,
    pub blueprint_hash: String,
    pub state: CellState,
    pub nodes: Vec<CellNode>,
    /// The slots and votes of the nodes, as the cell last reported them. Empty if the cell has not reported yet.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<bulkhead_model::api::cell::MemberRole>,
    pub replacement: Option<NodeReplacement>,
    #[serde(rename = "accounts")]
    pub account_count: u64,
    pub created_at: Timestamp,
    /// When `state` was entered.
    #[serde(default)]
    #[serde(rename = "since")]
    pub state_entered_at: Timestamp,
    #[serde(default)]
    pub region: String,
    /// The capacity that its blueprint declares.
    #[serde(default)]
    pub capacity: ResourceAmounts,
    #[serde(default)]
    pub certificate: CellCertificate,
    /// If the cell is down, the reason and the recommended action.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[serde(rename = "down")]
    pub down_reason: Option<String>,
    /// The reason that the cell accepts no new accounts. `None` if it accepts them.
    #[serde(rename = "refuses")]
    pub closed_reason: Option<String>,
    /// The last operation on the cell.
    #[serde(rename = "operation")]
    pub last_operation_id: Option<u64>,
    /// Why the cell was created: `trial`, `drill` or `successor`. `None` for an ordinary cell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub purpose: Option<String>,
    /// The cell that this cell was created to replace.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor_of: Option<CellId>,
    /// The other cells that run on at least one of this cell's hosts.
    #[serde(default)]
    pub shares_hosts_with: Vec<CellId>,
}

/// The replacement of a node by a new one in the same AZ. Node ids are never reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Replacement")]
pub struct NodeReplacement {
    pub old: NodeId,
    pub new: NodeId,
    /// `None` until the new node's addresses are planned.
    #[serde(rename = "planned")]
    pub planned_node: Option<CellNode>,
    pub step: ReplaceStep,
    /// When `step` was entered.
    #[serde(rename = "since")]
    pub step_entered_at: Timestamp,
}

/// The current step of a node replacement. The steps are: joining, taking over from the old node, and repairing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplaceStep {
    /// The new node starts without a vote and catches up.
    Joining,
    /// The old node is stopped, and the new one takes over its slot and its vote.
    #[serde(rename = "swapping")]
    TakingOver,
    /// The new node serves requests while its chunks are copied to it.
    Repairing,
}

/// The lifecycle of a cell. The control plane decides in one place which transitions are legal.
///
/// ```text
///  Requested ─► Provisioning ─► Forming ─► Certifying ─► Active ◄─► Closed { by }
///      │             ▲  │          │           │            └────┬─────┘
///      └─────────────┼──┴──────────┴───────────┴─► Failed        ▼
///                    └──────────────────────────────┤        Draining
///                                      torn down    ▼            ▼ retired
///                                          Dismantling { forget } ─► Retired, or forgotten
///                                                   ▲
///                                                 Lost ◄─ written off, from Active, Closed or Draining
/// ```
/// New states go to the end: the order is part of a stored format.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum CellState {
    /// The cell's processes are being planned and started.
    Provisioning,
    /// The cell's nodes are forming a Raft group.
    Forming,
    /// The cell serves its accounts, and accepts new ones while its certificate is valid.
    Active,
    /// Stamping failed, and the cell's processes are stopped. An operator can resume the stamping or tear the cell
    /// down.
    Failed {
        #[serde(rename = "why")]
        reason: String,
    },
    /// The request is recorded, but no work has started.
    Requested,
    /// The load test is measuring the cell against its blueprint.
    Certifying,
    /// The cell serves its accounts but accepts no new ones.
    Closed { by: ClosedBy },
    /// The cell has no accounts and accepts none.
    Draining,
    /// The cell's processes are being stopped and its directories removed.
    Dismantling {
        /// The cell was never active, so its name may be used again.
        #[serde(rename = "forget")]
        release_name: bool,
    },
    /// The cell no longer exists, and its name is never reused.
    Retired,
    /// An operator wrote the cell off because its data is lost. Its accounts are being removed, and the names that they
    /// held are being released.
    Lost,
}

/// The reason that a cell was closed to new accounts, which determines how it reopens.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClosedBy {
    /// An operator closed the cell, and only an operator can reopen it.
    Operator,
    /// Usage reached a soft limit. The cell reopens automatically once usage is well below the limit.
    SoftLimit {
        #[serde(rename = "why")]
        reason: String,
    },
    /// The cell's certificate is missing or no longer valid. The cell reopens automatically once it has a valid one.
    Certificate {
        #[serde(rename = "why")]
        reason: String,
    },
}

/// A node of a cell, with all its addresses.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNode {
    pub node: NodeId,
    pub az: Az,
    pub s3: SocketAddr,
    pub admin: SocketAddr,
    pub peer: SocketAddr,
}

/// The chunk storage of a cell, by node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellStorage {
    pub nodes: Vec<CellNodeStorage>,
}

/// The requests that one node has quarantined, or the reason that the node did not respond.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeQuarantine {
    pub node: NodeId,
    #[serde(rename = "refused")]
    pub quarantined: Vec<QuarantinedRequest>,
    #[serde(rename = "unreachable")]
    pub unreachable_reason: Option<String>,
}

/// One node's storage report, or the reason that the node did not respond.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNodeStorage {
    pub node: NodeId,
    pub storage: Option<NodeStorage>,
    #[serde(rename = "unreachable")]
    pub unreachable_reason: Option<String>,
    /// The operations for which this node's disk is much slower than the disks of most nodes in the cell.
    #[serde(rename = "slow")]
    pub slow_disk_operations: Vec<String>,
}

/// The tenant load of a cell, by node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellLoad {
    pub nodes: Vec<CellNodeLoad>,
}

/// One node's load report, or the reason that the node did not respond.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNodeLoad {
    pub node: NodeId,
    pub load: Option<NodeLoad>,
    #[serde(rename = "unreachable")]
    pub unreachable_reason: Option<String>,
}

/// The background jobs of one node, or the reason that the node did not respond.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNodeJobs {
    pub node: NodeId,
    pub jobs: Option<NodeJobs>,
    #[serde(rename = "unreachable")]
    pub unreachable_reason: Option<String>,
}

impl fmt::Display for ClosedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator => f.write_str("an operator closed it"),
            Self::SoftLimit { reason } | Self::Certificate { reason } => f.write_str(reason),
        }
    }
}

/// Returns whether the cell is in the routing table.
pub fn is_routed(state: &CellState) -> bool {
    matches!(state, CellState::Active | CellState::Closed { .. })
}

/// Whether the cell is being stamped.
pub fn is_being_stamped(state: &CellState) -> bool {
    matches!(state, CellState::Requested | CellState::Provisioning | CellState::Forming | CellState::Certifying)
}

/// Whether the cell serves accounts, or will once it is stamped.
pub fn is_routed_or_being_stamped(state: &CellState) -> bool {
    is_routed(state) || is_being_stamped(state)
}

/// The name of a state in one word, for tables and messages.
pub fn state_name(state: &CellState) -> &'static str {
    match state {
        CellState::Requested => "requested",
        CellState::Provisioning => "provisioning",
        CellState::Forming => "forming",
        CellState::Certifying => "certifying",
        CellState::Active => "active",
        CellState::Closed { .. } => "closed",
        CellState::Draining => "draining",
        CellState::Dismantling { .. } => "dismantling",
        CellState::Retired => "retired",
        CellState::Failed { .. } => "failed",
        CellState::Lost => "lost",
    }
}
