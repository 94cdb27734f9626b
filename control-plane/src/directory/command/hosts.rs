//! Commands about hosts.

use super::{CommandSet, variant_name};
use crate::directory::{
    format::{V10, V12},
    record::hosts::{DesiredState, HostRecord, Turn, WorkerRole},
};
use bulkhead_hosting::wire::{NodeRef, Roles};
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
    /// Like `InviteHost`, with the worker role and a higher limit.
    InviteHostV12 {
        digest: String,
        az: Az,
        roles: Roles,
        seconds: u64,
        worker: Option<WorkerRole>,
    },
    /// Like `EnrolHost`, with a higher limit.
    EnrolHostV12 {
        invitation: String,
        name: HostName,
        record: Box<HostRecord>,
    },
}

impl CommandSet for HostCommand {
    const TAG: Option<u32> = Some(60);

    fn version(&self) -> u8 {
        match self {
            Self::InviteHost { .. }
            | Self::EnrolHost { .. }
            | Self::RemoveHost { .. }
            | Self::PlaceNode { .. }
            | Self::TurnHost { .. } => V10,
            Self::InviteHostV12 { .. } | Self::EnrolHostV12 { .. } => V12,
        }
    }

    fn name(&self) -> String {
        variant_name(self).trim_end_matches("V12").into()
    }
}
