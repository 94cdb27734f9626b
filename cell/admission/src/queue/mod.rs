//! Fair queueing: which waiting request is served next. Requests wait in queues by account, served by surplus round robin.
//! Pure.
//!
//! - Shuffle sharding: an account has [`QUEUES_PER_ACCOUNT`] of the [`QUEUES`] queues (its hand), chosen by a hash with a fixed key,
//!   and joins the shortest. Two accounts have the same hand with a probability of 7·10⁻¹³; eight busy accounts cover all
//!   queues of a ninth with less than 1 in 1,800.
//! - In a round every queue may spend [`QUEUE_QUANTUM`] units. A queue with credit left has its turn. If its request costs
//!   more, the queue owes the rest and waits until that is paid off. So a large request waits for one turn, like a small one.
//! - A request is charged its cost, divided by its account's weight and multiplied by the number of queues in which the account
//!   waits. So an account gets its weight's share, however many queues it fills.
//! - If an account had no waiting request and its queue is empty, its request goes first: an account that rarely asks does not
//!   wait behind backlogs.
//! - Everything is bounded. When all queues together are full, the newest request of the longest queue makes room, unless the
//!   new request's queue is as long. Stages of requests that have begun are counted separately, so they never take the room of
//!   new requests.
//! - Within a queue, such stages and new requests take turns, stages first. Otherwise a request would wait as long for each
//!   stage, holding memory meanwhile. The first stages of a request go before everything in all queues: the request already had
//!   its turn. So a request of ordinary size waits once, and an endless one waits for its account's turns.

use bulkhead_cell_limits::{
    QUEUE_LENGTH_MAX, QUEUE_QUANTUM, QUEUE_SPARED, QUEUED_MAX, QUEUES, QUEUES_PER_ACCOUNT, WEIGHT_NORMAL,
};
use bulkhead_model::AccountId;
use sha2::{Digest as _, Sha256};
use std::collections::{HashMap, VecDeque};

const NORMAL: u64 = WEIGHT_NORMAL as u64;
/// Credit that a queue gets per round.
const QUANTUM: i64 = (QUEUE_QUANTUM * NORMAL) as i64;

/// What the queue needs to know about a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Claim {
    pub account: AccountId,
    /// Relative to [`WEIGHT_NORMAL`].
    pub weight: u32,
    /// Units.
    pub cost: u64,
    pub priority: Priority,
}

/// The priority of a stage in its account's queue, highest first. Every stage but `New` belongs to a request that had its turn. Such stages have
/// room of their own, since the memory for bodies bounds their number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// The first stage, paid for at admission, of a request that released its units because its client was slow. Served like `Early`, without a charge.
    Prepaid,
    /// An early stage, or a retry of a request that may have been executed. Served as soon as there is room; its queue owes the cost.
    Early,
    Later,
    /// A new request.
    New,
}

impl Priority {
    /// Whether it goes before everything else in all queues.
    fn is_early(self) -> bool {
        matches!(self, Self::Prepaid | Self::Early)
    }

    /// The part of `cost` that is still to be charged.
    pub fn owes(self, cost: u64) -> u64 {
        if self == Self::Prepaid { 0 } else { cost }
    }
}

/// Where a request waits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct QueuePosition {
    queue: usize,
    number: u64,
}

/// Whether a request may begin now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Room {
    Enough,
    /// The account has its share: others may go first.
    AccountFull,
    /// The whole limit is used up: the request keeps its turn, if it has one.
    Full,
}

/// The outcome of joining a queue.
#[derive(Debug)]
pub enum Joined<T> {
    Waits(QueuePosition),
    /// The request waits. A request of the longest queue was removed to make room.
    Instead(QueuePosition, T),
    /// All queues of its hand are full; or all queues together are, and none is longer than its own.
    Refused(T),
}

struct Entry<T> {
    claim: Claim,
    number: u64,
    what: T,
}

struct Queue<T> {
    entries: VecDeque<Entry<T>>,
    /// What the queue may still spend in this round; negative if it owes. [`WEIGHT_NORMAL`] of these make a unit.
    credit: i64,
    /// The round up to which credit was added.
    round: u64,
    /// The account whose request used up the credit.
    debtor: Option<AccountId>,
    /// How many entries are stages of begun requests. They come first.
    begun: usize,
    /// A later stage was served last, so a new request is next.
    fresh_is_next: bool,
}

impl<T> Queue<T> {
    /// The index of the entry that the queue serves next.
    fn head(&self) -> Option<usize> {
        let first = self.entries.front()?.claim.priority;
        let gives_way = first == Priority::Later && self.fresh_is_next && self.fresh() > 0;
        Some(if gives_way { self.begun } else { 0 })
    }

    fn next_claim(&self) -> Option<Claim> {
        self.entries.get(self.head()?).map(|entry| entry.claim)
    }

    /// The number of new requests.
    fn fresh(&self) -> usize {
        self.entries.len() - self.begun
    }

    /// Whether the queue takes no more entries of this kind.
    fn is_full(&self, priority: Priority) -> bool {
        match priority {
            Priority::New => self.fresh() >= QUEUE_LENGTH_MAX,
            Priority::Prepaid | Priority::Early | Priority::Later => self.begun >= QUEUE_LENGTH_MAX * 2,
        }
    }

    /// The credit in a later round. Debt is paid off round by round, even while the queue is empty; unspent credit is
    /// forfeited.
    fn credit_in(&self, round: u64) -> i64 {
        let rounds = i64::try_from(round - self.round).unwrap_or(i64::MAX);
        match rounds {
            0 => self.credit,
            _ => self.credit.saturating_add(rounds.saturating_mul(QUANTUM)).min(QUANTUM),
        }
    }
}

/// The queues. `T` is the caller's handle of a waiting request.
pub struct FairQueue<T> {
    queues: Vec<Queue<T>>,
    /// For each account that waits: its queues, and the number of its requests in each.
    waiting: HashMap<AccountId, Vec<(usize, usize)>>,
    /// Queues that are not empty, in the order of their turns.
    turns: VecDeque<usize>,
    round: u64,
    len: usize,
    /// How many of them are stages of begun requests, and how many of those are early.
    begun: usize,
    early: usize,
    next: u64,
}

/// The queues of an account. Frozen: other hands would change which accounts share queues.
pub fn shuffle_shard(account: AccountId) -> [usize; QUEUES_PER_ACCOUNT] {
    let digest =
        Sha256::new().chain_update(b"bulkhead queues 1").chain_update(account.value().to_le_bytes()).finalize();
    let mut dealer = u128::from_le_bytes(digest[..16].try_into().expect("a digest has 32 bytes"));
    let mut deck: [usize; QUEUES] = std::array::from_fn(|queue| queue);
    std::array::from_fn(|at| {
        let left = (QUEUES - at) as u128;
        let drawn = at + usize::try_from(dealer % left).expect("less than the deck");
        dealer /= left;
        deck.swap(at, drawn);
        deck[at]
    })
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        let queue =
            |_| Queue { entries: VecDeque::new(), credit: 0, round: 0, debtor: None, begun: 0, fresh_is_next: false };
        Self {
            queues: (0..QUEUES).map(queue).collect(),
            waiting: HashMap::new(),
            turns: VecDeque::with_capacity(QUEUES),
            round: 1,
            len: 0,
            begun: 0,
            early: 0,
            next: 0,
        }
    }
}

impl<T> FairQueue<T> {
    /// Requests that wait.
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Whether more than one account waits. A single account delays nobody else.
    pub fn is_shared(&self) -> bool {
        self.waiting.len() > 1
    }

    /// Whether all queues of a hand are full for new requests.
    pub fn is_full(&self, shuffle_shard: impl FnOnce() -> [usize; QUEUES_PER_ACCOUNT]) -> bool {
        // Dealing a hand costs more than checking the total.
        self.len >= QUEUES_PER_ACCOUNT * QUEUE_LENGTH_MAX
            && shuffle_shard().iter().all(|queue| self.queues[*queue].is_full(Priority::New))
    }

    /// Queues a request in the shortest queue of `shuffle_shard`, which is its account's. Stages of begun requests go before new ones.
    /// Among equally short queues, prefers one that owes nothing for other accounts. Debts of the account itself do not count,
    /// so that it cannot dodge them.
    pub fn join(&mut self, claim: Claim, shuffle_shard: &[usize; QUEUES_PER_ACCOUNT], what: T) -> Joined<T> {
        let of = |queue: &&usize| {
            let queue = &self.queues[**queue];
            let before = if claim.priority == Priority::New { queue.entries.len() } else { queue.begun };
            let pays_for_another = queue.debtor != Some(claim.account) && queue.credit_in(self.round) <= 0;
            (queue.is_full(claim.priority), before, pays_for_another)
        };
        let queue = *shuffle_shard.iter().min_by_key(of).expect("a hand is not empty");
        if self.queues[queue].is_full(claim.priority) {
            return Joined::Refused(what);
        }
        let in_all = match claim.priority {
            Priority::New => self.len - self.begun,
            Priority::Prepaid | Priority::Early | Priority::Later => self.begun,
        };
        if in_all < QUEUED_MAX {
            return Joined::Waits(self.push(queue, claim, what));
        }
        let gone = match claim.priority {
            Priority::New => self.newest_of_the_longest(self.queues[queue].fresh() + 1),
            Priority::Prepaid | Priority::Early | Priority::Later => None,
        };
        match gone {
            Some(gone) => Joined::Instead(self.push(queue, claim, what), gone.what),
            None => Joined::Refused(what),
        }
    }

    /// Removes the newest new request from the queue that has most of them, if it has more than `length`.
    fn newest_of_the_longest(&mut self, length: usize) -> Option<Entry<T>> {
        let longest = (0..QUEUES).max_by_key(|queue| self.queues[*queue].fresh())?;
        if self.queues[longest].fresh() <= length {
            return None;
        }
        let newest = self.queues[longest].entries.iter().rposition(|entry| entry.claim.priority == Priority::New)?;
        self.take(longest, newest)
    }

    fn push(&mut self, queue: usize, claim: Claim, what: T) -> QueuePosition {
        let number = self.next;
        self.next += 1;
        self.len += 1;
        let begun = usize::from(claim.priority != Priority::New);
        self.begun += begun;
        self.early += usize::from(claim.priority.is_early());
        let places = self.waiting.entry(claim.account).or_default();
        let is_alone = places.is_empty();
        match places.iter_mut().find(|(place, _)| *place == queue) {
            Some((_, count)) => *count += 1,
            None => places.push((queue, 1)),
        }
        let joined = &mut self.queues[queue];
        if joined.entries.is_empty() {
            joined.credit = joined.credit_in(self.round);
            joined.round = self.round;
            // The queues of an account that already waits keep their order.
            if is_alone { self.turns.push_front(queue) } else { self.turns.push_back(queue) }
        }
        let at = joined.entries.partition_point(|entry| entry.claim.priority <= claim.priority);
        joined.begun += begun;
        joined.entries.insert(at, Entry { claim, number, what });
        QueuePosition { queue, number }
    }

    /// Removes a request that no longer waits. `None` if its turn had come.
    pub fn leave(&mut self, position: QueuePosition) -> Option<T> {
        let at = self.queues[position.queue].entries.iter().position(|entry| entry.number == position.number)?;
        self.take(position.queue, at).map(|entry| entry.what)
    }

    fn take(&mut self, queue: usize, at: usize) -> Option<Entry<T>> {
        let entry = self.queues[queue].entries.remove(at)?;
        let begun = usize::from(entry.claim.priority != Priority::New);
        self.queues[queue].begun -= begun;
        self.begun -= begun;
        self.early -= usize::from(entry.claim.priority.is_early());
        self.len -= 1;
        if self.queues[queue].entries.is_empty() {
            self.turns.retain(|turn| *turn != queue);
        }
        if let Some(places) = self.waiting.get_mut(&entry.claim.account) {
            places.iter_mut().filter(|(place, _)| *place == queue).for_each(|(_, count)| *count -= 1);
            places.retain(|(_, count)| *count > 0);
            if places.is_empty() {
                self.waiting.remove(&entry.claim.account);
            }
        }
        Some(entry)
    }

    /// Removes one new request that has waited too long, wherever it waits, without charging its queue. `None` while no more
    /// than [`QUEUE_SPARED`] new requests wait: they are served soon.
    pub fn next_late(&mut self, is_late: impl Fn(&T) -> bool) -> Option<T> {
        if self.len - self.begun <= QUEUE_SPARED {
            return None;
        }
        let oldest = |queue: &usize| {
            let queue = &self.queues[*queue];
            queue.entries.get(queue.begun).is_some_and(|entry| is_late(&entry.what))
        };
        let queue = self.turns.iter().copied().find(oldest)?;
        let at = self.queues[queue].begun;
        self.take(queue, at).map(|entry| entry.what)
    }

    /// The request whose turn it is, if there is room for it.
    ///
    /// A request without room blocks others only if it has its turn, not while its queue owes or its account has its share.
    /// Ends after at most two walks over the queues: before the second, enough rounds pass for one queue to be out of debt, and
    /// its next request ends the walk, whether it fits or not.
    pub fn next(&mut self, room: impl Fn(&Claim) -> Room) -> Option<(Claim, T)> {
        if let Some((queue, found)) = self.next_early(&room) {
            return (found == Room::Enough).then(|| self.serve(queue)).flatten();
        }
        loop {
            // Rounds until the first queue is out of debt.
            let mut lacking = i64::MAX;
            for _ in 0..self.turns.len() {
                let queue = *self.turns.front()?;
                let claim = self.queues[queue].next_claim()?;
                let credit = self.queues[queue].credit;
                match room(&claim) {
                    Room::AccountFull => {}
                    Room::Enough | Room::Full if credit <= 0 => lacking = lacking.min(1 - credit / QUANTUM),
                    Room::Full => return None,
                    Room::Enough => return self.serve(queue),
                }
                self.turns.rotate_left(1);
            }
            if lacking == i64::MAX {
                return None;
            }
            self.new_rounds(lacking.unsigned_abs());
        }
    }

    /// The queue with the early stage that has waited longest, among accounts below their share, and whether that stage fits.
    fn next_early(&self, room: impl Fn(&Claim) -> Room) -> Option<(usize, Room)> {
        if self.early == 0 {
            return None;
        }
        let early = |queue: &usize| {
            let head = self.queues[*queue].entries.front().filter(|head| head.claim.priority.is_early())?;
            let found = room(&head.claim);
            (found != Room::AccountFull).then_some((head.number, *queue, found))
        };
        let (_, queue, found) = self.turns.iter().filter_map(early).min_by_key(|(number, ..)| *number)?;
        Some((queue, found))
    }

    /// Takes the next request of a queue and charges the queue for it.
    fn serve(&mut self, queue: usize) -> Option<(Claim, T)> {
        let head = self.queues[queue].head()?;
        let claim = self.queues[queue].entries.get(head)?.claim;
        let charge = self.charge(&claim);
        let paying = &mut self.queues[queue];
        // An early stage uses neither a later stage's turn nor a new request's.
        if !claim.priority.is_early() {
            paying.fresh_is_next = claim.priority == Priority::Later;
        }
        paying.credit = paying.credit.saturating_sub(charge);
        if paying.credit <= 0 {
            paying.debtor = Some(claim.account);
        }
        self.take(queue, head).map(|entry| (entry.claim, entry.what))
    }

    /// Gives every waiting queue a quantum per round. Credit never exceeds one quantum.
    fn new_rounds(&mut self, rounds: u64) {
        self.round += rounds;
        for queue in &self.turns {
            let queue = &mut self.queues[*queue];
            queue.credit = queue.credit_in(self.round);
            queue.round = self.round;
        }
    }

    /// What a request takes from its queue's credit.
    fn charge(&self, claim: &Claim) -> i64 {
        let places = self.waiting.get(&claim.account).map_or(1, Vec::len) as u64;
        let charge =
            (claim.priority.owes(claim.cost) * places * NORMAL * NORMAL).div_ceil(u64::from(claim.weight.max(1)));
        i64::try_from(charge).unwrap_or(i64::MAX)
    }
}

#[cfg(test)]
mod tests;
