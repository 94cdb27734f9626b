//! Takes the place of `base2histogram`, and records nothing.
//!
//! raft-log keeps histograms of its flushes, which cannot be turned off and which Bulkhead never reads. The first
//! histogram of the real crate builds 26 MiB of lookup tables, a large part of an idle server's memory. Remove this
//! crate once those tables are built on demand.

use std::fmt;

#[derive(Debug, Default)]
pub struct Histogram;

impl Histogram {
    pub fn record(&mut self, _value: u64) {}

    pub fn percentile_stats(&self) -> PercentileStats {
        PercentileStats::default()
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PercentileStats {
    pub samples: u64,
    pub p0_1: u64,
    pub p1: u64,
    pub p5: u64,
    pub p10: u64,
    pub p50: u64,
    pub p90: u64,
    pub p99: u64,
    pub p99_9: u64,
}

impl fmt::Display for PercentileStats {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("not recorded")
    }
}
