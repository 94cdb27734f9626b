//! Directory commands for hosts, which are the servers that have joined the fleet.

use super::{DirectoryCommand, variant_name};
use crate::directory::record::hosts::{DesiredState, HostRecord, HostRole, MaintenanceState, WorkerRole};
use bulkhead_hosting::protocol::{HostRoles, NodeRef};
use bulkhead_model::{Az, HostName, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostCommand {
    /// Superseded by `InviteHost`.
    InviteHostV10 {
        invitation_digest: String,
        az: Az,
        roles: HostRoles,
        lifetime_seconds: u64,
    },
    /// Superseded by `EnrolHost`.
    EnrolHostV10 {
        invitation_digest: String,
        name: HostName,
        record: Box<HostRecord>,
    },
    RemoveHost {
        name: HostName,
    },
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
    /// Invites a machine to join the fleet. Added in directory format 12.
    InviteHost {
        invitation_digest: String,
        az: Az,
        roles: HostRoles,
        lifetime_seconds: u64,
        worker: Option<WorkerRole>,
    },
    /// Enrols a host and consumes its invitation. The same host may retry this. Added in directory format 12.
    EnrolHost {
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
        variant_name(self).trim_end_matches("V10").into()
    }
}
