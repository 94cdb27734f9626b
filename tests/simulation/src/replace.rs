//! Replaces a node by another, in the same steps as the control plane.

use crate::{
    host::{Down, Parts},
    net::HostId,
    world::World,
};
use bulkhead_cell_chunks::ChunkId;
use bulkhead_model::NodeId;
use std::collections::BTreeSet;
use tokio::task::JoinHandle;

/// Time between two steps, milliseconds.
const LOOK_MS: u64 = 50;
/// How many entries a joining node may be behind when it becomes a voter.
const BEHIND_MAX: u64 = 50;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Joining,
    Swapping,
    Repairing,
}

/// A replacement under way.
pub struct Replacement {
    old: HostId,
    new: HostId,
    step: Step,
    /// The placement when the new node had joined, if the cell has slots.
    placement: Option<Vec<BTreeSet<NodeId>>>,
    /// The request to the leader, until it is answered or the leader dies.
    asked: Option<JoinHandle<()>>,
}

/// What to do next.
enum Action {
    Wait,
    Add(HostId),
    SetVoters(HostId),
    StopOld,
    Move(Step),
    Finish,
}

impl Replacement {
    pub fn new(old: HostId, new: HostId) -> Self {
        Self { old, new, step: Step::Joining, placement: None, asked: None }
    }
}

impl World {
    /// Takes the next step of a replacement, if it is time.
    pub fn advance_replacement(&mut self) {
        if !self.now.is_multiple_of(LOOK_MS) {
            return;
        }
        let Some(mut replacement) = self.replacement.take() else { return };
        if replacement.asked.as_ref().is_some_and(|asked| !asked.is_finished()) {
            self.replacement = Some(replacement);
            return;
        }
        match self.decide(&replacement) {
            Action::Wait => {}
            Action::Add(leader) => {
                let member = self.hosts[replacement.new - 1].member();
                let add = |parts: Parts| async move { parts.replica.add_learner(&member).await.is_ok() };
                replacement.asked = self.ask(leader, "add a learner", add);
            }
            Action::SetVoters(leader) => {
                let voters: Vec<_> = self.wanted(&replacement).into_iter().collect();
                let set = |parts: Parts| async move { parts.replica.set_voters(&voters).await.is_ok() };
                replacement.asked = self.ask(leader, "set the voters", set);
            }
            Action::StopOld => {
                self.stop(replacement.old, Down::Kill);
                self.hosts[replacement.old - 1].retired = true;
                self.tell_routers();
            }
            Action::Move(step) => {
                self.wires.note(format_args!("node {} for {}: {step:?}", replacement.new, replacement.old));
                replacement.step = step;
                if step == Step::Swapping && !self.hardware.is_old {
                    replacement.placement = self.placement(&replacement);
                }
            }
            Action::Finish => {
                self.wires.note(format_args!("node {} has replaced {}", replacement.new, replacement.old));
                self.events.replaced += 1;
                if replacement.placement.is_some() && replacement.placement != self.placement(&replacement) {
                    self.book.violation(format!("replacing node {} moved chunks of other nodes", replacement.old));
                }
                return;
            }
        }
        self.replacement = Some(replacement);
    }

    fn decide(&self, replacement: &Replacement) -> Action {
        let Some(leader) = self.leader() else { return Action::Wait };
        let (Some(leads), Some(joins)) = (self.hosts[leader - 1].parts(), self.hosts[replacement.new - 1].parts())
        else {
            return Action::Wait;
        };
        let leads = leads.replica.status();
        let joins = joins.replica.status();
        let old_runs = !self.hosts[replacement.old - 1].retired;
        let all: Vec<_> = self.ids().into_iter().filter(|id| *id != replacement.old).collect();
        let parts: Vec<&Parts> = all.iter().filter_map(|id| self.hosts[id - 1].parts()).collect();
        let ready = parts.len() == self.node_count() && parts.iter().all(|parts| parts.replica.status().ready);
        match replacement.step {
            Step::Joining => {
                let is_new = |node: NodeId| node.0 == replacement.new as u64;
                if !leads.learners.iter().chain(&leads.members).any(|member| is_new(member.node)) {
                    return Action::Add(leader);
                }
                let is_behind = leads.applied.saturating_sub(joins.applied) > BEHIND_MAX;
                if is_behind { Action::Wait } else { Action::Move(Step::Swapping) }
            }
            Step::Swapping => {
                let voters: BTreeSet<_> = leads.members.iter().map(|member| member.node).collect();
                match (voters == self.wanted(replacement), old_runs) {
                    (true, true) => Action::StopOld,
                    (true, false) => Action::Move(Step::Repairing),
                    (false, false) => Action::SetVoters(leader),
                    (false, true) if !ready => Action::Wait,
                    (false, true) if leader == replacement.old => Action::SetVoters(leader),
                    (false, true) => Action::StopOld,
                }
            }
            Step::Repairing => {
                let whole = ready && parts.iter().all(|parts| parts.missing_copies() == Some(0));
                if whole { Action::Finish } else { Action::Wait }
            }
        }
    }

    /// The nodes on which the leader places some sample chunks and shards, without the two nodes of the replacement.
    fn placement(&self, replacement: &Replacement) -> Option<Vec<BTreeSet<NodeId>>> {
        let topology = self.hosts[self.leader()? - 1].parts()?.cell.chunks.topology()?;
        let survives = |node: &NodeId| ![replacement.old as u64, replacement.new as u64].contains(&node.0);
        let nodes = |id| topology.replicas(id).into_iter().map(|member| member.node);
        let chunks = (0..100).map(|blob| ChunkId { blob, index: 0 });
        let mut ids: Vec<_> = chunks.clone().collect();
        if let Some(erasure) = self.hardware.erasure {
            ids.extend(chunks.flat_map(|chunk| chunk.shards(erasure.scheme)));
        }
        Some(ids.into_iter().map(|id| nodes(id).filter(survives).collect()).collect())
    }

    /// The members after the replacement.
    fn wanted(&self, replacement: &Replacement) -> BTreeSet<NodeId> {
        let others = self.ids().into_iter().filter(|id| *id != replacement.old);
        others.map(|id| NodeId(id as u64)).collect()
    }

    fn ask<F: Future<Output = bool> + Send + 'static>(
        &self,
        leader: HostId,
        what: &'static str,
        work: impl FnOnce(Parts) -> F,
    ) -> Option<JoinHandle<()>> {
        let up = self.hosts[leader - 1].up.as_ref()?;
        let parts = self.hosts[leader - 1].parts()?;
        let work = work(parts.clone());
        let wires = self.wires.clone();
        Some(up.runtime.spawn(async move {
            let done = work.await;
            wires.note(format_args!("node {leader} was asked to {what}: {done}"));
        }))
    }

    /// Simulates until no replacement is under way.
    pub fn finish_replacement(&mut self) -> Result<(), String> {
        self.until("a replacement does not end", |world| world.replacement.is_none())
    }
}
