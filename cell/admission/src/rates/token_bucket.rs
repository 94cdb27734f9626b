//! A token bucket that may go into debt. It reads no clock; the caller passes the time. Integers keep the sums exact.

use super::share::{FULL_SHARE, Share};
use bulkhead_cell_limits::RATE_LIMIT_BURST;
use std::time::Duration;
use tokio::time::Instant;

/// Tokens are counted in billionths, so that no refill is lost to rounding.
const NANOTOKENS_PER_TOKEN: i128 = 1_000_000_000;

/// How fast a bucket fills, and how much it holds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Rate {
    /// The rate for the whole cell.
    pub cell_tokens_per_second: u64,
    /// The share of the rate that belongs to this node.
    pub share: Share,
    /// The minimum capacity in tokens. A bucket that held less than one request would never admit any.
    pub min_capacity: u64,
}

impl Rate {
    /// Returns the number of whole tokens that this node adds per second.
    pub fn node_tokens_per_second(self) -> u64 {
        let tokens = u128::from(self.cell_tokens_per_second) * u128::from(self.share) / u128::from(FULL_SHARE);
        u64::try_from(tokens).unwrap_or(u64::MAX)
    }

    fn capacity(self) -> i128 {
        let burst = self.nanotokens_gained(RATE_LIMIT_BURST);
        burst.max(i128::from(self.min_capacity) * NANOTOKENS_PER_TOKEN)
    }

    /// Returns the billionths of a token gained in `elapsed`. One token per second is one billionth per nanosecond.
    fn nanotokens_gained(self, elapsed: Duration) -> i128 {
        let nanoseconds = i128::try_from(elapsed.as_nanos()).unwrap_or(i128::MAX >> 64);
        (i128::from(self.cell_tokens_per_second) * i128::from(self.share) * nanoseconds) / i128::from(FULL_SHARE)
    }
}

/// The tokens that an account has on this node for one rate limit.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TokenBucket {
    nanotokens: i128,
    refilled_at: Instant,
}

impl TokenBucket {
    /// Creates a full bucket.
    pub fn full(rate: Rate, now: Instant) -> Self {
        Self { nanotokens: rate.capacity(), refilled_at: now }
    }

    /// Adds the tokens gained since the last refill. If the capacity has shrunk, the excess is discarded.
    pub fn refill(&mut self, rate: Rate, now: Instant) {
        let nanotokens_gained = rate.nanotokens_gained(now.saturating_duration_since(self.refilled_at));
        self.nanotokens = (self.nanotokens + nanotokens_gained).min(rate.capacity());
        self.refilled_at = self.refilled_at.max(now);
    }

    /// Whether the bucket is at its capacity.
    pub fn is_full(&self, rate: Rate) -> bool {
        self.nanotokens >= rate.capacity()
    }

    /// Takes `tokens` tokens if there are enough. Returns whether they were taken.
    pub fn try_take(&mut self, tokens: u64) -> bool {
        let requested = i128::from(tokens) * NANOTOKENS_PER_TOKEN;
        let has_enough = self.nanotokens >= requested;
        if has_enough {
            self.nanotokens -= requested;
        }
        has_enough
    }

    /// Takes tokens even if that puts the bucket into debt, for example for bytes that were already transferred.
    pub fn charge(&mut self, tokens: u64) {
        self.nanotokens -= i128::from(tokens) * NANOTOKENS_PER_TOKEN;
    }

    /// Refunds tokens that were charged for bytes that never arrived. The next refill removes any tokens above the
    /// capacity.
    pub fn refund(&mut self, tokens: u64) {
        self.nanotokens += i128::from(tokens) * NANOTOKENS_PER_TOKEN;
    }

    /// Whether no token is left, or the bucket is in debt.
    pub fn is_empty(&self) -> bool {
        self.nanotokens <= 0
    }

    /// Returns how long it takes until the bucket holds `tokens` tokens.
    pub fn time_until_available(&self, rate: Rate, tokens: u64) -> Duration {
        let missing_nanotokens = (i128::from(tokens) * NANOTOKENS_PER_TOKEN - self.nanotokens).max(0);
        let node_microtokens_per_second = (i128::from(rate.cell_tokens_per_second) * i128::from(rate.share)).max(1);
        // Rounded up, so that a client that waits this long is not too early.
        let nanoseconds = (missing_nanotokens.saturating_mul(i128::from(FULL_SHARE)) + node_microtokens_per_second - 1)
            / node_microtokens_per_second;
        Duration::from_nanos(u64::try_from(nanoseconds).unwrap_or(u64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;
    use proptest::prelude::*;

    fn rate(per_second: u64, share: Share) -> Rate {
        Rate { cell_tokens_per_second: per_second, share, min_capacity: 1 }
    }

    #[test]
    fn bucket_admits_one_burst_then_its_rate() {
        let rate = rate(100, FULL_SHARE / 2);
        let mut now = Clock::system().now();
        let mut bucket = TokenBucket::full(rate, now);
        let mut admitted_count = 0;
        while bucket.try_take(1) {
            admitted_count += 1;
        }

        assert_eq!(admitted_count, 50, "the burst is one second at half the rate");
        assert_eq!(bucket.time_until_available(rate, 1), Duration::from_millis(20));
        now += Duration::from_millis(19);
        bucket.refill(rate, now);
        assert!(!bucket.try_take(1));
        now += Duration::from_millis(1);
        bucket.refill(rate, now);
        assert!(bucket.try_take(1) && !bucket.try_take(1));
    }

    #[test]
    fn bucket_admits_nothing_until_debt_is_repaid() {
        let rate = rate(1_000, FULL_SHARE);
        let now = Clock::system().now();
        let mut bucket = TokenBucket::full(rate, now);
        bucket.charge(6_000);
        assert!(bucket.is_empty());
        assert_eq!(bucket.time_until_available(rate, 0), Duration::from_secs(5));
        bucket.refill(rate, now + Duration::from_secs(5));
        assert!(bucket.is_empty());
        bucket.refill(rate, now + Duration::from_secs(6));
        assert!(!bucket.is_empty() && bucket.is_full(rate));
    }

    #[test]
    fn tiny_share_still_admits_occasional_requests() {
        let rate = rate(1, FULL_SHARE / 30);
        let now = Clock::system().now();
        let mut bucket = TokenBucket::full(rate, now);
        assert!(bucket.try_take(1));
        bucket.refill(rate, now + Duration::from_secs(31));
        assert!(bucket.try_take(1));
    }

    proptest! {
        #[test]
        fn admissions_never_exceed_burst_plus_rate_as_share_changes(
            per_second in 1u64..10_000,
            steps in prop::collection::vec((0u64..300, 1u32..=FULL_SHARE, 0u64..40), 1..60),
        ) {
            let started_at = Clock::system().now();
            let initial_rate = rate(per_second, FULL_SHARE);
            let mut bucket = TokenBucket::full(initial_rate, started_at);
            let mut now = started_at;
            let mut admitted = 0u64;
            for (pause, share, requests) in steps {
                now += Duration::from_millis(pause);
                bucket.refill(rate(per_second, share), now);
                admitted += (0..requests).filter(|_| bucket.try_take(1)).count() as u64;
            }
            let elapsed = (now - started_at).as_millis();
            let max_admitted = u128::from(per_second) * (elapsed + RATE_LIMIT_BURST.as_millis()) / 1_000 + 1;
            prop_assert!(u128::from(admitted) <= max_admitted, "{admitted} passed, at most {max_admitted}");
        }
    }
}
