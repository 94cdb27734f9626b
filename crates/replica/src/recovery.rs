//! Forms a group again after most of its voters are lost. Entries that no survivor has are lost too.
//!
//! 1. Every survivor [expels](Replica::expel) the other nodes, and reports where its log ends.
//! 2. The survivor with the newest log [appends](Replica::recover) a membership in which only it votes.
//! 3. That node elects itself, and [gives votes](crate::voters) to the others as they catch up.
//!
//! Expelled nodes keep their slots until they are replaced, so no data moves. Every step can be repeated.

use crate::{
    handle::Replica,
    membership::{MembershipError, refused},
    slots,
    snapshot::on_disk,
    types::{Command, Entry, LogId, Membership, Peer, Vote},
    version::Raise,
};
use bulkhead_model::{
    NodeId,
    api::cell::{LogEnd, Member},
};
use bytes::Bytes;
use futures::future::BoxFuture;
use openraft::{
    EntryPayload, async_runtime::watch::WatchReceiver as _, entry::RaftEntry as _, raft::AppendEntriesRequest,
    storage::RaftLogStorage as _,
};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The entries of a recovery have a term of their own, whose leader is no real node.
const RECOVERY_LEADER: u64 = 0;

impl Replica {
    /// The last entry of this node's log. `None` if the node has lost its data or was expelled.
    ///
    /// # Errors
    /// When the log cannot be read.
    pub fn log_end(&self) -> BoxFuture<'_, Result<Option<LogEnd>, MembershipError>> {
        Box::pin(async move {
            let end = |id: LogId| LogEnd { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index };
            Ok(self.last_entry().await?.map(end))
        })
    }

    /// The sets of voters of which a leader needs a majority.
    pub fn voter_sets(&self) -> Vec<Vec<NodeId>> {
        let stored = Arc::clone(&self.parts.raft.metrics().borrow_watched().membership_config);
        stored
            .membership()
            .get_joint_config()
            .iter()
            .map(|voters| voters.iter().copied().map(NodeId).collect())
            .collect()
    }

    async fn last_entry(&self) -> Result<Option<LogId>, MembershipError> {
        let state = self.parts.log.clone().get_log_state().await.map_err(refused)?;
        Ok(state.last_log_id.filter(|_| !self.parts.served.is_wiped()))
    }

    /// Durably ends all contact with `nodes`, which may include this one.
    ///
    /// # Errors
    /// When the change cannot be saved.
    pub fn expel(&self, nodes: Vec<NodeId>) -> BoxFuture<'_, Result<(), MembershipError>> {
        let expulsions = Arc::clone(&self.parts.peers.expulsions);
        let save = move || expulsions.add(nodes.iter().map(|node| node.0));
        Box::pin(async move { on_disk(&self.parts.env.tasks, save).await.map_err(refused) })
    }

    /// Lets this expelled node form its old group again with other expelled nodes, so that their data can be read.
    /// The node is expelled again as soon as it reaches a survivor.
    ///
    /// # Errors
    /// When the change cannot be saved.
    pub fn readmit(&self) -> BoxFuture<'_, Result<(), MembershipError>> {
        let expulsions = Arc::clone(&self.parts.peers.expulsions);
        Box::pin(async move { on_disk(&self.parts.env.tasks, move || expulsions.remove_self()).await.map_err(refused) })
    }

    /// Makes this node the only voter among `members`. Its whole log will be committed, followed by `command`.
    /// `term` must be above the terms of all survivors, and each survivor must read the format of `command`.
    ///
    /// # Errors
    /// When this node has no data or knows a later term, or `members` do not fit the group's slots.
    pub fn recover(
        &self,
        term: u64,
        members: Vec<Member>,
        command: Bytes,
    ) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let raft = &self.parts.raft;
            let last = self.last_entry().await?.ok_or_else(|| refused("this node has lost its data"))?;
            if term <= last.leader_id.term {
                return Err(refused("another recovery has already used this term"));
            }
            let stored = raft.with_raft_state(|state| Arc::clone(state.membership_state.effective()));
            let group = stored.await.map_err(refused)?.membership().clone();

            let raise = Raise {
                to: self.parts.gate.machine.format_of(&command),
                members: group.nodes().map(|(id, _)| *id).collect(),
            };
            let payloads = [
                EntryPayload::Normal(Command(raise.encode().into())),
                EntryPayload::Normal(Command(command)),
                EntryPayload::Membership(with_only_voter(&group, self.parts.node.0, &members)?),
            ];
            let vote = Vote::new_committed(term, RECOVERY_LEADER);
            let entry = |(index, payload)| Entry::new(LogId::new(vote.leader_id, index), payload);
            let entries = (last.index + 1..).zip(payloads).map(entry).collect();

            let request = AppendEntriesRequest { vote, prev_log_id: Some(last), entries, leader_commit: None };
            raft.append_entries(request).await.map_err(refused)?.map(drop).map_err(refused)
        })
    }
}

/// Gives the slots to `members`, since the survivor may have missed replacements. Nodes that are joining stay.
fn with_only_voter(group: &Membership, voter: u64, members: &[Member]) -> Result<Membership, MembershipError> {
    let held = slots::held(group);
    let with_slot = |(id, peer): (&u64, &Peer)| (*id, Peer { slot: held.get(id).copied(), ..peer.clone() });
    let mut nodes: BTreeMap<_, _> = group.nodes().map(with_slot).collect();
    for member in members {
        // No data directory has this life, so the node has to be replaced.
        nodes.entry(member.node.0).or_insert_with(|| Peer::of(member, 0));
    }

    let staying: BTreeSet<_> = members.iter().map(|member| member.node.0).collect();
    let extended = Membership::new(group.get_joint_config().clone(), nodes.clone()).map_err(refused)?;
    nodes.extend(slots::succession(&extended, &staying).map_err(refused)?.heirs);
    nodes.retain(|id, peer| staying.contains(id) || peer.slot.is_none());
    Membership::new(vec![[voter].into()], nodes).map_err(refused)
}
