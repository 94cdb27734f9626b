//! The admission gate: admits, queues or refuses requests by [`FairQueue`], [`ConcurrencyLimit`] and [`CoDel`]. Keeps the time, wakes
//! requests and counts.
//!
//! - Work holds its cost of the limit while it is executed, and releases it however it ends.
//! - Waiting requests hold nothing, whether they wait for their turn or for their client.
//! - A request that waits too long or past its deadline is refused without being executed. The longest wait is shorter if the
//!   queue stands. While only one account waits, it lasts until shortly before the deadline: refusing would help nobody else.

use super::{
    adaptive::{ConcurrencyLimit, Signal},
    codel::CoDel,
    cost::Cost,
    queue::{Claim, FairQueue, Joined, Priority, QueuePosition, Room, shuffle_shard},
    top::{Tally, Top},
};
use bulkhead_cell_limits::{
    ACCOUNT_SHARE_PERCENT, QUEUE_AGE_MAX, QUEUE_ALONE_LEFT, QUEUES_PER_ACCOUNT, SHARDS_KEPT_MAX, STAGE_AGE_MAX,
};
use bulkhead_model::AccountId;
use bulkhead_s3::Class;
use bulkhead_service::{env::Clock, faults::injected};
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

/// Why a request was not executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AdmissionError {
    #[error("the account's queues are full")]
    QueueFull,
    #[error("the request waited too long in the queue")]
    TooOld,
    #[error("the request's deadline passed while it was queued")]
    Deadline,
}

impl AdmissionError {
    /// Every reason.
    pub const ALL: [Self; 3] = [Self::QueueFull, Self::TooOld, Self::Deadline];

    /// The name in metrics and reports.
    pub fn name(self) -> &'static str {
        match self {
            Self::QueueFull => "queue_full",
            Self::TooOld => "too_old",
            Self::Deadline => "deadline",
        }
    }

    fn index(self) -> usize {
        match self {
            Self::QueueFull => 0,
            Self::TooOld => 1,
            Self::Deadline => 2,
        }
    }
}

/// A request for admission.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionRequest {
    pub account: AccountId,
    pub weight: u32,
    pub class: Class,
    pub cost: Cost,
    /// Whether an earlier stage of the request was executed, or an earlier try may have been.
    pub priority: Priority,
    /// After this time nobody waits for the answer.
    pub deadline: Instant,
}

/// The admission gate of a node. Cheap to clone; clones share their state.
#[derive(Clone)]
pub struct Admission(Arc<Shared>);

struct Shared {
    clock: Clock,
    /// If false, everything is admitted at once.
    enabled: bool,
    /// Requests answered since the process began, without refusals, and how many of them failed.
    answered: AtomicU64,
    failed: AtomicU64,
    state: Mutex<State>,
}

/// Receives the outcome of waiting: admission or refusal.
type Decision = oneshot::Receiver<Result<HeldUnits, AdmissionError>>;

/// A waiting request.
struct Waiting {
    since: Instant,
    /// Sends the outcome of waiting.
    decision: oneshot::Sender<Result<HeldUnits, AdmissionError>>,
}

struct State {
    queue: FairQueue<Waiting>,
    adaptive: ConcurrencyLimit,
    codel: CoDel,
    /// Units held, in total and by account. Accounts that hold none are absent.
    held: u64,
    accounts: HashMap<AccountId, u64>,
    top: Top,
    /// The queues of accounts that asked recently. Computing them takes a third of the time of an admission.
    shards: HashMap<AccountId, [usize; QUEUES_PER_ACCOUNT]>,
    refused: [u64; 3],
    /// Requests refused before they reached the gate, by the account limit they exceeded.
    over: BTreeMap<&'static str, u64>,
    admitted: u64,
}

impl State {
    fn shard(&mut self, account: AccountId) -> [usize; QUEUES_PER_ACCOUNT] {
        if self.shards.len() >= SHARDS_KEPT_MAX && !self.shards.contains_key(&account) {
            self.shards.clear();
        }
        *self.shards.entry(account).or_insert_with(|| shuffle_shard(account))
    }

    fn hold(&mut self, shared: &Arc<Shared>, claim: &Claim) -> HeldUnits {
        let units = held(claim.cost);
        self.held += units;
        *self.accounts.entry(claim.account).or_default() += units;
        // The control plane takes this for the load of tenants. Its own requests must not close the cell.
        self.admitted += u64::from(claim.account != AccountId::PROBE);
        HeldUnits { shared: Arc::downgrade(shared), account: claim.account, units, timed: None }
    }
}

/// The account whose queues a request uses: its own, except under an injected fault that puts all accounts together.
fn queued_as(account: AccountId) -> AccountId {
    if injected().is_unfair() { AccountId::new(AccountId::FIRST).expect("the first is one") } else { account }
}

/// Units held of the limit for a cost.
fn held(cost: u64) -> u64 {
    Cost::units_of(cost).held()
}

/// Whether one more stage fits, given the units held in total and by its account. An account that has its share gets
/// `AccountFull` even if the whole limit is used up: it must not keep a turn that it could not use. Pure.
fn room(limit: u64, in_all: u64, by_account: u64, cost: u64) -> Room {
    let cost = held(cost);
    if by_account + cost > limit * ACCOUNT_SHARE_PERCENT / 100 {
        Room::AccountFull
    } else if in_all + cost > limit {
        Room::Full
    } else {
        Room::Enough
    }
}

/// The units of the limit that a stage holds. Released on drop.
#[derive(Debug)]
pub struct HeldUnits {
    shared: Weak<Shared>,
    account: AccountId,
    units: u64,
    /// The signal that the duration feeds, and when the work began.
    timed: Option<(Signal, Instant)>,
}

impl HeldUnits {
    /// Whether the units cover work of this cost.
    pub fn is_enough(&self, cost: Cost) -> bool {
        self.units >= cost.held()
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Admission").field("enabled", &self.enabled).finish_non_exhaustive()
    }
}

impl HeldUnits {
    /// For work whose duration is not comparable with that of a chunk of the same cost.
    #[must_use]
    pub fn untimed(mut self) -> Self {
        self.timed = None;
        self
    }
}

impl Drop for HeldUnits {
    fn drop(&mut self) {
        let Some(shared) = self.shared.upgrade() else { return };
        let now = shared.clock.now();
        let mut state = shared.state.lock();
        if let Some((signal, since)) = self.timed {
            state.adaptive.sample(now, signal, now - since);
        }
        state.codel.ended(now);
        state.held -= self.units;
        if let Some(units) = state.accounts.get_mut(&self.account) {
            *units -= self.units;
            if *units == 0 {
                state.accounts.remove(&self.account);
            }
        }
        Shared::dispatch(&shared, state, now);
    }
}

/// The current load of a node.
#[derive(Debug, Clone)]
pub struct Load {
    pub enabled: bool,
    pub limit: u64,
    pub held: u64,
    pub queued: usize,
    pub admitted: u64,
    pub answered: u64,
    pub failed: u64,
    pub refused: [(AdmissionError, u64); 3],
    /// Requests refused because their account was over a limit, by limit.
    pub over: BTreeMap<&'static str, u64>,
    pub accounts: Vec<(AccountId, Tally)>,
}

impl Admission {
    pub fn new(clock: Clock, enabled: bool) -> Self {
        let now = clock.now();
        let state = State {
            queue: FairQueue::default(),
            adaptive: ConcurrencyLimit::new(now),
            codel: CoDel::default(),
            held: 0,
            accounts: HashMap::new(),
            top: Top::new(now),
            shards: HashMap::new(),
            refused: [0; 3],
            over: BTreeMap::new(),
            admitted: 0,
        };
        let answered = AtomicU64::new(0);
        let failed = AtomicU64::new(0);
        Self(Arc::new(Shared { clock, enabled, answered, failed, state: Mutex::new(state) }))
    }

    /// Waits for a request's turn.
    ///
    /// # Errors
    /// [`AdmissionError`]: nothing of this try was executed.
    pub async fn enter(&self, ask: AdmissionRequest) -> Result<HeldUnits, AdmissionError> {
        self.wait(ask).await
    }

    /// Refuses at once what [`Admission::enter`] would refuse at once, without counting it: for requests whose signature is not
    /// verified yet.
    ///
    /// # Errors
    /// When the deadline has passed, or the account's queues are full.
    pub fn reject_early(&self, account: AccountId, deadline: Instant) -> Result<(), AdmissionError> {
        let shared = &self.0;
        if !shared.enabled {
            return Ok(());
        }
        let why = if deadline <= shared.clock.now() {
            AdmissionError::Deadline
        } else if shared.state.lock().queue.is_full(|| shuffle_shard(queued_as(account))) {
            AdmissionError::QueueFull
        } else {
            return Ok(());
        };
        Err(why)
    }

    /// Counts refusals of [`Admission::reject_early`], once a verified request of the same account was refused too.
    pub fn count_early_rejections(&self, account: AccountId, class: Class, why: AdmissionError, requests: u64) {
        self.0.count(account, class, why, requests, Duration::ZERO);
    }

    /// Waits for the turn of one stage of a request that has begun. The request holds nothing while it waits.
    ///
    /// # Errors
    /// [`AdmissionError`]: this stage was not executed.
    pub async fn stage(&self, ask: AdmissionRequest) -> Result<HeldUnits, AdmissionError> {
        let held = self.wait(ask).await?;
        Ok(self.hand_over(held, ask.class, ask.cost))
    }

    /// Passes held units on to a stage that begins now.
    pub fn hand_over(&self, mut held: HeldUnits, class: Class, cost: Cost) -> HeldUnits {
        held.timed = Signal::of_piece(class, cost).map(|signal| (signal, self.now()));
        held
    }

    async fn wait(&self, ask: AdmissionRequest) -> Result<HeldUnits, AdmissionError> {
        let shared = &self.0;
        let age = match ask.priority {
            Priority::New => QUEUE_AGE_MAX,
            Priority::Prepaid | Priority::Early | Priority::Later => STAGE_AGE_MAX,
        };
        let began = shared.clock.now();
        if !shared.enabled {
            return Ok(shared.free(ask.account));
        }
        if ask.deadline <= began {
            return Err(shared.refuse(ask.account, ask.class, AdmissionError::Deadline, Duration::ZERO));
        }
        let (decision, waiting) = oneshot::channel();
        let AdmissionRequest { weight, cost, priority, .. } = ask;
        let claim = Claim { account: queued_as(ask.account), weight, cost: cost.units(), priority };
        let Some(position) = Shared::join(shared, claim, Waiting { since: began, decision }) else {
            return Err(shared.refuse(ask.account, ask.class, AdmissionError::QueueFull, Duration::ZERO));
        };
        // Leaves the queue however the wait ends.
        let place = Place { shared, position };
        let outcome = shared.decided(waiting, began + age, ask.deadline).await;
        drop(place);
        let waited = shared.clock.now() - began;
        metrics::histogram!("bulkhead_admission_queue_seconds", "class" => ask.class.name())
            .record(waited.as_secs_f64());
        match outcome {
            Ok(held) => {
                shared.state.lock().top.charged(began + waited, ask.account, priority.owes(ask.cost.units()), waited);
                Ok(held)
            }
            Err(why) => Err(shared.refuse(ask.account, ask.class, why, waited)),
        }
    }

    /// Records how long a whole request took, in the cell's own time.
    pub fn sample(&self, class: Class, cost: Cost, took: Duration) {
        if let Some(signal) = Signal::of_request(class, cost) {
            let now = self.0.clock.now();
            let mut state = self.0.state.lock();
            state.adaptive.sample(now, signal, took);
            Shared::dispatch(&self.0, state, now);
        }
    }

    /// Counts requests that were refused before they reached the gate because their account was over `limit`.
    pub fn over_limit(&self, account: AccountId, limit: &'static str, requests: u64) {
        let now = self.0.clock.now();
        let mut state = self.0.state.lock();
        *state.over.entry(limit).or_default() += requests;
        state.top.refused(now, account, requests, Duration::ZERO);
    }

    /// Counts a request that was not refused. `failed`: it failed for no fault of its client.
    pub fn answered(&self, failed: bool) {
        self.0.answered.fetch_add(1, Ordering::Relaxed);
        self.0.failed.fetch_add(failed.into(), Ordering::Relaxed);
    }

    /// The used part of the limit in percent; 100 while any request waits.
    pub fn utilisation(&self) -> u64 {
        let now = self.0.clock.now();
        let state = self.0.state.lock();
        if state.queue.is_empty() { (state.held * 100 / state.adaptive.limit(now).max(1)).min(100) } else { 100 }
    }

    /// Whether tenants' tail latency has recently been high.
    pub fn is_slow(&self) -> bool {
        self.0.state.lock().adaptive.is_slow(self.now())
    }

    pub fn load(&self) -> Load {
        let now = self.0.clock.now();
        let state = self.0.state.lock();
        Load {
            enabled: self.0.enabled,
            limit: state.adaptive.limit(now),
            held: state.held,
            queued: state.queue.len(),
            admitted: state.admitted,
            answered: self.0.answered.load(Ordering::Relaxed),
            failed: self.0.failed.load(Ordering::Relaxed),
            refused: AdmissionError::ALL.map(|why| (why, state.refused[why.index()])),
            over: state.over.clone(),
            accounts: state.top.list(now),
        }
    }

    pub fn now(&self) -> Instant {
        self.0.clock.now()
    }
}

impl Shared {
    /// Admits a stage that holds no units.
    fn free(&self, account: AccountId) -> HeldUnits {
        HeldUnits { shared: Weak::new(), account, units: 0, timed: None }
    }

    /// Waits for the outcome until the request is too old or, while only its own account waits, until 2 s before its deadline.
    async fn decided(
        &self,
        mut waiting: Decision,
        too_old: Instant,
        deadline: Instant,
    ) -> Result<HeldUnits, AdmissionError> {
        let mut why = if deadline <= too_old { AdmissionError::Deadline } else { AdmissionError::TooOld };
        let mut told = timeout_at(deadline.min(too_old), &mut waiting).await;
        if told.is_err() && deadline > too_old + QUEUE_ALONE_LEFT && !self.state.lock().queue.is_shared() {
            why = AdmissionError::Deadline;
            told = timeout_at(deadline - QUEUE_ALONE_LEFT, waiting).await;
        }
        match told {
            Ok(Ok(outcome)) => outcome,
            // Not expected: whoever removes a waiting request from the queue sends it an outcome.
            Ok(Err(_)) => Err(AdmissionError::QueueFull),
            Err(_) => Err(why),
        }
    }

    fn join(shared: &Arc<Self>, claim: Claim, waiting: Waiting) -> Option<QueuePosition> {
        let now = waiting.since;
        let mut state = shared.state.lock();
        let shard = state.shard(claim.account);
        let (position, gone) = match state.queue.join(claim, &shard, waiting) {
            Joined::Waits(position) => (Some(position), None),
            Joined::Instead(position, gone) => (Some(position), Some(gone)),
            Joined::Refused(_) => (None, None),
        };
        Self::dispatch(shared, state, now);
        if let Some(gone) = gone {
            // The removed request counts its own refusal. It may have left, so a failed send is fine.
            drop(gone.decision.send(Err(AdmissionError::QueueFull)));
        }
        position
    }

    /// Admits every request whose turn has come and that fits the limit. If the queue stands and several accounts wait, first
    /// refuses all requests that waited too long: refused only at their turn, they would wait longer, while their clients retry
    /// elsewhere. Sends the outcomes after releasing the lock, because a [`HeldUnits`] sent to a request that has left is dropped at
    /// once, which takes the lock.
    fn dispatch(shared: &Arc<Self>, mut state: parking_lot::MutexGuard<'_, State>, now: Instant) {
        let mut told = Vec::new();
        let patience = state.codel.patience(now);
        let limit = state.adaptive.limit(now);
        let is_late = |waiting: &Waiting| now.saturating_duration_since(waiting.since) > patience;
        if state.queue.is_shared() {
            while let Some(late) = state.queue.next_late(is_late) {
                told.push((late.decision, Err(AdmissionError::TooOld)));
            }
        }
        while let Some((claim, waiting)) = {
            let State { queue, held, accounts, .. } = &mut *state;
            let of = |account| accounts.get(&account).copied().unwrap_or(0);
            queue.next(|claim| room(limit, *held, of(claim.account), claim.cost))
        } {
            told.push((waiting.decision, Ok(state.hold(shared, &claim))));
        }
        let several = state.queue.is_shared();
        state.codel.waits(now, several);
        if !state.queue.is_empty() {
            state.adaptive.held_back();
        }
        drop(state);
        for (one, decision) in told {
            drop(one.send(decision));
        }
    }

    fn refuse(&self, account: AccountId, class: Class, why: AdmissionError, waited: Duration) -> AdmissionError {
        self.count(account, class, why, 1, waited);
        why
    }

    fn count(&self, account: AccountId, class: Class, why: AdmissionError, requests: u64, waited: Duration) {
        let now = self.clock.now();
        let mut state = self.state.lock();
        state.refused[why.index()] += requests;
        state.top.refused(now, account, requests, waited);
        drop(state);
        metrics::counter!("bulkhead_admission_refusals_total", "reason" => why.name(), "class" => class.name())
            .increment(requests);
    }
}

/// A place in the queue, given up on drop.
struct Place<'s> {
    shared: &'s Arc<Shared>,
    position: QueuePosition,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        let now = self.shared.clock.now();
        let mut state = self.shared.state.lock();
        // Requests behind it may fit now.
        if let Some(left) = state.queue.leave(self.position) {
            Shared::dispatch(self.shared, state, now);
            drop(left);
        }
    }
}

#[cfg(test)]
mod tests;
