//! Confirms the read index: a log position that includes every command acknowledged before the read began.
//!
//! The leader must know that no newer leader had acknowledged anything when the read began. The current vote of one
//! follower can prove this: a newer leader needs a majority of the voters, and in a group of three each majority
//! includes this follower or the leader. A follower that requests the read index sends its vote with the request. For
//! its own reads the leader fetches the vote of one follower. In all other cases a round of heartbeats confirms the
//! read index. Unlike [read leases](crate::read_leases), the protocol does not depend on clocks.

use crate::{
    limits::FOLLOWER_CONFIRM_TIMEOUT,
    network::path,
    propose::{LeaderOps, Proposer},
    quorum::is_majority,
    read_batching::ReadIndexResult,
    types::{LogId, Vote, position_after},
};
use openraft::{ReadPolicy, async_runtime::watch::WatchReceiver};
use serde::{Deserialize, Serialize};
use std::{collections::BTreeSet, sync::atomic::Ordering};

/// A follower's id and its current vote. The follower obtained the vote after the reads that it confirms had started.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct FollowerVote {
    pub node: u64,
    pub vote: Vote,
}

impl LeaderOps {
    /// Returns the read index, if this node is the leader. If `follower_vote` is absent or does not prove the
    /// leadership, a majority confirms the index first.
    pub async fn read_index(&self, follower_vote: Option<FollowerVote>) -> ReadIndexResult {
        let leader = *self.raft.node_id();
        if let Some(follower) = follower_vote {
            let confirmed_index = self.raft.with_raft_state(move |state| {
                let voter_sets = state.membership_state.effective().membership().get_joint_config();
                let committed = state.local_committed();
                is_leadership_confirmed(&follower, leader, state.vote_ref(), committed, voter_sets)
                    .then(|| position_after(committed))
            });

            if let Some(index) = confirmed_index.await.map_err(|stopped| stopped.to_string())? {
                return Ok(index);
            }
        }

        let linearizer =
            self.raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(|error| error.to_string())?;
        Ok(position_after(Some(linearizer.read_log_id().log_id())))
    }
}

impl Proposer {
    /// Returns the read index, if this node is the leader.
    pub async fn local_read_index(&self) -> ReadIndexResult {
        let follower_vote = self.fetch_follower_vote().await;
        self.leader_ops.read_index(follower_vote).await
    }

    /// Fetches the vote of one follower. Returns `None` if one follower is not enough for a majority, or if the
    /// follower does not respond in time. After a failure, another follower is asked next time.
    async fn fetch_follower_vote(&self) -> Option<FollowerVote> {
        let follower_index = self.next_follower_index.load(Ordering::Relaxed);
        let (node, peer) = {
            let metrics = self.leader_ops.raft.metrics();
            let metrics = metrics.borrow_watched();
            let membership = metrics.membership_config.membership();
            let forms_majority =
                |id: &u64| is_majority(membership.get_joint_config(), &BTreeSet::from([self.node_id, *id]));
            let followers: Vec<u64> =
                membership.voter_ids().filter(|id| *id != self.node_id).filter(forms_majority).collect();
            let node = *followers.get(follower_index % followers.len().max(1))?;
            (node, membership.get_node(&node)?.clone())
        };

        let vote = self.peer_rpc.send_message(node, &peer, path::CURRENT_VOTE, &(), FOLLOWER_CONFIRM_TIMEOUT).await;
        if vote.is_err() {
            self.next_follower_index.store(follower_index.wrapping_add(1), Ordering::Relaxed);
        }
        Some(FollowerVote { node, vote: vote.ok()? })
    }
}

/// Returns whether the votes of the follower and of `leader` together prove that no newer leader existed when the
/// follower obtained its vote. `committed` is the leader's last committed entry. The leader must have committed an
/// entry in its own term, because only then does it know which entries earlier leaders committed.
fn is_leadership_confirmed(
    follower: &FollowerVote,
    leader: u64,
    leader_vote: &Vote,
    committed: Option<&LogId>,
    voter_sets: &[BTreeSet<u64>],
) -> bool {
    let is_leader = leader_vote.is_committed() && leader_vote.leader_id.node_id == leader;
    let has_committed_in_own_term = committed.is_some_and(|committed| committed.leader_id == leader_vote.leader_id);
    is_leader
        && has_committed_in_own_term
        && follower.vote == *leader_vote
        && is_majority(voter_sets, &BTreeSet::from([leader, follower.node]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use openraft::impls::leader_id_adv::LeaderId;

    #[test]
    fn follower_confirms_leadership_only_with_same_vote_and_majority() {
        let committed = |term| LogId::new(LeaderId { term, node_id: 1 }, 9);
        let current_vote = Vote::new_committed(5, 1);
        let three_voters = [BTreeSet::from([1, 2, 3])];
        let five_voters = [BTreeSet::from([1, 2, 3, 4, 5])];
        let joint_voters = [BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3, 4])];

        for (case, expected, node, follower_vote, leader_vote, committed, voter_sets) in [
            ("a follower of three", true, 2, current_vote, current_vote, Some(committed(5)), &three_voters[..]),
            (
                "it has voted for another leader",
                false,
                2,
                Vote::new(6, 3),
                current_vote,
                Some(committed(5)),
                &three_voters,
            ),
            (
                "it follows an older leader",
                false,
                2,
                Vote::new_committed(4, 1),
                current_vote,
                Some(committed(5)),
                &three_voters,
            ),
            (
                "the leader is a candidate again",
                false,
                2,
                current_vote,
                Vote::new(6, 1),
                Some(committed(5)),
                &three_voters,
            ),
            (
                "both follow another node",
                false,
                2,
                Vote::new_committed(5, 3),
                Vote::new_committed(5, 3),
                None,
                &three_voters,
            ),
            (
                "the leader has committed nothing yet",
                false,
                2,
                current_vote,
                current_vote,
                Some(committed(4)),
                &three_voters,
            ),
            ("a learner", false, 4, current_vote, current_vote, Some(committed(5)), &three_voters),
            ("two of five", false, 2, current_vote, current_vote, Some(committed(5)), &five_voters),
            ("a follower that is to leave", false, 2, current_vote, current_vote, Some(committed(5)), &joint_voters),
            ("a follower that stays", true, 3, current_vote, current_vote, Some(committed(5)), &joint_voters),
        ] {
            let follower = FollowerVote { node, vote: follower_vote };
            assert_eq!(
                is_leadership_confirmed(&follower, 1, &leader_vote, committed.as_ref(), voter_sets),
                expected,
                "{case}"
            );
        }
    }
}
