//! Promotes learners to voters, either to replace a voter that stays down or after a [recovery](crate::recovery).
//!
//! No AZ gets more than its share of the votes, so that a majority always spans two AZs.

use crate::{
    handle::Replica,
    limits::{DEFAULT_PROPOSAL_TIMEOUT, VOTER_ABSENT_ROUNDS},
    membership::{MembershipError, membership_error},
    slots,
    types::{LogId, Membership, StoredMembership},
};
use futures::future::BoxFuture;
use openraft::{ChangeMembers, Precondition, async_runtime::watch::WatchReceiver as _};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::timeout;

impl Replica {
    /// Maintains `voter_count` voters while this node is the leader and the group's version is at least `min_version`.
    /// Runs until the replica stops.
    pub fn maintain_voters(self, voter_count: usize, min_version: u8) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut report_rounds = self.inner.server.reports.peer_formats.subscribe();
            let mut missed_rounds = BTreeMap::new();
            let mut committed = None;
            while let Some(Ok(())) = self.inner.stop_token.run_until_cancelled(report_rounds.changed()).await {
                let count_missed_rounds = |&(node, format): &(u64, Option<u8>)| match format {
                    Some(_) => (node, 0),
                    None => (node, missed_rounds.get(&node).map_or(1, |rounds| rounds + 1)),
                };
                missed_rounds = report_rounds.borrow_and_update().iter().map(count_missed_rounds).collect();

                if self.has_leader_lease()
                    && self.format_version() >= min_version
                    && let Err(error) = self.promote(voter_count, &missed_rounds, committed).await
                {
                    tracing::warn!(%error, "cannot promote a learner");
                }
                committed = self.inner.raft.metrics().borrow_watched().cluster_committed;
            }
        })
    }

    /// Promotes a learner if a promotion is due. A learner is eligible if it responds and has the entries up to
    /// `committed`.
    async fn promote(
        &self,
        voter_count: usize,
        missed_rounds: &BTreeMap<u64, u64>,
        committed: Option<LogId>,
    ) -> Result<(), MembershipError> {
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        let progress = metrics.replication.iter().flatten();
        let eligible = progress.filter(|(node, last_matched)| {
            last_matched.is_some() && **last_matched >= committed && missed_rounds.get(node) == Some(&0)
        });
        let eligible = eligible.map(|(node, _)| *node).collect();
        let down_nodes =
            missed_rounds.iter().filter(|(_, rounds)| **rounds >= VOTER_ABSENT_ROUNDS).map(|(node, _)| *node);

        let stored: &StoredMembership = &metrics.membership_config;
        let Some(voters) = next_voters(stored.membership(), voter_count, &eligible, &down_nodes.collect()) else {
            return Ok(());
        };
        tracing::info!(?voters, "promoting a learner");

        let precondition = Precondition::LastMembershipLogId { last_membership_log_id: *stored.log_id() };
        let change =
            self.inner.raft.change_membership_if(ChangeMembers::ReplaceAllVoters(voters), true, Some(precondition));
        timeout(DEFAULT_PROPOSAL_TIMEOUT, change).await.map_err(membership_error)?.map(drop).map_err(membership_error)
    }
}

/// Returns the set of voters after the next promotion, or `None` if no promotion is due.
fn next_voters(
    group: &Membership,
    voter_count: usize,
    eligible: &BTreeSet<u64>,
    down_nodes: &BTreeSet<u64>,
) -> Option<BTreeSet<u64>> {
    let assigned_slots = slots::assigned_slots(group);
    let is_replacing = assigned_slots.values().collect::<BTreeSet<_>>().len() < assigned_slots.len();
    if is_replacing || group.nodes().any(|(id, peer)| assigned_slots.contains_key(id) && peer.slot.is_none()) {
        return None;
    }

    let mut voters = group.get_joint_config().last()?.clone();
    // An earlier promotion was interrupted between the two steps of joint consensus, so complete it.
    if group.get_joint_config().len() > 1 {
        return Some(voters);
    }

    let az_of = |node: &u64| group.get_node(node).map(|peer| &peer.az);
    let voter_count = if slots::was_formed_with_slots(group) { voter_count } else { assigned_slots.len() };
    let max_votes_per_az = voter_count.div_ceil(assigned_slots.keys().map(az_of).collect::<BTreeSet<_>>().len().max(1));
    let votes_in_az = |node: &u64| voters.iter().filter(|voter| az_of(voter) == az_of(node)).count();
    let mut learners: Vec<u64> =
        eligible.difference(&voters).copied().filter(|node| assigned_slots.contains_key(node)).collect();
    learners.sort_by_key(votes_in_az);

    let promoted = match learners.first() {
        Some(learner) if voters.len() < voter_count && votes_in_az(learner) < max_votes_per_az => *learner,
        Some(_) | None => {
            let find_substitute =
                |voter: &u64| Some((*voter, *learners.iter().find(|learner| az_of(learner) == az_of(voter))?));
            let (demoted, promoted) = voters.intersection(down_nodes).find_map(find_substitute)?;
            voters.remove(&demoted);
            promoted
        }
    };

    voters.insert(promoted);
    Some(voters)
}
