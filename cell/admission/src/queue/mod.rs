//! Fair queueing decides which waiting request is served next. Costs are in units of one 4 KiB GET. A stage is a later
//! step of a request that has already been admitted. This module does no I/O and reads no clock.
//!
//! - Accounts are served by start-time fair queueing. Each account has a virtual time, which advances by the cost of
//!   its work divided by its weight, and the account with the earliest virtual time goes next. An account that sends
//!   few requests therefore does not wait behind backlogs.
//! - The new requests of one account are served in the order of their arrival, so none of them starves.
//! - The first stages of a request go ahead of all other work, because the request has already waited once. Later
//!   stages alternate with the new requests of their account. Otherwise a request would wait the full queue time for
//!   each stage, holding memory meanwhile.
//! - The queue is bounded. When it is full, the newest request of the account with the most requests is evicted. Stages
//!   are counted separately, so they never take space from new requests.

use bulkhead_cell_limits::{
    ACCOUNT_QUEUED_REQUESTS_MAX, DEFAULT_SCHEDULING_WEIGHT, QUEUED_REQUESTS_MAX, QUEUED_STAGES_MAX,
    STANDING_QUEUE_EXEMPT_REQUESTS,
};
use bulkhead_model::AccountId;
use std::collections::{BTreeMap, BTreeSet};

/// The virtual time that one unit of work takes at the default weight.
const VIRTUAL_TIME_PER_UNIT: u64 = 1_000;
/// Beyond this number of accounts, the virtual times of those with no waiting work are forgotten.
const TRACKED_ACCOUNTS_MAX: usize = 4 * QUEUED_REQUESTS_MAX;

/// The properties of a request or stage that determine its position in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuedWork {
    pub account: AccountId,
    /// The account's weight, relative to [`DEFAULT_SCHEDULING_WEIGHT`].
    pub weight: u32,
    /// The cost in units.
    pub cost: u64,
    pub priority: Priority,
    /// Whether the request changes data.
    pub is_write: bool,
}

/// The priority of a request or stage, highest first. Every priority except `NewRequest` belongs to a request that has
/// already been admitted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The first stage of a request that gave up its units of the concurrency limit because its client was slow. It is
    /// served like `EarlyStage`, but is not charged, because its cost was charged when the request was admitted.
    PrepaidStage,
    /// One of the first stages of a request, or a retry of a request that may have been executed. It is served as soon
    /// as there is capacity, and its account is charged the cost.
    EarlyStage,
    LaterStage,
    /// A request that has not been admitted yet.
    NewRequest,
}

impl Priority {
    fn is_prepaid_or_early(self) -> bool {
        matches!(self, Self::PrepaidStage | Self::EarlyStage)
    }

    /// Returns the part of `cost` that is still to be charged.
    pub fn uncharged_cost(self, cost: u64) -> u64 {
        if self == Self::PrepaidStage { 0 } else { cost }
    }
}

/// The position of waiting work. Positions sort by account, then by priority, then by arrival.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct QueuePosition {
    account: AccountId,
    priority: Priority,
    sequence: u64,
}

/// Whether there is capacity for a request to start now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CapacityStatus {
    Available,
    /// The account has used its maximum share of the concurrency limit, so other accounts may go first.
    AccountShareExhausted,
    /// The whole concurrency limit is used up. If the request is next in line, no other request may overtake it.
    Exhausted,
}

/// The outcome of joining the queue.
#[derive(Debug)]
pub enum EnqueueResult<T> {
    Queued(QueuePosition),
    /// The request was queued, and a request of another account was evicted to make space.
    QueuedWithEviction(QueuePosition, T),
    /// The account has too much waiting work, or the queue is full and no other account has more.
    Rejected(T),
}

struct AccountState {
    /// The virtual time at which the account's last served work ends.
    virtual_time: u64,
    new_request_count: usize,
    stage_count: usize,
    /// Set at first and after a `LaterStage` was served, so that a new request is served next.
    new_request_is_next: bool,
    /// The account's entry in [`FairQueue::turns`], if it has waiting work.
    turn: Option<Turn>,
}

impl Default for AccountState {
    fn default() -> Self {
        Self { virtual_time: 0, new_request_count: 0, stage_count: 0, new_request_is_next: true, turn: None }
    }
}

/// The next work of an account. Turns sort in the order in which they are served.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Turn {
    /// `None` for a prepaid or early stage, which goes first.
    virtual_time: Option<u64>,
    sequence: u64,
    position: QueuePosition,
}

/// The waiting work of all accounts. `T` is the caller's handle for a waiting request.
pub struct FairQueue<T> {
    entries: BTreeMap<QueuePosition, (QueuedWork, T)>,
    /// The positions of all new requests, by sequence number.
    new_requests: BTreeMap<u64, QueuePosition>,
    accounts: BTreeMap<AccountId, AccountState>,
    turns: BTreeSet<Turn>,
    /// The virtual time at which the last served work started. An account that was idle continues from here, so it
    /// cannot save up its share.
    virtual_time: u64,
    next_sequence: u64,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self {
            entries: BTreeMap::new(),
            new_requests: BTreeMap::new(),
            accounts: BTreeMap::new(),
            turns: BTreeSet::new(),
            virtual_time: 0,
            next_sequence: 0,
        }
    }
}

impl<T> FairQueue<T> {
    /// Returns the number of waiting requests and stages.
    pub fn len(&self) -> usize {
        self.entries.len()
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether more than one account is waiting. A single account delays no other account.
    pub fn has_multiple_accounts(&self) -> bool {
        self.turns.len() > 1
    }

    /// Whether the account has as many new requests waiting as it may.
    pub fn is_full(&self, account: AccountId) -> bool {
        self.accounts.get(&account).is_some_and(|state| state.new_request_count >= ACCOUNT_QUEUED_REQUESTS_MAX)
    }

    pub fn try_enqueue(&mut self, work: QueuedWork, waiter: T) -> EnqueueResult<T> {
        let (new_request_count, stage_count) =
            self.accounts.get(&work.account).map_or((0, 0), |state| (state.new_request_count, state.stage_count));

        if work.priority != Priority::NewRequest {
            let is_full = stage_count >= QUEUED_STAGES_MAX / 2
                || self.entries.len() - self.new_requests.len() >= QUEUED_STAGES_MAX;
            return if is_full {
                EnqueueResult::Rejected(waiter)
            } else {
                EnqueueResult::Queued(self.push(work, waiter))
            };
        }

        if new_request_count >= ACCOUNT_QUEUED_REQUESTS_MAX {
            return EnqueueResult::Rejected(waiter);
        }
        if self.new_requests.len() < QUEUED_REQUESTS_MAX {
            return EnqueueResult::Queued(self.push(work, waiter));
        }

        match self.evict_from_longest_backlog(new_request_count + 1) {
            Some(evicted) => EnqueueResult::QueuedWithEviction(self.push(work, waiter), evicted),
            None => EnqueueResult::Rejected(waiter),
        }
    }

    /// Evicts the newest request of the account with the most new requests, if it has more than `threshold`.
    fn evict_from_longest_backlog(&mut self, threshold: usize) -> Option<T> {
        let (account, _) = self
            .accounts
            .iter()
            .filter(|(_, state)| state.new_request_count > threshold)
            .max_by_key(|(_, state)| state.new_request_count)?;
        let newest = self.positions(*account, Priority::NewRequest).next_back()?;
        self.remove(newest)
    }

    /// Returns the positions of an account's work with this or a lower priority, in order.
    fn positions(&self, account: AccountId, priority: Priority) -> impl DoubleEndedIterator<Item = QueuePosition> {
        let first = QueuePosition { account, priority, sequence: 0 };
        let last = QueuePosition { account, priority: Priority::NewRequest, sequence: u64::MAX };
        self.entries.range(first..=last).map(|(position, _)| *position)
    }

    fn push(&mut self, work: QueuedWork, waiter: T) -> QueuePosition {
        if self.accounts.len() >= TRACKED_ACCOUNTS_MAX {
            self.accounts.retain(|_, state| state.turn.is_some());
        }

        let position = QueuePosition { account: work.account, priority: work.priority, sequence: self.next_sequence };
        self.next_sequence += 1;
        self.entries.insert(position, (work, waiter));

        let state = self.accounts.entry(work.account).or_default();
        if work.priority == Priority::NewRequest {
            state.new_request_count += 1;
            self.new_requests.insert(position.sequence, position);
        } else {
            state.stage_count += 1;
        }

        self.update_turn(work.account);
        position
    }

    /// Removes work that has stopped waiting, without charging its account. Returns `None` if it is no longer queued.
    pub fn remove(&mut self, position: QueuePosition) -> Option<T> {
        let (_, waiter) = self.entries.remove(&position)?;
        let state = self.accounts.get_mut(&position.account).expect("an account with waiting work is tracked");
        if self.new_requests.remove(&position.sequence).is_some() {
            state.new_request_count -= 1;
        } else {
            state.stage_count -= 1;
        }

        self.update_turn(position.account);
        if self.entries.is_empty() {
            self.accounts.clear();
            self.virtual_time = 0;
        }
        Some(waiter)
    }

    /// Chooses the next work of an account after its waiting work or its virtual time has changed.
    fn update_turn(&mut self, account: AccountId) {
        let first = self.positions(account, Priority::PrepaidStage).next();
        let first_new_request = self.positions(account, Priority::NewRequest).next();
        let state = self.accounts.get_mut(&account).expect("the account is tracked");
        if let Some(turn) = state.turn {
            self.turns.remove(&turn);
        }

        let position = match first {
            Some(first) if first.priority == Priority::LaterStage && state.new_request_is_next => {
                first_new_request.or(Some(first))
            }
            first => first,
        };

        state.turn = position.map(|position| Turn {
            virtual_time: (!position.priority.is_prepaid_or_early()).then_some(state.virtual_time),
            sequence: position.sequence,
            position,
        });
        self.turns.extend(state.turn);
    }

    /// Removes the oldest new request if it has waited too long. Returns `None` while no more than
    /// [`STANDING_QUEUE_EXEMPT_REQUESTS`] new requests are waiting, because they will be served soon.
    pub fn pop_overdue(&mut self, is_overdue: impl Fn(&T) -> bool) -> Option<T> {
        if self.new_requests.len() <= STANDING_QUEUE_EXEMPT_REQUESTS {
            return None;
        }

        let oldest = *self.new_requests.values().next()?;
        let (_, waiter) = &self.entries[&oldest];
        if is_overdue(waiter) { self.remove(oldest) } else { None }
    }

    /// Removes and returns the next work, if there is capacity for it. Accounts that have used their share are skipped.
    /// Otherwise, no work is served in place of work that does not fit.
    pub fn pop_next(&mut self, check_capacity: impl Fn(&QueuedWork) -> CapacityStatus) -> Option<(QueuedWork, T)> {
        for turn in &self.turns {
            let position = turn.position;
            let (work, _) = self.entries[&position];
            match check_capacity(&work) {
                CapacityStatus::AccountShareExhausted => {}
                CapacityStatus::Exhausted => return None,
                CapacityStatus::Available => {
                    self.charge(&work);
                    return self.remove(position).map(|waiter| (work, waiter));
                }
            }
        }

        None
    }

    fn charge(&mut self, work: &QueuedWork) {
        let state = self.accounts.get_mut(&work.account).expect("an account with waiting work is tracked");
        let starts_at = state.virtual_time.max(self.virtual_time);
        let duration = work.priority.uncharged_cost(work.cost) * VIRTUAL_TIME_PER_UNIT;
        let weighted_duration = (duration * u64::from(DEFAULT_SCHEDULING_WEIGHT)).div_ceil(work.weight.max(1).into());
        state.virtual_time = starts_at.saturating_add(weighted_duration);

        // An early stage is served out of turn, so it must not change the order of other work.
        if !work.priority.is_prepaid_or_early() {
            self.virtual_time = starts_at;
            state.new_request_is_next = work.priority == Priority::LaterStage;
        }
    }
}

#[cfg(test)]
mod tests;
