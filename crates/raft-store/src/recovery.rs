//! Forms a Raft group again after most of its voters are lost. Entries that no survivor has are lost too.
//!
//! 1. Every survivor [expels](Replica::expel) the nodes that are down, and reports where its log ends.
//! 2. Of the survivors that [have every entry known to be committed](Replica::log_outline), the one with the newest log
//!    [appends](Replica::recover_as_sole_voter) a membership with itself as sole voter.
//! 3. That node elects itself, and [promotes](crate::voters) the others as they catch up.
//!
//! Expelled nodes keep their slots (positions in the group) until they are replaced, so no data moves. Every step is
//! safe to retry.

use crate::{
    format_version::RaiseFormatVersion,
    handle::Replica,
    membership::{MembershipError, membership_error},
    slots,
    snapshot::run_blocking,
    types::{Command, Entry, LogId, Membership, Peer, Vote, position_after},
};
use bulkhead_model::{
    NodeId,
    api::cell::{LastLogId, LogOutline, Member},
};
use bytes::Bytes;
use futures::{TryStreamExt as _, future::BoxFuture};
use openraft::{
    EntryPayload,
    async_runtime::watch::WatchReceiver as _,
    entry::RaftEntry as _,
    raft::AppendEntriesRequest,
    storage::{RaftLogReader as _, RaftLogStorage as _},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    pin::pin,
    sync::Arc,
};

/// The leader id in the entries that a recovery appends. These entries use a new term, and no real node has this id.
const RECOVERY_LEADER_ID: u64 = 0;

impl Replica {
    /// Returns the id of the last entry of this node's log, or `None` if the node has lost its data or was expelled.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub fn log_end(&self) -> BoxFuture<'_, Result<Option<LastLogId>, MembershipError>> {
        Box::pin(async move { Ok(self.last_log_id_if_usable().await?.map(to_last_log_id)) })
    }

    /// Returns the last entry that this node knows to be committed, and which leaders wrote the entries after it. Works
    /// even if consensus has stopped on this node.
    ///
    /// # Errors
    /// Fails if the log cannot be read.
    pub fn log_outline(&self) -> BoxFuture<'_, Result<LogOutline, MembershipError>> {
        Box::pin(async move {
            let mut log = self.inner.log.clone();
            let applied = self.inner.raft.metrics().borrow_watched().last_applied;
            let committed = log.read_committed().await.map_err(membership_error)?.max(applied);

            let mut ends_by_leader = BTreeMap::new();
            let mut entries = pin!(log.entries_stream(position_after(committed.as_ref())..).await);
            while let Some(entry) = entries.try_next().await.map_err(membership_error)? {
                let id = to_last_log_id(entry.log_id);
                ends_by_leader.insert((id.term, id.leader), id);
            }

            Ok(LogOutline {
                last_committed: committed.map(to_last_log_id),
                uncommitted_ends: ends_by_leader.into_values().collect(),
            })
        })
    }

    /// Returns the sets of voters from each of which a leader needs a majority. There are two sets during a membership
    /// change, and otherwise one.
    pub fn voter_sets(&self) -> Vec<Vec<NodeId>> {
        let stored_membership = Arc::clone(&self.inner.raft.metrics().borrow_watched().membership_config);
        stored_membership
            .membership()
            .get_joint_config()
            .iter()
            .map(|voters| voters.iter().copied().map(NodeId).collect())
            .collect()
    }

    async fn last_log_id_if_usable(&self) -> Result<Option<LogId>, MembershipError> {
        let state = self.inner.log.clone().get_log_state().await.map_err(membership_error)?;
        Ok(state.last_log_id.filter(|_| !self.inner.server.must_be_replaced()))
    }

    /// Makes this node stop communicating with `nodes`, and saves that decision on disk. `nodes` may include this node.
    ///
    /// # Errors
    /// Fails if the change cannot be saved.
    pub fn expel(&self, nodes: Vec<NodeId>) -> BoxFuture<'_, Result<(), MembershipError>> {
        let expelled_nodes = Arc::clone(&self.inner.peer_rpc.expelled_nodes);
        let save = move || expelled_nodes.add(nodes.iter().map(|node| node.0));
        Box::pin(async move { run_blocking(&self.inner.env.tasks, save).await.map_err(membership_error) })
    }

    /// Lets this expelled node form its old group again with other expelled nodes, so that their data can be read. The
    /// node is expelled again as soon as it contacts a node of the group that was recovered without it.
    ///
    /// # Errors
    /// Fails if the change cannot be saved.
    pub fn clear_own_expulsion(&self) -> BoxFuture<'_, Result<(), MembershipError>> {
        let expelled_nodes = Arc::clone(&self.inner.peer_rpc.expelled_nodes);
        Box::pin(async move {
            run_blocking(&self.inner.env.tasks, move || expelled_nodes.remove_self()).await.map_err(membership_error)
        })
    }

    /// Makes this node the only voter among `members`. Its whole log will be committed, followed by `command`. `term`
    /// must be above the terms of all survivors, and each survivor must be able to read the format of `command`.
    ///
    /// # Errors
    /// Fails if this node has no data or knows a later term, or if `members` cannot be assigned to the group's slots.
    pub fn recover_as_sole_voter(
        &self,
        term: u64,
        members: Vec<Member>,
        command: Bytes,
    ) -> BoxFuture<'_, Result<(), MembershipError>> {
        Box::pin(async move {
            let raft = &self.inner.raft;
            let last_log_id =
                self.last_log_id_if_usable().await?.ok_or_else(|| membership_error("this node has lost its data"))?;
            if term <= last_log_id.leader_id.term {
                return Err(membership_error("another recovery has already used this term"));
            }
            let stored_membership = raft.with_raft_state(|state| Arc::clone(state.membership_state.effective()));
            let membership = stored_membership.await.map_err(membership_error)?.membership().clone();

            let raise_format_version = RaiseFormatVersion {
                to: self.inner.format_gate.machine.format_of(&command),
                members: membership.nodes().map(|(id, _)| *id).collect(),
            };

            let payloads = [
                EntryPayload::Normal(Command(raise_format_version.encode().into())),
                EntryPayload::Normal(Command(command)),
                EntryPayload::Membership(with_only_voter(&membership, self.inner.node_id.0, &members)?),
            ];

            let vote = Vote::new_committed(term, RECOVERY_LEADER_ID);
            let entry = |(index, payload)| Entry::new(LogId::new(vote.leader_id, index), payload);
            let entries = (last_log_id.index + 1..).zip(payloads).map(entry).collect();

            let request = AppendEntriesRequest { vote, prev_log_id: Some(last_log_id), entries, leader_commit: None };
            raft.append_entries(request).await.map_err(membership_error)?.map(drop).map_err(membership_error)
        })
    }
}

fn to_last_log_id(id: LogId) -> LastLogId {
    LastLogId { term: id.leader_id.term, leader: id.leader_id.node_id, index: id.index }
}

/// Builds a membership in which `voter` is the only voter. The slots are reassigned to `members`, because this node's
/// log may lack the most recent replacements of nodes. Nodes that are joining are kept.
fn with_only_voter(membership: &Membership, voter: u64, members: &[Member]) -> Result<Membership, MembershipError> {
    let assigned_slots = slots::assigned_slots(membership);
    let with_slot = |(id, peer): (&u64, &Peer)| (*id, Peer { slot: assigned_slots.get(id).copied(), ..peer.clone() });
    let mut nodes: BTreeMap<_, _> = membership.nodes().map(with_slot).collect();
    for member in members {
        // This node has no record of the member. Give it incarnation (data directory id) 0, which matches no real
        // directory, so the member cannot take part until it is replaced.
        nodes.entry(member.node.0).or_insert_with(|| Peer::from_member(member, 0));
    }

    let member_ids: BTreeSet<_> = members.iter().map(|member| member.node.0).collect();
    let extended_membership =
        Membership::new(membership.get_joint_config().clone(), nodes.clone()).map_err(membership_error)?;
    nodes.extend(slots::plan_replacements(&extended_membership, &member_ids).map_err(membership_error)?.replacements);
    nodes.retain(|id, peer| member_ids.contains(id) || peer.slot.is_none());
    Membership::new(vec![[voter].into()], nodes).map_err(membership_error)
}
