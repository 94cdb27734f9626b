//! Tracks whether a majority of the voters responds. Without a majority no leader can be elected and no read confirmed,
//! so requests fail at once instead of waiting.
//!
//! The [`LatencyProber`](crate::slow_leader::LatencyProber) probes all voters, four times a second while a request
//! waits, and reports here which ones responded. During an election the quorum is not lost, because the voters still
//! respond. The outcome of a command that was already sent remains unknown.

use crate::limits::QUORUM_LOSS_PROBE_ROUNDS;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// The error message with which requests fail while the quorum is lost.
pub(crate) const NO_QUORUM_MESSAGE: &str = "most nodes of the group do not answer";

/// The state of the quorum as this node sees it. The quorum counts as present until probes have failed.
#[derive(Debug, Default)]
pub(crate) struct QuorumTracker {
    /// The number of consecutive probe rounds in which no majority responded.
    rounds_without_majority: Mutex<u32>,
    lost: watch::Sender<bool>,
    /// For each node that has responded recently, the number of probe rounds that it has missed since its last
    /// response.
    missed_rounds_by_node: watch::Sender<BTreeMap<u64, u32>>,
}

impl QuorumTracker {
    /// Whether the quorum is lost.
    pub fn is_lost(&self) -> bool {
        *self.lost.borrow()
    }

    /// Resolves when the quorum is lost.
    pub async fn wait_until_lost(&self) {
        // This cannot fail, because `self` owns the sender.
        let _ = self.lost.subscribe().wait_for(|lost| *lost).await;
    }

    /// Resolves when `node` has stopped responding to probes.
    pub async fn wait_until_unresponsive(&self, node: u64) {
        let _ =
            self.missed_rounds_by_node.subscribe().wait_for(|missed_by_node| !missed_by_node.contains_key(&node)).await;
    }

    /// Returns whether any request is waiting in [`Self::wait_until_lost`]. Probes are then sent more often, so that
    /// such requests fail promptly.
    pub fn has_waiters(&self) -> bool {
        self.lost.receiver_count() > 0
    }

    /// Records which nodes responded in a probe round, including this node. There are two `voter_sets` while the
    /// membership changes, and otherwise one.
    pub fn record_round(&self, voter_sets: &[BTreeSet<u64>], responding: &BTreeSet<u64>) {
        self.missed_rounds_by_node.send_modify(|missed_by_node| {
            missed_by_node.values_mut().for_each(|missed| *missed += 1);
            missed_by_node.extend(responding.iter().map(|node| (*node, 0)));
            missed_by_node.retain(|_, missed| *missed < QUORUM_LOSS_PROBE_ROUNDS);
        });

        let is_lost = {
            let mut missed = self.rounds_without_majority.lock();
            *missed = if is_majority(voter_sets, responding) { 0 } else { missed.saturating_add(1) };
            *missed >= QUORUM_LOSS_PROBE_ROUNDS
        };

        if self.lost.send_if_modified(|lost| std::mem::replace(lost, is_lost) != is_lost) {
            metrics::gauge!("bulkhead_replica_quorum_lost").set(if is_lost { 1.0 } else { 0.0 });
            if is_lost {
                tracing::warn!("most nodes of the group do not answer: nothing is read or written until they do");
            } else {
                tracing::info!("most nodes of the group answer again");
            }
        }
    }
}

/// Returns whether these nodes can elect a leader. While the membership changes, that takes a majority of the old
/// voters and a majority of the new ones. A group that is not formed yet counts as having a quorum.
pub(crate) fn is_majority(voter_sets: &[BTreeSet<u64>], responding: &BTreeSet<u64>) -> bool {
    voter_sets.iter().all(|voters| voters.is_empty() || voters.intersection(responding).count() * 2 > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node_set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    #[test]
    fn majority_counts_only_voters_and_requires_every_configuration() {
        for (voter_sets, responding, expected) in [
            (vec![], node_set(&[1]), true),
            (vec![node_set(&[])], node_set(&[1]), true),
            (vec![node_set(&[1])], node_set(&[1]), true),
            (vec![node_set(&[1, 2, 3])], node_set(&[1, 2]), true),
            (vec![node_set(&[1, 2, 3])], node_set(&[1]), false),
            (vec![node_set(&[1, 2, 3])], node_set(&[1, 7, 8, 9]), false),
            (vec![node_set(&[1, 2, 3, 4])], node_set(&[1, 2]), false),
            (vec![node_set(&[1, 2, 3]), node_set(&[1, 2, 4])], node_set(&[1, 3]), false),
            (vec![node_set(&[1, 2, 3]), node_set(&[1, 2, 4])], node_set(&[1, 3, 4]), true),
        ] {
            assert_eq!(is_majority(&voter_sets, &responding), expected, "{responding:?} of {voter_sets:?}");
        }
    }

    #[tokio::test]
    async fn has_waiters_is_true_while_a_request_waits() {
        let tracker = QuorumTracker::default();
        let mut request = Box::pin(tracker.wait_until_lost());
        assert!(futures::poll!(&mut request).is_pending() && tracker.has_waiters());
        drop(request);
        assert!(!tracker.has_waiters());
    }

    #[test]
    fn single_round_without_majority_does_not_lose_quorum() {
        let tracker = QuorumTracker::default();
        let voters = [node_set(&[1, 2, 3])];
        let is_lost_after = |responding: &[u64]| {
            tracker.record_round(&voters, &node_set(responding));
            tracker.is_lost()
        };

        assert!(!is_lost_after(&[1]));
        assert!(!is_lost_after(&[1, 2]));
        assert!(!is_lost_after(&[1]));
        assert!(is_lost_after(&[1]));
        assert!(is_lost_after(&[1]));
        assert!(!is_lost_after(&[1, 3]));
    }
}
