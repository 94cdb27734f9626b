//! The provisioner's interface for rollouts. The rollout record specifies each process's build and which process may be restarted.

use super::ProvisionError;
use crate::directory::record::rollout::BuildRollout;
use async_trait::async_trait;
use bulkhead_api::CellNode;
use bulkhead_hosting::{
    run_file::Instance,
    wire::{Running, node_name},
};
use bulkhead_model::{CellId, NodeId};
use std::{net::SocketAddr, path::PathBuf};

#[async_trait]
pub trait Programs: Send + Sync {
    /// The directory of this machine that has `builds/`.
    fn home(&self) -> PathBuf;

    /// Whether this process has run for so long that it has heard of every machine that reports.
    fn has_listened(&self) -> bool;

    /// All nodes, routers, control planes and workers, without what only they know: whether they are ready. `build` is that of the rollout.
    fn processes(&self, build: &str) -> Result<Vec<Process>, ProvisionError>;

    /// Carries out what the record says. Called in every pass.
    async fn follow(&self, rollout: &BuildRollout) -> Result<(), ProvisionError>;
}

/// The processes that stand in for each other.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Group {
    Cell(CellId),
    Routers,
    ControlPlane,
    /// Transfer workers have no wave, because older builds must be able to read the rollout. Workers are upgraded after the last wave.
    Workers,
}

/// A process of the fleet, as its provisioner and the process itself describe it.
#[derive(Debug, Clone)]
pub struct Process {
    pub name: String,
    pub group: Group,
    pub node: NodeId,
    pub admin: SocketAddr,
    pub s3: Option<SocketAddr>,
    /// `None` if it does not run.
    pub running: Option<Running>,
    /// The installed build with which it was last started.
    pub started_with: Option<String>,
    /// The last instance that an operator has stopped, if its provisioner knows.
    pub stopped: Option<Instance>,
    /// An operator has stopped it, or its host is drained or silent. Its end is no crash.
    pub is_excused: bool,
    /// Its machine has the build of the rollout.
    pub has_build: bool,
    pub is_ready: bool,
    /// A node has all the copies that it should have.
    pub is_whole: bool,
    pub is_leader: bool,
}

impl Process {
    /// A process whose machine has not reported.
    pub fn silent(name: String, group: Group, node: NodeId, admin: SocketAddr, s3: Option<SocketAddr>) -> Self {
        Self {
            name,
            group,
            node,
            admin,
            s3,
            running: None,
            started_with: None,
            stopped: None,
            is_excused: true,
            has_build: false,
            is_ready: false,
            is_whole: false,
            is_leader: false,
        }
    }

    /// The same for the node of a cell.
    pub fn of_node(cell: &CellId, node: &CellNode) -> Self {
        Self::silent(node_name(cell, node.node), Group::Cell(cell.clone()), node.node, node.admin, Some(node.s3))
    }

    pub fn runs(&self, build: &str) -> bool {
        self.running.as_ref().is_some_and(|running| running.build == build)
    }

    pub fn lacks(&self) -> Option<String> {
        // A process whose host has its turn may answer for a moment longer.
        let serves = self.is_ready && !self.is_excused;
        let what = if serves { "have all its copies" } else { "be ready" };
        (!serves || !self.is_whole).then(|| format!("waiting for {} to {what}", self.name))
    }
}
