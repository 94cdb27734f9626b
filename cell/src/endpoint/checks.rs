//! Makes sure that an account is served directly only after a recent check.
//!
//! A check tries to look up the account's route, and brings the local index up to date so that a new standby is seen.
//! Its age counts from its start, so one rule covers a restart, a paused process and an idle account. Only accounts in
//! use are checked, all in one call.

use super::routes::{Reply, Routes};
use bulkhead_cell_index::index::IndexHandle;
use bulkhead_cell_limits::endpoint::{
    CHECK_INTERVAL, CHECK_VALID, CHECK_WAIT_MAX, IN_USE_FOR, INDEX_TIMEOUT, LOOKUP_TIMEOUT,
};
use bulkhead_model::AccountId;
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::{sync::Notify, time::Instant};

/// The result of a check.
#[derive(Debug, Clone, Copy)]
pub struct Check {
    started: Instant,
    pub reply: Reply,
    pub is_index_current: bool,
}

impl Check {
    /// Whether the result applies to a request that arrived at this time.
    fn covers(self, arrival: Instant) -> bool {
        // With neither an index nor a router the request would fail, so another check is worth the wait.
        let is_useful = self.is_index_current || self.reply != Reply::None;
        arrival <= if is_useful { self.started + CHECK_VALID } else { self.started }
    }
}

struct InUse {
    last_request: Instant,
    check: Option<Check>,
}

#[derive(Default)]
struct State {
    accounts: BTreeMap<AccountId, InUse>,
    /// The last check, if no server replied. Other accounts would have had the same result, so they need not wait.
    unanswered: Option<Check>,
}

/// The checks of the accounts in use.
pub struct Checks {
    clock: Clock,
    state: Mutex<State>,
    requested: Notify,
    finished: Notify,
}

impl Checks {
    pub fn new(clock: Clock) -> Self {
        Self { clock, state: Mutex::default(), requested: Notify::new(), finished: Notify::new() }
    }

    pub fn last(&self, account: AccountId) -> Option<Check> {
        self.state.lock().accounts.get(&account)?.check
    }

    /// Marks the account as in use. Returns a future if the request must wait for a check.
    pub fn require(&self, account: AccountId) -> Option<impl Future<Output = ()> + Send + '_> {
        let arrival = self.clock.now();
        (!self.is_checked(account, arrival)).then(|| self.wait(account, arrival))
    }

    fn is_checked(&self, account: AccountId, arrival: Instant) -> bool {
        let State { accounts, unanswered } = &mut *self.state.lock();
        let entry = accounts.entry(account).or_insert(InUse { last_request: arrival, check: *unanswered });
        entry.last_request = entry.last_request.max(arrival);
        entry.check.is_some_and(|check| check.covers(arrival))
    }

    async fn wait(&self, account: AccountId, arrival: Instant) {
        loop {
            let finished = self.finished.notified();
            if self.is_checked(account, arrival) {
                return;
            }
            if self.clock.now() >= arrival + CHECK_WAIT_MAX {
                // Without its outdated check, the account is relayed.
                self.state.lock().accounts.entry(account).and_modify(|entry| entry.check = None);
                return;
            }
            self.requested.notify_one();
            tokio::time::timeout_at(arrival + CHECK_WAIT_MAX, finished).await.ok();
        }
    }

    /// Runs the checks. Does nothing while no account is in use.
    pub async fn run(self: Arc<Self>, routes: Arc<Routes>, index: IndexHandle) {
        loop {
            let started = self.clock.now();
            let accounts = self.in_use(started);
            if accounts.is_empty() {
                self.requested.notified().await;
                continue;
            }
            let catch_up = async |timeout| index.read(self.clock.now() + timeout).await.is_ok();
            let (reply, mut is_index_current) =
                futures::future::join(routes.look_up(accounts.clone()), catch_up(LOOKUP_TIMEOUT)).await;
            if !is_index_current && reply == Reply::None {
                is_index_current = catch_up(INDEX_TIMEOUT).await;
            }
            self.record(&accounts, Check { started, reply, is_index_current });
            tokio::time::timeout_at(started + CHECK_INTERVAL, self.requested.notified()).await.ok();
        }
    }

    fn in_use(&self, now: Instant) -> Vec<AccountId> {
        let accounts = &mut self.state.lock().accounts;
        accounts.retain(|_, entry| now < entry.last_request + IN_USE_FOR);
        accounts.keys().copied().collect()
    }

    fn record(&self, accounts: &[AccountId], check: Check) {
        let mut state = self.state.lock();
        state.unanswered = (check.reply == Reply::None).then_some(check);
        for account in accounts {
            state.accounts.entry(*account).and_modify(|entry| entry.check = Some(check));
        }
        self.finished.notify_waiters();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt as _;

    #[tokio::test(start_paused = true)]
    async fn a_check_that_started_before_a_pause_does_not_cover_later_requests() {
        let checks = Checks::new(Clock::system());
        let account = AccountId::PROBE;
        let start = || Check { started: checks.clock.now(), reply: Reply::Current, is_index_current: true };
        let interrupted = start();
        tokio::time::advance(CHECK_VALID * 2).await;
        let mut request = checks.require(account).expect("never checked").boxed();
        checks.record(&[account], interrupted);
        assert!((&mut request).now_or_never().is_none());
        checks.record(&[account], start());
        assert!(request.now_or_never().is_some());
        assert!(checks.require(account).is_none());

        tokio::time::advance(CHECK_VALID * 2).await;
        checks.require(account).expect("the check is outdated").await;
        assert!(checks.last(account).is_none(), "a request that timed out must be relayed");
    }
}
