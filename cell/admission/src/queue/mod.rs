//! Fair queueing decides which waiting request is served next. Requests wait in queues chosen by account, and the
//! queues are served by surplus round robin. Costs are in units of one 4 KiB GET. A stage is a later step of a request
//! that has already been admitted. This module does no I/O and reads no clock.
//!
//! - Shuffle sharding: an account uses [`QUEUES_PER_ACCOUNT`] of the [`ADMISSION_QUEUE_COUNT`] queues (its *shuffle
//!   shard*), chosen by a hash with a fixed key, and joins the shortest. Two accounts have the same shard with a
//!   probability of 7·10⁻¹³. Eight busy accounts cover all queues of a ninth with a probability of less than 1 in
//!   1,800.
//! - In each round, every queue may spend [`QUEUE_QUANTUM`] units. A queue with any credit left is served. If its
//!   request costs more than the credit, the queue goes into debt and waits until the debt is paid off. A large request
//!   therefore waits for one round, like a small one.
//! - A request is charged its cost, divided by its account's weight and multiplied by the number of queues in which the
//!   account waits. An account therefore gets a share that matches its weight, however many queues it fills.
//! - If an account had no waiting request and its queue is empty, its request goes first, so an account that sends few
//!   requests does not wait behind backlogs.
//! - All queues are bounded. When the total limit is reached, the newest request of the longest queue is evicted,
//!   unless the new request's queue is equally long. Stages of started requests are counted separately, so they never
//!   take space from new requests.
//! - Within a queue, such stages and new requests are served alternately, stages first. Otherwise a request would wait
//!   the full queue time for each stage, holding memory meanwhile. The first stages of a request go ahead of everything
//!   in all queues, because the request has already waited once. A request of ordinary size therefore waits only once,
//!   and the later stages of a very large one are limited to its account's share.

use bulkhead_cell_limits::{
    ADMISSION_QUEUE_COUNT, DEFAULT_SCHEDULING_WEIGHT, QUEUE_LENGTH_MAX, QUEUE_QUANTUM, QUEUED_REQUESTS_MAX,
    QUEUES_PER_ACCOUNT, STANDING_QUEUE_EXEMPT_REQUESTS,
};
use bulkhead_model::AccountId;
use sha2::{Digest as _, Sha256};
use std::collections::{HashMap, VecDeque};

const DEFAULT_WEIGHT: u64 = DEFAULT_SCHEDULING_WEIGHT as u64;
/// Credit that a queue gets per round.
const CREDIT_PER_ROUND: i64 = (QUEUE_QUANTUM * DEFAULT_WEIGHT) as i64;

/// The properties of a request or stage that determine its position in the queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuedWork {
    pub account: AccountId,
    /// The account's weight, relative to [`DEFAULT_SCHEDULING_WEIGHT`].
    pub weight: u32,
    /// The cost in units.
    pub cost: u64,
    pub priority: Priority,
}

/// The priority of a request or stage in its queue, highest first. Every priority except `NewRequest` belongs to a
/// request that has already been admitted. These stages have their own queue space; their number is bounded by the
/// memory available for request bodies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The first stage of a request that gave up its units of the concurrency limit because its client was slow. It is
    /// served like `EarlyStage`, but is not charged, because its cost was charged when the request was admitted.
    PrepaidStage,
    /// One of the first stages of a request, or a retry of a request that may have been executed. It is served as soon
    /// as there is capacity, and its queue is charged the cost.
    EarlyStage,
    LaterStage,
    /// A request that has not been admitted yet.
    NewRequest,
}

impl Priority {
    /// Whether a stage with this priority goes ahead of everything else in all queues.
    fn is_prepaid_or_early(self) -> bool {
        matches!(self, Self::PrepaidStage | Self::EarlyStage)
    }

    /// Returns the part of `cost` that is still to be charged.
    pub fn uncharged_cost(self, cost: u64) -> u64 {
        if self == Self::PrepaidStage { 0 } else { cost }
    }
}

/// The position of a waiting request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuePosition {
    queue_index: usize,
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

/// The outcome of joining a queue.
#[derive(Debug)]
pub enum EnqueueResult<T> {
    Queued(QueuePosition),
    /// The request was queued, and a request of the longest queue was evicted to make space.
    QueuedWithEviction(QueuePosition, T),
    /// All queues of the account's shuffle shard are full, or the total limit is reached and no queue is longer than
    /// the request's own.
    Rejected(T),
}

struct Entry<T> {
    work: QueuedWork,
    sequence: u64,
    waiter: T,
}

struct Queue<T> {
    entries: VecDeque<Entry<T>>,
    /// The credit that the queue may still spend in this round, or its debt if negative. One cost unit is
    /// [`DEFAULT_SCHEDULING_WEIGHT`] credits.
    credit: i64,
    /// The last round for which this queue has received its credit.
    last_credited_round: u64,
    /// The account whose request used up the credit and put the queue into debt.
    debt_caused_by: Option<AccountId>,
    /// The number of entries that are stages of started requests. They are at the front.
    stage_count: usize,
    /// Set if the entry served last had priority `LaterStage`, so that a new request is served next.
    new_request_is_next: bool,
}

impl<T> Queue<T> {
    /// The index of the entry that the queue serves next.
    fn next_index(&self) -> Option<usize> {
        let first_priority = self.entries.front()?.work.priority;
        let yields_to_new_request =
            first_priority == Priority::LaterStage && self.new_request_is_next && self.new_request_count() > 0;
        Some(if yields_to_new_request { self.stage_count } else { 0 })
    }

    fn next_work(&self) -> Option<QueuedWork> {
        self.entries.get(self.next_index()?).map(|entry| entry.work)
    }

    /// The number of new requests.
    fn new_request_count(&self) -> usize {
        self.entries.len() - self.stage_count
    }

    /// Whether the queue has no space for another entry of this priority.
    fn is_full(&self, priority: Priority) -> bool {
        match priority {
            Priority::NewRequest => self.new_request_count() >= QUEUE_LENGTH_MAX,
            Priority::PrepaidStage | Priority::EarlyStage | Priority::LaterStage => {
                self.stage_count >= QUEUE_LENGTH_MAX * 2
            }
        }
    }

    /// Returns the credit that the queue will have in `round`. Each round adds [`CREDIT_PER_ROUND`], even while the
    /// queue is empty, so debts are paid off over time. Credit never exceeds [`CREDIT_PER_ROUND`].
    fn credit_in_round(&self, round: u64) -> i64 {
        let rounds = i64::try_from(round - self.last_credited_round).unwrap_or(i64::MAX);
        match rounds {
            0 => self.credit,
            _ => self.credit.saturating_add(rounds.saturating_mul(CREDIT_PER_ROUND)).min(CREDIT_PER_ROUND),
        }
    }
}

/// The set of queues that all accounts share. `T` is the caller's handle for a waiting request.
pub struct FairQueue<T> {
    queues: Vec<Queue<T>>,
    /// For each account with waiting requests: the indexes of the queues that it is using, each with its number of
    /// requests in that queue.
    queues_by_account: HashMap<AccountId, Vec<(usize, usize)>>,
    /// The queues that are not empty, in the order in which they are served.
    round_robin: VecDeque<usize>,
    round: u64,
    len: usize,
    /// The number of entries that are stages of started requests, and the number of those with priority `PrepaidStage`
    /// or `EarlyStage`.
    stage_count: usize,
    early_stage_count: usize,
    next_sequence: u64,
}

/// Returns the queues of an account. The algorithm must not change, because that would change which accounts share
/// queues.
pub fn shuffle_shard(account: AccountId) -> [usize; QUEUES_PER_ACCOUNT] {
    let digest =
        Sha256::new().chain_update(b"bulkhead queues 1").chain_update(account.value().to_le_bytes()).finalize();
    let mut hash_bits = u128::from_le_bytes(digest[..16].try_into().expect("a digest has 32 bytes"));
    let mut queue_indexes: [usize; ADMISSION_QUEUE_COUNT] = std::array::from_fn(|queue| queue);
    std::array::from_fn(|index| {
        let remaining = (ADMISSION_QUEUE_COUNT - index) as u128;
        let chosen_index =
            index + usize::try_from(hash_bits % remaining).expect("the index is below the number of queues");
        hash_bits /= remaining;
        queue_indexes.swap(index, chosen_index);
        queue_indexes[index]
    })
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        let new_queue = |_| Queue {
            entries: VecDeque::new(),
            credit: 0,
            last_credited_round: 0,
            debt_caused_by: None,
            stage_count: 0,
            new_request_is_next: false,
        };

        Self {
            queues: (0..ADMISSION_QUEUE_COUNT).map(new_queue).collect(),
            queues_by_account: HashMap::new(),
            round_robin: VecDeque::with_capacity(ADMISSION_QUEUE_COUNT),
            round: 1,
            len: 0,
            stage_count: 0,
            early_stage_count: 0,
            next_sequence: 0,
        }
    }
}

impl<T> FairQueue<T> {
    /// Returns the number of waiting requests.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether more than one account is waiting. A single account delays no other account.
    pub fn has_multiple_accounts(&self) -> bool {
        self.queues_by_account.len() > 1
    }

    /// Whether all queues of a shuffle shard are full for new requests.
    pub fn is_full(&self, shuffle_shard: impl FnOnce() -> [usize; QUEUES_PER_ACCOUNT]) -> bool {
        // Check the total first, because computing a shuffle shard is more expensive.
        self.len >= QUEUES_PER_ACCOUNT * QUEUE_LENGTH_MAX
            && shuffle_shard().iter().all(|queue| self.queues[*queue].is_full(Priority::NewRequest))
    }

    /// Queues a request in the shortest queue of its account's `shuffle_shard`. Stages of started requests go ahead of
    /// new requests.
    ///
    /// Among equally short queues, one that is not in debt because of another account is preferred. The account's own
    /// debts do not affect the choice, so that it cannot escape them by switching queues.
    pub fn try_enqueue(
        &mut self,
        work: QueuedWork,
        shuffle_shard: &[usize; QUEUES_PER_ACCOUNT],
        waiter: T,
    ) -> EnqueueResult<T> {
        let sort_key = |queue: &&usize| {
            let queue = &self.queues[**queue];
            let entries_ahead =
                if work.priority == Priority::NewRequest { queue.entries.len() } else { queue.stage_count };
            let in_debt_from_other_account =
                queue.debt_caused_by != Some(work.account) && queue.credit_in_round(self.round) <= 0;
            (queue.is_full(work.priority), entries_ahead, in_debt_from_other_account)
        };

        let queue_index = *shuffle_shard.iter().min_by_key(sort_key).expect("a shuffle shard is not empty");
        if self.queues[queue_index].is_full(work.priority) {
            return EnqueueResult::Rejected(waiter);
        }

        let total_queued = match work.priority {
            Priority::NewRequest => self.len - self.stage_count,
            Priority::PrepaidStage | Priority::EarlyStage | Priority::LaterStage => self.stage_count,
        };

        if total_queued < QUEUED_REQUESTS_MAX {
            return EnqueueResult::Queued(self.push(queue_index, work, waiter));
        }

        let evicted = match work.priority {
            Priority::NewRequest => self.evict_from_longest(self.queues[queue_index].new_request_count() + 1),
            Priority::PrepaidStage | Priority::EarlyStage | Priority::LaterStage => None,
        };

        match evicted {
            Some(evicted) => EnqueueResult::QueuedWithEviction(self.push(queue_index, work, waiter), evicted.waiter),
            None => EnqueueResult::Rejected(waiter),
        }
    }

    /// Evicts the most recent new request from the queue that has the most new requests, if that queue has more than
    /// `length_threshold` of them.
    fn evict_from_longest(&mut self, length_threshold: usize) -> Option<Entry<T>> {
        let longest = (0..ADMISSION_QUEUE_COUNT).max_by_key(|queue| self.queues[*queue].new_request_count())?;
        if self.queues[longest].new_request_count() <= length_threshold {
            return None;
        }
        let newest =
            self.queues[longest].entries.iter().rposition(|entry| entry.work.priority == Priority::NewRequest)?;
        self.take(longest, newest)
    }

    fn push(&mut self, queue: usize, work: QueuedWork, waiter: T) -> QueuePosition {
        let sequence = self.next_sequence;
        self.next_sequence += 1;
        self.len += 1;

        let stage_increment = usize::from(work.priority != Priority::NewRequest);
        self.stage_count += stage_increment;
        self.early_stage_count += usize::from(work.priority.is_prepaid_or_early());

        let account_queues = self.queues_by_account.entry(work.account).or_default();
        let account_had_no_waiting_request = account_queues.is_empty();
        match account_queues.iter_mut().find(|(queue_index, _)| *queue_index == queue) {
            Some((_, count)) => *count += 1,
            None => account_queues.push((queue, 1)),
        }

        let target_queue = &mut self.queues[queue];
        if target_queue.entries.is_empty() {
            target_queue.credit = target_queue.credit_in_round(self.round);
            target_queue.last_credited_round = self.round;
            // Only an account with no other waiting request goes to the front of the round robin.
            if account_had_no_waiting_request {
                self.round_robin.push_front(queue)
            } else {
                self.round_robin.push_back(queue)
            }
        }

        let index = target_queue.entries.partition_point(|entry| entry.work.priority <= work.priority);
        target_queue.stage_count += stage_increment;
        target_queue.entries.insert(index, Entry { work, sequence, waiter });
        QueuePosition { queue_index: queue, sequence }
    }

    /// Removes a request that has stopped waiting. Returns `None` if it had already been served.
    pub fn remove(&mut self, position: QueuePosition) -> Option<T> {
        let index =
            self.queues[position.queue_index].entries.iter().position(|entry| entry.sequence == position.sequence)?;
        self.take(position.queue_index, index).map(|entry| entry.waiter)
    }

    fn take(&mut self, queue: usize, index: usize) -> Option<Entry<T>> {
        let entry = self.queues[queue].entries.remove(index)?;
        let stage_decrement = usize::from(entry.work.priority != Priority::NewRequest);
        self.queues[queue].stage_count -= stage_decrement;
        self.stage_count -= stage_decrement;
        self.early_stage_count -= usize::from(entry.work.priority.is_prepaid_or_early());
        self.len -= 1;
        if self.queues[queue].entries.is_empty() {
            self.round_robin.retain(|queue_index| *queue_index != queue);
        }

        if let Some(account_queues) = self.queues_by_account.get_mut(&entry.work.account) {
            account_queues
                .iter_mut()
                .filter(|(queue_index, _)| *queue_index == queue)
                .for_each(|(_, count)| *count -= 1);
            account_queues.retain(|(_, count)| *count > 0);
            if account_queues.is_empty() {
                self.queues_by_account.remove(&entry.work.account);
            }
        }

        Some(entry)
    }

    /// Removes one new request that has waited too long, from any queue, without charging that queue. Returns `None`
    /// while no more than [`STANDING_QUEUE_EXEMPT_REQUESTS`] new requests are waiting, because they will be served
    /// soon.
    pub fn pop_overdue(&mut self, is_overdue: impl Fn(&T) -> bool) -> Option<T> {
        if self.len - self.stage_count <= STANDING_QUEUE_EXEMPT_REQUESTS {
            return None;
        }

        let has_overdue_request = |queue: &usize| {
            let queue = &self.queues[*queue];
            queue.entries.get(queue.stage_count).is_some_and(|entry| is_overdue(&entry.waiter))
        };

        let queue = self.round_robin.iter().copied().find(has_overdue_request)?;
        let index = self.queues[queue].stage_count;
        self.take(queue, index).map(|entry| entry.waiter)
    }

    /// Removes and returns the next request in round-robin order, if there is capacity for it.
    ///
    /// If the next request does not fit, no other request is served in its place, unless its queue is in debt or its
    /// account has used its share.
    ///
    /// The loop makes at most two passes over the queues. If the first pass finds all eligible queues in debt, the
    /// round counter is advanced until one of them has credit. In the second pass, that queue's next request is either
    /// served or blocks the others.
    pub fn pop_next(&mut self, check_capacity: impl Fn(&QueuedWork) -> CapacityStatus) -> Option<(QueuedWork, T)> {
        if let Some((queue, capacity_status)) = self.next_early_stage(&check_capacity) {
            return (capacity_status == CapacityStatus::Available).then(|| self.serve(queue)).flatten();
        }

        loop {
            // The number of rounds until the first queue is out of debt.
            let mut rounds_needed = i64::MAX;
            for _ in 0..self.round_robin.len() {
                let queue = *self.round_robin.front()?;
                let work = self.queues[queue].next_work()?;
                let credit = self.queues[queue].credit;
                match check_capacity(&work) {
                    CapacityStatus::AccountShareExhausted => {}
                    CapacityStatus::Available | CapacityStatus::Exhausted if credit <= 0 => {
                        rounds_needed = rounds_needed.min(1 - credit / CREDIT_PER_ROUND)
                    }
                    CapacityStatus::Exhausted => return None,
                    CapacityStatus::Available => return self.serve(queue),
                }

                self.round_robin.rotate_left(1);
            }

            if rounds_needed == i64::MAX {
                return None;
            }
            self.advance_rounds(rounds_needed.unsigned_abs());
        }
    }

    /// Returns the queue with the longest-waiting entry of priority `PrepaidStage` or `EarlyStage`, and whether there
    /// is capacity for that entry. Accounts that have used their share are skipped.
    fn next_early_stage(
        &self,
        check_capacity: impl Fn(&QueuedWork) -> CapacityStatus,
    ) -> Option<(usize, CapacityStatus)> {
        if self.early_stage_count == 0 {
            return None;
        }

        let early_stage_at_front = |queue: &usize| {
            let head = self.queues[*queue].entries.front().filter(|head| head.work.priority.is_prepaid_or_early())?;
            let capacity_status = check_capacity(&head.work);
            (capacity_status != CapacityStatus::AccountShareExhausted).then_some((
                head.sequence,
                *queue,
                capacity_status,
            ))
        };

        let (_, queue, capacity_status) =
            self.round_robin.iter().filter_map(early_stage_at_front).min_by_key(|(sequence, ..)| *sequence)?;
        Some((queue, capacity_status))
    }

    /// Removes and returns the next request of a queue, and charges the queue for it.
    fn serve(&mut self, queue_index: usize) -> Option<(QueuedWork, T)> {
        let entry_index = self.queues[queue_index].next_index()?;
        let work = self.queues[queue_index].entries.get(entry_index)?.work;
        let charge = self.charge_for(&work);
        let charged_queue = &mut self.queues[queue_index];

        // An early stage does not affect the alternation between later stages and new requests.
        if !work.priority.is_prepaid_or_early() {
            charged_queue.new_request_is_next = work.priority == Priority::LaterStage;
        }

        charged_queue.credit = charged_queue.credit.saturating_sub(charge);
        if charged_queue.credit <= 0 {
            charged_queue.debt_caused_by = Some(work.account);
        }
        self.take(queue_index, entry_index).map(|entry| (entry.work, entry.waiter))
    }

    /// Advances the round counter, and gives each non-empty queue its credit for those rounds. Credit never exceeds
    /// [`CREDIT_PER_ROUND`].
    fn advance_rounds(&mut self, rounds: u64) {
        self.round += rounds;
        for queue in &self.round_robin {
            let queue = &mut self.queues[*queue];
            queue.credit = queue.credit_in_round(self.round);
            queue.last_credited_round = self.round;
        }
    }

    /// Returns the amount that a request deducts from its queue's credit.
    fn charge_for(&self, work: &QueuedWork) -> i64 {
        let queue_count = self.queues_by_account.get(&work.account).map_or(1, Vec::len) as u64;
        let charge = (work.priority.uncharged_cost(work.cost) * queue_count * DEFAULT_WEIGHT * DEFAULT_WEIGHT)
            .div_ceil(u64::from(work.weight.max(1)));
        i64::try_from(charge).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests;
