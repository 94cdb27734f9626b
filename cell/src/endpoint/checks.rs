//! Ensures that the cell endpoint serves an account directly, without a router, only after a recent check that the
//! account is still routed to this cell.
//!
//! A check tries to look up the account's route, and brings the local index up to date so that a new standby is
//! noticed. A check's age is measured from its start, so the same rule covers a restart, a paused process and an idle
//! account. Only accounts in use are checked, all in one call.

use super::routes::{LookupFreshness, Routes};
use bulkhead_cell_index::index::IndexHandle;
use bulkhead_cell_limits::endpoint::{
    ACCOUNT_IDLE_TIMEOUT, CHECK_INTERVAL, CHECK_TTL, CHECK_WAIT_MAX, INDEX_TIMEOUT, LOOKUP_TIMEOUT,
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
    pub reply: LookupFreshness,
    pub is_index_current: bool,
}

impl RouteCheck {
    /// Whether the result applies to a request that arrived at this time.
    fn covers(self, arrival: Instant) -> bool {
        // A check that got no reply and could not update the index would fail the request. Do not reuse such a check
        // for later requests, which wait for a new one instead.
        let is_useful = self.is_index_current || self.reply != LookupFreshness::None;
        arrival <= if is_useful { self.started_at + CHECK_TTL } else { self.started_at }
    }
}

struct ActiveAccount {
    last_request: Instant,
    check: Option<RouteCheck>,
}

#[derive(Default)]
struct State {
    accounts: BTreeMap<AccountId, ActiveAccount>,
    /// The last check, if no server replied to it. A newly active account starts with this result instead of waiting
    /// for a check, which would get no reply either.
    last_without_reply: Option<RouteCheck>,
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

    pub fn last(&self, account: AccountId) -> Option<RouteCheck> {
        self.state.lock().accounts.get(&account)?.check
    }

    /// Marks the account as in use. Returns a future if the request must wait for a check.
    pub fn require(&self, account: AccountId) -> Option<impl Future<Output = ()> + Send + '_> {
        let arrival = self.clock.now();
        (!self.is_checked(account, arrival)).then(|| self.wait(account, arrival))
    }

    fn is_checked(&self, account: AccountId, arrival: Instant) -> bool {
        let State { accounts, last_without_reply } = &mut *self.state.lock();
        let entry =
            accounts.entry(account).or_insert(ActiveAccount { last_request: arrival, check: *last_without_reply });
        entry.last_request = entry.last_request.max(arrival);
        entry.check.is_some_and(|check| check.covers(arrival))
    }

    async fn wait(&self, account: AccountId, arrival: Instant) {
        loop {
            let finished = self.check_finished.notified();
            if self.is_checked(account, arrival) {
                return;
            }

            if self.clock.now() >= arrival + CHECK_WAIT_MAX {
                // The wait has timed out. Discard the outdated check, so that the account's requests are relayed to a
                // router.
                self.state.lock().accounts.entry(account).and_modify(|entry| entry.check = None);
                return;
            }

            self.check_requested.notify_one();
            tokio::time::timeout_at(arrival + CHECK_WAIT_MAX, finished).await.ok();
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

            let catch_up = async |timeout| index.linearizable_view(self.clock.now() + timeout).await.is_ok();
            let (reply, mut is_index_current) =
                futures::future::join(routes.look_up(accounts.clone()), catch_up(LOOKUP_TIMEOUT)).await;
            if !is_index_current && reply == LookupFreshness::None {
                is_index_current = catch_up(INDEX_TIMEOUT).await;
            }

            self.record(&accounts, RouteCheck { started_at, reply, is_index_current });
            tokio::time::timeout_at(started_at + CHECK_INTERVAL, self.check_requested.notified()).await.ok();
        }
    }

    fn active_accounts(&self, now: Instant) -> Vec<AccountId> {
        let accounts = &mut self.state.lock().accounts;
        accounts.retain(|_, entry| now < entry.last_request + ACCOUNT_IDLE_TIMEOUT);
        accounts.keys().copied().collect()
    }

    fn record(&self, accounts: &[AccountId], check: RouteCheck) {
        let mut state = self.state.lock();
        state.last_without_reply = (check.reply == LookupFreshness::None).then_some(check);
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
        let start_check =
            || RouteCheck { started_at: checks.clock.now(), reply: LookupFreshness::Current, is_index_current: true };
        let check_before_pause = start_check();
        tokio::time::advance(CHECK_TTL * 2).await;

        let mut request = checks.require(account).expect("never checked").boxed();
        checks.record(&[account], check_before_pause);
        assert!((&mut request).now_or_never().is_none());
        checks.record(&[account], start_check());
        assert!(request.now_or_never().is_some());
        assert!(checks.require(account).is_none());

        tokio::time::advance(CHECK_TTL * 2).await;
        checks.require(account).expect("the check is outdated").await;
        assert!(checks.last(account).is_none(), "a request that timed out must be relayed");
    }
}
