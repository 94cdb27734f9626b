//! Records of hosts (servers that have joined the fleet) and their invitations. They hold digests of tokens, but no
//! secrets.

use bulkhead_hosting::protocol::{HostRoles, MachineHardware, NodeRef, is_standalone_az};
use bulkhead_model::{Az, CellId, HostName, NodeId};
use serde::{Deserialize, Serialize};
use std::net::IpAddr;

pub use bulkhead_api::hosts::{HostRole, WorkerRole};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HostRecord {
    pub az: Az,
    pub address: IpAddr,
    pub token_digest: String,
    pub public_key: String,
    pub machine: MachineHardware,
    /// The id of the host's control plane node, if it has one.
    #[serde(rename = "control_plane")]
    pub control_plane_node_id: Option<NodeId>,
    #[serde(rename = "router")]
    pub runs_router: bool,
    /// The build with which the host joined. Its processes run this build until the first rollout.
    pub build: String,
    #[serde(rename = "turn")]
    pub maintenance_state: MaintenanceState,
    /// The host's nodes. At most one node of each cell is running.
    pub nodes: Vec<PlacedNode>,
    /// Counts the changes of this record.
    pub version: u64,
}

impl HostRecord {
    pub fn roles(&self) -> HostRoles {
        HostRoles { control_plane: self.control_plane_node_id.is_some(), router: self.runs_router }
    }

    /// Whether the host is a standalone server, which runs all its roles in one process and has no agent.
    pub fn is_standalone(&self) -> bool {
        is_standalone_az(&self.az)
    }

    /// Whether the host is one of the three that are meant to be the control plane's voters. A standalone server votes
    /// only until they have taken over.
    pub fn is_voter_candidate(&self) -> bool {
        self.control_plane_node_id.is_some() && !self.is_standalone()
    }

    /// Whether both records have the same `/etc/machine-id`.
    pub fn has_machine_id_of(&self, other: &Self) -> bool {
        self.machine.machine_id_digest.is_some() && self.machine.machine_id_digest == other.machine.machine_id_digest
    }

    pub fn placed_node(&self, cell: &CellId, node: NodeId) -> Option<&PlacedNode> {
        self.nodes
            .iter()
            .find(|placed_node| placed_node.node_ref.cell == *cell && placed_node.node_ref.node.node == node)
    }

    /// Returns the nodes whose desired state is to run.
    pub fn nodes_desired_to_run(&self) -> impl Iterator<Item = &NodeRef> {
        self.nodes
            .iter()
            .filter(|placed_node| placed_node.desired == DesiredState::Run)
            .map(|placed_node| &placed_node.node_ref)
    }
}

/// The progress of draining or restarting a host, which determines whether its processes may be stopped. Hosts are
/// taken out of service in only one AZ at a time.
///
/// ```text
///  None ─► DrainRequested ─► Drained ─► Restarting ─► None
///    │          └─► None                    ▲
///    └──────────────────────────────────────┘
/// ```
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MaintenanceState {
    None,
    #[serde(rename = "AwaitsDrain")]
    DrainRequested,
    /// The host stays drained until it reboots, which changes its boot id from `boot_id`, or until an operator ends the
    /// drain.
    Drained {
        #[serde(rename = "boot")]
        boot_id: String,
    },
    /// The host stays in this state until all its processes are up to date and ready.
    Restarting,
}

impl MaintenanceState {
    /// Whether the host's processes may be down.
    pub fn is_out_of_service(&self) -> bool {
        matches!(self, Self::Drained { .. } | Self::Restarting)
    }

    pub fn can_transition_to(&self, to: &Self) -> bool {
        match self {
            Self::None => matches!(to, Self::DrainRequested | Self::Restarting),
            Self::DrainRequested => matches!(to, Self::None | Self::Drained { .. }),
            Self::Drained { .. } => *to == Self::Restarting,
            // A host that does not become ready after a restart can be drained for maintenance.
            Self::Restarting => matches!(to, Self::None | Self::Drained { .. }),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacedNode {
    #[serde(rename = "node")]
    pub node_ref: NodeRef,
    #[serde(rename = "wish")]
    pub desired: DesiredState,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum DesiredState {
    Run,
    Stop,
    /// The entry is removed once the host has deleted the node.
    Remove,
}

/// A host that was removed or revoked. If it reconnects, it is told to stop.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedHost {
    pub address: IpAddr,
}

/// The roles that an operator has removed from a host. An agent stops a process only if it is told to, because a role
/// may also be missing from a directory that has gone back in time.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedRoles {
    pub control_plane: bool,
    pub router: bool,
    pub worker: bool,
}

impl RemovedRoles {
    #[must_use]
    pub fn with(self, role: HostRole, is_removed: bool) -> Self {
        match role {
            HostRole::ControlPlane => Self { control_plane: is_removed, ..self },
            HostRole::Router => Self { router: is_removed, ..self },
            HostRole::Worker => Self { worker: is_removed, ..self },
        }
    }
}

/// The replacement of a host by another machine. The record is deleted together with the old host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostReplacement {
    /// Nothing changes until a machine joins with this invitation.
    Invited { invitation_digest: String },
    /// The host `successor` is taking over.
    Joined { successor: HostName },
}

/// The highest id of a control plane node whose host has lost that role. Ids are not reused, because Raft votes may
/// have been cast under them.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct HighestRetiredNodeId(pub NodeId);

bulkhead_raft_store::records! {
    crate::directory::format::V13;
    RemovedRoles => "removed roles of a host",
    HostReplacement => "replacement of a host",
    HighestRetiredNodeId => "highest retired node id";
}
