//! Adaptive throttling: while a cell rejects some of an account's requests, the router limits how many of them it
//! forwards.
//!
//! Rejecting requests costs a cell capacity, so the router rejects most of the excess itself. It still forwards more
//! than the cell recently accepted ([`limits::THROTTLE_FACTOR`] times as many, plus a small constant), so the cell
//! decides which ones to accept. Each [`CallClass`] (reads, writes and so on) is counted separately. No state is kept
//! for accounts without recent rejections. Failures of nodes and cells do not count as rejections, because the circuit
//! breakers handle them.
//!
//! As in the cell, requests are charged to their signer and not to the owner of the bucket, so no account is throttled
//! for the requests of others. A request is counted on arrival if its connection has already authenticated with the
//! signer's key ([`crate::phases::verified_connections`]), and otherwise once the cell has verified it. (Counting all
//! requests only on response would increase the latency of the other accounts in a busy account's cell.)
//!
//! The cell verifies the signatures of only a sample of the requests that it rejects. Each rejection therefore reports
//! how many requests it represents, which is zero if the signature was not verified. An unauthenticated client that
//! knows a key's id thus cannot get the account throttled.

use crate::limits;
use bulkhead_model::AccountId;
use bulkhead_s3::CallClass;
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::time::Instant;

/// The recent requests of one account and call class. Counts halve every [`limits::THROTTLE_HALF_LIFE`].
#[derive(Debug, Clone, Copy)]
struct RecentCounts {
    requested: f64,
    accepted: f64,
    updated_at: Instant,
}

impl RecentCounts {
    fn decay(&mut self, now: Instant) {
        let elapsed_seconds = now.saturating_duration_since(self.updated_at).as_secs_f64();
        let decay_factor = (-elapsed_seconds / limits::THROTTLE_HALF_LIFE.as_secs_f64()).exp2();
        self.requested *= decay_factor;
        self.accepted *= decay_factor;
        self.updated_at = self.updated_at.max(now);
    }

    /// Whether the rejections have decayed to a negligible level. A single rejection takes about two seconds to decay
    /// to 0.05.
    fn is_expired(&self) -> bool {
        self.requested - self.accepted < 0.05
    }

    /// The fraction of requests to reject.
    fn reject_fraction(&self) -> f64 {
        let allowed = self.accepted * limits::THROTTLE_FACTOR + limits::THROTTLE_EXTRA_REQUESTS;
        ((self.requested - allowed) / self.requested.max(1.0)).max(0.0)
    }
}

/// Whether a forwarded request has already been added to its account's recent request count.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum CountStatus {
    Counted,
    /// The account had no recent rejections, so it was not tracked.
    Untracked,
    /// The request will be counted once the cell has verified its signature. The value is the number of requests that
    /// it will count as. This exceeds 1 if the router also rejects unauthenticated requests, because those are never
    /// counted themselves.
    Deferred(f64),
}

/// The recent request counts of the accounts whose requests a cell has rejected.
#[derive(Debug, Default)]
pub struct Throttle {
    recent_counts: Mutex<HashMap<(AccountId, CallClass), RecentCounts>>,
}

impl Throttle {
    /// Admits a request, or returns `None` to reject it. If `is_authenticated`, the connection has already
    /// authenticated with the account's key, so the request is counted immediately. `random` is a random number in
    /// `[0, 1)`.
    pub fn admit(
        &self,
        account: AccountId,
        is_authenticated: bool,
        class: CallClass,
        random: f64,
        now: Instant,
    ) -> Option<CountStatus> {
        let mut recent_counts = self.recent_counts.lock();
        let Some(counts) = recent_counts.get_mut(&(account, class)) else { return Some(CountStatus::Untracked) };
        counts.decay(now);
        if counts.is_expired() {
            recent_counts.remove(&(account, class));
            return Some(CountStatus::Untracked);
        }

        counts.requested += if is_authenticated { 1.0 } else { 0.0 };
        let reject_fraction = counts.reject_fraction();
        let count_status =
            if is_authenticated { CountStatus::Counted } else { CountStatus::Deferred(1.0 / (1.0 - reject_fraction)) };
        (random >= reject_fraction).then_some(count_status)
    }

    /// Records the response to a forwarded request. `rejected_count` is `None` if the cell accepted the request, and
    /// otherwise the number of requests that the rejection represents.
    pub fn record_response(
        &self,
        account: AccountId,
        class: CallClass,
        count_status: CountStatus,
        rejected_count: Option<u32>,
        now: Instant,
    ) {
        let mut recent_counts = self.recent_counts.lock();
        let key = (account, class);
        if rejected_count.is_some_and(|requests| requests > 0) && !recent_counts.contains_key(&key) {
            if recent_counts.len() >= limits::THROTTLED_ACCOUNTS_MAX {
                recent_counts.retain(|_, counts| {
                    counts.decay(now);
                    !counts.is_expired()
                });
            }

            if recent_counts.len() >= limits::THROTTLED_ACCOUNTS_MAX {
                return;
            }
            recent_counts.insert(key, RecentCounts { requested: 0.0, accepted: 0.0, updated_at: now });
        }

        let Some(counts) = recent_counts.get_mut(&key) else { return };
        counts.decay(now);
        let requests = f64::from(rejected_count.unwrap_or(1));
        counts.requested += match count_status {
            CountStatus::Counted => requests - 1.0,
            CountStatus::Untracked => requests,
            CountStatus::Deferred(weight) => requests * weight,
        };

        counts.accepted += if rejected_count.is_some() { 0.0 } else { 1.0 };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::{Clock, Rng};
    use std::time::Duration;

    const MILLISECOND: Duration = Duration::from_millis(1);

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    /// The cell verifies one in this many of the requests that it rejects, and reports that rejection with this weight.
    const REJECTIONS_PER_VERIFICATION: u32 = 8;

    /// Simulates, in virtual time, an account whose cell accepts `accepted_per_second_max` writes per second.
    struct Simulation {
        throttle: Throttle,
        rng: Rng,
        now: Instant,
        accepted_per_second_max: f64,
        /// The number of writes that the cell would accept now.
        tokens: f64,
    }

    impl Simulation {
        fn new(accepted_per_second_max: f64) -> Self {
            let now = Clock::system().now();
            Self { throttle: Throttle::default(), rng: Rng::from_seed(1), now, accepted_per_second_max, tokens: 0.0 }
        }

        /// Sends `requests_per_ms` requests each millisecond. Returns how many per second were forwarded, and how many
        /// were accepted.
        fn send(&mut self, requests_per_ms: u32, seconds: u32) -> (f64, f64) {
            self.send_with_auth_state(true, requests_per_ms, seconds)
        }

        /// Like `send`. `is_authenticated` states whether the clients' connections have authenticated with the
        /// account's key.
        fn send_with_auth_state(&mut self, is_authenticated: bool, requests_per_ms: u32, seconds: u32) -> (f64, f64) {
            let mut forwarded = 0;
            let mut accepted = 0;
            for _ in 0..seconds * 1_000 {
                self.now += MILLISECOND;
                self.tokens = (self.tokens + self.accepted_per_second_max / 1_000.0).min(10.0);
                for _ in 0..requests_per_ms {
                    let random = self.rng.below(1 << 20) as f64 / f64::from(1 << 20);
                    let Some(count_status) =
                        self.throttle.admit(account(0), is_authenticated, CallClass::Write, random, self.now)
                    else {
                        continue;
                    };

                    forwarded += 1;
                    let rejected_count = if self.tokens >= 1.0 {
                        self.tokens -= 1.0;
                        accepted += 1;
                        None
                    } else {
                        let is_verified = self.rng.below(REJECTIONS_PER_VERIFICATION.into()) == 0;
                        Some(if is_verified { REJECTIONS_PER_VERIFICATION } else { 0 })
                    };

                    self.throttle.record_response(account(0), CallClass::Write, count_status, rejected_count, self.now);
                }
            }

            (f64::from(forwarded) / f64::from(seconds), f64::from(accepted) / f64::from(seconds))
        }
    }

    #[test]
    fn throttle_forwards_slightly_more_than_cell_can_accept() {
        for (accepted_per_second_max, is_authenticated) in [50.0, 200.0, 900.0]
            .into_iter()
            .flat_map(|accepted_per_second_max| [(accepted_per_second_max, true), (accepted_per_second_max, false)])
        {
            let mut simulation = Simulation::new(accepted_per_second_max);
            simulation.send_with_auth_state(is_authenticated, 10, 5);
            let (forwarded, accepted) = simulation.send_with_auth_state(is_authenticated, 10, 20);
            assert!(accepted >= accepted_per_second_max * 0.97, "{accepted} of {accepted_per_second_max} a second");

            let base_allowance_per_second = limits::THROTTLE_EXTRA_REQUESTS / limits::THROTTLE_HALF_LIFE.as_secs_f64();
            assert!(
                forwarded <= accepted_per_second_max * limits::THROTTLE_FACTOR * 1.1 + base_allowance_per_second,
                "{forwarded} of 10,000 requests per second were forwarded, but the cell accepts only \
                 {accepted_per_second_max}"
            );
        }
    }

    #[test]
    fn throttling_stops_soon_after_load_drops_or_capacity_returns() {
        let mut simulation = Simulation::new(1_500.0);
        simulation.send(10, 10);
        simulation.send(1, 5);
        assert_eq!(simulation.send(1, 5).0, 1_000.0, "a load within the limit is forwarded in full");
        assert!(simulation.throttle.recent_counts.lock().is_empty(), "the account's counts are removed");
        simulation.accepted_per_second_max = 0.0;
        simulation.send(1, 10);
        assert!(simulation.send(1, 5).0 < 100.0, "few requests are forwarded while the cell accepts none");
        simulation.accepted_per_second_max = 2_000.0;
        simulation.send(1, 6);
        assert_eq!(simulation.send(1, 5).0, 1_000.0, "the cell accepts requests again");
    }

    #[test]
    fn throttling_affects_only_overloaded_account_and_class() {
        let mut simulation = Simulation::new(10.0);
        simulation.send(10, 5);
        let admit = |n, class| simulation.throttle.admit(account(n), true, class, 0.0, simulation.now);
        assert_eq!(admit(0, CallClass::Write), None);
        for class in [CallClass::Read, CallClass::List, CallClass::Delete] {
            assert_eq!(admit(0, class), Some(CountStatus::Untracked));
        }
        assert_eq!(admit(1, CallClass::Write), Some(CountStatus::Untracked));
    }

    #[test]
    fn few_rejections_do_not_trigger_throttling() {
        let throttle = Throttle::default();
        let now = Clock::system().now();
        for _ in 0..limits::THROTTLE_EXTRA_REQUESTS as u32 - 1 {
            let count_status =
                throttle.admit(account(0), true, CallClass::Read, 0.0, now).expect("the request is admitted");
            throttle.record_response(account(0), CallClass::Read, count_status, Some(1), now);
        }
    }

    #[test]
    fn unverified_rejections_are_not_counted() {
        let throttle = Throttle::default();
        let now = Clock::system().now();
        let send = |rejected_count| {
            let count_status =
                throttle.admit(account(0), true, CallClass::Write, 0.0, now).expect("the request is admitted");
            throttle.record_response(account(0), CallClass::Write, count_status, rejected_count, now);
        };

        (0..1_000).for_each(|_| send(Some(0)));
        assert!(throttle.recent_counts.lock().is_empty());
        // Unverified rejections must also be ignored once the account is tracked because of a verified rejection.
        send(Some(1));
        (0..1_000).for_each(|_| send(Some(0)));
    }

    #[test]
    fn unauthenticated_requests_cannot_throttle_account() {
        let throttle = Throttle::default();
        let now = Clock::system().now();
        throttle.record_response(account(0), CallClass::Write, CountStatus::Untracked, Some(1), now);
        for _ in 0..10_000 {
            // This client does not wait for responses, so none of its requests is ever counted.
            assert_eq!(throttle.admit(account(0), false, CallClass::Write, 0.0, now), Some(CountStatus::Deferred(1.0)));
        }
        assert_eq!(throttle.admit(account(0), true, CallClass::Write, 0.0, now), Some(CountStatus::Counted));
    }

    #[test]
    fn tracked_accounts_are_bounded_and_expired_ones_are_evicted() {
        let throttle = Throttle::default();
        let now = Clock::system().now();
        let reject =
            |n, now| throttle.record_response(account(n), CallClass::Read, CountStatus::Untracked, Some(1), now);
        (0..limits::THROTTLED_ACCOUNTS_MAX as u64 + 9).for_each(|n| reject(n, now));
        assert_eq!(throttle.recent_counts.lock().len(), limits::THROTTLED_ACCOUNTS_MAX);
        reject(1 << 20, now + limits::THROTTLE_HALF_LIFE * 5);
        assert_eq!(throttle.recent_counts.lock().len(), 1);
    }
}
