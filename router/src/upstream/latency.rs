//! A node's recent latency: an exponentially weighted mean and mean deviation. The mean decays over time, so that a
//! node that was slow once is tried again.

use crate::limits;
use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

/// The weight of one observation.
const OBSERVATION_WEIGHT: f64 = 0.2;
/// The delay before a hedged request (a second attempt on another node) is this many mean deviations above the mean.
const HEDGE_DEVIATIONS: f64 = 8.0;

/// A lock-free latency estimate. One of two concurrent observations may be lost, which hardly changes the mean.
#[derive(Debug, Default)]
pub struct LatencyEstimate {
    /// The mean in seconds, as the bits of an `f64`.
    mean: AtomicU64,
    /// The mean deviation in seconds, as the bits of an `f64`.
    deviation: AtomicU64,
    /// The time of the last observation, in nanoseconds since an origin that the caller chooses.
    observed_at_nanos: AtomicU64,
}

impl LatencyEstimate {
    /// Records an observation. `now` is the time since the caller's origin.
    pub fn observe(&self, seconds: f64, now: Duration) {
        let mean = self.mean();
        let deviation = f64::from_bits(self.deviation.load(Ordering::Relaxed));
        let sample_deviation = if mean == 0.0 { seconds } else { (seconds - mean).abs() };
        let mean = if mean == 0.0 { seconds } else { mean + OBSERVATION_WEIGHT * (seconds - mean) };
        self.mean.store(mean.to_bits(), Ordering::Relaxed);
        self.deviation
            .store((deviation + OBSERVATION_WEIGHT * (sample_deviation - deviation)).to_bits(), Ordering::Relaxed);
        self.observed_at_nanos.store(nanoseconds(now), Ordering::Relaxed);
    }

    /// The mean in seconds, decayed up to `now`. It is 0 without observations.
    pub fn decayed_mean(&self, now: Duration) -> f64 {
        self.mean() * (-self.age(now).as_secs_f64() / limits::LATENCY_HALF_LIFE.as_secs_f64()).exp2()
    }

    /// The mean in seconds at the last observation; 0 without observations.
    pub fn mean(&self) -> f64 {
        f64::from_bits(self.mean.load(Ordering::Relaxed))
    }

    /// How long to wait for a response before sending a hedged request to another node. Nearly all responses arrive
    /// sooner. The delay lies between [`limits::HEDGE_DELAY_MIN`] and [`limits::HEDGE_DELAY_MAX`].
    pub fn hedge_delay(&self) -> Duration {
        let deviation = f64::from_bits(self.deviation.load(Ordering::Relaxed));
        let delay_seconds = (self.mean() + HEDGE_DEVIATIONS * deviation).min(limits::HEDGE_DELAY_MAX.as_secs_f64());
        Duration::from_secs_f64(delay_seconds.max(0.0)).max(limits::HEDGE_DELAY_MIN)
    }

    /// How long ago the last observation was made.
    pub fn age(&self, now: Duration) -> Duration {
        Duration::from_nanos(nanoseconds(now).saturating_sub(self.observed_at_nanos.load(Ordering::Relaxed)))
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mean_tracks_observations_and_decays() {
        let latency = LatencyEstimate::default();
        let start = Duration::from_secs(100);
        assert_eq!(latency.decayed_mean(start), 0.0);
        latency.observe(1.0, start);
        assert_eq!(latency.decayed_mean(start), 1.0);
        latency.observe(2.0, start);
        assert!((latency.decayed_mean(start) - 1.2).abs() < 1e-9);
        assert!((latency.decayed_mean(start + limits::LATENCY_HALF_LIFE) - 0.6).abs() < 1e-9);
        assert!((latency.mean() - 1.2).abs() < 1e-9);
    }

    #[test]
    fn hedge_delay_tracks_latency_and_is_bounded() {
        let latency = LatencyEstimate::default();
        let now = Duration::ZERO;
        assert_eq!(latency.hedge_delay(), limits::HEDGE_DELAY_MIN);
        (0..100).for_each(|n| latency.observe(if n % 2 == 0 { 0.2 } else { 0.6 }, now));
        assert!(latency.hedge_delay() > Duration::from_secs(1), "{:?}", latency.hedge_delay());
        (0..100).for_each(|_| latency.observe(0.001, now));
        assert_eq!(latency.hedge_delay(), limits::HEDGE_DELAY_MIN);
        (0..100).for_each(|_| latency.observe(60.0, now));
        assert_eq!(latency.hedge_delay(), limits::HEDGE_DELAY_MAX);
    }
}
