//! Decides whether a failed attempt is retried, and after what pause. Only the retry budget has state.
//!
//! Cells do not retry requests; only the router does. An attempt is retried only if it was certainly not executed, or
//! if the request can be sent again under the same id, which lets the cell detect the duplicate.

use crate::limits;
use bulkhead_model::backoff;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::time::Instant;

/// How an attempt failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AttemptFailure {
    /// No connection could be established, so nothing was sent.
    Unreachable,
    /// The connection broke before the response started.
    ConnectionLost,
    /// The response did not start in time.
    TimedOut,
    /// The response is not valid HTTP.
    InvalidResponse,
    /// The cell reports that it does not know whether it executed the request.
    OutcomeUnknown,
    /// The cell reports that it did not execute the request.
    NotExecuted,
    /// The request was not executed, because the node cannot reach a majority of its cell. Retrying at the same node
    /// does not help until it can.
    NoQuorum,
    /// The cell reports that it does not serve the account under the epoch that the request carries.
    AccountMoved,
}

impl AttemptFailure {
    /// The name in logs and metrics.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unreachable => "unreachable",
            Self::ConnectionLost => "lost",
            Self::TimedOut => "timed_out",
            Self::InvalidResponse => "garbled",
            Self::OutcomeUnknown => "unsettled",
            Self::NotExecuted => "not_executed",
            Self::NoQuorum => "no_quorum",
            Self::AccountMoved => "moved",
        }
    }

    /// Whether the request may have been executed.
    pub fn may_have_executed(self) -> bool {
        match self {
            Self::ConnectionLost | Self::TimedOut | Self::InvalidResponse | Self::OutcomeUnknown => true,
            Self::Unreachable | Self::NotExecuted | Self::NoQuorum | Self::AccountMoved => false,
        }
    }
}

/// How much of a request's body is still available after an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyState {
    /// The entire body is buffered.
    Buffered,
    /// The cell has received at most the request headers, and cannot have executed anything. The body has not been read
    /// from the client.
    Unread,
    /// Part of the body has been sent and cannot be read again.
    PartlySent,
}

impl BodyState {
    /// Whether the request can be sent again.
    pub fn can_resend(self) -> bool {
        match self {
            Self::Buffered | Self::Unread => true,
            Self::PartlySent => false,
        }
    }
}

/// The longest pause before the `retry`-th retry, counted from 1. The actual pause is random, from zero to this.
pub fn backoff_max(retry: u32) -> Duration {
    backoff::exponential(limits::RETRY_BACKOFF_INITIAL, retry.saturating_sub(1), limits::RETRY_BACKOFF_MAX)
}

/// Whether a slow request is hedged with a second, concurrent attempt. `hedging_mode` is the value of the setting
/// `router.second-tries`.
pub fn should_hedge(hedging_mode: &str, is_read: bool) -> bool {
    match hedging_mode {
        "off" => false,
        "reads" => is_read,
        _ => true,
    }
}

/// The period over which retries earned by requests are compared with the minimum refill. The minimum refill adds only
/// the amount by which the earned retries fall short of it.
const MIN_REFILL_WINDOW: Duration = Duration::from_secs(1);

/// The retry budget of a cell: a token bucket that limits the load that retries add to a failing cell.
///
/// Each request earns a fraction of a retry. If requests earn less than [`limits::RETRIES_PER_SECOND_MIN`], the bucket
/// is refilled at that minimum rate instead. If `n` requests arrive in `t` seconds, the cell therefore receives at most
/// `n` first attempts. Its retries are limited to the sum of the initial balance, `n / 10`, and the minimum refill for
/// `t` seconds.
///
/// Hedged requests also draw on the budget, but leave half of it for retries of failed attempts.
#[derive(Debug)]
pub struct RetryBudget {
    state: Mutex<BudgetState>,
}

#[derive(Debug)]
struct BudgetState {
    available_retries: f64,
    /// The time up to which the minimum refill has been credited.
    refilled_at: Instant,
    /// The retries that requests have earned since `refilled_at`.
    earned_retries: f64,
}

impl RetryBudget {
    /// A full budget.
    pub fn new(now: Instant) -> Self {
        Self {
            state: Mutex::new(BudgetState {
                available_retries: limits::RETRY_BUDGET_MAX,
                refilled_at: now,
                earned_retries: 0.0,
            }),
        }
    }

    /// Credits the budget for one request: `percent` hundredths of a retry, at most
    /// [`limits::RETRY_CREDIT_PER_REQUEST_MAX`].
    pub fn credit_request(&self, percent: u64) {
        let earned_retries = (percent as f64 / 100.0).min(limits::RETRY_CREDIT_PER_REQUEST_MAX);
        let mut state = self.state.lock();
        state.available_retries = (state.available_retries + earned_retries).min(limits::RETRY_BUDGET_MAX);
        state.earned_retries += earned_retries;
    }

    /// Deducts one retry for a failed attempt. Returns false if the budget is exhausted.
    pub fn try_spend_on_retry(&self, now: Instant) -> bool {
        self.try_spend_keeping_reserve(now, 0.0)
    }

    /// Deducts one retry for a hedged request. Returns false if too few would remain for failed attempts.
    pub fn try_spend_above_reserve(&self, now: Instant) -> bool {
        self.try_spend_keeping_reserve(now, limits::RETRIES_RESERVED_FOR_FAILURES)
    }

    fn try_spend_keeping_reserve(&self, now: Instant, reserved_retries: f64) -> bool {
        let mut state = self.state.lock();
        let min_refill =
            now.saturating_duration_since(state.refilled_at).as_secs_f64() * limits::RETRIES_PER_SECOND_MIN;
        if min_refill > state.earned_retries {
            state.available_retries =
                (state.available_retries + min_refill - state.earned_retries).min(limits::RETRY_BUDGET_MAX);
            state.refilled_at = now;
            state.earned_retries = 0.0;
        } else if now.saturating_duration_since(state.refilled_at) >= MIN_REFILL_WINDOW {
            state.refilled_at = now;
            state.earned_retries = 0.0;
        }

        let is_affordable = state.available_retries >= reserved_retries + 1.0;
        if is_affordable {
            state.available_retries -= 1.0;
        }
        is_affordable
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::settings::{HEDGED_REQUESTS, ROUTER_RETRY_PERCENT, SettingKind};
    use bulkhead_service::env::Clock;
    use proptest::prelude::*;

    fn spend_all(budget: &RetryBudget, now: Instant) -> usize {
        std::iter::repeat_with(|| budget.try_spend_on_retry(now)).take_while(|&is_affordable| is_affordable).count()
    }

    #[tokio::test]
    async fn ten_requests_earn_one_retry() {
        let now = Clock::system().now();
        let budget = RetryBudget::new(now);
        assert_eq!(spend_all(&budget, now), limits::RETRY_BUDGET_MAX as usize);
        (0..100).for_each(|_| budget.credit_request(10));
        assert_eq!(spend_all(&budget, now), 9, "floating-point rounding leaves the tenth retry just short");
    }

    #[tokio::test]
    async fn idle_budget_refills_at_minimum_rate_up_to_maximum() {
        let now = Clock::system().now();
        let budget = RetryBudget::new(now);
        spend_all(&budget, now);

        let one_second_later = now + Duration::from_secs(1);
        assert_eq!(spend_all(&budget, one_second_later), limits::RETRIES_PER_SECOND_MIN as usize);
        assert_eq!(spend_all(&budget, one_second_later + Duration::from_secs(3600)), limits::RETRY_BUDGET_MAX as usize);
    }

    #[tokio::test]
    async fn requests_earn_configured_percentage_up_to_ten_percent() {
        let now = Clock::system().now();
        for (percent, retries) in [(0, 0), (5, 5), (10, 10), (50, 10)] {
            let budget = RetryBudget::new(now);
            spend_all(&budget, now);
            // The five extra requests keep rounding errors from costing the last retry.
            (0..105).for_each(|_| budget.credit_request(percent));
            assert_eq!(spend_all(&budget, now), retries, "{percent}%");
        }
    }

    #[test]
    fn hedging_setting_selects_which_requests_are_hedged() {
        let hedges_read_and_write =
            |hedging_mode| (should_hedge(hedging_mode, true), should_hedge(hedging_mode, false));
        assert_eq!(["off", "reads", "all"].map(hedges_read_and_write), [(false, false), (true, false), (true, true)]);
        let SettingKind::Choice { options: choices, .. } = HEDGED_REQUESTS.kind else {
            panic!("the setting must be a choice")
        };
        assert_eq!(choices, ["off", "reads", "all"], "should_hedge must handle each mode");
        let SettingKind::Number { max, .. } = ROUTER_RETRY_PERCENT.kind else { panic!("the setting must be a number") };
        assert_eq!(
            max as f64 / 100.0,
            limits::RETRY_CREDIT_PER_REQUEST_MAX,
            "a setting cannot raise the budget above a tenth"
        );
    }

    #[test]
    fn hedging_leaves_half_of_budget_for_failed_attempts() {
        let now = Clock::system().now();
        let budget = RetryBudget::new(now);
        let hedges = (0..1_000).filter(|_| budget.try_spend_above_reserve(now)).count();
        assert_eq!(hedges as f64, limits::RETRY_BUDGET_MAX - limits::RETRIES_RESERVED_FOR_FAILURES);
        assert_eq!(spend_all(&budget, now) as f64, limits::RETRIES_RESERVED_FOR_FAILURES);
    }

    #[test]
    fn backoff_grows_and_is_bounded() {
        assert_eq!(backoff_max(1), limits::RETRY_BACKOFF_INITIAL);
        assert_eq!(backoff_max(3), limits::RETRY_BACKOFF_INITIAL * 4);
        assert_eq!(backoff_max(u32::MAX), limits::RETRY_BACKOFF_MAX);
    }

    proptest! {
        #[test]
        fn retries_never_exceed_initial_earned_and_refilled_budget(
            steps in proptest::collection::vec((0_u64..400, 0_u32..300, 0_u32..300), 1..60),
        ) {
            let start = Clock::system().now();
            let budget = RetryBudget::new(start);
            let mut now = start;
            let mut requests = 0_u32;
            let mut retries = 0_u32;
            for (elapsed_ms, new_requests, requested_retries) in steps {
                now += Duration::from_millis(elapsed_ms);
                (0..new_requests).for_each(|_| budget.credit_request(10));
                requests += new_requests;
                retries += (0..requested_retries).map(|_| u32::from(budget.try_spend_on_retry(now))).sum::<u32>();
                let earned_retries = f64::from(requests) * limits::RETRY_CREDIT_PER_REQUEST_MAX;
                let seconds = (now - start).as_secs_f64();
                let bound = limits::RETRY_BUDGET_MAX + earned_retries + seconds * limits::RETRIES_PER_SECOND_MIN;
                prop_assert!(f64::from(retries) <= bound + 1e-6, "{retries} retries of {requests} in {seconds} s");
            }
        }

        #[test]
        fn retries_add_at_most_ten_percent_to_busy_cell(
            request_rates in proptest::collection::vec(500_u32..3000, 1..30),
        ) {
            let start = Clock::system().now();
            let budget = RetryBudget::new(start);
            let mut now = start;
            let mut requests = 0_u32;
            let mut retries = 0_u32;
            for requests_per_second in request_rates {
                for _ in 0..requests_per_second {
                    now += Duration::from_secs(1) / requests_per_second;
                    budget.credit_request(10);
                    requests += 1;
                    // Every request fails and asks for two retries.
                    retries += u32::from(budget.try_spend_on_retry(now)) + u32::from(budget.try_spend_on_retry(now));
                }
            }
            let bound = limits::RETRY_BUDGET_MAX + f64::from(requests) * limits::RETRY_CREDIT_PER_REQUEST_MAX;
            prop_assert!(f64::from(retries) <= bound + 1.0, "{retries} retries of {requests} requests");
        }
    }
}
