//! Slows a large upload to its account's limit on bytes per second. This module reads no clock; the caller passes the
//! time.
//!
//! The rate limiter admits a body of any size as long as the account's token bucket is not empty, and charges the
//! excess as debt. If a large body were then received at full speed, it would delay the requests of other accounts for
//! as long as it is being processed. Small bodies are not slowed, because they are processed quickly.

use bulkhead_cell_limits::{THROTTLE_DELAY_MIN, THROTTLED_BYTES_PER_SECOND_MIN, UNTHROTTLED_BODY_BYTES};
use std::time::Duration;
use tokio::time::Instant;

/// Paces the upload of one request body.
#[derive(Debug)]
pub struct UploadPacer {
    /// The time by which the bytes received so far would have arrived at the account's rate.
    paced_until: Instant,
}

impl UploadPacer {
    pub fn new(now: Instant) -> Self {
        Self { paced_until: now }
    }

    /// Records received bytes. Returns how long to wait before reading more, zero if that is under 5 ms.
    pub fn record_received(&mut self, bytes: u64, bytes_per_second: u64, now: Instant) -> Duration {
        let bytes_per_second = bytes_per_second.max(THROTTLED_BYTES_PER_SECOND_MIN);
        let transfer_time = |bytes: u64| Duration::from_secs_f64(bytes as f64 / bytes_per_second as f64);
        // A client that was slower than its rate may catch up with a burst of at most `UNTHROTTLED_BODY_BYTES` (256
        // KiB).
        let earliest_start = now.checked_sub(transfer_time(UNTHROTTLED_BODY_BYTES)).unwrap_or(now);
        self.paced_until = self.paced_until.max(earliest_start) + transfer_time(bytes);
        let wait = self.paced_until.saturating_duration_since(now);
        if wait < THROTTLE_DELAY_MIN { Duration::ZERO } else { wait }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    const MIB: u64 = 1 << 20;
    const FRAME_BYTES: u64 = 64 << 10;

    /// Returns how long an upload takes if its client sends as fast as the pacer allows.
    fn upload_duration(bytes: u64, bytes_per_second: u64) -> Duration {
        let started_at = Clock::system().now();
        let mut pacer = UploadPacer::new(started_at - Duration::from_secs(60));
        let mut now = started_at;
        for _ in 0..bytes / FRAME_BYTES {
            now += pacer.record_received(FRAME_BYTES, bytes_per_second, now);
        }
        now - started_at
    }

    #[test]
    fn large_body_is_paced_to_account_rate_and_small_body_is_not() {
        for (bytes, bytes_per_second, min_ms, max_ms) in [
            (UNTHROTTLED_BODY_BYTES, 4 * MIB, 0, 0),
            (8 * MIB, 4 * MIB, 1_900, 2_000),
            (64 * MIB, 32 * MIB, 1_950, 2_000),
            // Uploads are never paced below `THROTTLED_BYTES_PER_SECOND_MIN`. Lower limits are enforced by delaying the
            // account's later requests.
            (
                8 * MIB,
                1,
                8_000 * MIB / THROTTLED_BYTES_PER_SECOND_MIN - 200,
                8_000 * MIB / THROTTLED_BYTES_PER_SECOND_MIN,
            ),
            (64 * MIB, 1 << 40, 0, 0),
        ] {
            let elapsed_ms = upload_duration(bytes, bytes_per_second).as_millis();
            assert!(
                (u128::from(min_ms)..=u128::from(max_ms)).contains(&elapsed_ms),
                "{bytes} at {bytes_per_second}: {elapsed_ms} ms"
            );
        }
    }

    #[test]
    fn slow_client_may_burst_at_most_the_unthrottled_bytes() {
        let mut now = Clock::system().now();
        let mut pacer = UploadPacer::new(now);
        now += Duration::from_secs(600);
        let frames_before_first_delay =
            (0..100).find(|_| pacer.record_received(FRAME_BYTES, 4 * MIB, now) > Duration::ZERO);
        assert_eq!(frames_before_first_delay, Some(UNTHROTTLED_BODY_BYTES / FRAME_BYTES));
    }
}
