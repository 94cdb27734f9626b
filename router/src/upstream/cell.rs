//! The router's state for one cell: its nodes, retry budget, circuit breaker, and share of the router's buffer memory
//! and slots (permits for requests in flight). Each cell has its own, so one cell cannot use the resources of another.
//! An account can use only a part of its cell's share.

use super::{
    breaker::{CircuitState, TripReason},
    node::UpstreamNode,
    quota::{PayerQuotas, QuotaOwner, QuotaPermit},
    retry::RetryBudget,
    shared_breaker::{Breaker, BreakerPermit},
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
const NO_LEADER: u64 = u64::MAX;

/// A cell to which the router forwards requests.
#[derive(Debug)]
pub struct UpstreamCell {
    pub id: CellId,
    pub nodes: Vec<Arc<UpstreamNode>>,
    /// The nodes and their AZs, from which each account's shuffle shard (the subset of nodes that serves it) is chosen.
    /// Empty if each AZ has one node, so that all nodes serve every account.
    shard_candidates: Vec<(Az, NodeId)>,
    shared: Arc<SharedState>,
    /// Whether the breakers' metrics are exported. False in a cell endpoint, where their `cell` and `node` labels would
    /// override those of the node that it runs in.
    pub(super) exports_breaker_metrics: bool,
}

/// The state of a cell that is kept when its list of nodes changes.
#[derive(Debug)]
pub(super) struct SharedState {
    /// The last node that reported being the leader.
    leader_id: AtomicU64,
    budget: RetryBudget,
    throttle: Throttle,
    slots: Arc<Semaphore>,
    long_poll_slots: Arc<Semaphore>,
    buffered_bytes: Arc<Semaphore>,
    /// Each account's usage of these slots and buffers.
    slot_quotas: PayerQuotas,
    long_poll_quotas: PayerQuotas,
    buffer_quotas: PayerQuotas,
    breaker: Breaker,
}

/// The cell's slot that a request holds until its response has finished.
#[derive(Debug)]
pub struct CellPermit {
    _slot: OwnedSemaphorePermit,
    quota: QuotaPermit,
    trial: Option<(Arc<SharedState>, BreakerPermit)>,
}

/// A reservation of memory for buffering a request body. It is released on drop.
#[derive(Debug)]
pub struct BufferPermit {
    _bytes: OwnedSemaphorePermit,
    _quota: QuotaPermit,
}

/// The reason why a cell does not accept a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CellRejection {
    /// All slots of the cell, or the account's share of them, are in use.
    Full,
    /// The cell's breaker is open, or half-open with no trial slot free.
    Unavailable,
}

impl CellPermit {
    /// Transfers the charge for this slot to `payer`.
    pub fn transfer_to(&mut self, payer: QuotaOwner) {
        self.quota.transfer_to(payer);
    }
}

impl Drop for CellPermit {
    fn drop(&mut self) {
        if let Some((shared, breaker_permit)) = &self.trial {
            shared.breaker.release(*breaker_permit);
        }
    }
}

impl SharedState {
    pub(super) fn new(env: &Env) -> Self {
        Self {
            leader_id: AtomicU64::new(NO_LEADER),
            budget: RetryBudget::new(env.clock.now()),
            throttle: Throttle::default(),
            slots: Arc::new(Semaphore::new(limits::IN_FLIGHT_PER_CELL_MAX)),
            long_poll_slots: Arc::new(Semaphore::new(limits::LONG_POLLS_PER_CELL_MAX)),
            buffered_bytes: Arc::new(Semaphore::new(limits::BUFFERED_BYTES_PER_CELL_MAX)),
            slot_quotas: PayerQuotas::new(limits::IN_FLIGHT_PER_ACCOUNT_MAX),
            long_poll_quotas: PayerQuotas::new(limits::LONG_POLLS_PER_ACCOUNT_MAX),
            buffer_quotas: PayerQuotas::new(limits::BUFFERED_BYTES_PER_ACCOUNT_MAX),
            breaker: Breaker::new(&limits::CELL_BREAKER),
        }
    }
}

impl UpstreamCell {
    pub(super) fn new(id: CellId, nodes: Vec<Arc<UpstreamNode>>, shared: Arc<SharedState>) -> Self {
        let mut azs: Vec<&Az> = nodes.iter().map(|node| &node.route.az).collect();
        azs.sort_unstable();
        azs.dedup();
        let uses_shuffle_shards = azs.len() < nodes.len();
        let shard_candidates =
            nodes.iter().filter(|_| uses_shuffle_shards).map(|node| (node.route.az.clone(), node.route.node)).collect();
        Self { id, nodes, shard_candidates, shared, exports_breaker_metrics: true }
    }

    /// The account's shuffle shard: one node in each AZ. `None` if all nodes serve it.
    pub(super) fn shuffle_shard(&self, account: AccountId) -> Option<BTreeMap<Az, NodeId>> {
        (!self.shard_candidates.is_empty()).then(|| node_shards::nodes_for_account(account, &self.shard_candidates))
    }

    pub(super) fn shared(&self) -> Arc<SharedState> {
        Arc::clone(&self.shared)
    }

    /// The cell's retry budget.
    pub fn retry_budget(&self) -> &RetryBudget {
        &self.shared.budget
    }

    /// The throttle for accounts whose requests the cell rejects.
    pub fn throttle(&self) -> &Throttle {
        &self.shared.throttle
    }

    /// Takes a slot of the cell for one request.
    ///
    /// # Errors
    /// Fails if no slot is free or the breaker rejects the request. The request is never queued.
    pub fn acquire_slot(&self, payer: QuotaOwner, now: Instant) -> Result<CellPermit, CellRejection> {
        let mut permit = self.acquire_slot_ignoring_breaker(payer)?;
        permit.trial = match self.shared.breaker.try_acquire(now).ok_or(CellRejection::Unavailable)? {
            BreakerPermit::Unrestricted => None,
            breaker_permit @ BreakerPermit::Trial(_) => Some((self.shared(), breaker_permit)),
        };
        Ok(permit)
    }

    /// Takes a slot regardless of the breaker.
    ///
    /// # Errors
    /// Returns [`CellRejection::Full`] if no slot is free.
    pub fn acquire_slot_ignoring_breaker(&self, payer: QuotaOwner) -> Result<CellPermit, CellRejection> {
        let quota = self.shared.slot_quotas.try_acquire(payer, 1).ok_or(CellRejection::Full)?;
        let slot = Arc::clone(&self.shared.slots).try_acquire_owned().map_err(|_| CellRejection::Full)?;
        Ok(CellPermit { _slot: slot, quota, trial: None })
    }

    /// Takes one of the separate slots for long polls. This bypasses the breaker, because long polls take too long to
    /// serve as its trial requests.
    ///
    /// # Errors
    /// Returns [`CellRejection::Full`] if no slot is free.
    pub fn acquire_long_poll_slot(&self, payer: QuotaOwner) -> Result<CellPermit, CellRejection> {
        let quota = self.shared.long_poll_quotas.try_acquire(payer, 1).ok_or(CellRejection::Full)?;
        let slot = Arc::clone(&self.shared.long_poll_slots).try_acquire_owned().map_err(|_| CellRejection::Full)?;
        Ok(CellPermit { _slot: slot, quota, trial: None })
    }

    /// Reserves memory for a body, if it fits in both the cell's share and the payer's quota.
    pub fn reserve_buffer(&self, payer: QuotaOwner, bytes: u64) -> Option<BufferPermit> {
        let quota = self.shared.buffer_quotas.try_acquire(payer, bytes)?;
        let permits = u32::try_from(bytes).ok()?;
        let memory_permit = Arc::clone(&self.shared.buffered_bytes).try_acquire_many_owned(permits).ok()?;
        Some(BufferPermit { _bytes: memory_permit, _quota: quota })
    }

    /// Whether the cell's breaker would let a request through.
    pub fn breaker_admits(&self, now: Instant) -> bool {
        self.shared.breaker.admits(now)
    }

    /// Records that a node started a response, regardless of its status.
    pub fn record_response(&self, node: &UpstreamNode, now: Instant) {
        self.report_transition(Some(node), node.breaker.record_response(now));
        self.report_transition(None, self.shared.breaker.record_response(now));
    }

    /// Records that an attempt ended without a response, or that a response was cut off.
    pub fn record_failure(&self, node: &UpstreamNode, now: Instant) {
        self.report_transition(Some(node), node.breaker.record_failure(now));
        self.report_transition(None, self.shared.breaker.record_failure(now));
    }

    /// Opens the breaker of a node that is known to be unhealthy.
    pub fn trip_node_breaker(&self, node: &UpstreamNode, reason: TripReason, now: Instant) {
        self.report_transition(Some(node), node.breaker.trip(reason, now));
    }

    /// Records the result of a probe.
    pub fn record_probe(&self, node: &UpstreamNode, responded: bool, now: Instant) {
        self.report_transition(Some(node), node.breaker.record_probe(responded, now));
    }

    /// Opens the cell's breaker if the breakers of all nodes are open, and none of them for slowness. Half-opens it
    /// when a node responds again.
    pub(super) fn update_breaker(&self, now: Instant) {
        let is_down = |node: &Arc<UpstreamNode>| match node.breaker.state() {
            CircuitState::Open {
                reason: TripReason::Unreachable | TripReason::Unresponsive | TripReason::Failing,
                ..
            } => true,
            CircuitState::Open { reason: TripReason::Slow, .. }
            | CircuitState::Closed { .. }
            | CircuitState::HalfOpen { .. } => false,
        };

        let all_down = !self.nodes.is_empty() && self.nodes.iter().all(is_down);
        let breaker = &self.shared.breaker;
        match breaker.state() {
            CircuitState::Closed { .. } if all_down => {
                self.report_transition(None, breaker.trip(TripReason::Unresponsive, now))
            }
            CircuitState::Open { until, .. } if now >= until => {
                self.report_transition(None, breaker.record_probe(!all_down, now))
            }
            // Count a healthy node as a successful probe, so that the breaker closes even if the trial requests are
            // long-running or there are none.
            CircuitState::HalfOpen { .. } if !all_down => self.report_transition(None, breaker.record_probe(true, now)),
            CircuitState::Closed { .. } | CircuitState::Open { .. } | CircuitState::HalfOpen { .. } => {}
        }
    }

    /// Logs and counts the new state of a breaker: a node's, or the cell's own.
    fn report_transition(&self, node: Option<&UpstreamNode>, change: Option<(CircuitState, CircuitState)>) {
        let Some((before, after)) = change else { return };
        let cell = self.id.as_str().to_owned();
        let node_label = node.map_or_else(|| "cell".to_owned(), |node| node.route.node.to_string());
        let reason = match after {
            CircuitState::Open { reason, .. } | CircuitState::HalfOpen { reason, .. } => reason.name(),
            CircuitState::Closed { .. } => "",
        };

        let from = before.name();
        let to = after.name();
        tracing::warn!(cell, node = node_label, from, to, why = reason, "a circuit breaker changed state");
        if !self.exports_breaker_metrics {
            return;
        }

        metrics::counter!("bulkhead_router_breaker_changes_total", "cell" => cell.clone(), "node" => node_label.clone(), "to" => to, "why" => reason)
            .increment(1);
        let gauge_value = match after {
            CircuitState::Closed { .. } => 0.0,
            CircuitState::HalfOpen { .. } => 0.5,
            CircuitState::Open { .. } => 1.0,
        };

        metrics::gauge!("bulkhead_router_breaker_open", "cell" => cell, "node" => node_label).set(gauge_value);
    }

    /// Resets the gauge of a breaker that no longer exists: a node's, or the cell's own.
    pub(super) fn reset_breaker_gauge(&self, node: Option<&UpstreamNode>) {
        let node = node.map_or_else(|| "cell".to_owned(), |node| node.route.node.to_string());
        let cell = self.id.as_str().to_owned();
        metrics::gauge!("bulkhead_router_breaker_open", "cell" => cell, "node" => node).set(0.0);
    }

    pub(super) fn leader(&self) -> u64 {
        self.shared.leader_id.load(Ordering::Relaxed)
    }

    /// Updates the known leader from the headers of a node's response.
    pub fn update_leader(&self, node: NodeId, response_headers: &HeaderMap) {
        let Some(node_header) = response_headers.get(headers::NODE).and_then(|value| value.to_str().ok()) else {
            return;
        };
        let is_leader = node_header.ends_with(" leader");
        let leader = &self.shared.leader_id;

        if is_leader {
            leader.store(node.0, Ordering::Relaxed);
        } else {
            self.forget_leader(node);
        }
    }

    /// Forgets the leader if it is this node.
    pub fn forget_leader(&self, node: NodeId) {
        // If another node is recorded as the leader, the entry is unchanged.
        let _ = self.shared.leader_id.compare_exchange(node.0, NO_LEADER, Ordering::Relaxed, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY_BYTES: u64 = limits::REPLAY_BODY_BYTES_MAX;

    fn cell(env: &Env, name: &str) -> UpstreamCell {
        UpstreamCell::new(name.parse().expect("a label"), Vec::new(), Arc::new(SharedState::new(env)))
    }

    fn account(n: u64) -> QuotaOwner {
        QuotaOwner::Account(AccountId::new(AccountId::FIRST + n).expect("in range"))
    }

    #[tokio::test]
    async fn saturated_cell_leaves_capacity_for_other_cells() {
        let env = Env::for_tests(1);
        let now = env.clock.now();
        let router_slots = Arc::new(Semaphore::new(limits::IN_FLIGHT_MAX));
        let overloaded = cell(&env, "c1");
        let healthy = cell(&env, "c2");
        let acquire_slot = |cell: &UpstreamCell, n: u64| {
            Some((cell.acquire_slot(account(n % 3), now).ok()?, Arc::clone(&router_slots).try_acquire_owned().ok()?))
        };
        let hanging_permits: Vec<_> = (0..5000).filter_map(|n| acquire_slot(&overloaded, n)).collect();
        assert_eq!(hanging_permits.len(), limits::IN_FLIGHT_PER_CELL_MAX);
        assert_eq!(overloaded.acquire_slot(account(9), now).map(drop), Err(CellRejection::Full));

        let healthy_permits: Vec<_> = (0..5000).filter_map(|n| acquire_slot(&healthy, n)).collect();
        assert_eq!(healthy_permits.len(), limits::IN_FLIGHT_PER_CELL_MAX);
        let bodies: Vec<_> = (0..5000).filter_map(|n| overloaded.reserve_buffer(account(n % 3), BODY_BYTES)).collect();
        assert_eq!(bodies.len() * BODY_BYTES as usize, limits::BUFFERED_BYTES_PER_CELL_MAX);
        assert!(healthy.reserve_buffer(account(0), BODY_BYTES).is_some());
    }

    #[tokio::test]
    async fn greedy_account_leaves_capacity_for_others_in_its_cell() {
        let env = Env::for_tests(1);
        let now = env.clock.now();
        let cell = cell(&env, "c1");
        let greedy_permits: Vec<CellPermit> =
            (0..5000).filter_map(|_| cell.acquire_slot(account(0), now).ok()).collect();
        assert_eq!(greedy_permits.len() as u64, limits::IN_FLIGHT_PER_ACCOUNT_MAX);

        let bodies: Vec<BufferPermit> = (0..5000).filter_map(|_| cell.reserve_buffer(account(0), BODY_BYTES)).collect();
        assert_eq!(bodies.len() as u64 * BODY_BYTES, limits::BUFFERED_BYTES_PER_ACCOUNT_MAX);
        assert!(cell.acquire_slot(account(1), now).is_ok() && cell.reserve_buffer(account(1), BODY_BYTES).is_some());
        drop((greedy_permits, bodies));
        assert!(cell.acquire_slot(account(0), now).is_ok() && cell.reserve_buffer(account(0), BODY_BYTES).is_some());
    }

    #[tokio::test]
    async fn long_polls_are_bounded_and_use_no_regular_slots() {
        let env = Env::for_tests(1);
        let cell = cell(&env, "c1");
        let first_account_permits: Vec<CellPermit> =
            (0..5000).filter_map(|_| cell.acquire_long_poll_slot(account(0)).ok()).collect();
        let other_permits: Vec<CellPermit> =
            (1..5000).filter_map(|n| cell.acquire_long_poll_slot(account(n)).ok()).collect();
        let uploads: Vec<CellPermit> =
            (0..5000).filter_map(|_| cell.acquire_slot(account(0), env.clock.now()).ok()).collect();
        assert_eq!(first_account_permits.len() as u64, limits::LONG_POLLS_PER_ACCOUNT_MAX);
        assert_eq!(first_account_permits.len() + other_permits.len(), limits::LONG_POLLS_PER_CELL_MAX);
        assert_eq!(uploads.len() as u64, limits::IN_FLIGHT_PER_ACCOUNT_MAX);
    }

    #[tokio::test]
    async fn finished_trial_frees_slot_of_half_open_cell() {
        let env = Env::for_tests(1);
        let now = env.clock.now();
        let cell = cell(&env, "c1");
        cell.shared.breaker.trip(TripReason::Unresponsive, now);
        assert_eq!(cell.acquire_slot(account(0), now).map(drop), Err(CellRejection::Unavailable));
        cell.shared.breaker.record_probe(true, now);

        let trials: Vec<CellPermit> =
            std::iter::from_fn(|| cell.acquire_slot(account(0), now).ok()).take(5000).collect();
        assert_eq!(trials.len(), limits::CELL_BREAKER.trials_initial as usize);
        drop(trials);
        assert!(cell.acquire_slot(account(0), now).is_ok());
    }

    #[tokio::test]
    async fn healthy_nodes_close_cell_breaker_despite_long_trials() {
        let env = Env::for_tests(1);
        let started_at = env.clock.now();
        let cell = cell(&env, "c1");
        cell.shared.breaker.trip(TripReason::Unresponsive, started_at);
        cell.shared.breaker.record_probe(true, started_at);

        let uploads: Vec<CellPermit> =
            std::iter::from_fn(|| cell.acquire_slot(account(0), started_at).ok()).take(5000).collect();
        let closed_at = (1..=12).map(|n| started_at + limits::NODE_CHECK_INTERVAL * n).find(|now| {
            cell.update_breaker(*now);
            cell.shared.breaker.state() == CircuitState::HEALTHY
        });

        assert!(closed_at.is_some_and(|now| now >= started_at + limits::CELL_BREAKER.ramp_duration), "{closed_at:?}");
        drop(uploads);
    }
}
