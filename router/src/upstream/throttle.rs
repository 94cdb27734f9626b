//! Forwards at most 1.5 times what a cell recently accepted of an account, and a few more, while the cell refuses some of it.
//! Pure, except for the lock.
//!
//! Refusing requests costs a cell capacity, so the router refuses most of the excess itself. It still forwards more than the
//! cell accepts ([`limits::THROTTLE_FACTOR`] times as many, and a few), so the cell decides which ones to accept. Each class of calls
//! counts separately. Nothing is kept of accounts without recent refusals. Failures of nodes and cells are no refusals: the
//! circuit breakers handle them.
//!
//! Requests count for their signer, as in the cell, not for the owner of the bucket: no account is throttled for the requests
//! of others. A request counts on arrival if its connection has proved the signer's key ([`crate::phases::shown`]), otherwise
//! once the cell has verified it. A refusal says how many requests it stands for, which is none if the cell did not verify the
//! signature. So a stranger who knows a key's id cannot get its account throttled. Counting only answered requests was tried,
//! and made the neighbours of a busy account wait longer.

use crate::limits;
use bulkhead_model::AccountId;
use bulkhead_s3::Class;
use parking_lot::Mutex;
use std::collections::HashMap;
use tokio::time::Instant;

/// Recent requests of one account and class. Counts halve every [`limits::THROTTLE_HALF_LIFE`].
#[derive(Debug, Clone, Copy)]
struct Recent {
    asked: f64,
    taken: f64,
    at: Instant,
}

impl Recent {
    fn fade(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.at).as_secs_f64();
        let left = (-passed / limits::THROTTLE_HALF_LIFE.as_secs_f64()).exp2();
        self.asked = self.asked * left;
        self.taken = self.taken * left;
        self.at = self.at.max(now);
    }

    /// Whether the refusals have faded: after two seconds, a twentieth of a single one is left.
    fn is_over(&self) -> bool {
        self.asked - self.taken < 0.05
    }

    /// The fraction of requests to refuse.
    fn surplus(&self) -> f64 {
        let passed_on = self.taken * limits::THROTTLE_FACTOR + limits::THROTTLE_FLOOR;
        ((self.asked - passed_on) / self.asked.max(1.0)).max(0.0)
    }
}

/// Whether a forwarded request has been counted.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Counted {
    Yes,
    /// The account had no recent refusals.
    No,
    /// The request counts once the cell has verified its signature, and then for this many, because the router refused the others.
    Later(f64),
}

/// The accounts of one cell that were refused lately.
#[derive(Debug, Default)]
pub struct Throttle {
    recent: Mutex<HashMap<(AccountId, Class), Recent>>,
}

impl Throttle {
    /// Forwards a request, or refuses it with `None`. `is_known`: its connection has proved the account's key, so it counts
    /// now. `draw` is random, from 0 to below 1.
    pub fn pass(&self, account: AccountId, is_known: bool, class: Class, draw: f64, now: Instant) -> Option<Counted> {
        let mut recent = self.recent.lock();
        let Some(seen) = recent.get_mut(&(account, class)) else { return Some(Counted::No) };
        seen.fade(now);
        if seen.is_over() {
            recent.remove(&(account, class));
            return Some(Counted::No);
        }
        seen.asked += if is_known { 1.0 } else { 0.0 };
        let surplus = seen.surplus();
        let counted = if is_known { Counted::Yes } else { Counted::Later(1.0 / (1.0 - surplus)) };
        (draw >= surplus).then_some(counted)
    }

    /// Records the answer to a forwarded request: accepted, or a refusal that stands for `refused` requests.
    pub fn answered(&self, account: AccountId, class: Class, counted: Counted, refused: Option<u32>, now: Instant) {
        let mut recent = self.recent.lock();
        let key = (account, class);
        if refused.is_some_and(|requests| requests > 0) && !recent.contains_key(&key) {
            if recent.len() >= limits::THROTTLED_MAX {
                recent.retain(|_, seen| {
                    seen.fade(now);
                    !seen.is_over()
                });
            }
            if recent.len() >= limits::THROTTLED_MAX {
                return;
            }
            recent.insert(key, Recent { asked: 0.0, taken: 0.0, at: now });
        }
        let Some(seen) = recent.get_mut(&key) else { return };
        seen.fade(now);
        let requests = f64::from(refused.unwrap_or(1));
        seen.asked += match counted {
            Counted::Yes => requests - 1.0,
            Counted::No => requests,
            Counted::Later(stands_for) => requests * stands_for,
        };
        seen.taken += if refused.is_some() { 0.0 } else { 1.0 };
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

    /// The cell verifies one in so many of the requests that it refuses, and counts it for all of them.
    const VERIFIES_ONE_IN: u32 = 8;

    /// An account whose cell accepts `limit` writes per second, in virtual time.
    struct Front {
        throttle: Throttle,
        rng: Rng,
        now: Instant,
        limit: f64,
        /// Writes that the cell accepts now.
        tokens: f64,
    }

    impl Front {
        fn new(limit: f64) -> Self {
            let now = Clock::system().now();
            Self { throttle: Throttle::default(), rng: Rng::from_seed(1), now, limit, tokens: 0.0 }
        }

        /// Sends `per_millisecond` requests each millisecond. Returns how many per second were forwarded, and how many
        /// accepted.
        fn ask(&mut self, per_millisecond: u32, seconds: u32) -> (f64, f64) {
            self.ask_as(true, per_millisecond, seconds)
        }

        /// The same. `is_known`: the clients' connections have proved the account's key.
        fn ask_as(&mut self, is_known: bool, per_millisecond: u32, seconds: u32) -> (f64, f64) {
            let mut passed = 0;
            let mut taken = 0;
            for _ in 0..seconds * 1_000 {
                self.now += MILLISECOND;
                self.tokens = (self.tokens + self.limit / 1_000.0).min(10.0);
                for _ in 0..per_millisecond {
                    let draw = self.rng.below(1 << 20) as f64 / f64::from(1 << 20);
                    let Some(counted) = self.throttle.pass(account(0), is_known, Class::Write, draw, self.now) else {
                        continue;
                    };
                    passed += 1;
                    let refused = if self.tokens >= 1.0 {
                        self.tokens -= 1.0;
                        taken += 1;
                        None
                    } else {
                        let is_verified = self.rng.below(VERIFIES_ONE_IN.into()) == 0;
                        Some(if is_verified { VERIFIES_ONE_IN } else { 0 })
                    };
                    self.throttle.answered(account(0), Class::Write, counted, refused, self.now);
                }
            }
            (f64::from(passed) / f64::from(seconds), f64::from(taken) / f64::from(seconds))
        }
    }

    #[test]
    fn a_cell_is_asked_for_somewhat_more_than_it_takes_and_takes_all_that_it_would() {
        for (limit, is_known) in [50.0, 200.0, 900.0].into_iter().flat_map(|limit| [(limit, true), (limit, false)]) {
            let mut front = Front::new(limit);
            front.ask_as(is_known, 10, 5);
            let (passed, taken) = front.ask_as(is_known, 10, 20);
            assert!(taken >= limit * 0.97, "{taken} of {limit} a second");
            let few = limits::THROTTLE_FLOOR / limits::THROTTLE_HALF_LIFE.as_secs_f64();
            assert!(
                passed <= limit * limits::THROTTLE_FACTOR * 1.1 + few,
                "{passed} were passed on of 10,000, {limit} taken"
            );
        }
    }

    #[test]
    fn who_asks_for_less_again_and_what_takes_more_again_are_believed_within_seconds() {
        let mut front = Front::new(1_500.0);
        front.ask(10, 10);
        front.ask(1, 5);
        assert_eq!(front.ask(1, 5).0, 1_000.0, "it stays within the limit");
        assert!(front.throttle.recent.lock().is_empty(), "and its counts are removed");
        front.limit = 0.0;
        front.ask(1, 10);
        assert!(front.ask(1, 5).0 < 100.0, "nothing is taken");
        front.limit = 2_000.0;
        front.ask(1, 6);
        assert_eq!(front.ask(1, 5).0, 1_000.0, "the cell accepts requests again");
    }

    #[test]
    fn an_account_is_refused_for_what_it_does_too_much_of_and_no_other_is() {
        let mut front = Front::new(10.0);
        front.ask(10, 5);
        let pass = |n, class| front.throttle.pass(account(n), true, class, 0.0, front.now);
        assert_eq!(pass(0, Class::Write), None);
        for class in [Class::Read, Class::List, Class::Delete] {
            assert_eq!(pass(0, class), Some(Counted::No));
        }
        assert_eq!(pass(1, Class::Write), Some(Counted::No));
    }

    #[test]
    fn a_few_refusals_throttle_nobody() {
        let throttle = Throttle::default();
        let now = Clock::system().now();
        for _ in 0..limits::THROTTLE_FLOOR as u32 - 1 {
            let counted = throttle.pass(account(0), true, Class::Read, 0.0, now).expect("it is let through");
            throttle.answered(account(0), Class::Read, counted, Some(1), now);
        }
    }

    #[test]
    fn a_refusal_that_was_not_verified_is_held_against_nobody() {
        let throttle = Throttle::default();
        let now = Clock::system().now();
        let ask = |refused| {
            let counted = throttle.pass(account(0), true, Class::Write, 0.0, now).expect("it is let through");
            throttle.answered(account(0), Class::Write, counted, refused, now);
        };
        (0..1_000).for_each(|_| ask(Some(0)));
        assert!(throttle.recent.lock().is_empty());
        // Nor if the account itself had a request refused.
        ask(Some(1));
        (0..1_000).for_each(|_| ask(Some(0)));
    }

    #[test]
    fn whoever_only_names_a_key_has_its_account_refused_nothing() {
        let throttle = Throttle::default();
        let now = Clock::system().now();
        throttle.answered(account(0), Class::Write, Counted::No, Some(1), now);
        for _ in 0..10_000 {
            // This client does not wait for answers, so none of its requests is ever counted.
            assert_eq!(throttle.pass(account(0), false, Class::Write, 0.0, now), Some(Counted::Later(1.0)));
        }
        assert_eq!(throttle.pass(account(0), true, Class::Write, 0.0, now), Some(Counted::Yes));
    }

    #[test]
    fn no_more_accounts_are_known_than_may_be_and_those_that_are_over_make_room() {
        let throttle = Throttle::default();
        let now = Clock::system().now();
        let refuse = |n, now| throttle.answered(account(n), Class::Read, Counted::No, Some(1), now);
        (0..limits::THROTTLED_MAX as u64 + 9).for_each(|n| refuse(n, now));
        assert_eq!(throttle.recent.lock().len(), limits::THROTTLED_MAX);
        refuse(1 << 20, now + limits::THROTTLE_HALF_LIFE * 5);
        assert_eq!(throttle.recent.lock().len(), 1);
    }
}
