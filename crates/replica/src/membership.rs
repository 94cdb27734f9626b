//! Changes of the group's membership: forming it, adding learners, replacing voters, handing over leadership.
//!
//! Every node reports its identity and the formats it reads before it becomes a member ([`crate::identity`], [`crate::version`]).

use crate::{
    handle::FormError,
    identity::Identity,
    limits::{FORWARD_DEFAULT, LEADER_PAUSE, MEET_TIMEOUT},
    machine::Machine,
    network::Peers,
    slots::{self, Slot, Succession},
    types::{Peer, Raft, StoredMembership, TypeConfig, member},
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

/// The nodes of a group, as described in [`Status`](crate::Status).
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub members: Vec<Member>,
    pub learners: Vec<Member>,
    pub voters: Vec<NodeId>,
    pub slots: BTreeMap<NodeId, Slot>,
}

impl Members {
    pub fn of(stored: &StoredMembership) -> Self {
        let group = stored.membership();
        let slots: BTreeMap<_, _> = slots::held(group).into_iter().map(|(id, slot)| (NodeId(id), slot)).collect();
        let nodes = group.nodes().map(|(id, peer)| member(*id, peer));
        let (members, learners) = nodes.partition(|node| slots.contains_key(&node.node));
        Self { members, learners, voters: group.voter_ids().map(NodeId).collect(), slots }
    }
}

/// The other voters that have all committed entries, as the leader knows. Any other voter cannot be elected, and the group would have no leader meanwhile.
pub(crate) fn successors(leader: &RaftMetrics<TypeConfig>) -> Vec<u64> {
    let voters: BTreeSet<u64> = leader.membership_config.membership().voter_ids().collect();
    let held = leader.replication.iter().flatten();
    let held = held.filter(|(id, held)| **id != leader.id && voters.contains(id) && **held >= leader.cluster_committed);
    held.map(|(id, _)| *id).collect()
}

/// The context of a membership change.
pub(crate) struct Membership<'a> {
    pub raft: &'a Raft,
    /// This node's identity.
    pub identity: Identity,
    pub peers: &'a Peers,
    /// The group's format version.
    pub version: u8,
    pub machine: &'a dyn Machine,
    pub env: &'a Env,
}

impl Membership<'_> {
    /// Forms the group out of fresh nodes. openraft starts a group with voters only, so the others are added afterwards.
    pub async fn form(&self, members: &[Member], voters: usize) -> Result<(), FormError> {
        let wanted: BTreeMap<NodeId, &Member> = members.iter().map(|member| (member.node, member)).collect();
        let node = NodeId(self.identity.node);
        if wanted.len() != members.len() {
            return Err(FormError("a node is listed twice".into()));
        }
        if !wanted.contains_key(&node) {
            return Err(FormError(format!("node {node} received the request but is not in the member list")));
        }
        let voters = slots::first_voters(members, voters);
        let has_learners = voters.len() < members.len() && slots::share_an_az(members.iter().map(|member| &member.az));
        let found = self.members_now().await?.slots;
        let is_half_formed = has_learners && found == voters.iter().map(|id| (NodeId(*id), Slot::Even(*id))).collect();
        if !found.is_empty() && !is_half_formed {
            return self.is_formed(&wanted).await;
        }
        let met = futures::future::join_all(members.iter().map(|member| self.meet(member))).await;
        let met = met.into_iter().collect::<Result<Vec<_>, _>>().map_err(FormError)?;
        let has_slots = has_learners && met.iter().all(|met| self.machine.allows_slots(met.newest_format));
        let peers = members.iter().zip(met).map(|(member, met)| {
            (met.node, Peer { slot: has_slots.then_some(Slot::Even(met.node)), ..Peer::of(member, met.life) })
        });
        let (voters, learners): (BTreeMap<_, _>, _) = peers.partition(|(id, _)| !has_slots || voters.contains(id));
        if !(is_half_formed && has_slots) {
            match self.raft.initialize(voters).await {
                Ok(()) => {}
                Err(RaftError::APIError(InitializeError::NotAllowed(_))) => return self.is_formed(&wanted).await,
                Err(error) => return Err(FormError(error.to_string())),
            }
        }
        if has_slots { self.add_first_learners(learners).await } else { Ok(()) }
    }

    /// Waits for the first election, and adds all members without a vote in one log entry.
    async fn add_first_learners(&self, learners: BTreeMap<u64, Peer>) -> Result<(), FormError> {
        let added = async {
            while self.raft.metrics().borrow_watched().last_applied.is_none() {
                time::sleep(LEADER_PAUSE).await;
            }
            self.raft.change_membership(ChangeMembers::AddNodes(learners), true).await
        };
        let why = match time::timeout(FORWARD_DEFAULT, added).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(error) => error.to_string(),
        };
        Err(FormError(format!("the learners could not be added ({why}); repeat the request on the leader")))
    }

    async fn is_formed(&self, wanted: &BTreeMap<NodeId, &Member>) -> Result<(), FormError> {
        let found = self.members_now().await?.members;
        if found.len() == wanted.len() && found.iter().all(|member| wanted.get(&member.node) == Some(&member)) {
            return Ok(());
        }
        let ids: Vec<_> = found.iter().map(|member| member.node.0).collect();
        Err(FormError(format!("the group already exists with other members: {ids:?}")))
    }

    /// The nodes from openraft's own state, because its metrics may still be from before the group was formed.
    pub async fn members_now(&self) -> Result<Members, FormError> {
        let membership = self.raft.with_raft_state(|state| Arc::clone(state.membership_state.effective())).await;
        Ok(Members::of(&*membership.map_err(|error| FormError(error.to_string()))?))
    }

    /// Asks a future member for its identity. Retries for a while, because the node may just be starting.
    async fn meet(&self, member: &Member) -> Result<Identity, String> {
        if member.node.0 == self.identity.node {
            return Ok(self.identity);
        }
        let deadline = self.env.clock.now() + MEET_TIMEOUT;
        let met = loop {
            let now = self.env.clock.now();
            match self.peers.meet(member.peer, deadline.saturating_duration_since(now)).await {
                Ok(met) => break met,
                Err(error) if now + LEADER_PAUSE >= deadline => {
                    return Err(format!("node {} did not report its identity: {error}", member.node));
                }
                Err(_) => time::sleep(LEADER_PAUSE).await,
            }
        };
        if met.node != member.node.0 {
            return Err(format!("found node {} at {}, but expected node {}", met.node, member.peer, member.node));
        }
        if met.newest_format < self.version {
            let newest = met.newest_format;
            let version = self.version;
            return Err(format!("node {} reads formats up to {newest}, but the group has {version}", member.node));
        }
        Ok(met)
    }

    /// Adds a learner.
    pub async fn add_learner(&self, member: &Member) -> Result<(), MembershipError> {
        let peer = Peer::of(member, self.meet(member).await.map_err(MembershipError)?.life);
        let known =
            self.raft.metrics().borrow_watched().membership_config.membership().get_node(&member.node.0).cloned();
        match known.map(|known| Peer { slot: None, ..known }) {
            Some(known) if known == peer => return Ok(()),
            Some(_) => {
                return Err(MembershipError(format!("a different node with id {} is already a member", member.node)));
            }
            None => {}
        }
        self.raft.add_learner(member.node.0, peer, false).await.map(drop).map_err(refused)
    }

    /// Makes exactly these nodes the members; voters change by joint consensus. If the leader is to leave, it hands
    /// over instead, because removing it would stop writes for an election.
    pub async fn set_voters(&self, nodes: &[NodeId]) -> Result<(), MembershipError> {
        let ids: BTreeSet<u64> = nodes.iter().map(|id| id.0).collect();
        if ids.is_empty() || ids.len() != nodes.len() {
            return Err(MembershipError("specify at least one voter, without duplicates".into()));
        }
        let metrics = self.raft.metrics().borrow_watched().clone();
        let stored = &metrics.membership_config;
        let group = metrics.membership_config.membership();
        let succession = self.succession(stored, &ids)?;
        // A succession is valid only for the membership from which it was computed.
        let unchanged = succession
            .is_some()
            .then(|| Precondition::LastMembershipLogId { last_membership_log_id: *stored.log_id() });
        let Succession { heirs, voters } =
            succession.unwrap_or_else(|| Succession { heirs: BTreeMap::new(), voters: ids.clone() });
        let now: BTreeSet<u64> = group.voter_ids().collect();
        if now.difference(&voters).any(|id| ids.contains(id)) {
            return Err(MembershipError("a learner is being promoted".into()));
        }
        // openraft removes the voters that leave, but not the learners.
        let unnamed: BTreeSet<u64> = group.non_write_voter_ids().filter(|id| !ids.contains(id)).collect();
        if now == voters && unnamed.is_empty() && group.get_joint_config().len() == 1 {
            return Ok(());
        }
        if metrics.current_leader == Some(metrics.id) && !ids.contains(&metrics.id) && !now.is_disjoint(&ids) {
            let leader = self.identity.node;
            let Some(next) = successors(&metrics).into_iter().find(|id| ids.contains(id)) else {
                let why = "no remaining voter has all committed entries yet";
                return Err(MembershipError(format!(
                    "node {leader} must transfer leadership before it is removed: {why}"
                )));
            };
            self.transfer_leader(NodeId(next)).await?;
            return Err(MembershipError(format!("node {leader} is transferring leadership before it is removed")));
        }
        let change = ChangeMembers::Batch(vec![
            ChangeMembers::RemoveNodes(unnamed),
            ChangeMembers::SetNodes(heirs),
            ChangeMembers::ReplaceAllVoters(voters),
        ]);
        self.raft.change_membership_if(change, false, unchanged).await.map(drop).map_err(refused)
    }

    /// Decides which slots are inherited. `None` if none are, and all of `staying` vote.
    fn succession(
        &self,
        stored: &StoredMembership,
        staying: &BTreeSet<u64>,
    ) -> Result<Option<Succession>, MembershipError> {
        let group = stored.membership();
        let has_learners = slots::held(group).len() > group.voter_ids().count();
        let is_required = has_learners || slots::was_formed_with_slots(group);
        let azs = staying.iter().filter_map(|id| Some(&group.get_node(id)?.az));
        if !(is_required || self.machine.allows_slots(self.version) && slots::share_an_az(azs)) {
            return Ok(None);
        }
        if let Some(id) = staying.iter().find(|id| group.get_node(id).is_none()) {
            return Err(MembershipError(format!("node {id} is not in the group; add it first")));
        }
        let succession = slots::succession(group, staying);
        // A group that was formed without slots may also grow and shrink.
        if is_required { succession.map(Some).map_err(MembershipError) } else { Ok(succession.ok()) }
    }

    /// Hands leadership from this node to another. Returns at once; watch the status.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        self.raft.trigger().transfer_leader(to.0).await.map_err(refused)
    }
}

pub(crate) fn refused(error: impl std::fmt::Display) -> MembershipError {
    MembershipError(error.to_string())
}
