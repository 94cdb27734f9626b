//! Pure rules for the steps by which a new node replaces another.
//!
//! A replacement has three steps. In `Joining`, the new node catches up as a Raft learner. In `TakingOver`, it takes
//! the old node's place in the Raft group. In `Repairing`, it copies its chunks. If the new node is abandoned at any
//! step, another new node starts again at `Joining`.
//!
//! A node id is never reused, because Raft votes may have been cast under it. The old node is stopped after the new one
//! has caught up, but before the old one leaves the group. A running node that does not know that it was removed would
//! still count its own chunks as valid copies.
//!
//! Other nodes may be down, for example after the loss of an AZ. Each AZ holds one copy of every chunk, so an
//! unresponsive node is not needed as long as some AZ is complete, meaning that all its nodes respond and have all
//! their chunks. In an erasure-coded cell, the nodes that have all their chunks must also hold enough shards.
//!
//! The old node's shards are not copied, but rebuilt from those of the other nodes. In an erasure-coded cell, `Joining`
//! therefore finishes only when the other nodes have verified their shards and repaired enough of them.

use bulkhead_api::{CellNode, ReplaceStep};
use bulkhead_model::{
    NodeId,
    api::cell::{Member, NodeStatus},
    erasure::ErasureScheme,
    text,
};
use std::collections::BTreeSet;

use super::decodability::{MissingShards, is_decodable};
use crate::limits::CAUGHT_UP_LAG_ENTRIES_MAX;

/// Whether a replacement may go from one step to another.
pub fn is_valid_transition(from: ReplaceStep, to: ReplaceStep) -> bool {
    match (from, to) {
        (ReplaceStep::Joining, ReplaceStep::TakingOver) | (ReplaceStep::TakingOver, ReplaceStep::Repairing) => true,
        (ReplaceStep::Joining | ReplaceStep::TakingOver | ReplaceStep::Repairing, _) => false,
    }
}

/// The observed state of a cell in which node `old` is being replaced.
#[derive(Debug, Clone)]
pub struct ReplacementObservation<'a> {
    pub old: NodeId,
    pub new: &'a CellNode,
    pub step: ReplaceStep,
    /// Whether the old node's process is running.
    pub is_old_running: bool,
    /// Whether an operator has declared that the old node's data is lost.
    pub is_old_lost: bool,
    /// The nodes that remain after the replacement, including the new one, each with its status if it responds.
    pub remaining_nodes: &'a [(NodeId, Option<NodeStatus>)],
    /// The old node's status, if it responds.
    pub old_status: Option<&'a NodeStatus>,
    /// The erasure coding scheme, or `None` if the cell only replicates.
    pub scheme: Option<ErasureScheme>,
    /// The nodes that had finished a scrub for this replacement before they reported their status.
    pub scrubbed_nodes: &'a [NodeId],
    /// Whether a node that is up knows of a chunk that cannot be rebuilt. `None` if that has not been determined.
    pub has_lost_chunks: Option<bool>,
}

/// The next action of a node replacement.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ReplacementAction {
    Wait(String),
    /// Wait for these nodes, which are down and may be needed. An operator may have to start or replace them.
    WaitForDownNodes(Vec<NodeId>),
    /// Wait until the remaining nodes have verified their shards.
    WaitForScrub,
    /// Wait, because the old node is not serving, and the other nodes may have too few shards without its disks.
    WaitForShards,
    /// Do not finish yet, because some chunks cannot be rebuilt, and the old node's disks may have their shards.
    KeepOldNodeData,
    /// The leader adds the new node as a learner.
    AddLearner {
        leader: NodeId,
    },
    /// The leader makes these nodes the members of the Raft group, as voters or learners. The new node inherits the old
    /// one's slot, and its vote if it had one.
    SetMembers {
        leader: NodeId,
        members: Vec<NodeId>,
    },
    StopOldNode,
    AdvanceTo(ReplaceStep),
    Finish,
}

impl ReplacementObservation<'_> {
    /// Decides the next action.
    pub fn decide(&self) -> ReplacementAction {
        match self.step {
            ReplaceStep::Joining => self.decide_joining(),
            ReplaceStep::TakingOver => self.decide_taking_over(),
            ReplaceStep::Repairing => self.decide_repairing(),
        }
    }

    fn decide_joining(&self) -> ReplacementAction {
        let Some(new) = self.status_of(self.new.node) else { return wait("the new node does not answer yet") };
        let Some(leader) = self.leader() else { return wait("the cell has no leader") };
        let is_new = |member: &Member| member.node == self.new.node;
        if !leader.learners.iter().chain(&leader.members).any(is_new) {
            return ReplacementAction::AddLearner { leader: leader.node };
        }

        let lag_entries = leader.applied_index.saturating_sub(new.applied_index);
        if lag_entries > CAUGHT_UP_LAG_ENTRIES_MAX {
            return ReplacementAction::Wait(format!(
                "the new node is {} behind",
                text::format_count(lag_entries, "entry")
            ));
        }

        if self.may_need_old_shards() {
            if self.running_nodes_except_new().any(|status| !self.scrubbed_nodes.contains(&status.node)) {
                return ReplacementAction::WaitForScrub;
            }

            if !self.has_all_data_without_old_node(leader) {
                if !self.is_old_serving() {
                    return ReplacementAction::WaitForShards;
                }
                return self.wait_for_down_nodes().unwrap_or_else(|| wait("shards are missing"));
            }
        }

        ReplacementAction::AdvanceTo(ReplaceStep::TakingOver)
    }

    fn decide_taking_over(&self) -> ReplacementAction {
        let Some(leader) = self.leader() else { return wait("the cell has no leader") };
        if self.has_new_membership(leader) {
            // An operator may have restarted the old node manually.
            return if self.is_old_running {
                ReplacementAction::StopOldNode
            } else {
                ReplacementAction::AdvanceTo(ReplaceStep::Repairing)
            };
        }

        if self.may_need_old_shards() && !self.is_old_serving() && !self.has_all_data_without_old_node(leader) {
            return ReplacementAction::WaitForShards;
        }
        if !self.is_old_running {
            return self.set_members_action(leader);
        }

        let wait_action = match self.old_status {
            // The old node is serving. Stop it only when all other nodes are up, ready and have all their chunks.
            Some(old) if !old.must_be_replaced => self
                .wait_for_down_nodes()
                .or_else(|| self.wait_for_readiness())
                .or_else(|| wait_for_missing_copies(self.running_nodes_except_new())),
            // The old node does not respond and may hold the last copy of a chunk. Wait for it, unless it was declared
            // lost.
            None if !self.is_old_lost && !self.has_all_data_without_old_node(leader) => {
                Some(ReplacementAction::WaitForDownNodes([self.old].into_iter().chain(self.down_nodes()).collect()))
            }
            Some(_) | None if self.has_majority_without_old_node(leader) => self.wait_for_readiness(),
            Some(_) | None => self.wait_for_down_nodes(),
        };

        // If the old node is the leader, change the voters before stopping it. It then hands over leadership, which
        // avoids an election.
        wait_action.unwrap_or_else(|| {
            if leader.node == self.old { self.set_members_action(leader) } else { ReplacementAction::StopOldNode }
        })
    }

    fn decide_repairing(&self) -> ReplacementAction {
        let Some(leader) = self.leader() else { return wait("the cell has no leader") };
        // A leader reports a membership change before it is committed, so the change can be lost when the leader
        // changes. If so, request it again.
        if !self.has_new_membership(leader) {
            return self.set_members_action(leader);
        }
        if let Some(wait_action) = self.wait_for_readiness() {
            return wait_action;
        }

        let can_skip_down_nodes =
            !self.down_nodes().contains(&self.new.node) && self.has_all_data_without_old_node(leader);
        if !can_skip_down_nodes && let Some(wait_action) = self.wait_for_down_nodes() {
            return wait_action;
        }
        if self.is_old_running {
            return ReplacementAction::StopOldNode;
        }
        if !self.running_nodes().all(|status| self.has_new_membership(status)) {
            return wait("some nodes do not know the new member yet");
        }

        wait_for_missing_copies(self.running_nodes()).unwrap_or_else(|| match self.has_lost_chunks {
            None if self.may_need_old_shards() => wait("the cell has not reported yet whether chunks are lost"),
            Some(true) if self.may_need_old_shards() => ReplacementAction::KeepOldNodeData,
            Some(_) | None => ReplacementAction::Finish,
        })
    }

    /// Returns whether the old node's shards may be needed: the cell is erasure-coded, and no operator has declared the
    /// node lost.
    fn may_need_old_shards(&self) -> bool {
        self.scheme.is_some() && !self.is_old_lost
    }

    fn is_old_serving(&self) -> bool {
        self.is_old_running && self.old_status.is_some_and(|old| !old.must_be_replaced)
    }

    /// The nodes that are up, other than the new one.
    fn running_nodes_except_new(&self) -> impl Iterator<Item = &NodeStatus> {
        self.running_nodes().filter(|status| status.node != self.new.node)
    }

    fn desired_members(&self) -> BTreeSet<NodeId> {
        self.remaining_nodes.iter().map(|(node, _)| *node).collect()
    }

    /// Whether a node reports that the members of the Raft group are exactly the nodes that remain after the
    /// replacement.
    fn has_new_membership(&self, status: &NodeStatus) -> bool {
        self.desired_members() == status.members.iter().map(|member| member.node).collect()
    }

    fn set_members_action(&self, leader: &NodeStatus) -> ReplacementAction {
        ReplacementAction::SetMembers { leader: leader.node, members: self.desired_members().into_iter().collect() }
    }

    /// Returns the remaining nodes that do not respond or have lost their data.
    pub fn down_nodes(&self) -> Vec<NodeId> {
        let is_down = |status: &Option<NodeStatus>| status.as_ref().is_none_or(|status| status.must_be_replaced);
        self.remaining_nodes.iter().filter(|(_, status)| is_down(status)).map(|(node, _)| *node).collect()
    }

    /// The remaining nodes that are not down.
    fn running_nodes(&self) -> impl Iterator<Item = &NodeStatus> {
        self.remaining_nodes.iter().filter_map(|(_, status)| status.as_ref()).filter(|status| !status.must_be_replaced)
    }

    fn wait_for_down_nodes(&self) -> Option<ReplacementAction> {
        Some(self.down_nodes()).filter(|down_nodes| !down_nodes.is_empty()).map(ReplacementAction::WaitForDownNodes)
    }

    /// Whether the new node is up, and the voters that are up, not counting the old and the new node, are a majority
    /// both before and after the new node takes over.
    fn has_majority_without_old_node(&self, leader: &NodeStatus) -> bool {
        let learner_count = leader.roles.iter().filter(|role| !role.is_voter).count();
        let other_voters_up =
            self.running_nodes().filter(|status| status.node != self.new.node && leader.is_voter(status.node)).count();
        !self.down_nodes().contains(&self.new.node)
            && other_voters_up * 2 > self.remaining_nodes.len().saturating_sub(learner_count)
    }

    /// Whether the remaining nodes of some AZ hold every replicated chunk, and every erasure-coded chunk has enough
    /// shards.
    fn has_all_data_without_old_node(&self, leader: &NodeStatus) -> bool {
        let has_all_chunks = |member: &Member| {
            self.running_nodes().any(|status| status.node == member.node && status.missing_copies == Some(0))
        };

        // While the old and the new node are both members, they share one slot.
        let is_old_still_member = leader.members.iter().any(|member| member.node == self.old);
        let slots = leader.members.iter().filter(|member| !is_old_still_member || member.node != self.new.node);
        let missing_per_node = slots
            .map(|member| (&member.az, if has_all_chunks(member) { MissingShards::None } else { MissingShards::All }));

        self.scheme.is_none_or(|scheme| is_decodable(scheme, missing_per_node))
            && leader
                .members
                .iter()
                .any(|member| leader.members.iter().filter(|other| other.az == member.az).all(has_all_chunks))
    }

    /// Returns a wait action for the first node that is up but not ready, if there is one.
    fn wait_for_readiness(&self) -> Option<ReplacementAction> {
        let status = self.running_nodes().find(|status| !status.ready)?;
        Some(ReplacementAction::Wait(format!(
            "node {}-{} is waiting for {}",
            status.cell,
            status.node,
            status.readiness_blockers.join(", ")
        )))
    }

    fn status_of(&self, node: NodeId) -> Option<&NodeStatus> {
        self.remaining_nodes.iter().find(|(id, _)| *id == node).and_then(|(_, status)| status.as_ref())
    }

    /// Returns the leader's status. Only a node that reports itself as leader is considered, and the highest term wins.
    fn leader(&self) -> Option<&NodeStatus> {
        let statuses = self.remaining_nodes.iter().filter_map(|(_, status)| status.as_ref()).chain(self.old_status);
        statuses.filter(|status| status.leader == Some(status.node)).max_by_key(|status| status.term)
    }
}

/// Returns a wait action if any of `nodes` is missing chunk copies. An unknown count is treated as nonzero, because
/// stopping another node could remove the last copy.
fn wait_for_missing_copies<'s>(mut nodes: impl Iterator<Item = &'s NodeStatus>) -> Option<ReplacementAction> {
    match nodes.try_fold(0_u64, |sum, status| Some(sum + status.missing_copies?)) {
        None => Some(wait("the cell has not reported yet whether copies are missing")),
        Some(0) => None,
        Some(missing) => {
            Some(ReplacementAction::Wait(format!("{} missing", text::format_count(missing, "chunk copy"))))
        }
    }
}

fn wait(reason: &str) -> ReplacementAction {
    ReplacementAction::Wait(reason.into())
}

#[cfg(test)]
pub mod tests {
    use super::*;
    use crate::testing::cell::ready_node_status;
    use bulkhead_model::{Az, CellId, api::cell::MemberRole};
    use std::net::SocketAddr;

    const OLD: NodeId = NodeId(1);
    const NEW: NodeId = NodeId(4);

    fn member(node: u64) -> Member {
        let az = ["az-c", "az-a", "az-b"][node as usize % 3].parse().expect("a valid name");
        Member { node: NodeId(node), az, peer_address: any_address() }
    }

    fn az() -> Az {
        "az-a".parse().expect("a valid name")
    }

    fn any_address() -> SocketAddr {
        ([127, 0, 0, 1], 1).into()
    }

    pub fn node_status(node: u64, leader: u64, voters: &[u64], learners: &[u64]) -> NodeStatus {
        let cell: CellId = "c1".parse().expect("a valid name");
        NodeStatus {
            leader: Some(NodeId(leader)),
            term: 1,
            applied_index: 5_000,
            members: voters.iter().copied().map(member).collect(),
            learners: learners.iter().copied().map(member).collect(),
            missing_copies: Some(0),
            ..ready_node_status(cell, NodeId(node), az())
        }
    }

    fn decide(
        step: ReplaceStep,
        is_old_running: bool,
        statuses: [Option<NodeStatus>; 3],
        old: Option<NodeStatus>,
    ) -> ReplacementAction {
        let new = CellNode { node: NEW, az: az(), s3: any_address(), admin: any_address(), peer: any_address() };
        let nodes: Vec<_> = [NodeId(2), NodeId(3), NEW].into_iter().zip(statuses).collect();
        ReplacementObservation {
            old: OLD,
            new: &new,
            step,
            is_old_running,
            is_old_lost: false,
            remaining_nodes: &nodes,
            old_status: old.as_ref(),
            scheme: None,
            scrubbed_nodes: &[],
            has_lost_chunks: None,
        }
        .decide()
    }

    #[test]
    fn new_node_takes_over_only_after_catching_up() {
        let leader = node_status(2, 2, &[1, 2, 3], &[]);
        let learner = node_status(4, 2, &[], &[]);
        let action = decide(ReplaceStep::Joining, false, [Some(leader.clone()), None, None], None);
        assert!(matches!(action, ReplacementAction::Wait(_)));

        let action = decide(ReplaceStep::Joining, false, [Some(leader), None, Some(learner.clone())], None);
        assert_eq!(action, ReplacementAction::AddLearner { leader: NodeId(2) });
        let leader_with_learner = node_status(2, 2, &[1, 2, 3], &[4]);
        let lagging_learner = NodeStatus { applied_index: 5_000 - CAUGHT_UP_LAG_ENTRIES_MAX - 1, ..learner.clone() };
        let action =
            decide(ReplaceStep::Joining, true, [Some(leader_with_learner.clone()), None, Some(lagging_learner)], None);
        assert!(matches!(action, ReplacementAction::Wait(_)));

        let action = decide(ReplaceStep::Joining, true, [Some(leader_with_learner), None, Some(learner)], None);
        assert_eq!(action, ReplacementAction::AdvanceTo(ReplaceStep::TakingOver));
    }

    #[test]
    fn old_node_hands_over_leadership_then_stops_then_leaves_group() {
        let expected_members = vec![NodeId(2), NodeId(3), NEW];
        let statuses = |leader: u64| [2, 3, 4].map(|node| Some(node_status(node, leader, &[1, 2, 3], &[4])));
        let old_as_leader = node_status(1, 1, &[1, 2, 3], &[4]);
        let action = decide(ReplaceStep::TakingOver, true, statuses(1), Some(old_as_leader));
        assert_eq!(action, ReplacementAction::SetMembers { leader: OLD, members: expected_members.clone() });

        let new_leader = || Some(node_status(2, 2, &[1, 2, 3], &[4]));
        let action = decide(ReplaceStep::TakingOver, true, [new_leader(), None, None], None);
        assert!(
            matches!(action, ReplacementAction::WaitForDownNodes(_)),
            "two nodes are unreachable, so the old node is still needed"
        );
        assert_eq!(decide(ReplaceStep::TakingOver, true, statuses(2), None), ReplacementAction::StopOldNode);

        let with_missing_copies =
            statuses(2).map(|status| status.map(|status| NodeStatus { missing_copies: Some(5), ..status }));
        let old_as_follower = node_status(1, 2, &[1, 2, 3], &[4]);
        let action = decide(ReplaceStep::TakingOver, true, with_missing_copies.clone(), Some(old_as_follower.clone()));
        assert!(matches!(action, ReplacementAction::Wait(_)), "the old node may have the last copies");

        let wiped = NodeStatus { must_be_replaced: true, ..old_as_follower };
        assert_eq!(
            decide(ReplaceStep::TakingOver, true, with_missing_copies, Some(wiped)),
            ReplacementAction::StopOldNode
        );
        let action = decide(ReplaceStep::TakingOver, false, [new_leader(), None, None], None);
        assert_eq!(action, ReplacementAction::SetMembers { leader: NodeId(2), members: expected_members });

        let leader_after_takeover = Some(node_status(2, 2, &[2, 3, 4], &[]));
        let action = decide(ReplaceStep::TakingOver, false, [leader_after_takeover.clone(), None, None], None);
        assert_eq!(action, ReplacementAction::AdvanceTo(ReplaceStep::Repairing));
        assert_eq!(
            decide(ReplaceStep::TakingOver, true, [leader_after_takeover, None, None], None),
            ReplacementAction::StopOldNode
        );
    }

    #[test]
    fn replacement_finishes_when_nodes_are_ready_and_no_copy_is_missing() {
        let statuses = |missing| {
            [2, 3, 4].map(|node| Some(NodeStatus { missing_copies: missing, ..node_status(node, 2, &[2, 3, 4], &[]) }))
        };
        assert!(matches!(decide(ReplaceStep::Repairing, false, statuses(Some(1)), None), ReplacementAction::Wait(_)));
        assert_eq!(decide(ReplaceStep::Repairing, false, statuses(Some(0)), None), ReplacementAction::Finish);
        assert!(
            matches!(decide(ReplaceStep::Repairing, false, statuses(None), None), ReplacementAction::Wait(_)),
            "the number of missing copies is unknown"
        );

        let [node_2, node_3, _] = statuses(Some(0));
        assert_eq!(
            decide(ReplaceStep::Repairing, false, [node_2, node_3, None], None),
            ReplacementAction::WaitForDownNodes(vec![NEW])
        );
    }

    /// Decides the next action in a cell of nine nodes, where node 10 replaces the unresponsive node 1. Nodes 1, 4, 7
    /// and 10 are in the same AZ.
    fn decide_for_nine_nodes(
        step: ReplaceStep,
        is_old_lost: bool,
        adjust_status: impl Fn(NodeStatus) -> Option<NodeStatus>,
    ) -> ReplacementAction {
        decide_for_nine_nodes_with_scheme(None, step, is_old_lost, adjust_status)
    }

    fn decide_for_nine_nodes_with_scheme(
        scheme: Option<ErasureScheme>,
        step: ReplaceStep,
        is_old_lost: bool,
        adjust_status: impl Fn(NodeStatus) -> Option<NodeStatus>,
    ) -> ReplacementAction {
        let has_taken_over = step == ReplaceStep::Repairing;
        let voters: Vec<u64> = if has_taken_over { (2..=10).collect() } else { (1..=9).collect() };
        let nodes: Vec<_> =
            (2..=10).map(|node| (NodeId(node), adjust_status(node_status(node, 9, &voters, &[])))).collect();
        let new = CellNode { node: NodeId(10), az: az(), s3: any_address(), admin: any_address(), peer: any_address() };
        ReplacementObservation {
            old: OLD,
            new: &new,
            step,
            is_old_running: !has_taken_over,
            is_old_lost,
            remaining_nodes: &nodes,
            old_status: None,
            scheme,
            scrubbed_nodes: &[],
            has_lost_chunks: None,
        }
        .decide()
    }

    fn with_nodes_down(down_nodes: &[u64]) -> impl Fn(NodeStatus) -> Option<NodeStatus> {
        move |status| (!down_nodes.contains(&status.node.0)).then_some(status)
    }

    #[test]
    fn replacement_continues_with_nodes_down_if_one_az_is_complete() {
        for down_nodes in [&[4, 7][..], &[2], &[4, 2]] {
            assert_eq!(
                decide_for_nine_nodes(ReplaceStep::TakingOver, false, with_nodes_down(down_nodes)),
                ReplacementAction::StopOldNode,
                "{down_nodes:?}"
            );

            assert_eq!(
                decide_for_nine_nodes(ReplaceStep::Repairing, false, with_nodes_down(down_nodes)),
                ReplacementAction::Finish,
                "{down_nodes:?}"
            );
        }

        let with_node_4_wiped = |status: NodeStatus| match status.node.0 {
            4 => Some(NodeStatus { must_be_replaced: true, ready: false, missing_copies: None, ..status }),
            _ => Some(status),
        };

        assert_eq!(decide_for_nine_nodes(ReplaceStep::Repairing, false, with_node_4_wiped), ReplacementAction::Finish);
        let with_new_node_copying = |status: NodeStatus| {
            let missing_copies = Some(u64::from(status.node.0 == 10));
            with_nodes_down(&[4, 7])(NodeStatus { missing_copies, ..status })
        };
        assert!(matches!(
            decide_for_nine_nodes(ReplaceStep::Repairing, false, with_new_node_copying),
            ReplacementAction::Wait(_)
        ));
    }

    #[test]
    fn node_with_possible_last_copy_is_kept_until_declared_lost() {
        let wait_for = |nodes: &[u64]| ReplacementAction::WaitForDownNodes(nodes.iter().copied().map(NodeId).collect());
        assert_eq!(
            decide_for_nine_nodes(ReplaceStep::TakingOver, false, with_nodes_down(&[2, 3])),
            wait_for(&[1, 2, 3])
        );
        assert_eq!(
            decide_for_nine_nodes(ReplaceStep::TakingOver, true, with_nodes_down(&[2, 3])),
            ReplacementAction::StopOldNode
        );
        assert_eq!(
            decide_for_nine_nodes(ReplaceStep::Repairing, true, with_nodes_down(&[2, 3, 4])),
            wait_for(&[2, 3, 4])
        );

        for missing_copies in [Some(1), None] {
            let with_missing_copies = |status| Some(NodeStatus { missing_copies, ..status });
            assert_eq!(decide_for_nine_nodes(ReplaceStep::TakingOver, false, with_missing_copies), wait_for(&[1]));
            assert_eq!(
                decide_for_nine_nodes(ReplaceStep::TakingOver, true, with_missing_copies),
                ReplacementAction::StopOldNode
            );
        }

        assert_eq!(
            decide_for_nine_nodes(ReplaceStep::TakingOver, true, with_nodes_down(&[2, 4, 5, 7])),
            wait_for(&[2, 4, 5, 7]),
            "the old node's vote is needed for a majority"
        );
    }

    #[test]
    fn unresponsive_node_is_kept_unless_others_have_enough_shards() {
        for (scheme, incomplete_nodes, is_stopped) in [
            (ErasureScheme::FivePlusFour, &[4, 7, 2][..], true),
            (ErasureScheme::FivePlusFour, &[4, 7, 2, 5], false),
            (ErasureScheme::NinePlusSix, &[4, 7], true),
            (ErasureScheme::NinePlusSix, &[4, 7, 2], false),
            (ErasureScheme::FourPlusTwo, &[4, 2], false),
        ] {
            let action = decide_for_nine_nodes_with_scheme(Some(scheme), ReplaceStep::TakingOver, false, |status| {
                Some(NodeStatus { missing_copies: Some(incomplete_nodes.contains(&status.node.0).into()), ..status })
            });
            assert_eq!(
                action == ReplacementAction::StopOldNode,
                is_stopped,
                "{scheme}, {incomplete_nodes:?}: {action:?}"
            );
        }
    }

    #[test]
    fn only_voters_count_towards_the_majority() {
        let decide = |voters: [u64; 3], down_nodes: &[u64]| {
            let role = |node| MemberRole { node: NodeId(node), slot: node, is_voter: voters.contains(&node) };
            let with_roles = |status| NodeStatus { roles: (1..=9).map(role).collect(), ..status };
            decide_for_nine_nodes(ReplaceStep::TakingOver, false, |status| {
                with_nodes_down(down_nodes)(with_roles(status))
            })
        };

        assert_eq!(
            decide([1, 2, 9], &[2]),
            ReplacementAction::WaitForDownNodes(vec![NodeId(2)]),
            "the unreachable node is a voter"
        );
        assert_eq!(decide([1, 2, 9], &[4, 5, 7, 8]), ReplacementAction::StopOldNode);
        assert_eq!(decide([4, 2, 9], &[2]), ReplacementAction::StopOldNode, "the old node is a learner");
    }

    #[test]
    fn membership_change_lost_in_leader_change_is_retried() {
        let decide_with_stale_node = |node: u64| {
            decide_for_nine_nodes(ReplaceStep::Repairing, false, |status| {
                let members = if status.node.0 == node { 1..=9 } else { 2..=10 };
                Some(NodeStatus { members: members.map(member).collect(), ..status })
            })
        };

        assert_eq!(
            decide_with_stale_node(9),
            ReplacementAction::SetMembers { leader: NodeId(9), members: (2..=10).map(NodeId).collect() }
        );
        assert!(matches!(decide_with_stale_node(2), ReplacementAction::Wait(_)));
    }

    #[test]
    fn leader_of_earlier_term_is_ignored() {
        let old_leader = node_status(3, 3, &[1, 2, 3], &[]);
        let new_leader = node_status(2, 2, &[1, 2, 3], &[4]);
        let new_leader = NodeStatus { term: 2, ..new_leader };
        let action = decide(ReplaceStep::TakingOver, false, [Some(new_leader), Some(old_leader), None], None);
        assert!(matches!(action, ReplacementAction::SetMembers { leader: NodeId(2), .. }), "{action:?}");
    }

    #[test]
    fn only_transitions_to_next_step_are_valid() {
        let steps = [ReplaceStep::Joining, ReplaceStep::TakingOver, ReplaceStep::Repairing];
        for (i, from) in steps.into_iter().enumerate() {
            for (j, to) in steps.into_iter().enumerate() {
                assert_eq!(is_valid_transition(from, to), j == i + 1, "{from:?} to {to:?}");
            }
        }
    }
}
