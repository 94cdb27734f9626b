//! The steps by which a new node replaces another. Pure.
//!
//! ```text
//!  Joining ─► Swapping ─► Repairing ─► (done)
//!     ▲          │            │
//!     └──────────┴────────────┘  the new node is abandoned: another replaces it
//! ```
//! A node id is never reused, because a node may have voted under it. The old node is stopped only when the new one has caught up, and before it leaves
//! the group: a node that was removed without knowing it would still count itself as a copy.
//!
//! Other nodes may be down, as after the loss of an AZ. Each AZ holds one copy of every chunk, so a node that does not answer is not needed while some AZ is
//! complete: all of its nodes answer and lack nothing. In a coded cell, such nodes must also hold enough shards.
//!
//! Shards are rebuilt without the old node. Joining therefore ends only when the other nodes of a coded cell have
//! verified their shards and repaired enough of them.

use bulkhead_api::{CellNode, ReplaceStep};
use bulkhead_model::{
    NodeId,
    api::cell::{Member, NodeStatus},
    erasure::Scheme,
    text,
};
use std::collections::BTreeSet;

use super::margin::{Gap, is_decodable};
use crate::limits::CAUGHT_UP_ENTRIES;

/// Whether a replacement may go from one step to another.
pub fn may_become(from: ReplaceStep, to: ReplaceStep) -> bool {
    match (from, to) {
        (ReplaceStep::Joining, ReplaceStep::Swapping) | (ReplaceStep::Swapping, ReplaceStep::Repairing) => true,
        (ReplaceStep::Joining | ReplaceStep::Swapping | ReplaceStep::Repairing, _) => false,
    }
}

/// Known state of a cell in which `old` is replaced.
#[derive(Debug, Clone)]
pub struct Seen<'a> {
    pub old: NodeId,
    pub new: &'a CellNode,
    pub step: ReplaceStep,
    /// Whether the old node's process runs.
    pub old_runs: bool,
    /// An operator has declared that the old node's data is gone.
    pub is_old_lost: bool,
    /// The remaining nodes, the new one included, with their status if they answer.
    pub nodes: &'a [(NodeId, Option<NodeStatus>)],
    /// The old node's status, if it answers.
    pub old_says: Option<&'a NodeStatus>,
    /// `None` if the cell only replicates.
    pub scheme: Option<Scheme>,
    /// The nodes that had finished a scrub for this replacement before they reported their status.
    pub verified: &'a [NodeId],
    /// Whether a node that is up knows of a chunk that cannot be rebuilt. `None` if unknown.
    pub has_lost_chunks: Option<bool>,
}

/// The next action.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Action {
    Wait(String),
    /// Like `Wait`, but an operator may have to act: these nodes are down, and may be needed.
    WaitFor(Vec<NodeId>),
    /// Some nodes have not verified their shards yet.
    WaitForScrub,
    /// The old node does not serve, and the others may have too few shards without its disks.
    WaitForShards,
    /// Some chunks cannot be rebuilt, and the old node's disks may have their shards.
    KeepOldData,
    /// The leader adds the new node as a learner.
    Add {
        leader: NodeId,
    },
    /// The leader makes these nodes the members. The new node inherits the old one's slot and vote.
    SetVoters {
        leader: NodeId,
        voters: Vec<NodeId>,
    },
    StopOld,
    Move(ReplaceStep),
    Finish,
}

impl Seen<'_> {
    /// Decides the next action.
    pub fn decide(&self) -> Action {
        match self.step {
            ReplaceStep::Joining => self.joining(),
            ReplaceStep::Swapping => self.swapping(),
            ReplaceStep::Repairing => self.repairing(),
        }
    }

    fn joining(&self) -> Action {
        let Some(new) = self.says(self.new.node) else { return wait("the new node does not answer yet") };
        let Some(leader) = self.leader() else { return wait("the cell has no leader") };
        let is_new = |member: &Member| member.node == self.new.node;
        if !leader.learners.iter().chain(&leader.members).any(is_new) {
            return Action::Add { leader: leader.node };
        }
        let behind = leader.applied.saturating_sub(new.applied);
        if behind > CAUGHT_UP_ENTRIES {
            return Action::Wait(format!("the new node is {} behind", text::count(behind, "entry")));
        }
        if self.protects_shards() {
            if self.staying().any(|status| !self.verified.contains(&status.node)) {
                return Action::WaitForScrub;
            }
            if !self.has_all_data(leader) {
                if !self.old_serves() {
                    return Action::WaitForShards;
                }
                return self.wait_for_down().unwrap_or_else(|| wait("shards are missing"));
            }
        }
        Action::Move(ReplaceStep::Swapping)
    }

    fn swapping(&self) -> Action {
        let Some(leader) = self.leader() else { return wait("the cell has no leader") };
        if self.is_swapped(leader) {
            // Somebody may have started the old node again by hand.
            return if self.old_runs { Action::StopOld } else { Action::Move(ReplaceStep::Repairing) };
        }
        if self.protects_shards() && !self.old_serves() && !self.has_all_data(leader) {
            return Action::WaitForShards;
        }
        if !self.old_runs {
            return self.swap(leader);
        }
        let wait = match self.old_says {
            // A serving node is not stopped while the cell needs it or its copies.
            Some(old) if !old.wiped => {
                self.wait_for_down().or_else(|| self.not_ready()).or_else(|| lacking(self.staying()))
            }
            // A node that does not answer may still vote, and may hold the last copy of a chunk.
            None if !self.is_old_lost && !self.has_all_data(leader) => {
                Some(Action::WaitFor([self.old].into_iter().chain(self.down()).collect()))
            }
            Some(_) | None if self.has_majority(leader) => self.not_ready(),
            Some(_) | None => self.wait_for_down(),
        };
        // A leader that is removed from the voters hands over first, which saves an election.
        wait.unwrap_or_else(|| if leader.node == self.old { self.swap(leader) } else { Action::StopOld })
    }

    fn repairing(&self) -> Action {
        let Some(leader) = self.leader() else { return wait("the cell has no leader") };
        // A leader reports a change before it is committed, so its successor may not have it.
        if !self.is_swapped(leader) {
            return self.swap(leader);
        }
        if let Some(wait) = self.not_ready() {
            return wait;
        }
        let is_spared = !self.down().contains(&self.new.node) && self.has_all_data(leader);
        if !is_spared && let Some(wait) = self.wait_for_down() {
            return wait;
        }
        if self.old_runs {
            return Action::StopOld;
        }
        if !self.up().all(|status| self.is_swapped(status)) {
            return wait("some nodes do not know the new member yet");
        }
        lacking(self.up()).unwrap_or_else(|| match self.has_lost_chunks {
            None if self.protects_shards() => wait("the cell has not reported yet whether chunks are lost"),
            Some(true) if self.protects_shards() => Action::KeepOldData,
            Some(_) | None => Action::Finish,
        })
    }

    /// Whether the old node may have shards that no operator has given up.
    fn protects_shards(&self) -> bool {
        self.scheme.is_some() && !self.is_old_lost
    }

    fn old_serves(&self) -> bool {
        self.old_runs && self.old_says.is_some_and(|old| !old.wiped)
    }

    /// The nodes that are up, other than the new one.
    fn staying(&self) -> impl Iterator<Item = &NodeStatus> {
        self.up().filter(|status| status.node != self.new.node)
    }

    fn wanted(&self) -> BTreeSet<NodeId> {
        self.nodes.iter().map(|(node, _)| *node).collect()
    }

    /// Whether a node reports exactly the remaining nodes as the members.
    fn is_swapped(&self, status: &NodeStatus) -> bool {
        self.wanted() == status.members.iter().map(|member| member.node).collect()
    }

    fn swap(&self, leader: &NodeStatus) -> Action {
        Action::SetVoters { leader: leader.node, voters: self.wanted().into_iter().collect() }
    }

    /// The remaining nodes that do not answer, or have lost their data.
    pub fn down(&self) -> Vec<NodeId> {
        let is_down = |says: &Option<NodeStatus>| says.as_ref().is_none_or(|status| status.wiped);
        self.nodes.iter().filter(|(_, says)| is_down(says)).map(|(node, _)| *node).collect()
    }

    /// The remaining nodes that are not down.
    fn up(&self) -> impl Iterator<Item = &NodeStatus> {
        self.nodes.iter().filter_map(|(_, says)| says.as_ref()).filter(|status| !status.wiped)
    }

    fn wait_for_down(&self) -> Option<Action> {
        Some(self.down()).filter(|down| !down.is_empty()).map(Action::WaitFor)
    }

    /// Whether the new node is up, and the other voters that are up are a majority both before and after the swap.
    fn has_majority(&self, leader: &NodeStatus) -> bool {
        let learners = leader.roles.iter().filter(|role| !role.votes).count();
        let others = self.up().filter(|status| status.node != self.new.node && leader.votes(status.node)).count();
        !self.down().contains(&self.new.node) && others * 2 > self.nodes.len().saturating_sub(learners)
    }

    /// Whether the remaining nodes of some AZ hold every replicated chunk, and every coded chunk has enough shards.
    fn has_all_data(&self, leader: &NodeStatus) -> bool {
        let lacks_nothing =
            |member: &Member| self.up().any(|status| status.node == member.node && status.missing_copies == Some(0));
        // While the old and the new node are both members, they share one slot.
        let has_old = leader.members.iter().any(|one| one.node == self.old);
        let slots = leader.members.iter().filter(|one| !has_old || one.node != self.new.node);
        let gaps = slots.map(|one| (&one.az, if lacks_nothing(one) { Gap::None } else { Gap::All }));
        self.scheme.is_none_or(|scheme| is_decodable(scheme, gaps))
            && leader
                .members
                .iter()
                .any(|one| leader.members.iter().filter(|other| other.az == one.az).all(lacks_nothing))
    }

    /// Waits for the first node that is up and not ready, if there is one.
    fn not_ready(&self) -> Option<Action> {
        let status = self.up().find(|status| !status.ready)?;
        Some(Action::Wait(format!(
            "node {}-{} is waiting for {}",
            status.cell,
            status.node,
            status.waits_for.join(", ")
        )))
    }

    fn says(&self, node: NodeId) -> Option<&NodeStatus> {
        self.nodes.iter().find(|(known, _)| *known == node).and_then(|(_, says)| says.as_ref())
    }

    /// The status of the node that leads. Only a node's claim about itself counts, and the latest term wins.
    fn leader(&self) -> Option<&NodeStatus> {
        let all = self.nodes.iter().filter_map(|(_, says)| says.as_ref()).chain(self.old_says);
        all.filter(|status| status.leader == Some(status.node)).max_by_key(|status| status.term)
    }
}

/// Waits while copies are missing. An unknown number counts as missing: stopping another node could remove the last copy.
fn lacking<'s>(mut nodes: impl Iterator<Item = &'s NodeStatus>) -> Option<Action> {
    match nodes.try_fold(0_u64, |sum, status| Some(sum + status.missing_copies?)) {
        None => Some(wait("the cell has not reported yet whether copies are missing")),
        Some(0) => None,
        Some(missing) => Some(Action::Wait(format!("{} missing", text::count(missing, "chunk copy")))),
    }
}

fn wait(why: &str) -> Action {
    Action::Wait(why.into())
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use bulkhead_model::{
        Az, CellId,
        api::cell::{CellUsage, MemberRole},
    };
    use std::net::SocketAddr;

    const OLD: NodeId = NodeId(1);
    const NEW: NodeId = NodeId(4);

    fn member(node: u64) -> Member {
        let az = ["az-c", "az-a", "az-b"][node as usize % 3].parse().expect("a label");
        Member { node: NodeId(node), az, peer: any() }
    }

    fn az() -> Az {
        "az-a".parse().expect("a label")
    }

    fn any() -> SocketAddr {
        ([127, 0, 0, 1], 1).into()
    }

    pub fn status(node: u64, leader: u64, voters: &[u64], learners: &[u64]) -> NodeStatus {
        let cell: CellId = "c1".parse().expect("a label");
        NodeStatus {
            cell,
            node: NodeId(node),
            az: az(),
            blueprint_hash: String::new(),
            build: String::new(),
            ready: true,
            serves: None,
            waits_for: Vec::new(),
            leader: Some(NodeId(leader)),
            term: 1,
            applied: 5_000,
            members: voters.iter().copied().map(member).collect(),
            learners: learners.iter().copied().map(member).collect(),
            roles: Vec::new(),
            wiped: false,
            missing_copies: Some(0),
            usage: CellUsage::default(),
            fleet: None,
            region: None,
            s3: None,
        }
    }

    fn decide(step: ReplaceStep, old_runs: bool, says: [Option<NodeStatus>; 3], old: Option<NodeStatus>) -> Action {
        let new = CellNode { node: NEW, az: az(), s3: any(), admin: any(), peer: any() };
        let nodes: Vec<_> = [NodeId(2), NodeId(3), NEW].into_iter().zip(says).collect();
        Seen {
            old: OLD,
            new: &new,
            step,
            old_runs,
            is_old_lost: false,
            nodes: &nodes,
            old_says: old.as_ref(),
            scheme: None,
            verified: &[],
            has_lost_chunks: None,
        }
        .decide()
    }

    #[test]
    fn the_new_node_is_added_and_swapped_in_only_once_it_has_caught_up() {
        let leader = status(2, 2, &[1, 2, 3], &[]);
        let learner = status(4, 2, &[], &[]);
        let silent = decide(ReplaceStep::Joining, false, [Some(leader.clone()), None, None], None);
        assert!(matches!(silent, Action::Wait(_)));
        let add = decide(ReplaceStep::Joining, false, [Some(leader), None, Some(learner.clone())], None);
        assert_eq!(add, Action::Add { leader: NodeId(2) });
        let knows = status(2, 2, &[1, 2, 3], &[4]);
        let far = NodeStatus { applied: 5_000 - CAUGHT_UP_ENTRIES - 1, ..learner.clone() };
        let behind = decide(ReplaceStep::Joining, true, [Some(knows.clone()), None, Some(far)], None);
        assert!(matches!(behind, Action::Wait(_)));
        let caught_up = decide(ReplaceStep::Joining, true, [Some(knows), None, Some(learner)], None);
        assert_eq!(caught_up, Action::Move(ReplaceStep::Swapping));
    }

    #[test]
    fn an_old_node_that_leads_hands_over_then_stops_then_leaves() {
        let wanted = vec![NodeId(2), NodeId(3), NEW];
        let says = |leader: u64| [2, 3, 4].map(|node| Some(status(node, leader, &[1, 2, 3], &[4])));
        let leading = status(1, 1, &[1, 2, 3], &[4]);
        let first = decide(ReplaceStep::Swapping, true, says(1), Some(leading));
        assert_eq!(first, Action::SetVoters { leader: OLD, voters: wanted.clone() });
        let successor = || Some(status(2, 2, &[1, 2, 3], &[4]));
        let spared = decide(ReplaceStep::Swapping, true, [successor(), None, None], None);
        assert!(matches!(spared, Action::WaitFor(_)), "two are silent: the old one is needed");
        assert_eq!(decide(ReplaceStep::Swapping, true, says(2), None), Action::StopOld);
        let lacks = says(2).map(|says| says.map(|says| NodeStatus { missing_copies: Some(5), ..says }));
        let following = status(1, 2, &[1, 2, 3], &[4]);
        let spared = decide(ReplaceStep::Swapping, true, lacks.clone(), Some(following.clone()));
        assert!(matches!(spared, Action::Wait(_)), "it may have the last copies");
        let wiped = NodeStatus { wiped: true, ..following };
        assert_eq!(decide(ReplaceStep::Swapping, true, lacks, Some(wiped)), Action::StopOld);
        let then = decide(ReplaceStep::Swapping, false, [successor(), None, None], None);
        assert_eq!(then, Action::SetVoters { leader: NodeId(2), voters: wanted });
        let done = Some(status(2, 2, &[2, 3, 4], &[]));
        let moved = decide(ReplaceStep::Swapping, false, [done.clone(), None, None], None);
        assert_eq!(moved, Action::Move(ReplaceStep::Repairing));
        assert_eq!(decide(ReplaceStep::Swapping, true, [done, None, None], None), Action::StopOld);
    }

    #[test]
    fn a_replacement_is_over_when_every_node_is_ready_and_no_copy_is_missing() {
        let all = |missing| {
            [2, 3, 4].map(|node| Some(NodeStatus { missing_copies: missing, ..status(node, 2, &[2, 3, 4], &[]) }))
        };
        assert!(matches!(decide(ReplaceStep::Repairing, false, all(Some(1)), None), Action::Wait(_)));
        assert_eq!(decide(ReplaceStep::Repairing, false, all(Some(0)), None), Action::Finish);
        assert!(matches!(decide(ReplaceStep::Repairing, false, all(None), None), Action::Wait(_)), "nobody knows");
        let [two, three, _] = all(Some(0));
        assert_eq!(decide(ReplaceStep::Repairing, false, [two, three, None], None), Action::WaitFor(vec![NEW]));
    }

    /// Node 10 replaces node 1, which does not answer, in a cell of nine. Nodes 1, 4, 7 and 10 are in the same AZ.
    fn of_nine(step: ReplaceStep, is_old_lost: bool, change: impl Fn(NodeStatus) -> Option<NodeStatus>) -> Action {
        of_nine_with(None, step, is_old_lost, change)
    }

    fn of_nine_with(
        scheme: Option<Scheme>,
        step: ReplaceStep,
        is_old_lost: bool,
        change: impl Fn(NodeStatus) -> Option<NodeStatus>,
    ) -> Action {
        let is_swapped = step == ReplaceStep::Repairing;
        let voters: Vec<u64> = if is_swapped { (2..=10).collect() } else { (1..=9).collect() };
        let nodes: Vec<_> = (2..=10).map(|node| (NodeId(node), change(status(node, 9, &voters, &[])))).collect();
        let new = CellNode { node: NodeId(10), az: az(), s3: any(), admin: any(), peer: any() };
        Seen {
            old: OLD,
            new: &new,
            step,
            old_runs: !is_swapped,
            is_old_lost,
            nodes: &nodes,
            old_says: None,
            scheme,
            verified: &[],
            has_lost_chunks: None,
        }
        .decide()
    }

    fn without(down: &[u64]) -> impl Fn(NodeStatus) -> Option<NodeStatus> {
        move |status| (!down.contains(&status.node.0)).then_some(status)
    }

    #[test]
    fn a_node_is_replaced_while_others_are_down_if_one_az_is_complete() {
        for down in [&[4, 7][..], &[2], &[4, 2]] {
            assert_eq!(of_nine(ReplaceStep::Swapping, false, without(down)), Action::StopOld, "{down:?}");
            assert_eq!(of_nine(ReplaceStep::Repairing, false, without(down)), Action::Finish, "{down:?}");
        }
        let wiped = |status: NodeStatus| match status.node.0 {
            4 => Some(NodeStatus { wiped: true, ready: false, missing_copies: None, ..status }),
            _ => Some(status),
        };
        assert_eq!(of_nine(ReplaceStep::Repairing, false, wiped), Action::Finish);
        let copying = |status: NodeStatus| {
            let missing_copies = Some(u64::from(status.node.0 == 10));
            without(&[4, 7])(NodeStatus { missing_copies, ..status })
        };
        assert!(matches!(of_nine(ReplaceStep::Repairing, false, copying), Action::Wait(_)));
    }

    #[test]
    fn a_silent_node_that_may_hold_the_last_copy_is_kept_until_it_is_declared_lost() {
        let ids = |nodes: &[u64]| Action::WaitFor(nodes.iter().copied().map(NodeId).collect());
        assert_eq!(of_nine(ReplaceStep::Swapping, false, without(&[2, 3])), ids(&[1, 2, 3]));
        assert_eq!(of_nine(ReplaceStep::Swapping, true, without(&[2, 3])), Action::StopOld);
        assert_eq!(of_nine(ReplaceStep::Repairing, true, without(&[2, 3, 4])), ids(&[2, 3, 4]));
        for missing_copies in [Some(1), None] {
            let lacking = |status| Some(NodeStatus { missing_copies, ..status });
            assert_eq!(of_nine(ReplaceStep::Swapping, false, lacking), ids(&[1]));
            assert_eq!(of_nine(ReplaceStep::Swapping, true, lacking), Action::StopOld);
        }
        assert_eq!(of_nine(ReplaceStep::Swapping, true, without(&[2, 4, 5, 7])), ids(&[2, 4, 5, 7]), "it has a vote");
    }

    #[test]
    fn a_silent_node_of_a_coded_cell_is_kept_unless_the_others_have_enough_shards() {
        for (scheme, lacking, is_stopped) in [
            (Scheme::FivePlusFour, &[4, 7, 2][..], true),
            (Scheme::FivePlusFour, &[4, 7, 2, 5], false),
            (Scheme::NinePlusSix, &[4, 7], true),
            (Scheme::NinePlusSix, &[4, 7, 2], false),
            (Scheme::FourPlusTwo, &[4, 2], false),
        ] {
            let action = of_nine_with(Some(scheme), ReplaceStep::Swapping, false, |status| {
                Some(NodeStatus { missing_copies: Some(lacking.contains(&status.node.0).into()), ..status })
            });
            assert_eq!(action == Action::StopOld, is_stopped, "{scheme}, {lacking:?}: {action:?}");
        }
    }

    #[test]
    fn only_voters_count_towards_the_majority() {
        let decide = |voters: [u64; 3], down: &[u64]| {
            let role = |node| MemberRole { node: NodeId(node), slot: node, votes: voters.contains(&node) };
            let with_roles = |status| NodeStatus { roles: (1..=9).map(role).collect(), ..status };
            of_nine(ReplaceStep::Swapping, false, |status| without(down)(with_roles(status)))
        };
        assert_eq!(decide([1, 2, 9], &[2]), Action::WaitFor(vec![NodeId(2)]), "the silent node may still vote");
        assert_eq!(decide([1, 2, 9], &[4, 5, 7, 8]), Action::StopOld);
        assert_eq!(decide([4, 2, 9], &[2]), Action::StopOld, "the old node is a learner");
    }

    #[test]
    fn a_swap_that_was_lost_with_its_leader_is_repeated() {
        let unknown_to = |node: u64| {
            of_nine(ReplaceStep::Repairing, false, |status| {
                let members = if status.node.0 == node { 1..=9 } else { 2..=10 };
                Some(NodeStatus { members: members.map(member).collect(), ..status })
            })
        };
        assert_eq!(unknown_to(9), Action::SetVoters { leader: NodeId(9), voters: (2..=10).map(NodeId).collect() });
        assert!(matches!(unknown_to(2), Action::Wait(_)));
    }

    #[test]
    fn a_leader_of_an_earlier_term_is_not_asked() {
        let past = status(3, 3, &[1, 2, 3], &[]);
        let present = status(2, 2, &[1, 2, 3], &[4]);
        let present = NodeStatus { term: 2, ..present };
        let decided = decide(ReplaceStep::Swapping, false, [Some(present), Some(past), None], None);
        assert!(matches!(decided, Action::SetVoters { leader: NodeId(2), .. }), "{decided:?}");
    }

    #[test]
    fn only_the_drawn_moves_are_legal() {
        let steps = [ReplaceStep::Joining, ReplaceStep::Swapping, ReplaceStep::Repairing];
        for (i, from) in steps.into_iter().enumerate() {
            for (j, to) in steps.into_iter().enumerate() {
                assert_eq!(may_become(from, to), j == i + 1, "{from:?} to {to:?}");
            }
        }
    }
}
