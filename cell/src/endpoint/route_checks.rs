//! Ensures that the cell endpoint serves an account directly, without a router, only after a recent check that the
//! account is still routed to this cell.
//!
//! A check tries to look up the account's route. It also brings the local index up to date, to notice if the account
//! has been given a standby, in which case its requests must be relayed. A check's age is measured from its start, so
//! the same age limit covers a restart, a paused process and an idle account. Only accounts in use are checked, all in
//! one lookup.

use super::routes::{LookupFreshness, Routes};
use bulkhead_cell_index::index::IndexHandle;
use bulkhead_cell_limits::endpoint::{
    ACCOUNT_IDLE_TIMEOUT, INDEX_CATCH_UP_TIMEOUT, LOOKUP_TIMEOUT, ROUTE_CHECK_INTERVAL, ROUTE_CHECK_TTL,
    ROUTE_CHECK_WAIT_MAX,
};
use bulkhead_model::AccountId;
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{sync::Notify, time::Instant};

/// The result of a check.
#[derive(Debug, Clone, Copy)]
pub struct RouteCheck {
    started_at: Instant,
    pub lookup_freshness: LookupFreshness,
    pub is_index_current: bool,
}

impl RouteCheck {
    /// Whether the result applies to a request that arrived at this time.
    fn is_valid_for(self, request_arrived_at: Instant) -> bool {
        // If the route lookup got no reply and the index could not be updated either, the request cannot be served. Do
        // not reuse such a check for later requests, which wait for a new one instead.
        let is_reusable = self.is_index_current || self.lookup_freshness != LookupFreshness::NoUsableReply;
        request_arrived_at <= if is_reusable { self.started_at + ROUTE_CHECK_TTL } else { self.started_at }
    }
}

struct ActiveAccount {
    last_request_at: Instant,
    check: Option<RouteCheck>,
}

#[derive(Default)]
struct State {
    accounts: BTreeMap<AccountId, ActiveAccount>,
    /// The last check, if no router or control-plane node replied to it. A newly active account starts with this result
    /// instead of waiting for a check, which would get no reply either.
    last_unanswered_check: Option<RouteCheck>,
}

/// The latest route check of each account that is in use.
pub struct RouteChecks {
    clock: Clock,
    state: Mutex<State>,
    check_requested: Notify,
    check_finished: Notify,
}

impl RouteChecks {
    pub fn new(clock: Clock) -> Self {
        Self { clock, state: Mutex::default(), check_requested: Notify::new(), check_finished: Notify::new() }
    }

    pub fn last_check(&self, account: AccountId) -> Option<RouteCheck> {
        self.state.lock().accounts.get(&account)?.check
    }

    /// Marks the account as in use. Returns a future if the request must wait for a check.
    pub fn wait_for_check_if_needed(&self, account: AccountId) -> Option<impl Future<Output = ()> + Send + '_> {
        let request_arrived_at = self.clock.now();
        (!self.record_request_and_has_valid_check(account, request_arrived_at))
            .then(|| self.wait(account, request_arrived_at))
    }

    fn record_request_and_has_valid_check(&self, account: AccountId, request_arrived_at: Instant) -> bool {
        let State { accounts, last_unanswered_check } = &mut *self.state.lock();
        let entry = accounts
            .entry(account)
            .or_insert(ActiveAccount { last_request_at: request_arrived_at, check: *last_unanswered_check });
        entry.last_request_at = entry.last_request_at.max(request_arrived_at);
        entry.check.is_some_and(|check| check.is_valid_for(request_arrived_at))
    }

    async fn wait(&self, account: AccountId, request_arrived_at: Instant) {
        loop {
            let finished = self.check_finished.notified();
            if self.record_request_and_has_valid_check(account, request_arrived_at) {
                return;
            }

            if self.clock.now() >= request_arrived_at + ROUTE_CHECK_WAIT_MAX {
                // The wait has timed out. Discard the outdated check, so that the account's requests are relayed to a
                // router.
                self.state.lock().accounts.entry(account).and_modify(|entry| entry.check = None);
                return;
            }

            self.check_requested.notify_one();
            tokio::time::timeout_at(request_arrived_at + ROUTE_CHECK_WAIT_MAX, finished).await.ok();
        }
    }

    /// Runs the checks. Does nothing while no account is in use.
    pub async fn run(self: Arc<Self>, routes: Arc<Routes>, index: IndexHandle) {
        loop {
            let started_at = self.clock.now();
            let accounts = self.active_accounts(started_at);
            if accounts.is_empty() {
                self.check_requested.notified().await;
                continue;
            }

            let catch_up_index = async |timeout| index.linearizable_view(self.clock.now() + timeout).await.is_ok();
            let (lookup_freshness, mut is_index_current) =
                futures::future::join(routes.look_up(accounts.clone()), catch_up_index(LOOKUP_TIMEOUT)).await;
            if !is_index_current && lookup_freshness == LookupFreshness::NoUsableReply {
                is_index_current = catch_up_index(INDEX_CATCH_UP_TIMEOUT).await;
            }

            self.record_check(&accounts, RouteCheck { started_at, lookup_freshness, is_index_current });
            tokio::time::timeout_at(started_at + ROUTE_CHECK_INTERVAL, self.check_requested.notified()).await.ok();
        }
    }

    fn active_accounts(&self, now: Instant) -> Vec<AccountId> {
        let accounts = &mut self.state.lock().accounts;
        accounts.retain(|_, entry| now < entry.last_request_at + ACCOUNT_IDLE_TIMEOUT);
        accounts.keys().copied().collect()
    }

    fn record_check(&self, accounts: &[AccountId], check: RouteCheck) {
        let mut state = self.state.lock();
        state.last_unanswered_check = (check.lookup_freshness == LookupFreshness::NoUsableReply).then_some(check);
        for account in accounts {
            state.accounts.entry(*account).and_modify(|entry| entry.check = Some(check));
        }
        self.check_finished.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test(start_paused = true)]
    async fn check_started_before_pause_does_not_cover_later_requests() {
        let checks = RouteChecks::new(Clock::system());
        let account = AccountId::PROBE;
        let start_check = || RouteCheck {
            started_at: checks.clock.now(),
            lookup_freshness: LookupFreshness::Current,
            is_index_current: true,
        };
        let check_before_pause = start_check();
        tokio::time::advance(ROUTE_CHECK_TTL * 2).await;

        let mut waiting_request =
            checks.wait_for_check_if_needed(account).expect("the account has not been checked yet").boxed();
        checks.record_check(&[account], check_before_pause);
        assert!((&mut waiting_request).now_or_never().is_none());
        checks.record_check(&[account], start_check());
        assert!(waiting_request.now_or_never().is_some());
        assert!(checks.wait_for_check_if_needed(account).is_none());

        tokio::time::advance(ROUTE_CHECK_TTL * 2).await;
        checks.wait_for_check_if_needed(account).expect("the check is outdated").await;
        assert!(checks.last_check(account).is_none(), "a request that timed out must be relayed");
    }
}
