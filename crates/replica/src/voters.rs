//! Gives votes to members without one: in place of a voter that stays down, and after a [recovery](crate::recovery).
//!
//! No AZ gets more than its share of the votes, so that a majority always spans two AZs.

use crate::{
    handle::Replica,
    limits::{FORWARD_DEFAULT, VOTER_ABSENT_ROUNDS},
    membership::{MembershipError, refused},
    slots,
    types::{LogId, Membership, StoredMembership},
};
use futures::future::BoxFuture;
use openraft::{ChangeMembers, Precondition, async_runtime::watch::WatchReceiver as _};
use std::collections::{BTreeMap, BTreeSet};
use tokio::time::timeout;

impl Replica {
    /// Keeps `count` voters while this node leads and the group has at least `format`. Runs until the replica stops.
    pub fn maintain_voters(self, count: usize, format: u8) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            let mut rounds = self.parts.served.reports.formats.subscribe();
            let mut absences = BTreeMap::new();
            let mut committed = None;
            while let Some(Ok(())) = self.parts.stop.run_until_cancelled(rounds.changed()).await {
                let absence = |&(node, format): &(u64, Option<u8>)| match format {
                    Some(_) => (node, 0),
                    None => (node, absences.get(&node).map_or(1, |rounds| rounds + 1)),
                };
                absences = rounds.borrow_and_update().iter().map(absence).collect();

                if self.holds_lead()
                    && self.version() >= format
                    && let Err(error) = self.promote(count, &absences, committed).await
                {
                    tracing::warn!(%error, "cannot promote a learner");
                }
                committed = self.parts.raft.metrics().borrow_watched().cluster_committed;
            }
        })
    }

    /// A learner is eligible if it responds and has the entries up to `committed`.
    async fn promote(
        &self,
        count: usize,
        absences: &BTreeMap<u64, u64>,
        committed: Option<LogId>,
    ) -> Result<(), MembershipError> {
        let metrics = self.parts.raft.metrics().borrow_watched().clone();
        let matched = metrics.replication.iter().flatten();
        let eligible =
            matched.filter(|(node, last)| last.is_some() && **last >= committed && absences.get(node) == Some(&0));
        let eligible = eligible.map(|(node, _)| *node).collect();
        let down = absences.iter().filter(|(_, rounds)| **rounds >= VOTER_ABSENT_ROUNDS).map(|(node, _)| *node);

        let stored: &StoredMembership = &metrics.membership_config;
        let Some(voters) = next_voters(stored.membership(), count, &eligible, &down.collect()) else { return Ok(()) };
        tracing::info!(?voters, "promoting a learner");
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: *stored.log_id() };
        let change =
            self.parts.raft.change_membership_if(ChangeMembers::ReplaceAllVoters(voters), true, Some(unchanged));
        timeout(FORWARD_DEFAULT, change).await.map_err(refused)?.map(drop).map_err(refused)
    }
}

/// The voters after the next promotion, if one is due.
fn next_voters(
    group: &Membership,
    count: usize,
    eligible: &BTreeSet<u64>,
    down: &BTreeSet<u64>,
) -> Option<BTreeSet<u64>> {
    let held = slots::held(group);
    let is_replacing = held.values().collect::<BTreeSet<_>>().len() < held.len();
    if is_replacing || group.nodes().any(|(id, peer)| held.contains_key(id) && peer.slot.is_none()) {
        return None;
    }
    let mut voters = group.get_joint_config().last()?.clone();
    // An earlier promotion was interrupted between the two steps of joint consensus.
    if group.get_joint_config().len() > 1 {
        return Some(voters);
    }

    let az = |node: &u64| group.get_node(node).map(|peer| &peer.az);
    let count = if slots::was_formed_with_slots(group) { count } else { held.len() };
    let share = count.div_ceil(held.keys().map(az).collect::<BTreeSet<_>>().len().max(1));
    let votes_in_az = |node: &u64| voters.iter().filter(|voter| az(voter) == az(node)).count();
    let mut learners: Vec<u64> = eligible.difference(&voters).copied().filter(|node| held.contains_key(node)).collect();
    learners.sort_by_key(votes_in_az);

    let promoted = match learners.first() {
        Some(learner) if voters.len() < count && votes_in_az(learner) < share => *learner,
        Some(_) | None => {
            let substitute = |voter: &u64| Some((*voter, *learners.iter().find(|learner| az(learner) == az(voter))?));
            let (demoted, promoted) = voters.intersection(down).find_map(substitute)?;
            voters.remove(&demoted);
            promoted
        }
    };
    voters.insert(promoted);
    Some(voters)
}
