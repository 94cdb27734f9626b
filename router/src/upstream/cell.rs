//! One cell: its nodes, and its own retry budget, circuit breaker, and shares of slots and memory. So one cell takes nothing
//! from another, and one account only a part of its cell's.

use super::{
    account::{Accounts, Part, Payer},
    breaker::{Circuit, Why},
    guard::{Breaker, BreakerPermit},
    node::Node,
    retry::Budget,
    throttle::Throttle,
};
use crate::limits;
use bulkhead_model::{AccountId, Az, CellId, NodeId, headers, node_shards};
use bulkhead_service::Env;
use http::HeaderMap;
use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// Means that the leader is unknown. No node has this id.
const NOBODY: u64 = u64::MAX;

/// One cell.
#[derive(Debug)]
pub struct Cell {
    pub id: CellId,
    pub nodes: Vec<Arc<Node>>,
    /// The nodes and their AZs, if accounts have shuffle shards. Empty if each AZ has one node, so that all nodes serve every
    /// account.
    dealt: Vec<(Az, NodeId)>,
    shared: Arc<SharedState>,
    /// False in a node, where the labels of the breakers' metrics would replace the node's own.
    pub(super) exports_breakers: bool,
}

/// The shared state of a cell, which outlives changes of its nodes.
#[derive(Debug)]
pub(super) struct SharedState {
    /// The last node that said it leads.
    leader: AtomicU64,
    budget: Budget,
    throttle: Throttle,
    slots: Arc<Semaphore>,
    waiting: Arc<Semaphore>,
    held_bytes: Arc<Semaphore>,
    /// What each account holds of them.
    slots_of: Accounts,
    waiting_of: Accounts,
    held_bytes_of: Accounts,
    breaker: Breaker,
}

/// What a request holds of a cell until its answer has ended.
#[derive(Debug)]
pub struct Share {
    _slot: OwnedSemaphorePermit,
    part: Part,
    trial: Option<(Arc<SharedState>, BreakerPermit)>,
}

/// Memory for a body. Released on drop.
#[derive(Debug)]
pub struct Hold {
    _bytes: OwnedSemaphorePermit,
    _part: Part,
}

/// Why a cell takes no request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellRefusal {
    /// All slots are taken, or the account has its part of them.
    Full,
    /// The cell's breaker is open, or half-open without room.
    Away,
}

impl Share {
    /// Charges it to `payer` from now on.
    pub fn charge(&mut self, payer: Payer) {
        self.part.charge(payer);
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        if let Some((shared, pass)) = &self.trial {
            shared.breaker.ended(*pass);
        }
    }
}

impl SharedState {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            leader: AtomicU64::new(NOBODY),
            budget: Budget::new(env.clock.now()),
            throttle: Throttle::default(),
            slots: Arc::new(Semaphore::new(limits::IN_FLIGHT_PER_CELL_MAX)),
            waiting: Arc::new(Semaphore::new(limits::WAITING_PER_CELL_MAX)),
            held_bytes: Arc::new(Semaphore::new(limits::HELD_BYTES_PER_CELL_MAX)),
            slots_of: Accounts::new(limits::IN_FLIGHT_PER_ACCOUNT_MAX),
            waiting_of: Accounts::new(limits::WAITING_PER_ACCOUNT_MAX),
            held_bytes_of: Accounts::new(limits::HELD_BYTES_PER_ACCOUNT_MAX),
            breaker: Breaker::new(&limits::CELL_BREAKER),
        }
    }
}

impl Cell {
    pub(super) fn new(id: CellId, nodes: Vec<Arc<Node>>, shared: Arc<SharedState>) -> Self {
        let mut azs: Vec<&Az> = nodes.iter().map(|node| &node.route.az).collect();
        azs.sort_unstable();
        azs.dedup();
        let has_hands = azs.len() < nodes.len();
        let dealt = nodes.iter().filter(|_| has_hands).map(|node| (node.route.az.clone(), node.route.node)).collect();
        Self { id, nodes, dealt, shared, exports_breakers: true }
    }

    /// The account's shuffle shard: one node in each AZ. `None` if all nodes serve it.
    pub(super) fn node_shard(&self, account: AccountId) -> Option<BTreeMap<Az, NodeId>> {
        (!self.dealt.is_empty()).then(|| node_shards::nodes_of(account, &self.dealt))
    }

    pub(super) fn shared(&self) -> Arc<SharedState> {
        Arc::clone(&self.shared)
    }

    /// The cell's retry budget.
    pub fn budget(&self) -> &Budget {
        &self.shared.budget
    }

    /// The throttle of accounts that the cell refuses.
    pub fn throttle(&self) -> &Throttle {
        &self.shared.throttle
    }

    /// Takes a slot of the cell for one request.
    ///
    /// # Errors
    /// When there is none, or the breaker refuses. The request is answered at once, never queued.
    pub fn enter(&self, payer: Payer, now: Instant) -> Result<Share, CellRefusal> {
        let mut share = self.enter_unguarded(payer)?;
        share.trial = match self.shared.breaker.pass(now).ok_or(CellRefusal::Away)? {
            BreakerPermit::Free => None,
            pass @ BreakerPermit::Trial(_) => Some((self.shared(), pass)),
        };
        Ok(share)
    }

    /// Takes a slot regardless of the breaker.
    ///
    /// # Errors
    /// [`CellRefusal::Full`]
    pub fn enter_unguarded(&self, payer: Payer) -> Result<Share, CellRefusal> {
        let part = self.shared.slots_of.take(payer, 1).ok_or(CellRefusal::Full)?;
        let slot = Arc::clone(&self.shared.slots).try_acquire_owned().map_err(|_| CellRefusal::Full)?;
        Ok(Share { _slot: slot, part, trial: None })
    }

    /// Takes one of the separate slots for requests that wait for messages. They take too long to be trials of the breaker.
    ///
    /// # Errors
    /// [`CellRefusal::Full`]
    pub fn enter_waiting(&self, payer: Payer) -> Result<Share, CellRefusal> {
        let part = self.shared.waiting_of.take(payer, 1).ok_or(CellRefusal::Full)?;
        let slot = Arc::clone(&self.shared.waiting).try_acquire_owned().map_err(|_| CellRefusal::Full)?;
        Ok(Share { _slot: slot, part, trial: None })
    }

    /// Takes memory for a body, if the cell's share and the payer's part of it have enough.
    pub fn hold(&self, payer: Payer, bytes: u64) -> Option<Hold> {
        let part = self.shared.held_bytes_of.take(payer, bytes)?;
        let permits = u32::try_from(bytes).ok()?;
        let bytes = Arc::clone(&self.shared.held_bytes).try_acquire_many_owned(permits).ok()?;
        Some(Hold { _bytes: bytes, _part: part })
    }

    /// Whether its breaker would let a request through.
    pub fn admits(&self, now: Instant) -> bool {
        self.shared.breaker.admits(now)
    }

    /// Records that a node began an answer, whatever it says.
    pub fn answered(&self, node: &Node, now: Instant) {
        self.tell(Some(node), node.breaker.answered(now));
        self.tell(None, self.shared.breaker.answered(now));
    }

    /// Records that a try ended without an answer, or that an answer broke off.
    pub fn failed(&self, node: &Node, now: Instant) {
        self.tell(Some(node), node.breaker.failed(now));
        self.tell(None, self.shared.breaker.failed(now));
    }

    /// Opens the breaker of a node that is known to be unwell.
    pub fn trip(&self, node: &Node, why: Why, now: Instant) {
        self.tell(Some(node), node.breaker.trip(why, now));
    }

    /// Records the result of a probe.
    pub fn probed(&self, node: &Node, answered: bool, now: Instant) {
        self.tell(Some(node), node.breaker.probed(answered, now));
    }

    /// Opens the cell's breaker if those of all nodes are open and none for slowness. Half-opens it when a node answers again.
    pub(super) fn judge(&self, now: Instant) {
        let gone = |node: &Arc<Node>| match node.breaker.circuit() {
            Circuit::Open { why: Why::Unreachable | Why::Silent | Why::Failing, .. } => true,
            Circuit::Open { why: Why::Slow, .. } | Circuit::Closed { .. } | Circuit::HalfOpen { .. } => false,
        };
        let all_gone = !self.nodes.is_empty() && self.nodes.iter().all(gone);
        let breaker = &self.shared.breaker;
        match breaker.circuit() {
            Circuit::Closed { .. } if all_gone => self.tell(None, breaker.trip(Why::Silent, now)),
            Circuit::Open { until, .. } if now >= until => self.tell(None, breaker.probed(!all_gone, now)),
            // Trials may be long or absent, so healthy nodes count as answered probes.
            Circuit::HalfOpen { .. } if !all_gone => self.tell(None, breaker.probed(true, now)),
            Circuit::Closed { .. } | Circuit::Open { .. } | Circuit::HalfOpen { .. } => {}
        }
    }

    /// Logs and counts the new state of a breaker: a node's, or the cell's own.
    fn tell(&self, node: Option<&Node>, change: Option<(Circuit, Circuit)>) {
        let Some((before, after)) = change else { return };
        let cell = self.id.as_str().to_owned();
        let of = node.map_or_else(|| "cell".to_owned(), |node| node.route.node.to_string());
        let why = match after {
            Circuit::Open { why, .. } | Circuit::HalfOpen { why, .. } => why.name(),
            Circuit::Closed { .. } => "",
        };
        let from = before.name();
        let to = after.name();
        tracing::warn!(cell, node = of, from, to, why, "a circuit breaker changed state");
        if !self.exports_breakers {
            return;
        }
        metrics::counter!("bulkhead_router_breaker_changes_total", "cell" => cell.clone(), "node" => of.clone(), "to" => to, "why" => why)
            .increment(1);
        let open = match after {
            Circuit::Closed { .. } => 0.0,
            Circuit::HalfOpen { .. } => 0.5,
            Circuit::Open { .. } => 1.0,
        };
        metrics::gauge!("bulkhead_router_breaker_open", "cell" => cell, "node" => of).set(open);
    }

    /// Resets the gauge of a breaker that no longer exists: a node's, or the cell's own.
    pub(super) fn forget_breaker(&self, node: Option<&Node>) {
        let node = node.map_or_else(|| "cell".to_owned(), |node| node.route.node.to_string());
        let cell = self.id.as_str().to_owned();
        metrics::gauge!("bulkhead_router_breaker_open", "cell" => cell, "node" => node).set(0.0);
    }

    pub(super) fn leader(&self) -> u64 {
        self.shared.leader.load(Ordering::Relaxed)
    }

    /// Learns from a node's answer whether the node leads.
    pub fn hear(&self, node: NodeId, answer: &HeaderMap) {
        let Some(word) = answer.get(headers::NODE).and_then(|value| value.to_str().ok()) else { return };
        let leads = word.ends_with(" leader");
        let leader = &self.shared.leader;
        if leads {
            leader.store(node.0, Ordering::Relaxed);
        } else {
            self.forget_leader(node);
        }
    }

    /// Forgets the leader if it is this node.
    pub fn forget_leader(&self, node: NodeId) {
        // If another node leads, that stays.
        let _ = self.shared.leader.compare_exchange(node.0, NOBODY, Ordering::Relaxed, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY: u64 = limits::REPLAY_BODY_BYTES_MAX;

    fn cell(env: &Env, name: &str) -> Cell {
        Cell::new(name.parse().expect("a label"), Vec::new(), Arc::new(SharedState::new(env)))
    }

    fn account(n: u64) -> Payer {
        Payer::Account(AccountId::new(AccountId::FIRST + n).expect("in range"))
    }

    #[tokio::test]
    async fn however_many_ask_for_one_cell_there_is_room_for_another() {
        let env = Env::for_tests(1);
        let now = env.clock.now();
        let router = Arc::new(Semaphore::new(limits::IN_FLIGHT_MAX));
        let sick = cell(&env, "c1");
        let well = cell(&env, "c2");
        let enter = |cell: &Cell, n: u64| {
            Some((cell.enter(account(n % 3), now).ok()?, Arc::clone(&router).try_acquire_owned().ok()?))
        };
        let hanging: Vec<_> = (0..5000).filter_map(|n| enter(&sick, n)).collect();
        assert_eq!(hanging.len(), limits::IN_FLIGHT_PER_CELL_MAX);
        assert_eq!(sick.enter(account(9), now).map(drop), Err(CellRefusal::Full));
        let served: Vec<_> = (0..5000).filter_map(|n| enter(&well, n)).collect();
        assert_eq!(served.len(), limits::IN_FLIGHT_PER_CELL_MAX);
        let bodies: Vec<_> = (0..5000).filter_map(|n| sick.hold(account(n % 3), BODY)).collect();
        assert_eq!(bodies.len() * BODY as usize, limits::HELD_BYTES_PER_CELL_MAX);
        assert!(well.hold(account(0), BODY).is_some());
    }

    #[tokio::test]
    async fn however_much_one_account_asks_for_there_is_room_for_another_of_its_cell() {
        let env = Env::for_tests(1);
        let now = env.clock.now();
        let cell = cell(&env, "c1");
        let greedy: Vec<Share> = (0..5000).filter_map(|_| cell.enter(account(0), now).ok()).collect();
        assert_eq!(greedy.len() as u64, limits::IN_FLIGHT_PER_ACCOUNT_MAX);
        let bodies: Vec<Hold> = (0..5000).filter_map(|_| cell.hold(account(0), BODY)).collect();
        assert_eq!(bodies.len() as u64 * BODY, limits::HELD_BYTES_PER_ACCOUNT_MAX);
        assert!(cell.enter(account(1), now).is_ok() && cell.hold(account(1), BODY).is_some());
        drop((greedy, bodies));
        assert!(cell.enter(account(0), now).is_ok() && cell.hold(account(0), BODY).is_some());
    }

    #[tokio::test]
    async fn waiting_requests_are_bounded_and_leave_all_slots_to_others() {
        let env = Env::for_tests(1);
        let cell = cell(&env, "c1");
        let own: Vec<Share> = (0..5000).filter_map(|_| cell.enter_waiting(account(0)).ok()).collect();
        let others: Vec<Share> = (1..5000).filter_map(|n| cell.enter_waiting(account(n)).ok()).collect();
        let uploads: Vec<Share> = (0..5000).filter_map(|_| cell.enter(account(0), env.clock.now()).ok()).collect();
        assert_eq!(own.len() as u64, limits::WAITING_PER_ACCOUNT_MAX);
        assert_eq!(own.len() + others.len(), limits::WAITING_PER_CELL_MAX);
        assert_eq!(uploads.len() as u64, limits::IN_FLIGHT_PER_ACCOUNT_MAX);
    }

    #[tokio::test]
    async fn a_request_that_a_cell_on_trial_lets_in_makes_room_when_it_ends() {
        let env = Env::for_tests(1);
        let now = env.clock.now();
        let cell = cell(&env, "c1");
        cell.shared.breaker.trip(Why::Silent, now);
        assert_eq!(cell.enter(account(0), now).map(drop), Err(CellRefusal::Away));
        cell.shared.breaker.probed(true, now);
        let trials: Vec<Share> = std::iter::from_fn(|| cell.enter(account(0), now).ok()).take(5000).collect();
        assert_eq!(trials.len(), limits::CELL_BREAKER.trials_first as usize);
        drop(trials);
        assert!(cell.enter(account(0), now).is_ok());
    }

    #[tokio::test]
    async fn a_cell_whose_trials_are_long_uploads_comes_back_by_what_its_nodes_answer() {
        let env = Env::for_tests(1);
        let begin = env.clock.now();
        let cell = cell(&env, "c1");
        cell.shared.breaker.trip(Why::Silent, begin);
        cell.shared.breaker.probed(true, begin);
        let uploads: Vec<Share> = std::iter::from_fn(|| cell.enter(account(0), begin).ok()).take(5000).collect();
        let back = (1..=12).map(|n| begin + limits::JUDGE_EVERY * n).find(|now| {
            cell.judge(*now);
            cell.shared.breaker.circuit() == Circuit::CALM
        });
        assert!(back.is_some_and(|now| now >= begin + limits::CELL_BREAKER.ramp), "{back:?}");
        drop(uploads);
    }
}
