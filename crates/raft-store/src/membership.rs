//! Changes of the Raft group's membership: forming the group, adding learners, replacing voters and transferring
//! leadership.
//!
//! Every node reports its identity and the formats that it can read before it becomes a member ([`crate::identity`],
//! [`crate::format_version`]). A slot is a member's permanent position in the group, which its replacement inherits.

use crate::{
    handle::FormGroupError,
    identity::NodeIdentity,
    limits::{DEFAULT_PROPOSAL_TIMEOUT, LEADER_RETRY_DELAY, NODE_IDENTITY_TIMEOUT},
    machine::StateMachine,
    network::PeerRpc,
    slots::{self, ReplacementPlan, Slot},
    types::{Peer, Raft, StoredMembership, TypeConfig, to_member},
};
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_service::Env;
use openraft::{
    ChangeMembers, Precondition, RaftMetrics,
    async_runtime::watch::WatchReceiver,
    errors::{InitializeError, RaftError},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::time;

/// Why the membership was not changed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the membership was not changed: {0}")]
pub struct MembershipError(pub String);

/// The nodes of a group, as reported in [`RaftStatus`](crate::RaftStatus). `members` are the nodes that have a slot,
/// whether or not they vote. `learners` are the nodes that are still joining.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct GroupNodes {
    pub members: Vec<Member>,
    pub learners: Vec<Member>,
    pub voters: Vec<NodeId>,
    pub slots: BTreeMap<NodeId, Slot>,
}

impl GroupNodes {
    pub fn from_stored(stored_membership: &StoredMembership) -> Self {
        let membership = stored_membership.membership();
        let slots: BTreeMap<_, _> =
            slots::assigned_slots(membership).into_iter().map(|(id, slot)| (NodeId(id), slot)).collect();
        let nodes = membership.nodes().map(|(id, peer)| to_member(*id, peer));
        let (members, learners) = nodes.partition(|node| slots.contains_key(&node.node));
        Self { members, learners, voters: membership.voter_ids().map(NodeId).collect(), slots }
    }
}

/// Returns the voters that could take over leadership: those that, as far as the leader knows, have all committed
/// entries. A transfer to any other voter would fail and leave the group without a leader until the next election.
pub(crate) fn leader_candidates(leader_metrics: &RaftMetrics<TypeConfig>) -> Vec<u64> {
    let voters: BTreeSet<u64> = leader_metrics.membership_config.membership().voter_ids().collect();
    let progress = leader_metrics.replication.iter().flatten();
    let caught_up = progress.filter(|(id, matched)| {
        **id != leader_metrics.id && voters.contains(id) && **matched >= leader_metrics.cluster_committed
    });
    caught_up.map(|(id, _)| *id).collect()
}

/// Performs membership changes on this node.
pub(crate) struct MembershipManager<'a> {
    pub raft: &'a Raft,
    pub leader_ops: &'a crate::propose::LeaderOps,
    /// This node's identity.
    pub identity: NodeIdentity,
    pub peer_rpc: &'a PeerRpc,
    /// The data format that every member must be able to read.
    pub format_version: u8,
    pub machine: &'a dyn StateMachine,
    pub env: &'a Env,
}

impl MembershipManager<'_> {
    /// Forms the group from new nodes. openraft starts a group with voters only, so the other members are added
    /// afterwards.
    pub async fn form_group(&self, members: &[Member], voter_count: usize) -> Result<(), FormGroupError> {
        let desired_members: BTreeMap<NodeId, &Member> = members.iter().map(|member| (member.node, member)).collect();
        let node = NodeId(self.identity.node);
        if desired_members.len() != members.len() {
            return Err(FormGroupError("a node is listed twice".into()));
        }
        if !desired_members.contains_key(&node) {
            return Err(FormGroupError(format!("node {node} received the request but is not in the member list")));
        }

        let voters = slots::initial_voters(members, voter_count);
        let has_non_voting_members =
            voters.len() < members.len() && slots::has_duplicate_az(members.iter().map(|member| &member.az));
        let existing_slots = self.current_nodes().await?.slots;
        let is_formed_except_for_learners = has_non_voting_members
            && existing_slots == voters.iter().map(|id| (NodeId(*id), Slot::EvenSpread(*id))).collect();
        if !existing_slots.is_empty() && !is_formed_except_for_learners {
            return self.check_same_members(&desired_members).await;
        }

        let identity_results =
            futures::future::join_all(members.iter().map(|member| self.fetch_identity(member))).await;
        let identities = identity_results.into_iter().collect::<Result<Vec<_>, _>>().map_err(FormGroupError)?;
        let uses_slots = has_non_voting_members && self.machine.uses_slots();

        let peers = members.iter().zip(identities).map(|(member, identity)| {
            (
                identity.node,
                Peer {
                    slot: uses_slots.then_some(Slot::EvenSpread(identity.node)),
                    ..Peer::from_member(member, identity.incarnation)
                },
            )
        });

        let (voters, learners): (BTreeMap<_, _>, _) = peers.partition(|(id, _)| !uses_slots || voters.contains(id));
        if !(is_formed_except_for_learners && uses_slots) {
            match self.raft.initialize(voters).await {
                Ok(()) => {}
                Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {
                    return self.check_same_members(&desired_members).await;
                }
                Err(error) => return Err(FormGroupError(error.to_string())),
            }
        }

        if uses_slots { self.add_initial_learners(learners).await } else { Ok(()) }
    }

    /// Waits for the first election, and then adds all non-voting members in one log entry.
    async fn add_initial_learners(&self, learners: BTreeMap<u64, Peer>) -> Result<(), FormGroupError> {
        let add_learners = async {
            while self.raft.metrics().borrow_watched().last_applied.is_none() {
                time::sleep(LEADER_RETRY_DELAY).await;
            }
            self.raft.change_membership(ChangeMembers::AddNodes(learners), true).await
        };

        let reason = match time::timeout(DEFAULT_PROPOSAL_TIMEOUT, add_learners).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };

        Err(FormGroupError(format!("the learners could not be added ({reason}); repeat the request on the leader")))
    }

    async fn check_same_members(&self, desired_members: &BTreeMap<NodeId, &Member>) -> Result<(), FormGroupError> {
        let existing_members = self.current_nodes().await?.members;
        if existing_members.len() == desired_members.len()
            && existing_members.iter().all(|member| desired_members.get(&member.node) == Some(&member))
        {
            return Ok(());
        }
        let ids: Vec<_> = existing_members.iter().map(|member| member.node.0).collect();
        Err(FormGroupError(format!("the group already exists with other members: {ids:?}")))
    }

    /// Returns the current nodes of the group. Reads openraft's state directly, because its metrics may not yet show
    /// that the group was formed.
    pub async fn current_nodes(&self) -> Result<GroupNodes, FormGroupError> {
        let membership = self.raft.with_raft_state(|state| Arc::clone(state.membership_state.effective())).await;
        Ok(GroupNodes::from_stored(&*membership.map_err(|error| FormGroupError(error.to_string()))?))
    }

    /// Requests the identity of a node that is to become a member. Retries for a while, because the node may still be
    /// starting.
    async fn fetch_identity(&self, member: &Member) -> Result<NodeIdentity, String> {
        if member.node.0 == self.identity.node {
            return Ok(self.identity);
        }

        let deadline = self.env.clock.now() + NODE_IDENTITY_TIMEOUT;
        let identity = loop {
            let now = self.env.clock.now();
            match self.peer_rpc.fetch_identity(member.peer_address, deadline.saturating_duration_since(now)).await {
                Ok(identity) => break identity,
                Err(error) if now + LEADER_RETRY_DELAY >= deadline => {
                    return Err(format!("node {} did not report its identity: {error}", member.node));
                }
                Err(_) => time::sleep(LEADER_RETRY_DELAY).await,
            }
        };

        if identity.node != member.node.0 {
            return Err(format!(
                "found node {} at {}, but expected node {}",
                identity.node, member.peer_address, member.node
            ));
        }

        if identity.newest_format < self.format_version {
            let newest_format = identity.newest_format;
            let format_version = self.format_version;
            return Err(format!(
                "node {} reads formats up to {newest_format}, but the group needs {format_version}",
                member.node
            ));
        }

        Ok(identity)
    }

    pub async fn add_learner(&self, member: &Member) -> Result<(), MembershipError> {
        let peer = Peer::from_member(member, self.fetch_identity(member).await.map_err(MembershipError)?.incarnation);
        let existing =
            self.raft.metrics().borrow_watched().membership_config.membership().get_node(&member.node.0).cloned();
        match existing.map(|existing| Peer { slot: None, ..existing }) {
            Some(existing) if existing == peer => return Ok(()),
            Some(_) => {
                return Err(MembershipError(format!("a different node with id {} is already a member", member.node)));
            }
            None => {}
        }

        self.raft.add_learner(member.node.0, peer, false).await.map(drop).map_err(membership_error)
    }

    /// Makes exactly these nodes the members; voters change by joint consensus. If the leader is not among them, this
    /// call only transfers leadership and returns an error, because removing the leader would stop writes for the
    /// duration of an election. The node `learner` does not leave the group, but only loses its vote.
    pub async fn set_members(&self, nodes: &[NodeId], learner: Option<NodeId>) -> Result<(), MembershipError> {
        let ids: BTreeSet<u64> = nodes.iter().map(|id| id.0).collect();
        if ids.is_empty() || ids.len() != nodes.len() {
            return Err(MembershipError("specify at least one voter, without duplicates".into()));
        }

        let metrics = self.raft.metrics().borrow_watched().clone();
        let stored_membership = &metrics.membership_config;
        let membership = metrics.membership_config.membership();
        let replacement_plan = self.plan_slot_inheritance(stored_membership, &ids)?;

        // Make the change conditional on the membership from which the slot assignment was computed.
        let precondition = replacement_plan
            .is_some()
            .then(|| Precondition::LastMembershipLogId { last_membership_log_id: *stored_membership.log_id() });
        let ReplacementPlan { replacements, voters } =
            replacement_plan.unwrap_or_else(|| ReplacementPlan { replacements: BTreeMap::new(), voters: ids.clone() });
        let current_voters: BTreeSet<u64> = membership.voter_ids().collect();
        if current_voters.difference(&voters).any(|id| ids.contains(id)) {
            return Err(MembershipError("a learner is being promoted".into()));
        }

        // openraft removes the voters that leave, but not the learners.
        let is_kept = |id: &u64| learner == Some(NodeId(*id));
        let removed_learners: BTreeSet<u64> =
            membership.non_write_voter_ids().filter(|id| !ids.contains(id) && !is_kept(id)).collect();
        if current_voters == voters && removed_learners.is_empty() && membership.get_joint_config().len() == 1 {
            return Ok(());
        }

        if metrics.current_leader == Some(metrics.id) && !ids.contains(&metrics.id) && !current_voters.is_disjoint(&ids)
        {
            let leader = self.identity.node;
            let Some(successor) = leader_candidates(&metrics).into_iter().find(|id| ids.contains(id)) else {
                let reason = "no remaining voter has all committed entries yet";
                return Err(MembershipError(format!(
                    "node {leader} must transfer leadership before it is removed: {reason}"
                )));
            };

            self.transfer_leader(NodeId(successor)).await?;
            return Err(MembershipError(format!("node {leader} is transferring leadership before it is removed")));
        }

        // openraft keeps either all voters that leave or none. A repeated call removes the others, now learners.
        let keeps_former_voters = current_voters.difference(&voters).any(is_kept);
        let change = ChangeMembers::Batch(vec![
            ChangeMembers::RemoveNodes(removed_learners),
            ChangeMembers::SetNodes(replacements),
            ChangeMembers::ReplaceAllVoters(voters),
        ]);

        // A later leader revokes only the read leases of members, so a node must not leave with one.
        let _running_write = self.leader_ops.begin_write(None).await.map_err(membership_error)?;
        self.raft
            .change_membership_if(change, keeps_former_voters, precondition)
            .await
            .map(drop)
            .map_err(membership_error)
    }

    /// Decides which new node inherits the slot of each leaving member. Returns `None` if no slots are inherited, in
    /// which case all of `next_members` vote.
    fn plan_slot_inheritance(
        &self,
        stored_membership: &StoredMembership,
        next_members: &BTreeSet<u64>,
    ) -> Result<Option<ReplacementPlan>, MembershipError> {
        let membership = stored_membership.membership();
        let has_non_voting_members = slots::assigned_slots(membership).len() > membership.voter_ids().count();
        let requires_slots = has_non_voting_members || slots::was_formed_with_slots(membership);
        let azs = next_members.iter().filter_map(|id| Some(&membership.get_node(id)?.az));
        if !(requires_slots || self.machine.uses_slots() && slots::has_duplicate_az(azs)) {
            return Ok(None);
        }
        if let Some(id) = next_members.iter().find(|id| membership.get_node(id).is_none()) {
            return Err(MembershipError(format!("node {id} is not in the group; add it first")));
        }

        let replacement_plan = slots::plan_replacements(membership, next_members);
        // A group that was formed without slots may change its size, so it is not an error if the new members cannot
        // replace the leaving ones one for one.
        if requires_slots { replacement_plan.map(Some).map_err(MembershipError) } else { Ok(replacement_plan.ok()) }
    }

    /// Transfers leadership from this node to another. Returns at once; watch the status for the result.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        self.raft.trigger().transfer_leader(to.0).await.map_err(membership_error)
    }
}

pub(crate) fn membership_error(error: impl std::fmt::Display) -> MembershipError {
    MembershipError(error.to_string())
}
