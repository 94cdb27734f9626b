//! A circuit breaker for each peer. A peer that failed recently is tried last, so that requests do not needlessly wait
//! for a dead node.

use bulkhead_cell_limits::{PEER_BREAKER_OPEN_DURATION, PEER_FAILURES_MAX};
use bulkhead_model::NodeId;
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::time::Instant;

#[derive(Debug, Clone, Copy)]
struct Failures {
    consecutive_count: u32,
    last_failure_at: Instant,
}

/// Recent failures of the peers. At most one entry per node.
#[derive(Debug, Default)]
pub struct PeerCircuitBreakers {
    failures_by_peer: Mutex<HashMap<NodeId, Failures>>,
    last_response_times: Mutex<HashMap<NodeId, Instant>>,
}

impl PeerCircuitBreakers {
    /// Returns whether `peer` has failed so often in a row that it should be tried last. It stops being suspect
    /// [`PEER_BREAKER_OPEN_DURATION`] after its last failure.
    pub fn is_suspect(&self, peer: NodeId, now: Instant) -> bool {
        self.failures_by_peer.lock().get(&peer).is_some_and(|failures| {
            failures.consecutive_count >= PEER_FAILURES_MAX
                && now.saturating_duration_since(failures.last_failure_at) < PEER_BREAKER_OPEN_DURATION
        })
    }

    /// Records that the peer has responded.
    pub fn record_response(&self, peer: NodeId, now: Instant) {
        self.last_response_times.lock().insert(peer, now);
        if self
            .failures_by_peer
            .lock()
            .remove(&peer)
            .is_some_and(|failures| failures.consecutive_count >= PEER_FAILURES_MAX)
        {
            tracing::info!(%peer, "a peer answers again");
        }
    }

    /// Records that a call has timed out. The timeout is ignored if the peer has recently responded to other calls,
    /// because only one of its disks may be at fault.
    pub fn record_timeout(&self, peer: NodeId, now: Instant) {
        let last_response_at = self.last_response_times.lock().get(&peer).copied();
        if last_response_at
            .is_none_or(|responded_at| now.saturating_duration_since(responded_at) >= PEER_BREAKER_OPEN_DURATION)
        {
            self.record_failure(peer, now);
        }
    }

    /// Records that the peer did not respond, or did not respond in time.
    pub fn record_failure(&self, peer: NodeId, now: Instant) {
        let mut failures_by_peer = self.failures_by_peer.lock();
        let failures = failures_by_peer.entry(peer).or_insert(Failures { consecutive_count: 0, last_failure_at: now });
        *failures = Failures { consecutive_count: failures.consecutive_count.saturating_add(1), last_failure_at: now };
        if failures.consecutive_count == PEER_FAILURES_MAX {
            tracing::warn!(%peer, "a peer is not responding; preferring other peers");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn peer_is_temporarily_suspect_after_consecutive_failures() {
        let breakers = PeerCircuitBreakers::default();
        let peer = NodeId(2);
        let now = Clock::system().now();
        for _ in 1..PEER_FAILURES_MAX {
            breakers.record_failure(peer, now);
        }

        assert!(!breakers.is_suspect(peer, now));
        breakers.record_failure(peer, now);
        assert!(breakers.is_suspect(peer, now));
        assert!(!breakers.is_suspect(peer, now + PEER_BREAKER_OPEN_DURATION));
        breakers.record_response(peer, now);
        assert!(!breakers.is_suspect(peer, now));
    }

    #[test]
    fn timeouts_are_ignored_if_peer_responded_recently() {
        let breakers = PeerCircuitBreakers::default();
        let peer = NodeId(2);
        let now = Clock::system().now();
        breakers.record_response(peer, now);
        for (time, is_suspect) in [(now, false), (now + PEER_BREAKER_OPEN_DURATION, true)] {
            (0..PEER_FAILURES_MAX).for_each(|_| breakers.record_timeout(peer, time));
            assert_eq!(breakers.is_suspect(peer, time), is_suspect);
        }
    }
}
