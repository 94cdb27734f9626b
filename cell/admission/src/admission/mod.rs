//! The admission gate, which admits, queues or rejects requests using [`FairQueue`], [`ConcurrencyLimit`],
//! [`BusyShare`] and [`CoDel`]. It reads the clock, wakes requests and keeps the counters. Cost is measured in units of
//! one 4 KiB GET, and a stage is a step of a request that is admitted separately.
//!
//! - While work executes, it holds as many units of the concurrency limit as it costs. It releases them whether it
//!   succeeds, fails or is cancelled.
//! - A request holds no units while it waits, whether for admission or for its client.
//! - A request that waits too long or past its deadline is rejected without being executed. The maximum wait is shorter
//!   if there is a standing queue (one that does not drain). While only one account is waiting, its requests wait until
//!   shortly before their deadline, because rejecting them would help no other account.

mod permit;

pub use permit::AdmissionPermit;

use super::{
    busy_share::BusyShare,
    codel::CoDel,
    concurrency_limit::{ConcurrencyLimit, StageKind},
    cost::Cost,
    debts::Debts,
    queue::{CapacityStatus, EnqueueResult, FairQueue, Priority, QueuePosition, QueuedWork},
    top_accounts::{AccountAdmissionStats, TopAccounts},
};
use bulkhead_cell_limits::{
    ACCOUNT_SHARE_PERCENT, QUEUE_WAIT_MAX, SINGLE_ACCOUNT_DEADLINE_MARGIN, STAGE_UNITS_MAX, STAGE_WAIT_MAX,
};
use bulkhead_model::AccountId;
use bulkhead_s3::CallClass;
use bulkhead_service::{env::Clock, faults::injected_faults};
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap},
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

/// The reason that a request was not admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    #[error("the account's queue is full")]
    QueueFull,
    #[error("the request waited too long in the queue")]
    QueuedTooLong,
    #[error("the request's deadline passed while it was queued")]
    DeadlineExceeded,
}

impl AdmissionError {
    pub const ALL: [Self; 3] = [Self::QueueFull, Self::QueuedTooLong, Self::DeadlineExceeded];

    /// Returns the label that is used in metrics and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::QueueFull => "queue_full",
            Self::QueuedTooLong => "too_old",
            Self::DeadlineExceeded => "deadline",
        }
    }

    fn index(self) -> usize {
        match self {
            Self::QueueFull => 0,
            Self::QueuedTooLong => 1,
            Self::DeadlineExceeded => 2,
        }
    }
}

/// A request for admission.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionRequest {
    pub account: AccountId,
    pub weight: u32,
    pub class: CallClass,
    pub cost: Cost,
    /// The priority in the queue. It is higher than `NewRequest` if an earlier stage of the request was executed, or if
    /// an earlier attempt of the request may have been executed.
    pub priority: Priority,
    /// The caller stops waiting for the response at this time.
    pub deadline: Instant,
}

/// The admission gate of a node. Cheap to clone; clones share their state.
#[derive(Clone)]
pub struct AdmissionGate(Arc<Shared>);

struct Shared {
    clock: Clock,
    /// If false, everything is admitted at once.
    enabled: bool,
    /// The number of requests completed since the process started, excluding rejections, and how many of them failed.
    completed: AtomicU64,
    failed: AtomicU64,
    state: Mutex<State>,
}

/// Receives the decision on a queued request: admission or rejection.
type DecisionReceiver = oneshot::Receiver<Result<AdmissionPermit, AdmissionError>>;

/// A waiting request.
struct Waiter {
    queued_at: Instant,
    /// Sends the decision to the waiting request.
    decision_sender: oneshot::Sender<Result<AdmissionPermit, AdmissionError>>,
}

struct State {
    queue: FairQueue<Waiter>,
    concurrency_limit: ConcurrencyLimit,
    busy_share: BusyShare,
    codel: CoDel,
    /// The units of the concurrency limit that are held, in total and by account. Accounts that hold none are absent.
    held_units: u64,
    held_units_by_account: HashMap<AccountId, u64>,
    debts: Debts,
    top_accounts: TopAccounts,
    rejection_counts: [u64; 3],
    /// The number of requests rejected before they reached the gate, by the account limit that they exceeded.
    over_limit_counts: BTreeMap<&'static str, u64>,
    admitted_count: u64,
}

impl State {
    fn units_held_by(&self, account: AccountId) -> u64 {
        self.held_units_by_account.get(&account).copied().unwrap_or(0)
    }

    /// Whether `account` has no work running while another account has. The control plane's probes are not tenants, and
    /// count as neither.
    fn is_quiet_beside_others(&self, account: AccountId) -> bool {
        account != AccountId::PROBE
            && self.units_held_by(account) == 0
            && self.held_units > self.units_held_by(AccountId::PROBE)
    }

    fn record_sample(&mut self, now: Instant, kind: StageKind, latency: Duration) {
        self.concurrency_limit.record_sample(now, kind, latency);
        if kind == StageKind::Commit {
            self.busy_share.record_commit(latency);
        }
    }

    fn acquire_units(&mut self, shared: &Arc<Shared>, queued_work: &QueuedWork) -> AdmissionPermit {
        let units = units_to_hold(queued_work.cost);
        self.held_units += units;
        let account_units = self.held_units_by_account.entry(queued_work.account).or_default();
        *account_units += units;
        if queued_work.is_write {
            self.busy_share.record_write(*account_units, queued_work.weight);
        }

        // Do not count probe requests. The control plane treats this count as tenant load, and its own probes must not
        // make it close the cell to new accounts.
        self.admitted_count += u64::from(queued_work.account != AccountId::PROBE);
        AdmissionPermit { shared: Arc::downgrade(shared), account: queued_work.account, units, timing: None }
    }

    fn release_units(&mut self, account: AccountId, units: u64) {
        self.held_units -= units;
        if let Some(account_units) = self.held_units_by_account.get_mut(&account) {
            *account_units -= units;
            if *account_units == 0 {
                self.held_units_by_account.remove(&account);
            }
        }
    }
}

/// Returns the account for which a request is queued. This is the request's own account, unless an injected fault makes
/// all accounts share one queue.
fn queueing_account(account: AccountId) -> AccountId {
    if injected_faults().is_scheduling_unfair() {
        AccountId::new(AccountId::FIRST).expect("AccountId::FIRST is a valid id")
    } else {
        account
    }
}

/// Returns the units of the concurrency limit that work of this cost holds.
fn units_to_hold(cost: u64) -> u64 {
    Cost::from_units(cost).held_units()
}

/// Returns the units of its account's share that work must leave free. The chunks of long uploads finish together after
/// a sync, so the account's other requests would wait for that sync if the chunks took the whole share.
fn headroom(work: &QueuedWork, account_held: u64) -> u64 {
    let is_later_chunk = work.priority == Priority::LaterStage && work.is_write && work.cost >= STAGE_UNITS_MAX;
    if is_later_chunk && account_held > 0 { STAGE_UNITS_MAX } else { 0 }
}

/// Checks whether one more stage fits within the concurrency limit, given the units held in total and by its account.
/// One account may hold at most `ACCOUNT_SHARE_PERCENT` of the limit, which is called its share.
///
/// `AccountShareExhausted` takes precedence over `Exhausted`. The queue can then skip an account that has used its
/// share, instead of blocking on a request that could not start anyway.
fn check_capacity(limit: u64, total_held: u64, account_held: u64, cost: u64) -> CapacityStatus {
    let cost = units_to_hold(cost);
    if account_held + cost > limit * ACCOUNT_SHARE_PERCENT / 100 {
        CapacityStatus::AccountShareExhausted
    } else if total_held + cost > limit {
        CapacityStatus::Exhausted
    } else {
        CapacityStatus::Available
    }
}

/// The current state and the counters of a node's admission gate.
#[derive(Debug, Clone)]
pub struct AdmissionLoad {
    pub enabled: bool,
    pub concurrency_limit: u64,
    pub units_in_use: u64,
    pub queued_count: usize,
    pub admitted_count: u64,
    pub completed_count: u64,
    pub failed_count: u64,
    pub rejected_counts: [(AdmissionError, u64); 3],
    /// The number of requests rejected because their account was over a limit, by limit.
    pub over_limit_counts: BTreeMap<&'static str, u64>,
    pub top_accounts: Vec<(AccountId, AccountAdmissionStats)>,
}

impl AdmissionGate {
    pub fn new(clock: Clock, enabled: bool) -> Self {
        let now = clock.now();
        let state = State {
            queue: FairQueue::default(),
            concurrency_limit: ConcurrencyLimit::new(now),
            busy_share: BusyShare::new(now),
            codel: CoDel::default(),
            held_units: 0,
            held_units_by_account: HashMap::new(),
            debts: Debts::default(),
            top_accounts: TopAccounts::new(now),
            rejection_counts: [0; 3],
            over_limit_counts: BTreeMap::new(),
            admitted_count: 0,
        };

        let completed = AtomicU64::new(0);
        let failed = AtomicU64::new(0);
        Self(Arc::new(Shared { clock, enabled, completed, failed, state: Mutex::new(state) }))
    }

    /// Waits until the request is admitted.
    ///
    /// # Errors
    /// Returns an [`AdmissionError`] if the request is rejected. No part of this attempt was executed.
    pub async fn admit(&self, request: AdmissionRequest) -> Result<AdmissionPermit, AdmissionError> {
        self.wait_for_admission(request).await
    }

    /// Rejects a request that [`AdmissionGate::admit`] would reject immediately, without counting the rejection. This
    /// is for requests whose signature has not been verified yet.
    ///
    /// # Errors
    /// Fails if the deadline has passed, or if the account's queue is full.
    pub fn check_before_authentication(&self, account: AccountId, deadline: Instant) -> Result<(), AdmissionError> {
        let shared = &self.0;
        if !shared.enabled {
            return Ok(());
        }

        let reason = if deadline <= shared.clock.now() {
            AdmissionError::DeadlineExceeded
        } else if shared.state.lock().queue.is_full(queueing_account(account)) {
            AdmissionError::QueueFull
        } else {
            return Ok(());
        };

        Err(reason)
    }

    /// Counts requests that [`AdmissionGate::check_before_authentication`] rejected. Their signatures were not
    /// verified, so the caller counts them only after an authenticated request of the same account has been rejected
    /// too.
    pub fn count_unauthenticated_rejections(
        &self,
        account: AccountId,
        class: CallClass,
        reason: AdmissionError,
        requests: u64,
    ) {
        self.0.count_rejections(account, class, reason, requests, Duration::ZERO);
    }

    /// Waits until one stage of a started request is admitted. The request holds no units while it waits.
    ///
    /// # Errors
    /// Returns an [`AdmissionError`] if the stage is rejected. The stage was not executed.
    pub async fn admit_stage(&self, request: AdmissionRequest) -> Result<AdmissionPermit, AdmissionError> {
        let permit = self.wait_for_admission(request).await?;
        Ok(self.start_stage(permit, request.class, request.cost))
    }

    /// Assigns a permit to a stage that starts now, and starts timing that stage.
    pub fn start_stage(&self, mut permit: AdmissionPermit, class: CallClass, cost: Cost) -> AdmissionPermit {
        permit.timing = StageKind::for_stage(class, cost).map(|kind| (kind, self.now()));
        permit
    }

    async fn wait_for_admission(&self, request: AdmissionRequest) -> Result<AdmissionPermit, AdmissionError> {
        let shared = &self.0;
        let max_wait = match request.priority {
            Priority::NewRequest => QUEUE_WAIT_MAX,
            Priority::PrepaidStage | Priority::EarlyStage | Priority::LaterStage => STAGE_WAIT_MAX,
        };

        let started_at = shared.clock.now();
        if !shared.enabled {
            return Ok(shared.empty_permit(request.account));
        }
        if request.deadline <= started_at {
            return Err(shared.reject(
                request.account,
                request.class,
                AdmissionError::DeadlineExceeded,
                Duration::ZERO,
            ));
        }

        let (decision_sender, receiver) = oneshot::channel();
        let AdmissionRequest { weight, cost, priority, .. } = request;
        let is_write = request.class.is_mutation();
        let queued_work =
            QueuedWork { account: queueing_account(request.account), weight, cost: cost.units(), priority, is_write };
        let Some(position) = Shared::enqueue(shared, queued_work, Waiter { queued_at: started_at, decision_sender })
        else {
            return Err(shared.reject(request.account, request.class, AdmissionError::QueueFull, Duration::ZERO));
        };

        // The guard removes the request from the queue, even if the wait is cancelled.
        let queue_guard = QueueGuard { shared, position };
        let outcome = shared.await_decision(receiver, started_at + max_wait, request.deadline).await;
        drop(queue_guard);

        let wait_time = shared.clock.now() - started_at;
        metrics::histogram!("bulkhead_admission_queue_seconds", "class" => request.class.name())
            .record(wait_time.as_secs_f64());
        match outcome {
            Ok(permit) => {
                shared.state.lock().top_accounts.record_charge(
                    started_at + wait_time,
                    request.account,
                    priority.uncharged_cost(request.cost.units()),
                    wait_time,
                );
                Ok(permit)
            }
            Err(reason) => Err(shared.reject(request.account, request.class, reason, wait_time)),
        }
    }

    /// Charges an account for work that has already been done. Its following requests pay for it.
    pub fn charge(&self, account: AccountId, units: u64) {
        if self.0.enabled && units > 0 {
            let now = self.now();
            let mut state = self.0.state.lock();
            state.debts.add(account, units);
            state.top_accounts.record_charge(now, account, units, Duration::ZERO);
        }
    }

    /// Records how long a whole request took, excluding time spent waiting for the client.
    pub fn record_latency(&self, class: CallClass, cost: Cost, latency: Duration) {
        if let Some(kind) = StageKind::for_request(class, cost) {
            let now = self.0.clock.now();
            let mut state = self.0.state.lock();
            state.record_sample(now, kind, latency);
            Shared::dispatch(&self.0, state, now);
        }
    }

    /// Counts requests that were rejected before they reached the gate because their account exceeded the account limit
    /// named `limit`.
    pub fn record_account_limit_rejections(&self, account: AccountId, limit: &'static str, requests: u64) {
        let now = self.0.clock.now();
        let mut state = self.0.state.lock();
        *state.over_limit_counts.entry(limit).or_default() += requests;
        state.top_accounts.record_rejections(now, account, requests, Duration::ZERO);
    }

    /// Counts a request that was not rejected. `has_failed` means that it failed through no fault of its client.
    pub fn record_completed(&self, has_failed: bool) {
        self.0.completed.fetch_add(1, Ordering::Relaxed);
        self.0.failed.fetch_add(has_failed.into(), Ordering::Relaxed);
    }

    /// Returns the percentage of the concurrency limit that is in use, or 100 while any request is waiting.
    pub fn utilisation_percent(&self) -> u64 {
        let now = self.0.clock.now();
        let state = self.0.state.lock();
        if state.queue.is_empty() {
            (state.held_units * 100 / state.concurrency_limit.limit(now).max(1)).min(100)
        } else {
            100
        }
    }

    /// Whether tenants have recently been delayed by other work, even if they use little of the concurrency limit.
    /// Background work should then slow down.
    pub fn are_tenants_delayed(&self) -> bool {
        let now = self.now();
        let state = self.0.state.lock();
        state.concurrency_limit.has_high_tail_latency(now) || state.concurrency_limit.are_commits_delayed(now)
    }

    pub fn load(&self) -> AdmissionLoad {
        let now = self.0.clock.now();
        let state = self.0.state.lock();
        AdmissionLoad {
            enabled: self.0.enabled,
            concurrency_limit: state.concurrency_limit.limit(now),
            units_in_use: state.held_units,
            queued_count: state.queue.len(),
            admitted_count: state.admitted_count,
            completed_count: self.0.completed.load(Ordering::Relaxed),
            failed_count: self.0.failed.load(Ordering::Relaxed),
            rejected_counts: AdmissionError::ALL.map(|reason| (reason, state.rejection_counts[reason.index()])),
            over_limit_counts: state.over_limit_counts.clone(),
            top_accounts: state.top_accounts.list(now),
        }
    }

    pub fn now(&self) -> Instant {
        self.0.clock.now()
    }
}

impl Shared {
    /// Returns a permit that holds no units, for use when admission control is disabled.
    fn empty_permit(&self, account: AccountId) -> AdmissionPermit {
        AdmissionPermit { shared: Weak::new(), account, units: 0, timing: None }
    }

    /// Waits for the decision until `max_wait_ends_at` or the deadline, whichever is first. If no other account is
    /// waiting at `max_wait_ends_at`, keeps waiting until 2 s before the deadline.
    async fn await_decision(
        &self,
        mut receiver: DecisionReceiver,
        max_wait_ends_at: Instant,
        deadline: Instant,
    ) -> Result<AdmissionPermit, AdmissionError> {
        let mut reason =
            if deadline <= max_wait_ends_at { AdmissionError::DeadlineExceeded } else { AdmissionError::QueuedTooLong };
        let mut result = timeout_at(deadline.min(max_wait_ends_at), &mut receiver).await;
        if result.is_err()
            && deadline > max_wait_ends_at + SINGLE_ACCOUNT_DEADLINE_MARGIN
            && !self.state.lock().queue.has_multiple_accounts()
        {
            reason = AdmissionError::DeadlineExceeded;
            result = timeout_at(deadline - SINGLE_ACCOUNT_DEADLINE_MARGIN, receiver).await;
        }

        match result {
            Ok(Ok(outcome)) => outcome,
            // This should not happen, because any code that removes a waiting request from the queue sends it a
            // decision.
            Ok(Err(_)) => Err(AdmissionError::QueueFull),
            Err(_) => Err(reason),
        }
    }

    fn enqueue(shared: &Arc<Self>, mut queued_work: QueuedWork, waiter: Waiter) -> Option<QueuePosition> {
        let now = waiter.queued_at;
        let mut state = shared.state.lock();
        if queued_work.priority == Priority::NewRequest {
            queued_work.cost += state.debts.take_instalment(queued_work.account);
            if state.is_quiet_beside_others(queued_work.account) {
                state.busy_share.record_quiet_request(now);
            }
        }

        let (position, evicted) = match state.queue.try_enqueue(queued_work, waiter) {
            EnqueueResult::Queued(position) => (Some(position), None),
            EnqueueResult::QueuedWithEviction(position, evicted) => (Some(position), Some(evicted)),
            EnqueueResult::Rejected(_) => (None, None),
        };

        Self::dispatch(shared, state, now);
        if let Some(evicted) = evicted {
            // The evicted request's task counts the rejection when it receives this. A failed send is harmless: it
            // means that the request was already cancelled.
            drop(evicted.decision_sender.send(Err(AdmissionError::QueueFull)));
        }

        position
    }

    /// Admits requests in fair-queue order while they fit the limit.
    ///
    /// If there is a standing queue and several accounts are waiting, first rejects all requests that have waited too
    /// long. If they were rejected only on reaching the front of the queue, they would wait even longer while their
    /// clients retry elsewhere.
    ///
    /// The decisions are sent after the lock is released, because an [`AdmissionPermit`] that is sent to a cancelled
    /// request is dropped immediately, and dropping it takes the lock.
    fn dispatch(shared: &Arc<Self>, mut state: parking_lot::MutexGuard<'_, State>, now: Instant) {
        let mut decisions = Vec::new();
        let max_wait = state.codel.max_wait(now);
        let limit = state.concurrency_limit.limit(now);
        let is_overdue = |waiter: &Waiter| now.saturating_duration_since(waiter.queued_at) > max_wait;
        if state.queue.has_multiple_accounts() {
            while let Some(overdue_waiter) = state.queue.pop_overdue(is_overdue) {
                decisions.push((overdue_waiter.decision_sender, Err(AdmissionError::QueuedTooLong)));
            }
        }

        let target_latency = state.concurrency_limit.commit_latency_target();
        state.busy_share.adjust(now, target_latency);
        while let Some((queued_work, waiter)) = {
            let State { queue, held_units, held_units_by_account, busy_share, .. } = &mut *state;
            let held_by = |account| held_units_by_account.get(&account).copied().unwrap_or(0);
            queue.pop_next(|queued_work| {
                let account_held = held_by(queued_work.account);
                let share = busy_share.units(now, queued_work.weight).filter(|_| queued_work.is_write);
                if share.is_some_and(|share| account_held + units_to_hold(queued_work.cost) > share) {
                    return CapacityStatus::AccountShareExhausted;
                }
                check_capacity(limit, *held_units, account_held + headroom(queued_work, account_held), queued_work.cost)
            })
        } {
            decisions.push((waiter.decision_sender, Ok(state.acquire_units(shared, &queued_work))));
        }

        let has_multiple_accounts = state.queue.has_multiple_accounts();
        state.codel.record_contention(now, has_multiple_accounts);
        if !state.queue.is_empty() {
            state.concurrency_limit.record_queued_work();
        }

        drop(state);
        for (sender, decision) in decisions {
            drop(sender.send(decision));
        }
    }

    fn reject(
        &self,
        account: AccountId,
        class: CallClass,
        reason: AdmissionError,
        wait_time: Duration,
    ) -> AdmissionError {
        self.count_rejections(account, class, reason, 1, wait_time);
        reason
    }

    fn count_rejections(
        &self,
        account: AccountId,
        class: CallClass,
        reason: AdmissionError,
        requests: u64,
        wait_time: Duration,
    ) {
        let now = self.clock.now();
        let mut state = self.state.lock();
        state.rejection_counts[reason.index()] += requests;
        state.top_accounts.record_rejections(now, account, requests, wait_time);
        drop(state);
        metrics::counter!("bulkhead_admission_refusals_total", "reason" => reason.name(), "class" => class.name())
            .increment(requests);
    }
}

/// Removes a request from the queue when dropped.
struct QueueGuard<'s> {
    shared: &'s Arc<Shared>,
    position: QueuePosition,
}

impl Drop for QueueGuard<'_> {
    fn drop(&mut self) {
        let now = self.shared.clock.now();
        let mut state = self.shared.state.lock();
        // The requests behind the removed one may fit now.
        if let Some(waiter) = state.queue.remove(self.position) {
            Shared::dispatch(self.shared, state, now);
            drop(waiter);
        }
    }
}

#[cfg(test)]
mod neighbour_tests;
#[cfg(test)]
mod tests;
