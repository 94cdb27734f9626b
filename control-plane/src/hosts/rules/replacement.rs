//! Decides what remains to be done before a host that is being replaced can be removed.
//!
//! The old host's nodes are moved with ordinary node replacements, which make all checks that protect data. No node is
//! ever declared lost here. The control plane role moves when the new host joins; see [`super::membership`].

use crate::{
    directory::{
        record::{
            Cell,
            hosts::{DesiredState, PlacedNode},
        },
        rules::cell,
    },
    provision::hosts::{maintenance::is_process_ready, rules::ObservedHost},
};
use bulkhead_api::CellState;
use bulkhead_hosting::protocol::{CONTROL_PLANE_PROCESS, NodeRef, ROUTER_PROCESS, node_name};
use bulkhead_model::api::cell::Member;
use std::fmt;

/// The observed state of the replacement of host `old` by host `new`.
#[derive(Debug, Clone)]
pub struct ObservedReplacement {
    pub old: ObservedHost,
    pub new: ObservedHost,
    pub nodes: Vec<ObservedNode>,
    /// The voters of the control plane.
    pub voters: Vec<Member>,
    /// Whether the old host is known not to report.
    pub is_old_silent: bool,
    pub is_directory_on_hold: bool,
}

/// A node on the old host.
#[derive(Debug, Clone)]
pub struct ObservedNode {
    pub placed: PlacedNode,
    pub cell: Option<Cell>,
    /// Whether the cell exists only for a drill or a trial.
    pub is_temporary: bool,
    /// Whether a cell recovery has expelled the node, and writes of expelled nodes have not been saved yet.
    pub may_have_unsaved_writes: bool,
    /// The last step of the cell's latest operation.
    pub progress: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    Wait(String),
    ReplaceNode(NodeRef),
    /// Abandon the node, which was itself replacing another node when its host failed.
    AbandonNode(NodeRef),
    /// Stop the node, which its cell no longer lists.
    StopNode(NodeRef),
    /// Remove the old host's router role, because the hosts wait for every router's report to configure cell endpoints.
    RemoveRouter,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Wait(description) => f.write_str(description),
            Self::ReplaceNode(node) | Self::AbandonNode(node) => write!(f, "replacing node {}", node.name()),
            Self::StopNode(node) => write!(f, "stopping node {}", node.name()),
            Self::RemoveRouter => f.write_str("removing its router"),
        }
    }
}

fn wait_for(condition: impl fmt::Display) -> Step {
    Step::Wait(format!("waiting for {condition}"))
}

impl ObservedReplacement {
    /// Returns the steps that are due now, which are independent of each other. If there are none, the old host can be
    /// removed.
    pub fn next_steps(&self) -> Vec<Step> {
        if self.is_directory_on_hold {
            return vec![wait_for("the recovery of the directory (see `bulkhead control-plane recovery`)")];
        }
        if self.new.report.is_none() {
            return vec![wait_for(format!("host {} to report", self.new.name))];
        }

        let node_steps = self.nodes.iter().filter_map(|node| self.node_step(node));
        self.control_plane_step().into_iter().chain(self.router_step()).chain(node_steps).collect()
    }

    fn control_plane_step(&self) -> Option<Step> {
        let id = self.new.record.control_plane_node_id?;
        if !is_process_ready(&self.new, CONTROL_PLANE_PROCESS) {
            return Some(wait_for(format!("the control plane node on {} to be ready", self.new.name)));
        }

        let is_old_node = |voter: &Member| voter.node != id && voter.peer_address.ip() == self.old.record.address;
        if self.voters.iter().all(|voter| voter.node != id) || self.voters.iter().any(is_old_node) {
            return Some(wait_for(format!(
                "the control plane node on {} to become a voter, which requires three ready nodes",
                self.new.name
            )));
        }

        // Once the host is removed, its agent deletes nothing.
        let report = self.old.report.as_ref()?;
        report.process(CONTROL_PLANE_PROCESS).map(|_| wait_for("its control plane node to be deleted"))
    }

    fn router_step(&self) -> Option<Step> {
        // A router cannot become ready until a cell exists. If the old one is up and not ready either, nothing is lost.
        let is_old_unready = self.old.report.is_some() && !is_process_ready(&self.old, ROUTER_PROCESS);
        if self.new.record.runs_router && !is_process_ready(&self.new, ROUTER_PROCESS) && !is_old_unready {
            return Some(wait_for(format!("the router on {} to be ready", self.new.name)));
        }
        (self.old.record.runs_router && self.is_old_silent).then_some(Step::RemoveRouter)
    }

    fn node_step(&self, node: &ObservedNode) -> Option<Step> {
        let node_ref = &node.placed.node_ref;
        let id = &node_ref.cell;
        let name = node_ref.name();
        let should_run = node.placed.desired == DesiredState::Run;
        if node.placed.desired == DesiredState::Remove {
            return None;
        }

        let Some(record) = &node.cell else { return should_run.then(|| Step::StopNode(node_ref.clone())) };
        if cell::is_being_stamped(&record.state) {
            return Some(wait_for(format!("cell {id} to be certified, or removed with `bulkhead cell teardown {id}`")));
        }
        if !cell::is_routed(&record.state) {
            let state = cell::state_name(&record.state);
            let advice = match record.state {
                CellState::Lost => {
                    format!("to give up its writes, run `bulkhead cell write-off {id} --discard-writes`")
                }
                _ => format!("see `bulkhead cell show {id}`"),
            };
            return should_run.then(|| wait_for(format!("node {name} to stop; cell {id} is {state} ({advice})")));
        }

        if let Some(replacement) = &record.replacement {
            if replacement.new == node_ref.node.node && self.is_old_silent {
                return Some(Step::AbandonNode(node_ref.clone()));
            }
            let progress = node.progress.as_deref().unwrap_or("in progress");
            return Some(Step::Wait(format!("replacement of node {}: {progress}", node_name(id, replacement.old))));
        }

        if !node.is_serving_member() {
            should_run.then(|| Step::StopNode(node_ref.clone()))
        } else if node.may_have_unsaved_writes {
            Some(wait_for(format!(
                "the writes of expelled nodes to be saved (see `bulkhead health`). To give them up, run: bulkhead node \
                 replace {name} --lost"
            )))
        } else if node.is_temporary && self.nodes.iter().any(|other| !other.is_temporary && other.is_serving_member()) {
            // A temporary cell must not take the space that a permanent one needs.
            Some(wait_for(format!("the other nodes to be replaced before {name}")))
        } else {
            Some(Step::ReplaceNode(node_ref.clone()))
        }
    }
}

impl ObservedNode {
    fn is_serving_member(&self) -> bool {
        let id = self.placed.node_ref.node.node;
        let record = self.cell.as_ref().filter(|record| cell::is_routed(&record.state));
        record.is_some_and(|record| record.nodes.iter().any(|member| member.node == id))
    }
}
