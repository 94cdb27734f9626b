//! Enforces a minimum transfer rate for clients, measured over the time spent waiting for them.
//!
//! Time in which the server itself is not ready does not count. A slow client is served as long as it maintains the
//! minimum rate. A client that trickles bytes only to avoid the stall timeout is disconnected.

use crate::env::Clock;
use std::time::Duration;
use tokio::time::Instant;

/// The minimum rate, and how far a client is behind it.
#[derive(Debug, Clone)]
pub(super) struct MinimumRate {
    clock: Clock,
    max_lag: Duration,
    bytes_per_second: u64,
    /// The start of the current wait for the client.
    waiting_since: Option<Instant>,
    /// How far the client is behind the minimum rate. Exceeding the rate reduces the lag, but never below zero.
    lag: Duration,
}

impl MinimumRate {
    pub(super) fn new(clock: Clock, max_lag: Duration, bytes_per_second: u64) -> Self {
        Self { clock, max_lag, bytes_per_second, waiting_since: None, lag: Duration::ZERO }
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.clock
    }

    /// Starts waiting for the client, unless a wait is already in progress.
    pub(super) fn start_waiting(&mut self) {
        if self.waiting_since.is_none() {
            self.waiting_since = Some(self.clock.now());
        }
    }

    /// Records that `bytes` bytes were transferred, which ends the wait. Returns whether the client is too slow.
    pub(super) fn record_and_check_too_slow(&mut self, bytes: usize) -> bool {
        let waiting_since = self.waiting_since.take();
        if waiting_since.is_none() && self.lag.is_zero() {
            return false;
        }

        let wait_time = waiting_since
            .map_or(Duration::ZERO, |waiting_since| self.clock.now().saturating_duration_since(waiting_since));
        let allowed_time = Duration::from_secs_f64(bytes as f64 / self.bytes_per_second as f64);
        self.lag = (self.lag + wait_time).saturating_sub(allowed_time);
        self.lag > self.max_lag
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAX_LAG: Duration = Duration::from_secs(20);

    /// Returns whether a client that sends `bytes` after each `pause` is disconnected within `rounds` rounds.
    async fn is_disconnected(bytes: usize, pause: Duration, rounds: usize) -> bool {
        let mut minimum_rate = MinimumRate::new(Clock::system(), MAX_LAG, 1 << 10);
        for _ in 0..rounds {
            minimum_rate.start_waiting();
            tokio::time::advance(pause).await;
            minimum_rate.start_waiting();
            if minimum_rate.record_and_check_too_slow(bytes) {
                return true;
            }
        }

        false
    }

    #[tokio::test(start_paused = true)]
    async fn only_clients_below_the_minimum_rate_are_disconnected() {
        assert!(is_disconnected(1, Duration::from_secs(5), 6).await);
        assert!(!is_disconnected(1, Duration::from_secs(5), 4).await, "a lag up to the limit is tolerated");
        assert!(!is_disconnected(6 << 10, Duration::from_secs(5), 1000).await);
        assert!(is_disconnected(4 << 10, Duration::from_secs(5), 1000).await);
    }

    #[tokio::test(start_paused = true)]
    async fn fast_transfer_does_not_offset_a_later_delay() {
        let mut minimum_rate = MinimumRate::new(Clock::system(), MAX_LAG, 1 << 10);
        minimum_rate.start_waiting();
        tokio::time::advance(Duration::from_millis(1)).await;
        assert!(!minimum_rate.record_and_check_too_slow(1 << 30));
        minimum_rate.start_waiting();
        tokio::time::advance(MAX_LAG * 2).await;
        assert!(minimum_rate.record_and_check_too_slow(1));
    }

    #[tokio::test(start_paused = true)]
    async fn server_delay_does_not_count_against_the_client() {
        let mut minimum_rate = MinimumRate::new(Clock::system(), MAX_LAG, 1 << 10);
        for _ in 0..100 {
            tokio::time::advance(Duration::from_secs(60)).await;
            minimum_rate.start_waiting();
            assert!(!minimum_rate.record_and_check_too_slow(1));
        }
    }
}
