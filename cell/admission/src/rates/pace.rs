//! Slows a large upload to its account's bytes per second. Pure: the caller passes the time.
//!
//! A body is admitted while its account has any bytes left, and the rest is owed. Taken at full speed, it would delay the
//! requests of other accounts for as long as its work takes. Small bodies are not slowed: their work takes a moment.

use bulkhead_cell_limits::{PACE_FREE_BYTES, PACE_LEAST, PACE_STEP};
use std::time::Duration;
use tokio::time::Instant;

/// The pace of one body.
#[derive(Debug)]
pub struct UploadPacer {
    /// When the received bytes would have arrived at the account's rate.
    until: Instant,
}

impl UploadPacer {
    pub fn begin(now: Instant) -> Self {
        Self { until: now }
    }

    /// Records received bytes. Returns how long to wait before reading more, zero if that is under 5 ms.
    pub fn came(&mut self, bytes: u64, per_second: u64, now: Instant) -> Duration {
        let per_second = per_second.max(PACE_LEAST);
        let takes = |bytes: u64| Duration::from_secs_f64(bytes as f64 / per_second as f64);
        // A client that was slow may catch up on 256 KiB only.
        let earliest = now.checked_sub(takes(PACE_FREE_BYTES)).unwrap_or(now);
        self.until = self.until.max(earliest) + takes(bytes);
        let wait = self.until.saturating_duration_since(now);
        if wait < PACE_STEP { Duration::ZERO } else { wait }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    const MIB: u64 = 1 << 20;
    const FRAME: u64 = 64 << 10;

    /// How long a body takes if its client sends as fast as allowed.
    fn takes(bytes: u64, per_second: u64) -> Duration {
        let begun = Clock::system().now();
        let mut pace = UploadPacer::begin(begun - Duration::from_secs(60));
        let mut now = begun;
        for _ in 0..bytes / FRAME {
            now += pace.came(FRAME, per_second, now);
        }
        now - begun
    }

    #[test]
    fn a_large_body_takes_as_long_as_its_accounts_rate_gives_it_and_a_small_one_no_time() {
        for (bytes, per_second, least, most) in [
            (PACE_FREE_BYTES, 4 * MIB, 0, 0),
            (8 * MIB, 4 * MIB, 1_900, 2_000),
            (64 * MIB, 32 * MIB, 1_950, 2_000),
            // The pace never falls below a minimum; the debt enforces lower limits.
            (8 * MIB, 1, 8_000 * MIB / PACE_LEAST - 200, 8_000 * MIB / PACE_LEAST),
            (64 * MIB, 1 << 40, 0, 0),
        ] {
            let took = takes(bytes, per_second).as_millis();
            assert!((u128::from(least)..=u128::from(most)).contains(&took), "{bytes} at {per_second}: {took} ms");
        }
    }

    #[test]
    fn who_was_slow_makes_up_for_no_more_than_what_is_free() {
        let mut now = Clock::system().now();
        let mut pace = UploadPacer::begin(now);
        now += Duration::from_secs(600);
        let free = (0..100).find(|_| pace.came(FRAME, 4 * MIB, now) > Duration::ZERO);
        assert_eq!(free, Some(PACE_FREE_BYTES / FRAME));
    }
}
