//! A circuit breaker for each peer: one that failed recently is asked last, so that no request waits for a dead node without need.

use bulkhead_cell_limits::{PEER_BREAKER_OPEN, PEER_FAILURES_MAX};
use bulkhead_model::NodeId;
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
struct Failures {
    in_a_row: u32,
    last: Instant,
}

/// Recent failures of the peers. At most one entry per node.
#[derive(Debug, Default)]
pub struct PeerBreakers {
    peers: Mutex<HashMap<NodeId, Failures>>,
    last_answers: Mutex<HashMap<NodeId, Instant>>,
}

impl PeerBreakers {
    /// Whether `peer` should be asked last. It is tried again some time after its last failure.
    pub fn is_suspect(&self, peer: NodeId, now: Instant) -> bool {
        self.peers.lock().get(&peer).is_some_and(|failures| {
            failures.in_a_row >= PEER_FAILURES_MAX && now.saturating_duration_since(failures.last) < PEER_BREAKER_OPEN
        })
    }

    /// The peer has answered.
    pub fn answered(&self, peer: NodeId, now: Instant) {
        self.last_answers.lock().insert(peer, now);
        if self.peers.lock().remove(&peer).is_some_and(|failures| failures.in_a_row >= PEER_FAILURES_MAX) {
            tracing::info!(%peer, "a peer answers again");
        }
    }

    /// A call has timed out. If the peer has answered other calls meanwhile, only one of its disks may be at fault.
    pub fn timed_out(&self, peer: NodeId, now: Instant) {
        let last_answer = self.last_answers.lock().get(&peer).copied();
        if last_answer.is_none_or(|at| now.saturating_duration_since(at) >= PEER_BREAKER_OPEN) {
            self.failed(peer, now);
        }
    }

    /// The peer has not answered, or not in time.
    pub fn failed(&self, peer: NodeId, now: Instant) {
        let mut peers = self.peers.lock();
        let failures = peers.entry(peer).or_insert(Failures { in_a_row: 0, last: now });
        *failures = Failures { in_a_row: failures.in_a_row.saturating_add(1), last: now };
        if failures.in_a_row == PEER_FAILURES_MAX {
            tracing::warn!(%peer, "a peer is not responding; preferring other peers");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn a_peer_is_suspect_after_failures_in_a_row_and_for_a_while() {
        let breakers = PeerBreakers::default();
        let peer = NodeId(2);
        let now = Clock::system().now();
        for _ in 1..PEER_FAILURES_MAX {
            breakers.failed(peer, now);
        }
        assert!(!breakers.is_suspect(peer, now));
        breakers.failed(peer, now);
        assert!(breakers.is_suspect(peer, now));
        assert!(!breakers.is_suspect(peer, now + PEER_BREAKER_OPEN));
        breakers.answered(peer, now);
        assert!(!breakers.is_suspect(peer, now));
    }

    #[test]
    fn timeouts_count_only_while_the_peer_answers_nothing_else() {
        let breakers = PeerBreakers::default();
        let peer = NodeId(2);
        let now = Clock::system().now();
        breakers.answered(peer, now);
        for (at, is_suspect) in [(now, false), (now + PEER_BREAKER_OPEN, true)] {
            (0..PEER_FAILURES_MAX).for_each(|_| breakers.timed_out(peer, at));
            assert_eq!(breakers.is_suspect(peer, at), is_suspect);
        }
    }
}
