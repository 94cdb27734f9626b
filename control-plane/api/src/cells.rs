//! Cells and their nodes: state, storage, load and replacements.

use crate::CellCertificate;
use bulkhead_model::{
    Az, CellId, NodeId, Timestamp,
    api::{
        cell::{NodeJobs, NodeLoad, NodeStorage, Quarantined},
        control_plane::Figures,
    },
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, net::SocketAddr};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StampCell {
    pub name: CellId,
    /// A blueprint the control plane knows by name, for example `dev`.
    pub blueprint: String,
    /// The control plane's own region by default.
    #[serde(default)]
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
    /// The slots and votes of the nodes, as the cell last reported them. Empty if it has not.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub roles: Vec<bulkhead_model::api::cell::MemberRole>,
    pub replacement: Option<Replacement>,
    pub accounts: u64,
    pub created_at: Timestamp,
    /// When `state` was entered.
    #[serde(default)]
    pub since: Timestamp,
    #[serde(default)]
    pub region: String,
    /// The capacity that its blueprint declares.
    #[serde(default)]
    pub capacity: Figures,
    #[serde(default)]
    pub certificate: CellCertificate,
    /// When the cell is down: why, and what to do.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub down: Option<String>,
    /// Why the cell takes no new accounts; `None` when it does.
    #[serde(default)]
    pub refuses: Option<String>,
    /// The last operation on the cell.
    #[serde(default)]
    pub operation: Option<u64>,
}

/// The replacement of a node by a new one in the same AZ. Node ids are never reused.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Replacement {
    pub old: NodeId,
    pub new: NodeId,
    /// `None` until the new node's addresses are planned.
    pub planned: Option<CellNode>,
    pub step: ReplaceStep,
    /// When `step` was entered.
    pub since: Timestamp,
}

/// ```text
///  Joining ─► Swapping ─► Repairing ─► (done)
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ReplaceStep {
    /// The new node starts without a vote and catches up.
    Joining,
    /// The old node is stopped, and the new one takes over its slot and its vote.
    Swapping,
    /// The new node serves; the chunks it should hold are copied to it.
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
    /// Its processes are being planned and started.
    Provisioning,
    /// Its nodes form a Raft group.
    Forming,
    /// It serves its accounts, and takes new ones while its certificate is good.
    Active,
    /// Stamping failed, and its processes are stopped. An operator can resume it or tear it down.
    Failed { why: String },
    /// Recorded; nothing has been done yet.
    Requested,
    /// The load test measures it against its blueprint.
    Certifying,
    /// It serves its accounts and takes no new ones.
    Closed { by: ClosedBy },
    /// It has no accounts and takes none.
    Draining,
    /// Its processes are being ended and its directories removed.
    Dismantling {
        /// The cell was never active, so its name may be used again.
        forget: bool,
    },
    /// It is gone, and its name is not used again.
    Retired,
    /// An operator wrote it off because its data is lost. Its accounts are being removed, and the names that they held freed.
    Lost,
}

/// What closed a cell to new accounts, and so what opens it again.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum ClosedBy {
    /// A command, and a command opens it.
    Operator,
    /// Usage reached a soft limit. The cell opens by itself once usage is well below.
    SoftLimit { why: String },
    /// Its certificate is missing or no longer valid. The cell opens by itself once it has a valid one.
    Certificate { why: String },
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

/// The poison requests that one node refuses, or why the node did not answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NodeQuarantine {
    pub node: NodeId,
    pub refused: Vec<Quarantined>,
    pub unreachable: Option<String>,
}

/// One node's answer, or why there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNodeStorage {
    pub node: NodeId,
    pub storage: Option<NodeStorage>,
    pub unreachable: Option<String>,
    /// Operations for which its disk is much slower than those of most nodes in the cell.
    pub slow: Vec<String>,
}

/// The tenant load of a cell, by node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellLoad {
    pub nodes: Vec<CellNodeLoad>,
}

/// One node's answer, or why there is none.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNodeLoad {
    pub node: NodeId,
    pub load: Option<NodeLoad>,
    pub unreachable: Option<String>,
}

/// The background jobs of one node, or why there is no answer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct CellNodeJobs {
    pub node: NodeId,
    pub jobs: Option<NodeJobs>,
    pub unreachable: Option<String>,
}

impl fmt::Display for ClosedBy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Operator => f.write_str("an operator closed it"),
            Self::SoftLimit { why } | Self::Certificate { why } => f.write_str(why),
        }
    }
}
