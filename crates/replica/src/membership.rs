//! Changes of the group's membership: forming it, adding learners, replacing voters, handing over leadership.
//!
//! Every node reports its identity and the formats it reads before it becomes a member ([`crate::identity`], [`crate::version`]).

use crate::{
    handle::FormError,
    identity::Identity,
    limits::{LEADER_PAUSE, MEET_TIMEOUT},
    network::Peers,
    types::{Peer, Raft, StoredMembership, TypeConfig, member},
};
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_service::Env;
use openraft::{
    ChangeMembers, RaftMetrics,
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

/// The members of a group.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Members {
    pub voters: Vec<Member>,
    pub learners: Vec<Member>,
}

impl Members {
    pub fn of(stored: &StoredMembership) -> Self {
        let ids: BTreeSet<u64> = stored.membership().voter_ids().collect();
        let (voters, learners): (Vec<_>, Vec<_>) = stored.membership().nodes().partition(|(id, _)| ids.contains(id));
        let named = |nodes: Vec<(&u64, &Peer)>| nodes.into_iter().map(|(id, peer)| member(*id, peer)).collect();
        Self { voters: named(voters), learners: named(learners) }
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
    pub env: &'a Env,
}

impl Membership<'_> {
    /// Forms the group out of fresh nodes.
    pub async fn form(&self, members: &[Member]) -> Result<(), FormError> {
        let wanted: BTreeMap<NodeId, &Member> = members.iter().map(|member| (member.node, member)).collect();
        let node = NodeId(self.identity.node);
        if wanted.len() != members.len() {
            return Err(FormError("a node is listed twice".into()));
        }
        if !wanted.contains_key(&node) {
            return Err(FormError(format!("node {node} received the request but is not in the member list")));
        }
        if !self.voters_now().await?.is_empty() {
            return self.is_formed(&wanted).await;
        }
        let met = members.iter().map(|member| async move { Ok((member.node.0, self.meet(member).await?)) });
        let met = futures::future::join_all(met).await.into_iter().collect::<Result<BTreeMap<u64, Peer>, String>>();
        match self.raft.initialize(met.map_err(FormError)?).await {
            Ok(()) => Ok(()),
            Err(RaftError::APIError(InitializeError::NotAllowed(_))) => self.is_formed(&wanted).await,
            Err(error) => Err(FormError(error.to_string())),
        }
    }

    async fn is_formed(&self, wanted: &BTreeMap<NodeId, &Member>) -> Result<(), FormError> {
        let found = self.voters_now().await?;
        if found.len() == wanted.len() && found.iter().all(|member| wanted.get(&member.node) == Some(&member)) {
            return Ok(());
        }
        let ids: Vec<_> = found.iter().map(|member| member.node.0).collect();
        Err(FormError(format!("the group already exists with other members: {ids:?}")))
    }

    /// The voters from openraft's own state, because its metrics may still be from before the group was formed.
    pub async fn voters_now(&self) -> Result<Vec<Member>, FormError> {
        let membership = self.raft.with_raft_state(|state| Arc::clone(state.membership_state.effective())).await;
        Ok(Members::of(&*membership.map_err(|error| FormError(error.to_string()))?).voters)
    }

    /// Asks a future member for its identity. Retries for a while, because the node may just be starting.
    async fn meet(&self, member: &Member) -> Result<Peer, String> {
        if member.node.0 == self.identity.node {
            return Ok(Peer::of(member, self.identity.life));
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
            let (newest, version) = (met.newest_format, self.version);
            return Err(format!("node {} reads formats up to {newest}, but the group has {version}", member.node));
        }
        Ok(Peer::of(member, met.life))
    }

    /// Adds a learner.
    pub async fn add_learner(&self, member: &Member) -> Result<(), MembershipError> {
        let peer = self.meet(member).await.map_err(MembershipError)?;
        let known =
            self.raft.metrics().borrow_watched().membership_config.membership().get_node(&member.node.0).cloned();
        match known {
            Some(known) if known == peer => return Ok(()),
            Some(_) => {
                return Err(MembershipError(format!("a different node with id {} is already a member", member.node)));
            }
            None => {}
        }
        self.raft.add_learner(member.node.0, peer, false).await.map(drop).map_err(refused)
    }

    /// Makes exactly these nodes the voters, by joint consensus. Each must be a voter or a learner already; all others leave the group. If the leader is to
    /// leave, it hands over instead, because removing it would stop writes for an election.
    pub async fn set_voters(&self, voters: &[NodeId]) -> Result<(), MembershipError> {
        let ids: BTreeSet<u64> = voters.iter().map(|id| id.0).collect();
        if ids.is_empty() || ids.len() != voters.len() {
            return Err(MembershipError("specify at least one voter, without duplicates".into()));
        }
        let (next, hands_over, unnamed) = {
            let metrics = self.raft.metrics();
            let metrics = metrics.borrow_watched();
            let membership = metrics.membership_config.membership();
            let now: BTreeSet<u64> = membership.voter_ids().collect();
            // Learners that never became voters.
            let known = membership.nodes().map(|(id, _)| *id);
            let unnamed: BTreeSet<u64> = known.filter(|id| !now.contains(id) && !ids.contains(id)).collect();
            if now == ids && unnamed.is_empty() && membership.get_joint_config().len() == 1 {
                return Ok(());
            }
            let next = successors(&metrics).into_iter().find(|id| ids.contains(id));
            let is_to_leave = metrics.current_leader == Some(metrics.id) && !ids.contains(&metrics.id);
            (next, is_to_leave && !now.is_disjoint(&ids), unnamed)
        };
        if hands_over {
            let leader = self.identity.node;
            let Some(next) = next else {
                let why = "no remaining voter has all committed entries yet";
                return Err(MembershipError(format!(
                    "node {leader} must transfer leadership before it is removed: {why}"
                )));
            };
            self.transfer_leader(NodeId(next)).await?;
            return Err(MembershipError(format!("node {leader} is transferring leadership before it is removed")));
        }
        let change =
            ChangeMembers::Batch(vec![ChangeMembers::RemoveNodes(unnamed), ChangeMembers::ReplaceAllVoters(ids)]);
        self.raft.change_membership(change, false).await.map(drop).map_err(refused)
    }

    /// Hands leadership from this node to another. Returns at once; watch the status.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MembershipError> {
        self.raft.trigger().transfer_leader(to.0).await.map_err(refused)
    }
}

fn refused(error: impl std::fmt::Display) -> MembershipError {
    MembershipError(error.to_string())
}
