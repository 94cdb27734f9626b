//! Whether a majority of the voters responds. Without one no leader can be elected and no read confirmed, so requests fail at once instead of waiting.
//!
//! The [`LatencyProber`](crate::slow_leader::LatencyProber) probes all voters, four times a second while a request waits, and reports here which ones responded.
//! During an election the quorum is not lost: the voters still respond. A command that was already sent keeps its unknown outcome.

use crate::limits::QUORUM_LOOKS;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use tokio::sync::watch;

/// The error of requests while the quorum is lost.
pub(crate) const NO_QUORUM: &str = "most nodes of the group do not answer";

/// What this node knows of the quorum. It counts as present until probes have failed.
#[derive(Debug, Default)]
pub(crate) struct Quorum {
    /// Rounds in a row without a majority.
    missed: Mutex<u32>,
    lost: watch::Sender<bool>,
    /// For each node that has responded lately, the rounds that it has missed since.
    responsive: watch::Sender<BTreeMap<u64, u32>>,
}

impl Quorum {
    /// Whether the quorum is lost.
    pub fn is_lost(&self) -> bool {
        *self.lost.borrow()
    }

    /// Resolves when the quorum is lost.
    pub async fn lost(&self) {
        // The sender lives as long as `self`.
        let _ = self.lost.subscribe().wait_for(|lost| *lost).await;
    }

    /// Resolves when `node` has stopped responding to probes.
    pub async fn silent(&self, node: u64) {
        let _ = self.responsive.subscribe().wait_for(|responsive| !responsive.contains_key(&node)).await;
    }

    /// Whether a request is waiting, which must fail soon if the quorum is lost.
    pub fn is_awaited(&self) -> bool {
        self.lost.receiver_count() > 0
    }

    /// Records which nodes responded in a round, this one included. `configs` are the sets of voters: two while the membership changes.
    pub fn answered(&self, configs: &[BTreeSet<u64>], there: &BTreeSet<u64>) {
        self.responsive.send_modify(|responsive| {
            responsive.values_mut().for_each(|missed| *missed += 1);
            responsive.extend(there.iter().map(|node| (*node, 0)));
            responsive.retain(|_, missed| *missed < QUORUM_LOOKS);
        });

        let is_lost = {
            let mut missed = self.missed.lock();
            *missed = if is_majority(configs, there) { 0 } else { missed.saturating_add(1) };
            *missed >= QUORUM_LOOKS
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

/// Whether these nodes can elect a leader. While the membership changes that takes a majority of
/// the old voters and one of the new ones. A group that is not formed yet lacks no quorum. Pure.
pub(crate) fn is_majority(configs: &[BTreeSet<u64>], there: &BTreeSet<u64>) -> bool {
    configs.iter().all(|voters| voters.is_empty() || voters.intersection(there).count() * 2 > voters.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn set(ids: &[u64]) -> BTreeSet<u64> {
        ids.iter().copied().collect()
    }

    #[test]
    fn a_majority_is_one_of_the_voters_and_of_all_configurations() {
        for (configs, there, expected) in [
            (vec![], set(&[1]), true),
            (vec![set(&[])], set(&[1]), true),
            (vec![set(&[1])], set(&[1]), true),
            (vec![set(&[1, 2, 3])], set(&[1, 2]), true),
            (vec![set(&[1, 2, 3])], set(&[1]), false),
            (vec![set(&[1, 2, 3])], set(&[1, 7, 8, 9]), false),
            (vec![set(&[1, 2, 3, 4])], set(&[1, 2]), false),
            (vec![set(&[1, 2, 3]), set(&[1, 2, 4])], set(&[1, 3]), false),
            (vec![set(&[1, 2, 3]), set(&[1, 2, 4])], set(&[1, 3, 4]), true),
        ] {
            assert_eq!(is_majority(&configs, &there), expected, "{there:?} of {configs:?}");
        }
    }

    #[tokio::test]
    async fn a_waiting_request_asks_for_probes() {
        let quorum = Quorum::default();
        let mut request = Box::pin(quorum.lost());
        assert!(futures::poll!(&mut request).is_pending() && quorum.is_awaited());
        drop(request);
        assert!(!quorum.is_awaited());
    }

    #[test]
    fn one_round_without_a_majority_proves_nothing_since_this_node_may_have_stood_still() {
        let quorum = Quorum::default();
        let voters = [set(&[1, 2, 3])];
        let after = |there: &[u64]| {
            quorum.answered(&voters, &set(there));
            quorum.is_lost()
        };
        assert!(!after(&[1]));
        assert!(!after(&[1, 2]));
        assert!(!after(&[1]));
        assert!(after(&[1]));
        assert!(after(&[1]));
        assert!(!after(&[1, 3]));
    }
}
