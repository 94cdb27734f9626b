//! Replaces a node of the simulated cell with another, in the same steps as the control plane.

use crate::{
    host::{CrashKind, NodeHandles},
    net::HostId,
    world::CellSimulation,
};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_model::NodeId;
use std::collections::BTreeSet;
use tokio::task::JoinHandle;

/// The time between two steps.
const POLL_INTERVAL_MS: u64 = 50;
/// How many log entries a joining node may be behind when it becomes a voter.
const LAG_ENTRIES_MAX: u64 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Joining,
    Swapping,
    Repairing,
}

/// A replacement in progress.
pub struct NodeReplacement {
    old: HostId,
    new: HostId,
    step: Step,
    /// The placement of sample chunks just after the new node joined, for comparison at the end. It is not recorded for
    /// a cell with the old index format, in which a replacement may move other chunks.
    placement: Option<Vec<BTreeSet<NodeId>>>,
    /// The request to the leader, until it completes or the leader crashes.
    pending_request: Option<JoinHandle<()>>,
}

/// What to do next.
enum Action {
    Wait,
    Add(HostId),
    SetVoters(HostId),
    StopOld,
    EnterStep(Step),
    Finish,
}

impl NodeReplacement {
    pub fn new(old: HostId, new: HostId) -> Self {
        Self { old, new, step: Step::Joining, placement: None, pending_request: None }
    }
}

impl CellSimulation {
    /// Takes the next step of a replacement, if it is time.
    pub fn advance_replacement(&mut self) {
        if !self.now_ms.is_multiple_of(POLL_INTERVAL_MS) {
            return;
        }

        let Some(mut replacement) = self.replacement.take() else { return };
        if replacement.pending_request.as_ref().is_some_and(|pending_request| !pending_request.is_finished()) {
            self.replacement = Some(replacement);
            return;
        }

        match self.next_action(&replacement) {
            Action::Wait => {}
            Action::Add(leader) => {
                let member = self.hosts[replacement.new - 1].raft_member();
                let add = |handles: NodeHandles| async move { handles.replica.add_learner(&member).await.is_ok() };
                replacement.pending_request = self.call_leader(leader, "add a learner", add);
            }
            Action::SetVoters(leader) => {
                let voters: Vec<_> = self.desired_members(&replacement).into_iter().collect();
                let set_voters =
                    |handles: NodeHandles| async move { handles.replica.set_voters(&voters).await.is_ok() };
                replacement.pending_request = self.call_leader(leader, "set the voters", set_voters);
            }
            Action::StopOld => {
                self.crash_host(replacement.old, CrashKind::Kill);
                self.hosts[replacement.old - 1].is_retired = true;
                self.publish_routing_table();
            }
            Action::EnterStep(step) => {
                self.network.record_event(format_args!("node {} for {}: {step:?}", replacement.new, replacement.old));
                replacement.step = step;
                if step == Step::Swapping && !self.hardware.has_old_format {
                    replacement.placement = self.placement(&replacement);
                }
            }
            Action::Finish => {
                self.network.record_event(format_args!("node {} has replaced {}", replacement.new, replacement.old));
                self.event_counts.replaced += 1;
                if replacement.placement.is_some() && replacement.placement != self.placement(&replacement) {
                    self.recorder
                        .record_violation(format!("replacing node {} moved chunks of other nodes", replacement.old));
                }
                return;
            }
        }

        self.replacement = Some(replacement);
    }

    fn next_action(&self, replacement: &NodeReplacement) -> Action {
        let Some(leader) = self.leader() else { return Action::Wait };
        let (Some(leader_node), Some(joining_node)) =
            (self.hosts[leader - 1].node_handles(), self.hosts[replacement.new - 1].node_handles())
        else {
            return Action::Wait;
        };

        let leader_status = leader_node.replica.status();
        let joiner_status = joining_node.replica.status();
        let is_old_running = !self.hosts[replacement.old - 1].is_retired;
        let remaining_ids: Vec<_> = self.node_ids().into_iter().filter(|id| *id != replacement.old).collect();
        let running_nodes: Vec<&NodeHandles> =
            remaining_ids.iter().filter_map(|id| self.hosts[id - 1].node_handles()).collect();
        let are_all_ready = running_nodes.len() == self.node_count()
            && running_nodes.iter().all(|handles| handles.replica.status().is_ready);

        match replacement.step {
            Step::Joining => {
                let is_new = |node: NodeId| node.0 == replacement.new as u64;
                if !leader_status.learners.iter().chain(&leader_status.members).any(|member| is_new(member.node)) {
                    return Action::Add(leader);
                }
                let is_behind =
                    leader_status.applied_entries.saturating_sub(joiner_status.applied_entries) > LAG_ENTRIES_MAX;
                if is_behind { Action::Wait } else { Action::EnterStep(Step::Swapping) }
            }
            Step::Swapping => {
                let voters: BTreeSet<_> = leader_status.members.iter().map(|member| member.node).collect();
                match (voters == self.desired_members(replacement), is_old_running) {
                    (true, true) => Action::StopOld,
                    (true, false) => Action::EnterStep(Step::Repairing),
                    (false, false) => Action::SetVoters(leader),
                    (false, true) if !are_all_ready => Action::Wait,
                    (false, true) if leader == replacement.old => Action::SetVoters(leader),
                    (false, true) => Action::StopOld,
                }
            }
            Step::Repairing => {
                let is_repaired =
                    are_all_ready && running_nodes.iter().all(|handles| handles.missing_copies() == Some(0));
                if is_repaired { Action::Finish } else { Action::Wait }
            }
        }
    }

    /// Returns the nodes on which the leader places each of some sample chunks and shards, excluding the old and the
    /// new node.
    fn placement(&self, replacement: &NodeReplacement) -> Option<Vec<BTreeSet<NodeId>>> {
        let topology = self.hosts[self.leader()? - 1].node_handles()?.context.chunks.topology()?;
        let survives = |node: &NodeId| ![replacement.old as u64, replacement.new as u64].contains(&node.0);
        let nodes = |id| topology.replica_nodes(id).into_iter().map(|member| member.node);
        let chunks = (0..100).map(|blob| ChunkId { blob, index: 0 });
        let mut ids: Vec<_> = chunks.clone().collect();
        if let Some(erasure) = self.hardware.erasure {
            ids.extend(chunks.flat_map(|chunk| chunk.shard_ids(erasure.scheme)));
        }
        Some(ids.into_iter().map(|id| nodes(id).filter(survives).collect()).collect())
    }

    /// The members after the replacement.
    fn desired_members(&self, replacement: &NodeReplacement) -> BTreeSet<NodeId> {
        let others = self.node_ids().into_iter().filter(|id| *id != replacement.old);
        others.map(|id| NodeId(id as u64)).collect()
    }

    fn call_leader<F: Future<Output = bool> + Send + 'static>(
        &self,
        leader: HostId,
        description: &'static str,
        work: impl FnOnce(NodeHandles) -> F,
    ) -> Option<JoinHandle<()>> {
        let machine = self.hosts[leader - 1].machine.as_ref()?;
        let handles = self.hosts[leader - 1].node_handles()?;
        let work = work(handles.clone());
        let network = self.network.clone();
        Some(machine.runtime.spawn(async move {
            let is_success = work.await;
            network.record_event(format_args!("node {leader} was asked to {description}: {is_success}"));
        }))
    }

    /// Simulates until no replacement is in progress.
    pub fn finish_replacement(&mut self) -> Result<(), String> {
        self.run_until("a replacement does not end", |world| world.replacement.is_none())
    }
}
