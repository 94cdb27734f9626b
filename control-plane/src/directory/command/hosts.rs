//! Commands about hosts.

use super::CommandSet;
use crate::directory::{
    format::V10,
    record::hosts::{DesiredState, HostRecord, NodeRef, Roles, Turn},
};
use bulkhead_model::{Az, HostName};
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostCommand {
    InviteHost {
        digest: String,
        az: Az,
        roles: Roles,
        seconds: u64,
    },
    /// Uses an invitation up. May be repeated by the same host.
    EnrolHost {
        invitation: String,
        name: HostName,
        record: Box<HostRecord>,
    },
    RemoveHost {
        name: HostName,
    },
    /// Places a node on a host, or changes what becomes of it. `None` forgets a node that is removed.
    PlaceNode {
        name: HostName,
        node: NodeRef,
        desired: Option<DesiredState>,
    },
    /// Refused if the host's turn is not `from` any more, or a host of another AZ is out.
    TurnHost {
        name: HostName,
        from: Turn,
        to: Turn,
    },
}

impl CommandSet for HostCommand {
    const TAG: Option<u32> = Some(60);

    fn version(&self) -> u8 {
        V10
    }
}
