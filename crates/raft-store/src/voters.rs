//! Promotes learners to voters, either to replace a voter that stays down or after a [recovery](crate::recovery).
//!
//! No AZ gets more than an even share of the votes, rounded up, so that a majority always spans two AZs.

use crate::{
    handle::Replica,
    limits::{DEFAULT_PROPOSAL_TIMEOUT, VOTER_MISSED_ROUNDS_MAX},
    membership::{MembershipError, membership_error},
    slots,
    types::{LogId, Membership, StoredMembership},
};
use futures::future::BoxFuture;
use openraft::{ChangeMembers, Precondition, async_runtime::watch::WatchReceiver as _};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::timeout;

impl Replica {
    /// Promotes learners as needed to keep `voter_count` voters. Acts only while this node is the leader and the
    /// group has the floor's format. Runs until the replica stops.
    pub fn maintain_voters(self, voter_count: usize) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut peer_newest_formats = self.inner.server.status_reports.peer_newest_formats.subscribe();
            let mut missed_rounds = BTreeMap::new();
            let mut previously_committed = None;
            while let Some(Ok(())) = self.inner.stop_token.run_until_cancelled(peer_newest_formats.changed()).await {
                let count_missed_rounds = |&(node, format): &(u64, Option<u8>)| match format {
                    Some(_) => (node, 0),
                    None => (node, missed_rounds.get(&node).map_or(1, |rounds| rounds + 1)),
                };
                missed_rounds = peer_newest_formats.borrow_and_update().iter().map(count_missed_rounds).collect();

                if self.has_leader_lease()
                    && self.has_floor_format()
                    && let Err(error) =
                        self.promote_learner_if_due(voter_count, &missed_rounds, previously_committed).await
                {
                    tracing::warn!(%error, "cannot promote a learner");
                }
                previously_committed = self.inner.raft.metrics().borrow_watched().cluster_committed;
            }
        })
    }

    /// Promotes a learner if a promotion is due. A learner is eligible if it responds and has the entries up to
    /// `previously_committed`, the last entry that was committed at the previous round of status reports.
    async fn promote_learner_if_due(
        &self,
        voter_count: usize,
        missed_rounds: &BTreeMap<u64, u64>,
        previously_committed: Option<LogId>,
    ) -> Result<(), MembershipError> {
        let metrics = self.inner.raft.metrics().borrow_watched().clone();
        let progress = metrics.replication.iter().flatten();
        let eligible = progress.filter(|(node, last_matched)| {
            last_matched.is_some() && **last_matched >= previously_committed && missed_rounds.get(node) == Some(&0)
        });
        let eligible = eligible.map(|(node, _)| *node).collect();
        let down_nodes =
            missed_rounds.iter().filter(|(_, rounds)| **rounds >= VOTER_MISSED_ROUNDS_MAX).map(|(node, _)| *node);

        let stored_membership: &StoredMembership = &metrics.membership_config;
        let Some(voters) = next_voters(stored_membership.membership(), voter_count, &eligible, &down_nodes.collect())
        else {
            return Ok(());
        };
        tracing::info!(?voters, "promoting a learner");

        let precondition = Precondition::LastMembershipLogId { last_membership_log_id: *stored_membership.log_id() };
        let change =
            self.inner.raft.change_membership_if(ChangeMembers::ReplaceAllVoters(voters), true, Some(precondition));
        timeout(DEFAULT_PROPOSAL_TIMEOUT, change).await.map_err(membership_error)?.map(drop).map_err(membership_error)
    }
}

/// Returns the set of voters after the next promotion, or `None` if no promotion is due.
fn next_voters(
    membership: &Membership,
    voter_count: usize,
    eligible: &BTreeSet<u64>,
    down_nodes: &BTreeSet<u64>,
) -> Option<BTreeSet<u64>> {
    let assigned_slots = slots::assigned_slots(membership);
    let is_replacement_in_progress = assigned_slots.values().collect::<BTreeSet<_>>().len() < assigned_slots.len();
    if is_replacement_in_progress
        || membership.nodes().any(|(id, peer)| assigned_slots.contains_key(id) && peer.slot.is_none())
    {
        return None;
    }

    let mut voters = membership.get_joint_config().last()?.clone();
    // An earlier promotion was interrupted between the two steps of joint consensus, so complete it.
    if membership.get_joint_config().len() > 1 {
        return Some(voters);
    }

    let az_of = |node: &u64| membership.get_node(node).map(|peer| &peer.az);
    let voter_count = if slots::was_formed_with_slots(membership) { voter_count } else { assigned_slots.len() };
    let max_votes_per_az = voter_count.div_ceil(assigned_slots.keys().map(az_of).collect::<BTreeSet<_>>().len().max(1));
    let votes_in_az = |node: &u64| voters.iter().filter(|voter| az_of(voter) == az_of(node)).count();
    let mut learners: Vec<u64> =
        eligible.difference(&voters).copied().filter(|node| assigned_slots.contains_key(node)).collect();
    learners.sort_by_key(votes_in_az);

    let promoted = match learners.first() {
        Some(learner) if voters.len() < voter_count && votes_in_az(learner) < max_votes_per_az => *learner,
        Some(_) | None => {
            let find_learner_in_same_az =
                |voter: &u64| Some((*voter, *learners.iter().find(|learner| az_of(learner) == az_of(voter))?));
            let (demoted, promoted) = voters.intersection(down_nodes).find_map(find_learner_in_same_az)?;
            voters.remove(&demoted);
            promoted
        }
    };

    voters.insert(promoted);
    Some(voters)
}
