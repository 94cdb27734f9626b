//! Hosts, which are the servers that have joined the fleet: their roles, resources, configuration and messages.

pub mod allocation;
pub mod config;
pub mod hardware;
pub mod protocol;

use bulkhead_model::HostName;
use protocol::{CONTROL_PLANE_PROCESS, ROUTER_PROCESS, WORKER_PROCESS};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{fmt, str::FromStr};

/// The number of nodes that a control plane needs to survive the loss of one.
pub const CONTROL_PLANE_NODE_COUNT: usize = 3;

/// The first step in growing a standalone server into a fleet.
pub const GROWTH_ADVICE: &str =
    "join a host in each of the AZs a, b and c with `bulkhead host invite --az AZ --control-plane --router`";

pub const HOST_REMOVED_MESSAGE: &str =
    "this machine was removed from its fleet but still has its old data; join with --wipe to delete that data";

/// Explains why a standalone server cannot be removed while it has its cell.
pub fn standalone_data_reason(name: &HostName) -> String {
    format!(
        "host {name} is a standalone server and has the only copy of its data. First {GROWTH_ADVICE}, and run \
         `bulkhead cell replace standalone --blueprint fit`"
    )
}

/// Explains why no rollout can start while the fleet has this standalone server.
pub fn standalone_rollout_reason(name: &HostName) -> String {
    format!(
        "a rollout cannot upgrade the standalone server {name}; restart it with the newer program instead. If hosts \
         have joined it, finish moving to them and run `bulkhead host remove {name}` first"
    )
}

/// A host's role as a transfer worker. It is stored separately, because `HostRoles` and `HostRecord` are part of
/// commands whose encodings must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct WorkerRole {
    /// The region in which the host is located. Defaults to the fleet's region.
    pub region: Option<String>,
}

bulkhead_model::records! { 12; WorkerRole => "worker role of a host"; }

/// A role that can be added to a host or removed from it. It has the name of its process.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum HostRole {
    ControlPlane,
    Router,
    Worker,
}

impl HostRole {
    pub fn process(self) -> &'static str {
        match self {
            Self::ControlPlane => CONTROL_PLANE_PROCESS,
            Self::Router => ROUTER_PROCESS,
            Self::Worker => WORKER_PROCESS,
        }
    }
}

impl fmt::Display for HostRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.process())
    }
}

impl FromStr for HostRole {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let role = [Self::ControlPlane, Self::Router, Self::Worker].into_iter().find(|role| role.process() == text);
        role.ok_or("the role must be control-plane, router or worker")
    }
}
