//! The interface through which a provisioner carries out rollouts. The rollout's record in the directory specifies
//! which build each process must run, and which process may be restarted.

use super::ProvisionError;
use crate::directory::record::rollout::BuildRollout;
use async_trait::async_trait;
use bulkhead_api::CellNode;
use bulkhead_hosting::{
    process_record::ProcessInstance,
    protocol::{RunningProcess, node_name},
};
use bulkhead_model::{Blueprint, CellId, NodeId};
use std::{net::SocketAddr, path::PathBuf};

#[async_trait]
pub trait RolloutProvisioner: Send + Sync {
    /// Returns the directory on this machine that contains `builds/`.
    fn builds_parent_dir(&self) -> PathBuf;

    /// Whether this control plane node has been running long enough to have received a status report from every machine
    /// that sends them.
    fn has_waited_for_first_reports(&self) -> bool;

    /// Returns all cell nodes, routers, control plane nodes and workers. The result omits their readiness, which only
    /// the processes themselves know. `build` is the build that the rollout deploys.
    fn processes(&self, build: &str) -> Result<Vec<Process>, ProvisionError>;

    /// Performs the actions that the rollout record currently requires. The rollout controller calls this in every
    /// pass.
    async fn apply_rollout(&self, rollout: &BuildRollout) -> Result<(), ProvisionError>;
}

/// The temporary cell in which a rollout certifies its build.
#[derive(Debug)]
pub enum TrialCell {
    /// A cell with the blueprint of an existing cell.
    FullSize,
    /// A cell with this blueprint, which runs beside other cells.
    Small(Box<Blueprint>),
    /// No cell fits on the hosts, for this reason.
    NoRoom(String),
}

/// A set of processes that can take over each other's work.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum ProcessGroup {
    Cell(CellId),
    Routers,
    ControlPlane,
    /// Transfer workers are upgraded after the last wave. The rollout's record has no wave for them.
    Workers,
}

/// A process of the fleet, as its provisioner and the process itself describe it.
#[derive(Debug, Clone)]
pub struct Process {
    pub name: String,
    pub group: ProcessGroup,
    pub node_id: NodeId,
    pub admin_address: SocketAddr,
    pub s3_address: Option<SocketAddr>,
    /// `None` if the process is not running.
    pub running: Option<RunningProcess>,
    /// The installed build with which the process was last started.
    pub started_with_build: Option<String>,
    /// The most recent execution of this process that an operator stopped, if the provisioner knows it.
    pub last_stopped_instance: Option<ProcessInstance>,
    /// Whether an operator has stopped the process, or its host is drained or not reporting. If so, its exit does not
    /// count as a crash.
    pub is_expected_down: bool,
    /// Whether the process's machine has the build of the rollout.
    pub has_rollout_build: bool,
    pub is_ready: bool,
    /// Whether a node has all the chunk replicas that its cell needs while another AZ is stopped.
    pub has_all_chunk_replicas: bool,
    pub is_leader: bool,
}

impl Process {
    /// Describes a process whose machine has not reported.
    pub fn without_report(
        name: String,
        group: ProcessGroup,
        node: NodeId,
        admin_address: SocketAddr,
        s3_address: Option<SocketAddr>,
    ) -> Self {
        Self {
            name,
            group,
            node_id: node,
            admin_address,
            s3_address,
            running: None,
            started_with_build: None,
            last_stopped_instance: None,
            is_expected_down: true,
            has_rollout_build: false,
            is_ready: false,
            has_all_chunk_replicas: false,
            is_leader: false,
        }
    }

    /// Like [`Process::without_report`], for the node of a cell.
    pub fn for_node(cell: &CellId, node: &CellNode) -> Self {
        Self::without_report(
            node_name(cell, node.node),
            ProcessGroup::Cell(cell.clone()),
            node.node,
            node.admin,
            Some(node.s3),
        )
    }

    pub fn runs_build(&self, build: &str) -> bool {
        self.running.as_ref().is_some_and(|running| running.build == build)
    }

    /// Returns false for a control plane node that is not among the `voters`, because it cannot stand in for one.
    pub fn can_take_over(&self, voters: &[NodeId]) -> bool {
        self.group != ProcessGroup::ControlPlane || voters.contains(&self.node_id)
    }

    /// Whether the process is ready and will stay up. One whose host is being restarted or drained may keep responding
    /// for a moment.
    pub fn is_serving(&self) -> bool {
        self.is_ready && !self.is_expected_down
    }
}
