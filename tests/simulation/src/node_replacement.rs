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
/// How many Raft log entries a joining node may be behind when it takes the old node's place.
const LAG_ENTRIES_MAX: u64 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ReplacementStep {
    Joining,
    Swapping,
    Repairing,
}

/// A replacement in progress.
pub struct NodeReplacement {
    old_node: HostId,
    new_node: HostId,
    step: ReplacementStep,
    /// The placement of sample chunks just after the new node joined, for comparison at the end. It is not recorded for
    /// a cell with the old index format, in which a replacement may move other chunks.
    sample_placement: Option<Vec<BTreeSet<NodeId>>>,
    /// The membership change that was sent to the leader, until it completes or the leader crashes.
    pending_request: Option<JoinHandle<()>>,
}

/// What to do next.
enum ReplacementAction {
    Wait,
    AddLearner(HostId),
    SetMembers(HostId),
    StopOldNode,
    EnterStep(ReplacementStep),
    Finish,
}

impl NodeReplacement {
    pub fn new(old: HostId, new: HostId) -> Self {
        Self {
            old_node: old,
            new_node: new,
            step: ReplacementStep::Joining,
            sample_placement: None,
            pending_request: None,
        }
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
            ReplacementAction::Wait => {}
            ReplacementAction::AddLearner(leader) => {
                let member = self.hosts[replacement.new_node - 1].raft_member();
                let add = |handles: NodeHandles| async move { handles.replica.add_learner(&member).await.is_ok() };
                replacement.pending_request = self.call_leader(leader, "add a learner", add);
            }
            ReplacementAction::SetMembers(leader) => {
                let members: Vec<_> = self.desired_members(&replacement).into_iter().collect();
                let set_members =
                    |handles: NodeHandles| async move { handles.replica.set_members(&members).await.is_ok() };
                replacement.pending_request = self.call_leader(leader, "set the voters", set_members);
            }
            ReplacementAction::StopOldNode => {
                self.crash_host(replacement.old_node, CrashKind::Kill);
                self.hosts[replacement.old_node - 1].is_retired = true;
                self.publish_routing_table();
            }
            ReplacementAction::EnterStep(step) => {
                self.network
                    .record_event(format_args!("node {} for {}: {step:?}", replacement.new_node, replacement.old_node));
                replacement.step = step;
                if step == ReplacementStep::Swapping && !self.layout.has_old_index_format {
                    replacement.sample_placement = self.sample_placement(&replacement);
                }
            }
            ReplacementAction::Finish => {
                self.network
                    .record_event(format_args!("node {} has replaced {}", replacement.new_node, replacement.old_node));
                self.event_counts.nodes_replaced += 1;
                if replacement.sample_placement.is_some()
                    && replacement.sample_placement != self.sample_placement(&replacement)
                {
                    self.recorder.record_violation(format!(
                        "replacing node {} moved chunks of other nodes",
                        replacement.old_node
                    ));
                }
                return;
            }
        }

        self.replacement = Some(replacement);
    }

    fn next_action(&self, replacement: &NodeReplacement) -> ReplacementAction {
        let Some(leader) = self.leader() else { return ReplacementAction::Wait };
        let (Some(leader_node), Some(joining_node)) =
            (self.hosts[leader - 1].node_handles(), self.hosts[replacement.new_node - 1].node_handles())
        else {
            return ReplacementAction::Wait;
        };

        let leader_status = leader_node.replica.status();
        let joining_node_status = joining_node.replica.status();
        let is_old_node_running = !self.hosts[replacement.old_node - 1].is_retired;
        let remaining_ids: Vec<_> = self.node_ids().into_iter().filter(|id| *id != replacement.old_node).collect();
        let running_nodes: Vec<&NodeHandles> =
            remaining_ids.iter().filter_map(|id| self.hosts[id - 1].node_handles()).collect();
        let are_all_ready = running_nodes.len() == self.node_count()
            && running_nodes.iter().all(|handles| handles.replica.status().is_ready);

        match replacement.step {
            ReplacementStep::Joining => {
                let is_new = |node: NodeId| node.0 == replacement.new_node as u64;
                if !leader_status.learners.iter().chain(&leader_status.members).any(|member| is_new(member.node)) {
                    return ReplacementAction::AddLearner(leader);
                }
                let is_behind =
                    leader_status.applied_entries.saturating_sub(joining_node_status.applied_entries) > LAG_ENTRIES_MAX;
                if is_behind {
                    ReplacementAction::Wait
                } else {
                    ReplacementAction::EnterStep(ReplacementStep::Swapping)
                }
            }
            ReplacementStep::Swapping => {
                let members: BTreeSet<_> = leader_status.members.iter().map(|member| member.node).collect();
                match (members == self.desired_members(replacement), is_old_node_running) {
                    (true, true) => ReplacementAction::StopOldNode,
                    (true, false) => ReplacementAction::EnterStep(ReplacementStep::Repairing),
                    (false, false) => ReplacementAction::SetMembers(leader),
                    (false, true) if !are_all_ready => ReplacementAction::Wait,
                    (false, true) if leader == replacement.old_node => ReplacementAction::SetMembers(leader),
                    (false, true) => ReplacementAction::StopOldNode,
                }
            }
            ReplacementStep::Repairing => {
                let is_repaired =
                    are_all_ready && running_nodes.iter().all(|handles| handles.missing_copy_count() == Some(0));
                if is_repaired { ReplacementAction::Finish } else { ReplacementAction::Wait }
            }
        }
    }

    /// Returns the nodes on which the leader places each of some sample chunks and shards, excluding the old and the
    /// new node.
    fn sample_placement(&self, replacement: &NodeReplacement) -> Option<Vec<BTreeSet<NodeId>>> {
        let topology = self.hosts[self.leader()? - 1].node_handles()?.context.chunks.topology()?;
        let is_unaffected_node =
            |node: &NodeId| ![replacement.old_node as u64, replacement.new_node as u64].contains(&node.0);
        let replica_nodes = |id| topology.replica_nodes(id).into_iter().map(|member| member.node);
        let chunks = (0..100).map(|blob| ChunkId { blob, index: 0 });
        let mut ids: Vec<_> = chunks.clone().collect();
        if let Some(erasure) = self.layout.erasure {
            ids.extend(chunks.flat_map(|chunk| chunk.shard_ids(erasure.scheme)));
        }
        Some(ids.into_iter().map(|id| replica_nodes(id).filter(is_unaffected_node).collect()).collect())
    }

    /// The members after the replacement.
    fn desired_members(&self, replacement: &NodeReplacement) -> BTreeSet<NodeId> {
        let others = self.node_ids().into_iter().filter(|id| *id != replacement.old_node);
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
        self.run_until("a replacement does not end", |simulation| simulation.replacement.is_none())
    }
}
