//! The counts that routers and the control plane keep of each node while a new build is compared with the old one.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Latencies are counted in buckets. The first ends at half a millisecond, each next one at √2 times as much, and the last has no end.
pub const BUCKETS: usize = 32;
const FIRST_BUCKET_SECONDS: f64 = 0.000_5;

/// Requests are compared only with those of their kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    Write,
    Read,
    List,
    Delete,
}

impl Kind {
    pub const ALL: [Self; 4] = [Self::Write, Self::Read, Self::List, Self::Delete];

    pub fn plural(self) -> &'static str {
        match self {
            Self::Write => "writes",
            Self::Read => "reads",
            Self::List => "listings",
            Self::Delete => "deletions",
        }
    }
}

/// The requests of one node, or of several.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    pub errors: u64,
    /// The requests that did not fail, by kind and bucket.
    latencies: [[u64; BUCKETS]; Kind::ALL.len()],
}

/// Where a bucket ends, in seconds.
pub fn bucket_end(bucket: usize) -> f64 {
    FIRST_BUCKET_SECONDS * (bucket as f64 / 2.0).exp2()
}

impl Tally {
    pub fn count(&mut self, kind: Kind, took: Duration) {
        let bucket = (0..BUCKETS - 1).take_while(|bucket| bucket_end(*bucket) < took.as_secs_f64()).count();
        self.latencies[kind as usize][bucket] += 1;
    }

    pub fn latencies(&self, kind: Kind) -> &[u64; BUCKETS] {
        &self.latencies[kind as usize]
    }

    /// The requests of a kind that did not fail.
    pub fn answered(&self, kind: Kind) -> u64 {
        self.latencies(kind).iter().sum()
    }

    pub fn requests(&self) -> u64 {
        self.counters().sum()
    }

    pub fn add(&mut self, other: &Self) {
        self.counters_mut().zip(other.counters()).for_each(|(sum, more)| *sum = sum.saturating_add(more));
    }

    /// The counts since `earlier`. If a counter has fallen, its process has begun anew.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        let mut more = self.clone();
        if self.counters().zip(earlier.counters()).all(|(now, then)| now >= then) {
            more.counters_mut().zip(earlier.counters()).for_each(|(now, then)| *now -= then);
        }
        more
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
    fn a_tally_counts_from_the_last_look_and_after_a_restart_from_nothing() {
        let mut first = Tally::default();
        first.count(Kind::Read, Duration::from_millis(3));
        first.count(Kind::Read, Duration::MAX);
        assert_eq!((first.latencies(Kind::Read)[6], first.latencies(Kind::Read)[BUCKETS - 1]), (1, 1));
        let restarted = Tally { errors: 1, ..Tally::default() };
        let mut later = first.clone();
        later.add(&restarted);
        assert_eq!((later.requests(), later.since(&first)), (3, restarted.clone()));
        assert_eq!(restarted.since(&later), restarted);
    }
}
