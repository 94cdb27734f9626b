//! Pure functions that decide which nodes of a cell are usable, and which are slower than their peers.
//!
//! At most one node per AZ is excluded at a time because its circuit breaker is open. If no node is left, all are used,
//! because wrongly judging nodes unhealthy must not make the cell unavailable.

use super::breaker::CircuitState;
use crate::limits;
use bulkhead_model::Az;
use tokio::time::Instant;

/// The health of a node.
#[derive(Debug, Clone, Copy)]
pub struct NodeHealth<'a> {
    pub az: &'a Az,
    pub circuit: CircuitState,
    /// The node's breaker lets another request through.
    pub admits_request: bool,
}

impl NodeHealth<'_> {
    /// Whether the node's breaker is half-open and admits another trial request.
    pub fn admits_breaker_trial(&self) -> bool {
        match self.circuit {
            CircuitState::HalfOpen { .. } => self.admits_request,
            CircuitState::Closed { .. } | CircuitState::Open { .. } => false,
        }
    }

    /// Whether the node's breaker is not open.
    pub fn is_breaker_not_open(&self) -> bool {
        self.open_since().is_none()
    }

    fn open_since(&self) -> Option<Instant> {
        match self.circuit {
            CircuitState::Open { since, .. } => Some(since),
            CircuitState::Closed { .. } | CircuitState::HalfOpen { .. } => None,
        }
    }
}

/// Whether a node may be used. A node with an open breaker is still usable if the breaker of another node in its AZ
/// opened earlier.
///
/// If no node is usable, the caller chooses among all.
pub fn is_usable(nodes: &[NodeHealth<'_>], index: usize) -> bool {
    let node = &nodes[index];
    let Some(since) = node.open_since() else { return node.admits_request };
    nodes.iter().enumerate().any(|(peer_index, peer)| {
        let opened_earlier = peer.open_since().is_some_and(|peer_since| (peer_since, peer_index) < (since, index));
        peer_index != index && peer.az == node.az && opened_earlier
    })
}

/// The latency of a node's recent reads.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ReadLatency {
    /// Mean latency in seconds.
    pub mean_seconds: f64,
    /// Reads since the last health check.
    pub samples: u64,
}

/// Returns the index of the slowest node if its latency is more than [`limits::SLOW_NODE_LATENCY_FACTOR`] times the
/// median of its peers, and exceeds that median by more than [`limits::SLOW_NODE_LATENCY_MARGIN`]. Nodes with too few
/// reads are ignored.
pub fn find_slow_outlier(nodes: &[ReadLatency]) -> Option<usize> {
    let has_enough_samples = |latency: &ReadLatency| latency.samples >= limits::SLOW_NODE_SAMPLES_MIN;
    let slowest = (0..nodes.len())
        .filter(|&index| has_enough_samples(&nodes[index]))
        .max_by(|&a, &b| nodes[a].mean_seconds.total_cmp(&nodes[b].mean_seconds))?;
    let peers: Vec<f64> = nodes
        .iter()
        .enumerate()
        .filter(|&(index, latency)| index != slowest && has_enough_samples(latency))
        .map(|(_, latency)| latency.mean_seconds)
        .collect();

    // Require at least two peers. With only one, there is no way to tell which of the two nodes is abnormal.
    let [_, _, ..] = peers.as_slice() else { return None };
    is_slow(nodes[slowest].mean_seconds, median(peers)?).then_some(slowest)
}

/// The median; `None` without values.
pub fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_unstable_by(f64::total_cmp);
    let middle = values.len() / 2;
    let upper = *values.get(middle)?;
    Some(if values.len().is_multiple_of(2) { f64::midpoint(values[middle - 1], upper) } else { upper })
}

/// Whether a latency is slow compared with a median, both in seconds.
pub fn is_slow(latency: f64, median: f64) -> bool {
    latency > median * limits::SLOW_NODE_LATENCY_FACTOR
        && latency - median > limits::SLOW_NODE_LATENCY_MARGIN.as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::{super::breaker::TripReason, *};
    use bulkhead_service::env::Clock;
    use std::time::Duration;

    fn az(letter: &str) -> Az {
        format!("az-{letter}").parse().expect("a valid name")
    }

    fn open(since: Instant) -> CircuitState {
        CircuitState::Open { reason: TripReason::Unresponsive, since, until: since, pause: Duration::ZERO }
    }

    #[test]
    fn at_most_one_node_per_az_is_excluded() {
        let now = Clock::system().now();
        let healthy = CircuitState::HEALTHY;
        let earlier = open(now);
        let later = open(now + Duration::from_millis(1));
        let a = az("a");
        let b = az("b");

        for (nodes, expected) in [
            (vec![(&a, healthy), (&b, healthy)], vec![true, true]),
            (vec![(&a, earlier), (&b, healthy)], vec![false, true]),
            (vec![(&a, earlier), (&b, later)], vec![false, false]),
            (vec![(&a, later), (&a, earlier), (&b, healthy)], vec![true, false, true]),
            (vec![(&a, earlier), (&a, earlier), (&b, later)], vec![false, true, false]),
        ] {
            let nodes: Vec<NodeHealth<'_>> = nodes
                .into_iter()
                .map(|(az, circuit)| NodeHealth { az, circuit, admits_request: circuit == healthy })
                .collect();
            let usable: Vec<bool> = (0..nodes.len()).map(|index| is_usable(&nodes, index)).collect();
            assert_eq!(usable, expected, "{nodes:?}");
        }
    }

    #[test]
    fn node_three_times_slower_than_peers_is_outlier() {
        let latency =
            |millis: f64| ReadLatency { mean_seconds: millis / 1000.0, samples: limits::SLOW_NODE_SAMPLES_MIN };
        let undersampled = |millis: f64| ReadLatency { samples: limits::SLOW_NODE_SAMPLES_MIN - 1, ..latency(millis) };
        for (nodes, expected) in [
            (vec![latency(10.0), latency(10.0), latency(100.0)], Some(2)),
            (vec![latency(10.0), latency(10.0), latency(29.0)], None),
            (vec![latency(0.1), latency(0.1), latency(5.0)], None),
            (vec![latency(100.0), latency(10.0), latency(90.0)], None),
            (vec![latency(10.0), latency(100.0)], None),
            (vec![latency(10.0), latency(500.0), latency(10.0), latency(20.0)], Some(1)),
            (vec![latency(10.0), latency(10.0), undersampled(100.0)], None),
            (vec![undersampled(10.0), undersampled(10.0), latency(100.0)], None),
            (vec![latency(100.0)], None),
            (vec![], None),
        ] {
            assert_eq!(find_slow_outlier(&nodes), expected, "{nodes:?}");
        }
    }
}
