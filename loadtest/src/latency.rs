//! The latency histogram that every load generator records into.

use crate::limits::LATENCY_MAX_MICROS;
use hdrhistogram::Histogram;
use std::time::Duration;

/// A distribution of latencies, from 1 µs to [`LATENCY_MAX_MICROS`]. Values outside that range count as its bounds.
#[derive(Debug, Clone)]
pub struct LatencyHistogram(Histogram<u64>);

impl Default for LatencyHistogram {
    /// Keeps three significant digits.
    fn default() -> Self {
        Self::with_digits(3)
    }
}

impl LatencyHistogram {
    /// Keeps two significant digits, and needs much less memory than the default.
    pub fn coarse() -> Self {
        Self::with_digits(2)
    }

    fn with_digits(digits: u8) -> Self {
        Self(Histogram::new_with_bounds(1, LATENCY_MAX_MICROS, digits).expect("the bounds are constants that fit"))
    }

    pub fn record(&mut self, latency: Duration) {
        let micros = u64::try_from(latency.as_micros()).unwrap_or(u64::MAX);
        self.0.saturating_record(micros.max(1));
    }

    /// Adds all latencies of `other`.
    pub fn merge(&mut self, other: &Self) {
        self.0.add(&other.0).expect("both histograms have the same bounds");
    }

    /// The number of recorded latencies.
    pub fn count(&self) -> u64 {
        self.0.len()
    }

    /// The latency at `quantile`, which is from 0 to 1, in microseconds.
    pub fn quantile_micros(&self, quantile: f64) -> u64 {
        self.0.value_at_quantile(quantile)
    }

    /// The latency at `quantile`, which is from 0 to 1, in milliseconds.
    pub fn quantile_ms(&self, quantile: f64) -> f64 {
        self.quantile_micros(quantile) as f64 / 1_000.0
    }

    pub fn mean_ms(&self) -> f64 {
        self.0.mean() / 1_000.0
    }

    pub fn max_ms(&self) -> f64 {
        self.0.max() as f64 / 1_000.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_histograms_report_quantiles_in_milliseconds() {
        let mut fast = LatencyHistogram::default();
        fast.record(Duration::from_micros(500));
        let mut slow = LatencyHistogram::default();
        slow.record(Duration::from_millis(2));

        fast.merge(&slow);

        assert_eq!(fast.count(), 2);
        assert_eq!(format!("{} {} {}", fast.quantile_ms(0.5), fast.mean_ms(), fast.max_ms()), "0.5 1.25 2");
    }

    #[test]
    fn latencies_outside_the_range_are_still_counted() {
        let mut latencies = LatencyHistogram::default();
        latencies.record(Duration::ZERO);
        latencies.record(Duration::MAX);

        assert_eq!(latencies.count(), 2);
        assert_eq!(latencies.quantile_micros(0.5), 1);
        assert!(latencies.quantile_micros(1.0) >= LATENCY_MAX_MICROS);
    }
}
