//! The router's state for one cell: its nodes, retry budget, circuit breaker, and share of the router's buffer memory
//! and of its permits for requests in flight. Each cell has its own, so one cell cannot use the resources of another.
//! An account can use only a part of its cell's share.

use super::{
    breaker::{CircuitState, TripReason},
    node::UpstreamNode,
    quota::{OwnerQuotas, QuotaOwner, QuotaPermit},
    retry::RetryBudget,
    shared_breaker::{Breaker, BreakerPermit},
    throttle::Throttle,
};
use crate::limits;
use bulkhead_model::{AccountId, Az, CellId, NodeId, headers, shuffle_sharding};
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

/// The value of `leader_id` while the leader is unknown. No node has this id.
const NO_LEADER: u64 = u64::MAX;

/// A cell to which the router forwards requests.
#[derive(Debug)]
pub struct UpstreamCell {
    pub id: CellId,
    pub nodes: Vec<Arc<UpstreamNode>>,
    /// The nodes and their AZs, from which each account's shuffle shard (the subset of nodes that serves it) is chosen.
    /// Empty if each AZ has one node, so that all nodes serve every account.
    shuffle_shard_candidates: Vec<(Az, NodeId)>,
    state: Arc<SharedCellState>,
    /// Whether the circuit breakers' metrics are exported. False in a cell endpoint, where their `cell` and `node`
    /// labels would override the labels that identify the node in which the endpoint runs.
    pub(super) exports_breaker_metrics: bool,
}

/// The state of a cell that is kept when its list of nodes changes.
#[derive(Debug)]
pub(super) struct SharedCellState {
    /// The last node that reported being the leader.
    leader_id: AtomicU64,
    retry_budget: RetryBudget,
    throttle: Throttle,
    request_permits: Arc<Semaphore>,
    long_poll_permits: Arc<Semaphore>,
    buffer_byte_permits: Arc<Semaphore>,
    /// Each quota owner's usage of these permits and buffers. An owner is an account, or the source address of requests
    /// whose connection has not yet had a signature verified by a cell.
    request_quotas: OwnerQuotas,
    long_poll_quotas: OwnerQuotas,
    buffer_quotas: OwnerQuotas,
    breaker: Breaker,
}

/// The permit for one request in flight to the cell. The request holds it until its response has finished.
#[derive(Debug)]
pub struct CellPermit {
    _permit: OwnedSemaphorePermit,
    quota: QuotaPermit,
    breaker_trial: Option<(Arc<SharedCellState>, BreakerPermit)>,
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
    /// All permits of the cell, or the account's share of them, are in use.
    ConcurrencyLimit,
    /// The cell's breaker is open, or it is half-open and already has its maximum number of trial requests.
    Unavailable,
}

impl CellPermit {
    /// Makes this permit count towards the quota of `quota_owner` instead.
    pub fn transfer_to(&mut self, quota_owner: QuotaOwner) {
        self.quota.transfer_to(quota_owner);
    }
}

impl Drop for CellPermit {
    fn drop(&mut self) {
        if let Some((shared, breaker_permit)) = &self.breaker_trial {
            shared.breaker.release(*breaker_permit);
        }
    }
}

impl SharedCellState {
    /// Creates the state of a cell that may have `requests_max` requests in flight.
    pub(super) fn new(env: &Env, requests_max: usize) -> Self {
        Self {
            leader_id: AtomicU64::new(NO_LEADER),
            retry_budget: RetryBudget::new(env.clock.now()),
            throttle: Throttle::default(),
            request_permits: Arc::new(Semaphore::new(requests_max)),
            long_poll_permits: Arc::new(Semaphore::new(limits::LONG_POLLS_PER_CELL_MAX)),
            buffer_byte_permits: Arc::new(Semaphore::new(limits::BUFFERED_BYTES_PER_CELL_MAX)),
            request_quotas: OwnerQuotas::new(limits::account_share(requests_max)),
            long_poll_quotas: OwnerQuotas::new(limits::LONG_POLLS_PER_ACCOUNT_MAX),
            buffer_quotas: OwnerQuotas::new(limits::BUFFERED_BYTES_PER_ACCOUNT_MAX),
            breaker: Breaker::new(&limits::CELL_BREAKER),
        }
    }
}

impl UpstreamCell {
    pub(super) fn new(id: CellId, nodes: Vec<Arc<UpstreamNode>>, shared: Arc<SharedCellState>) -> Self {
        let mut azs: Vec<&Az> = nodes.iter().map(|node| &node.route.az).collect();
        azs.sort_unstable();
        azs.dedup();
        let uses_shuffle_shards = azs.len() < nodes.len();
        let shuffle_shard_candidates =
            nodes.iter().filter(|_| uses_shuffle_shards).map(|node| (node.route.az.clone(), node.route.node)).collect();
        Self { id, nodes, shuffle_shard_candidates, state: shared, exports_breaker_metrics: true }
    }

    /// The account's shuffle shard: one node in each AZ. `None` if all nodes serve it.
    pub(super) fn shuffle_shard(&self, account: AccountId) -> Option<BTreeMap<Az, NodeId>> {
        (!self.shuffle_shard_candidates.is_empty())
            .then(|| shuffle_sharding::nodes_for_account(account, &self.shuffle_shard_candidates))
    }

    pub(super) fn state(&self) -> Arc<SharedCellState> {
        Arc::clone(&self.state)
    }

    /// The cell's retry budget.
    pub fn retry_budget(&self) -> &RetryBudget {
        &self.state.retry_budget
    }

    /// Returns the throttle that limits the accounts whose requests the cell has recently rejected.
    pub fn throttle(&self) -> &Throttle {
        &self.state.throttle
    }

    /// Takes a permit of the cell for one request.
    ///
    /// # Errors
    /// Fails if no permit is free or the breaker rejects the request. The request is never queued.
    pub fn acquire_permit(&self, quota_owner: QuotaOwner, now: Instant) -> Result<CellPermit, CellRejection> {
        let mut permit = self.acquire_permit_ignoring_breaker(quota_owner)?;
        permit.breaker_trial = match self.state.breaker.try_acquire(now).ok_or(CellRejection::Unavailable)? {
            BreakerPermit::Unrestricted => None,
            breaker_permit @ BreakerPermit::Trial(_) => Some((self.state(), breaker_permit)),
        };
        Ok(permit)
    }

    /// Takes a permit regardless of the breaker.
    ///
    /// # Errors
    /// Returns [`CellRejection::ConcurrencyLimit`] if no permit is free.
    pub fn acquire_permit_ignoring_breaker(&self, quota_owner: QuotaOwner) -> Result<CellPermit, CellRejection> {
        let quota = self.state.request_quotas.try_acquire(quota_owner, 1).ok_or(CellRejection::ConcurrencyLimit)?;
        let semaphore_permit =
            Arc::clone(&self.state.request_permits).try_acquire_owned().map_err(|_| CellRejection::ConcurrencyLimit)?;
        Ok(CellPermit { _permit: semaphore_permit, quota, breaker_trial: None })
    }

    /// Takes one of the separate permits for long polls, which wait for queue messages. This bypasses the breaker,
    /// because long polls take too long to serve as its trial requests.
    ///
    /// # Errors
    /// Returns [`CellRejection::ConcurrencyLimit`] if no permit is free.
    pub fn acquire_long_poll_permit(&self, quota_owner: QuotaOwner) -> Result<CellPermit, CellRejection> {
        let quota = self.state.long_poll_quotas.try_acquire(quota_owner, 1).ok_or(CellRejection::ConcurrencyLimit)?;
        let semaphore_permit = Arc::clone(&self.state.long_poll_permits)
            .try_acquire_owned()
            .map_err(|_| CellRejection::ConcurrencyLimit)?;
        Ok(CellPermit { _permit: semaphore_permit, quota, breaker_trial: None })
    }

    /// Reserves memory for a body, if it fits in both the cell's share and the quota of `quota_owner`.
    pub fn reserve_buffer(&self, quota_owner: QuotaOwner, bytes: u64) -> Option<BufferPermit> {
        let quota = self.state.buffer_quotas.try_acquire(quota_owner, bytes)?;
        let permits = u32::try_from(bytes).ok()?;
        let memory_permit = Arc::clone(&self.state.buffer_byte_permits).try_acquire_many_owned(permits).ok()?;
        Some(BufferPermit { _bytes: memory_permit, _quota: quota })
    }

    /// Whether the cell's breaker would let a request through.
    pub fn breaker_admits(&self, now: Instant) -> bool {
        self.state.breaker.admits(now)
    }

    /// Records that a node started a response, regardless of its status.
    pub fn record_response(&self, node: &UpstreamNode, now: Instant) {
        self.report_transition(Some(node), node.breaker.record_response(now));
        self.report_transition(None, self.state.breaker.record_response(now));
    }

    /// Records that an attempt ended without a response, or that a response was cut off.
    pub fn record_failure(&self, node: &UpstreamNode, now: Instant) {
        self.report_transition(Some(node), node.breaker.record_failure(now));
        self.report_transition(None, self.state.breaker.record_failure(now));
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
        let breaker = &self.state.breaker;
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

    pub(super) fn leader_id(&self) -> u64 {
        self.state.leader_id.load(Ordering::Relaxed)
    }

    /// Updates the known leader from the headers of a node's response.
    pub fn update_leader(&self, node: NodeId, response_headers: &HeaderMap) {
        let Some(node_header) = response_headers.get(headers::NODE).and_then(|value| value.to_str().ok()) else {
            return;
        };
        let is_leader = node_header.ends_with(" leader");
        let leader = &self.state.leader_id;

        if is_leader {
            leader.store(node.0, Ordering::Relaxed);
        } else {
            self.forget_leader(node);
        }
    }

    /// Forgets the leader if it is `node`.
    pub fn forget_leader(&self, node: NodeId) {
        // If another node is recorded as the leader, the entry is unchanged.
        let _ = self.state.leader_id.compare_exchange(node.0, NO_LEADER, Ordering::Relaxed, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BODY_BYTES: u64 = limits::RESENDABLE_BODY_BYTES_MAX;

    fn cell(env: &Env, name: &str) -> UpstreamCell {
        UpstreamCell::new(
            name.parse().expect("a valid name"),
            Vec::new(),
            Arc::new(SharedCellState::new(env, limits::IN_FLIGHT_PER_CELL_MAX)),
        )
    }

    fn account_quota_owner(n: u64) -> QuotaOwner {
        QuotaOwner::Account(AccountId::new(AccountId::FIRST + n).expect("in range"))
    }

    #[tokio::test]
    async fn saturated_cell_leaves_capacity_for_other_cells() {
        let env = Env::for_tests(1);
        let now = env.clock.now();
        let router_permits = Arc::new(Semaphore::new(limits::IN_FLIGHT_MAX));
        let overloaded = cell(&env, "c1");
        let healthy = cell(&env, "c2");
        let acquire_permit = |cell: &UpstreamCell, n: u64| {
            Some((
                cell.acquire_permit(account_quota_owner(n % 3), now).ok()?,
                Arc::clone(&router_permits).try_acquire_owned().ok()?,
            ))
        };
        let overloaded_permits: Vec<_> = (0..5000).filter_map(|n| acquire_permit(&overloaded, n)).collect();
        assert_eq!(overloaded_permits.len(), limits::IN_FLIGHT_PER_CELL_MAX);
        assert_eq!(
            overloaded.acquire_permit(account_quota_owner(9), now).map(drop),
            Err(CellRejection::ConcurrencyLimit)
        );

        let healthy_permits: Vec<_> = (0..5000).filter_map(|n| acquire_permit(&healthy, n)).collect();
        assert_eq!(healthy_permits.len(), limits::IN_FLIGHT_PER_CELL_MAX);
        let bodies: Vec<_> =
            (0..5000).filter_map(|n| overloaded.reserve_buffer(account_quota_owner(n % 3), BODY_BYTES)).collect();
        assert_eq!(bodies.len() * BODY_BYTES as usize, limits::BUFFERED_BYTES_PER_CELL_MAX);
        assert!(healthy.reserve_buffer(account_quota_owner(0), BODY_BYTES).is_some());
    }

    #[tokio::test]
    async fn greedy_account_leaves_capacity_for_others_in_its_cell() {
        let env = Env::for_tests(1);
        let now = env.clock.now();
        let cell = cell(&env, "c1");
        let greedy_permits: Vec<CellPermit> =
            (0..5000).filter_map(|_| cell.acquire_permit(account_quota_owner(0), now).ok()).collect();
        assert_eq!(greedy_permits.len() as u64, limits::account_share(limits::IN_FLIGHT_PER_CELL_MAX));

        let bodies: Vec<BufferPermit> =
            (0..5000).filter_map(|_| cell.reserve_buffer(account_quota_owner(0), BODY_BYTES)).collect();
        assert_eq!(bodies.len() as u64 * BODY_BYTES, limits::BUFFERED_BYTES_PER_ACCOUNT_MAX);
        assert!(
            cell.acquire_permit(account_quota_owner(1), now).is_ok()
                && cell.reserve_buffer(account_quota_owner(1), BODY_BYTES).is_some()
        );
        drop((greedy_permits, bodies));
        assert!(
            cell.acquire_permit(account_quota_owner(0), now).is_ok()
                && cell.reserve_buffer(account_quota_owner(0), BODY_BYTES).is_some()
        );
    }

    #[tokio::test]
    async fn long_polls_are_bounded_and_use_no_regular_permits() {
        let env = Env::for_tests(1);
        let cell = cell(&env, "c1");
        let first_account_permits: Vec<CellPermit> =
            (0..5000).filter_map(|_| cell.acquire_long_poll_permit(account_quota_owner(0)).ok()).collect();
        let other_permits: Vec<CellPermit> =
            (1..5000).filter_map(|n| cell.acquire_long_poll_permit(account_quota_owner(n)).ok()).collect();
        let uploads: Vec<CellPermit> =
            (0..5000).filter_map(|_| cell.acquire_permit(account_quota_owner(0), env.clock.now()).ok()).collect();
        assert_eq!(first_account_permits.len() as u64, limits::LONG_POLLS_PER_ACCOUNT_MAX);
        assert_eq!(first_account_permits.len() + other_permits.len(), limits::LONG_POLLS_PER_CELL_MAX);
        assert_eq!(uploads.len() as u64, limits::account_share(limits::IN_FLIGHT_PER_CELL_MAX));
    }

    #[tokio::test]
    async fn half_open_cell_admits_new_trial_when_one_finishes() {
        let env = Env::for_tests(1);
        let now = env.clock.now();
        let cell = cell(&env, "c1");
        cell.state.breaker.trip(TripReason::Unresponsive, now);
        assert_eq!(cell.acquire_permit(account_quota_owner(0), now).map(drop), Err(CellRejection::Unavailable));
        cell.state.breaker.record_probe(true, now);

        let trials: Vec<CellPermit> =
            std::iter::from_fn(|| cell.acquire_permit(account_quota_owner(0), now).ok()).take(5000).collect();
        assert_eq!(trials.len(), limits::CELL_BREAKER.trial_limit_initial as usize);
        drop(trials);
        assert!(cell.acquire_permit(account_quota_owner(0), now).is_ok());
    }

    #[tokio::test]
    async fn healthy_nodes_close_cell_breaker_despite_long_trials() {
        let env = Env::for_tests(1);
        let started_at = env.clock.now();
        let cell = cell(&env, "c1");
        cell.state.breaker.trip(TripReason::Unresponsive, started_at);
        cell.state.breaker.record_probe(true, started_at);

        let uploads: Vec<CellPermit> =
            std::iter::from_fn(|| cell.acquire_permit(account_quota_owner(0), started_at).ok()).take(5000).collect();
        let closed_at = (1..=12).map(|n| started_at + limits::NODE_CHECK_INTERVAL * n).find(|now| {
            cell.update_breaker(*now);
            cell.state.breaker.state() == CircuitState::HEALTHY
        });

        assert!(closed_at.is_some_and(|now| now >= started_at + limits::CELL_BREAKER.ramp_duration), "{closed_at:?}");
        drop(uploads);
    }
}
