//! Request counters and latency histograms that routers and the control plane keep for each node, to compare a new
//! build with the old one.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// The number of latency histogram buckets. The first upper bound is 0.5 ms, each further bound is √2 times the
/// previous one, and the last bucket is unbounded.
pub const HISTOGRAM_BUCKETS: usize = 32;
const FIRST_BUCKET_SECONDS: f64 = 0.000_5;

/// The kind of a request. Only requests of the same kind are compared.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RequestKind {
    Write,
    Read,
    List,
    Delete,
}

impl RequestKind {
    pub const ALL: [Self; 4] = [Self::Write, Self::Read, Self::List, Self::Delete];

    pub fn plural_name(self) -> &'static str {
        match self {
            Self::Write => "writes",
            Self::Read => "reads",
            Self::List => "listings",
            Self::Delete => "deletions",
        }
    }
}

/// The error count and latency histograms of one or more nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestStats {
    pub errors: u64,
    /// The number of successful requests, by kind and histogram bucket.
    latencies: [[u64; HISTOGRAM_BUCKETS]; RequestKind::ALL.len()],
}

/// The upper bound of a histogram bucket, in seconds.
pub fn bucket_upper_bound(bucket: usize) -> f64 {
    FIRST_BUCKET_SECONDS * (bucket as f64 / 2.0).exp2()
}

impl RequestStats {
    pub fn record(&mut self, kind: RequestKind, elapsed: Duration) {
        let bucket =
            (0..HISTOGRAM_BUCKETS - 1).take_while(|bucket| bucket_upper_bound(*bucket) < elapsed.as_secs_f64()).count();
        self.latencies[kind as usize][bucket] += 1;
    }

    pub fn latencies(&self, kind: RequestKind) -> &[u64; HISTOGRAM_BUCKETS] {
        &self.latencies[kind as usize]
    }

    /// The number of successful requests of a kind.
    pub fn success_count(&self, kind: RequestKind) -> u64 {
        self.latencies(kind).iter().sum()
    }

    pub fn request_count(&self) -> u64 {
        self.counters().sum()
    }

    pub fn add(&mut self, other: &Self) {
        self.counters_mut().zip(other.counters()).for_each(|(sum, increment)| *sum = sum.saturating_add(increment));
    }

    /// The counts since `earlier`. If any counter has decreased, the process has restarted, and the current counts are
    /// returned.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut delta = self.clone();
        if self.counters().zip(earlier.counters()).all(|(current, previous)| current >= previous) {
            delta.counters_mut().zip(earlier.counters()).for_each(|(current, previous)| *current -= previous);
        }
        delta
    }

    fn counters(&self) -> impl Iterator<Item = u64> {
        self.latencies.iter().flatten().copied().chain([self.errors])
    }

    fn counters_mut(&mut self) -> impl Iterator<Item = &mut u64> {
        self.latencies.iter_mut().flatten().chain([&mut self.errors])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn since_returns_delta_and_counts_from_zero_after_restart() {
        let mut first = RequestStats::default();
        first.record(RequestKind::Read, Duration::from_millis(3));
        first.record(RequestKind::Read, Duration::MAX);
        assert_eq!(
            (first.latencies(RequestKind::Read)[6], first.latencies(RequestKind::Read)[HISTOGRAM_BUCKETS - 1]),
            (1, 1)
        );

        let restarted = RequestStats { errors: 1, ..RequestStats::default() };
        let mut later = first.clone();
        later.add(&restarted);
        assert_eq!((later.request_count(), later.since(&first)), (3, restarted.clone()));
        assert_eq!(restarted.since(&later), restarted);
    }
}
