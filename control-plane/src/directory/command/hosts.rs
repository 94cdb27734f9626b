//! Directory commands for hosts, which are the servers that have joined the fleet.

use super::{DirectoryCommand, variant_name};
use crate::directory::record::hosts::{DesiredState, HostRecord, HostRole, MaintenanceState, WorkerRole};
use bulkhead_hosting::protocol::{HostRoles, NodeRef};
use bulkhead_model::{Az, HostName, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostCommand {
    /// Superseded by `InviteHostV12`.
    InviteHost {
        #[serde(rename = "digest")]
        invitation_digest: String,
        az: Az,
        roles: HostRoles,
        #[serde(rename = "seconds")]
        lifetime_seconds: u64,
    },
    /// Enrols a host and consumes its invitation. The same host may retry this. Superseded by `EnrolHostV12`.
    EnrolHost {
        #[serde(rename = "invitation")]
        invitation_digest: String,
        name: HostName,
        record: Box<HostRecord>,
    },
    RemoveHost {
        name: HostName,
    },
    /// Places a node on a host, or changes the node's desired state. `None` deletes the entry of a removed node.
    /// Superseded by `PlacementCommand`.
    PlaceNode {
        name: HostName,
        node: NodeRef,
        desired: Option<DesiredState>,
    },
    /// Changes a host's maintenance state, which determines whether its processes may be stopped. Rejected if the state
    /// is no longer `from`, or if a host of another AZ is out of service.
    #[serde(rename = "TurnHost")]
    SetMaintenanceState {
        name: HostName,
        from: MaintenanceState,
        to: MaintenanceState,
    },
    /// Like `InviteHost`, but can give the host the role of a transfer worker, and has a higher limit on the number of
    /// hosts. Added in directory format 12.
    InviteHostV12 {
        #[serde(rename = "digest")]
        invitation_digest: String,
        az: Az,
        roles: HostRoles,
        #[serde(rename = "seconds")]
        lifetime_seconds: u64,
        worker: Option<WorkerRole>,
    },
    /// Like `EnrolHost`, but with a higher limit on the number of hosts. Added in directory format 12.
    EnrolHostV12 {
        #[serde(rename = "invitation")]
        invitation_digest: String,
        name: HostName,
        record: Box<HostRecord>,
    },
    /// Invites a machine to take over the roles and nodes of host `name`, and cancels any earlier such invitation. This
    /// and the following commands were added in directory format 13.
    InviteReplacement {
        invitation_digest: String,
        name: HostName,
        lifetime_seconds: u64,
    },
    /// Gives a host a role, unless it has the role. A control plane node gets an id above `highest_member_id`, which is
    /// the highest id in the control plane's Raft group.
    AddHostRole {
        name: HostName,
        role: HostRole,
        highest_member_id: NodeId,
    },
    /// Takes a role from a host, and tells its agent to stop the process.
    RemoveHostRole {
        name: HostName,
        role: HostRole,
    },
    /// Revokes a host's token and key. The host keeps its record, like one that is lost, until it is replaced or
    /// removed. Rejected unless a majority of the control plane's `voter_count` voters remains among `ready_voters`.
    RevokeHost {
        name: HostName,
        ready_voters: Vec<NodeId>,
        voter_count: usize,
    },
}

impl DirectoryCommand for HostCommand {
    const TAG: Option<u32> = Some(60);

    fn name(&self) -> String {
        variant_name(self).trim_end_matches("V12").into()
    }
}
