//! Records of hosts and of their invitations. They hold digests of tokens, and no secret.

#![allow(clippy::disallowed_methods, reason = "what `JsonSchema` derives unwraps literals of its own")]

use bulkhead_hosting::wire::{Machine, NodeRef, Roles};
use bulkhead_model::{Az, CellId, NodeId};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecord {
    pub az: Az,
    pub address: IpAddr,
    pub token_digest: String,
    pub public_key: String,
    pub machine: Machine,
    /// The id of its node of the control plane.
    pub control_plane: Option<NodeId>,
    pub router: bool,
    /// The build with which it joined. Its processes run it until the first rollout.
    pub build: String,
    pub turn: Turn,
    /// The host's nodes, all of one cell.
    pub nodes: Vec<Placed>,
    /// Counts the changes of this record.
    pub version: u64,
}

impl HostRecord {
    pub fn roles(&self) -> Roles {
        Roles { control_plane: self.control_plane.is_some(), router: self.router }
    }

    pub fn placed(&self, cell: &CellId, node: NodeId) -> Option<&Placed> {
        self.nodes.iter().find(|placed| placed.node.cell == *cell && placed.node.node.node == node)
    }

    /// The nodes that are to run.
    pub fn running(&self) -> impl Iterator<Item = &NodeRef> {
        self.nodes.iter().filter(|placed| placed.desired == DesiredState::Run).map(|placed| &placed.node)
    }
}

/// Whether a host's processes may be interrupted. Hosts have turns in one AZ at a time.
///
/// ```text
///  None ─► AwaitsDrain ─► Drained ─► Restarting ─► None
///    │          └─► None                 ▲
///    └───────────────────────────────────┘
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Turn {
    None,
    AwaitsDrain,
    /// Until the machine has another boot id, or an operator ends it.
    Drained {
        boot: String,
    },
    /// Until all its processes are up to date and ready.
    Restarting,
}

impl Turn {
    /// Whether the host's processes may be down.
    pub fn is_out(&self) -> bool {
        matches!(self, Self::Drained { .. } | Self::Restarting)
    }

    pub fn may_become(&self, to: &Self) -> bool {
        match self {
            Self::None => matches!(to, Self::AwaitsDrain | Self::Restarting),
            Self::AwaitsDrain => matches!(to, Self::None | Self::Drained { .. }),
            Self::Drained { .. } => *to == Self::Restarting,
            // A host that does not become ready may need a drain.
            Self::Restarting => matches!(to, Self::None | Self::Drained { .. }),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Placed {
    pub node: NodeRef,
    #[serde(rename = "wish")]
    pub desired: DesiredState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DesiredState {
    Run,
    Stop,
    /// The entry goes once the host has deleted the node.
    Remove,
}

/// A host that was removed. If it comes back, it is told to stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedHost {
    pub address: IpAddr,
}

/// The role of running a transfer worker. Stored separately, because [`Roles`] and [`HostRecord`] are part of released commands.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct WorkerRole {
    /// The region in which the host is located. Defaults to the fleet's region.
    pub region: Option<String>,
}

bulkhead_replica::records! { crate::directory::format::V12; WorkerRole => "worker role of a host"; }
