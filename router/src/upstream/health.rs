//! Which nodes of a cell are usable, and which are slower than their peers. Pure.
//!
//! At most one node per AZ is excluded at a time, and if none is left, all are used: a wrong suspicion must not make the cell
//! unavailable.

use super::breaker::Circuit;
use crate::limits;
use bulkhead_model::Az;
use tokio::time::Instant;

/// The health of a node.
#[derive(Debug, Clone, Copy)]
pub struct NodeCondition<'a> {
    pub az: &'a Az,
    pub circuit: Circuit,
    /// Its breaker lets another request through.
    pub admits: bool,
}

impl NodeCondition<'_> {
    /// Whether its breaker is half-open and has room for a trial.
    pub fn is_on_trial(&self) -> bool {
        match self.circuit {
            Circuit::HalfOpen { .. } => self.admits,
            Circuit::Closed { .. } | Circuit::Open { .. } => false,
        }
    }

    /// Whether its breaker is not open.
    pub fn is_alive(&self) -> bool {
        self.open_since().is_none()
    }

    fn open_since(&self) -> Option<Instant> {
        match self.circuit {
            Circuit::Open { since, .. } => Some(since),
            Circuit::Closed { .. } | Circuit::HalfOpen { .. } => None,
        }
    }
}

/// Whether a node may be used: its breaker lets requests through, or that of another node in its AZ opened earlier.
///
/// If no node is usable, the caller chooses among all.
pub fn is_usable(nodes: &[NodeCondition<'_>], index: usize) -> bool {
    let node = &nodes[index];
    let Some(since) = node.open_since() else { return node.admits };
    nodes.iter().enumerate().any(|(other, peer)| {
        let earlier = peer.open_since().is_some_and(|first| (first, other) < (since, index));
        other != index && peer.az == node.az && earlier
    })
}

/// Recent reads of a node.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ReadLatency {
    /// Mean latency, seconds.
    pub mean: f64,
    /// Reads since the last judgement.
    pub samples: u64,
}

/// The node that is slower than its peers, if there is one: [`limits::SLOW_FACTOR`] times their median and
/// [`limits::SLOW_BY_MIN`] longer. Nodes with too few reads are ignored.
pub fn outlier(nodes: &[ReadLatency]) -> Option<usize> {
    let known = |pace: &ReadLatency| pace.samples >= limits::SLOW_SAMPLES_MIN;
    let slowest = (0..nodes.len())
        .filter(|&index| known(&nodes[index]))
        .max_by(|&a, &b| nodes[a].mean.total_cmp(&nodes[b].mean))?;
    let peers: Vec<f64> = nodes
        .iter()
        .enumerate()
        .filter(|&(index, pace)| index != slowest && known(pace))
        .map(|(_, pace)| pace.mean)
        .collect();
    // With a single peer, either of the two could be at fault.
    let [_, _, ..] = peers.as_slice() else { return None };
    is_slow(nodes[slowest].mean, median(peers)?).then_some(slowest)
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
    latency > median * limits::SLOW_FACTOR && latency - median > limits::SLOW_BY_MIN.as_secs_f64()
}

#[cfg(test)]
mod tests {
    use super::{super::breaker::Why, *};
    use bulkhead_service::env::Clock;
    use std::time::Duration;

    fn az(letter: &str) -> Az {
        format!("az-{letter}").parse().expect("a label")
    }

    fn open(since: Instant) -> Circuit {
        Circuit::Open { why: Why::Silent, since, until: since, pause: Duration::ZERO }
    }

    #[test]
    fn at_most_one_node_per_az_is_left_alone() {
        let now = Clock::system().now();
        let good = Circuit::CALM;
        let earlier = open(now);
        let later = open(now + Duration::from_millis(1));
        let a = az("a");
        let b = az("b");
        for (nodes, expected) in [
            (vec![(&a, good), (&b, good)], vec![true, true]),
            (vec![(&a, earlier), (&b, good)], vec![false, true]),
            (vec![(&a, earlier), (&b, later)], vec![false, false]),
            (vec![(&a, later), (&a, earlier), (&b, good)], vec![true, false, true]),
            (vec![(&a, earlier), (&a, earlier), (&b, later)], vec![false, true, false]),
        ] {
            let nodes: Vec<NodeCondition<'_>> =
                nodes.into_iter().map(|(az, circuit)| NodeCondition { az, circuit, admits: circuit == good }).collect();
            let usable: Vec<bool> = (0..nodes.len()).map(|index| is_usable(&nodes, index)).collect();
            assert_eq!(usable, expected, "{nodes:?}");
        }
    }

    #[test]
    fn a_node_three_times_slower_than_its_peers_is_an_outlier() {
        let pace = |millis: f64| ReadLatency { mean: millis / 1000.0, samples: limits::SLOW_SAMPLES_MIN };
        let unknown = |millis: f64| ReadLatency { samples: limits::SLOW_SAMPLES_MIN - 1, ..pace(millis) };
        for (nodes, expected) in [
            (vec![pace(10.0), pace(10.0), pace(100.0)], Some(2)),
            (vec![pace(10.0), pace(10.0), pace(29.0)], None),
            (vec![pace(0.1), pace(0.1), pace(5.0)], None),
            (vec![pace(100.0), pace(10.0), pace(90.0)], None),
            (vec![pace(10.0), pace(100.0)], None),
            (vec![pace(10.0), pace(500.0), pace(10.0), pace(20.0)], Some(1)),
            (vec![pace(10.0), pace(10.0), unknown(100.0)], None),
            (vec![unknown(10.0), unknown(10.0), pace(100.0)], None),
            (vec![pace(100.0)], None),
            (vec![], None),
        ] {
            assert_eq!(outlier(&nodes), expected, "{nodes:?}");
        }
    }
}
