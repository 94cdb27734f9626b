//! The router's state for one node of a cell: its address, latency and health, and the requests (attempts) that are in
//! flight to it.

use super::{
    breaker::CircuitState,
    health::{NodeHealth, ReadLatency},
    latency::LatencyEstimate,
    shared_breaker::{Breaker, BreakerPermit},
};
use crate::limits;
use bulkhead_model::{request_stats::RequestStats, routing::NodeRoute};
use http::uri::Authority;
use parking_lot::Mutex;
use std::{
    ops::Deref,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::time::Instant;

/// One node of a cell. A point in time that is passed as a `Duration` is the time since the router started.
#[derive(Debug)]
pub struct UpstreamNode {
    pub route: NodeRoute,
    pub authority: Authority,
    pub latency: LatencyEstimate,
    pub breaker: Breaker,
    /// The statistics for comparing this node with its peers. They are collected only while the setting
    /// `router.compare-nodes` is on.
    pub comparison_stats: Mutex<RequestStats>,
    in_flight: AtomicUsize,
    /// The total size of the responses in progress, in units of [`limits::LOAD_UNIT_BYTES`].
    response_load_units: AtomicUsize,
    /// The number of attempts that have been sent completely and whose response has not started.
    pending_responses: AtomicUsize,
    /// When the node last started a response, or when `pending_responses` last rose from zero.
    waiting_since_nanos: AtomicU64,
    /// When the node last started a response to a request or a probe.
    last_response_nanos: AtomicU64,
    read_latency: LatencyEstimate,
    reads_since_check: AtomicU64,
    /// The number of consecutive health checks that found the node slow.
    consecutive_slow_checks: AtomicU32,
    is_probing: AtomicBool,
    /// The shortest time that a probe has taken, as an estimate of the network distance to the node.
    pub probe_latency_min: Mutex<Option<Duration>>,
}

impl UpstreamNode {
    pub(super) fn new(route: &NodeRoute) -> Self {
        Self {
            authority: Authority::try_from(route.s3_address.to_string()).expect("a socket address is an authority"),
            route: route.clone(),
            latency: LatencyEstimate::default(),
            breaker: Breaker::new(&limits::NODE_BREAKER),
            comparison_stats: Mutex::default(),
            in_flight: AtomicUsize::new(0),
            response_load_units: AtomicUsize::new(0),
            pending_responses: AtomicUsize::new(0),
            waiting_since_nanos: AtomicU64::new(0),
            last_response_nanos: AtomicU64::new(0),
            read_latency: LatencyEstimate::default(),
            reads_since_check: AtomicU64::new(0),
            consecutive_slow_checks: AtomicU32::new(0),
            is_probing: AtomicBool::new(false),
            probe_latency_min: Mutex::default(),
        }
    }

    /// Returns the node's AZ and circuit breaker state, from which the usable nodes of the cell are determined.
    pub fn health(&self, now: Instant) -> NodeHealth<'_> {
        let circuit = self.breaker.state();
        NodeHealth {
            az: &self.route.az,
            circuit,
            admits_request: circuit == CircuitState::HEALTHY || self.breaker.admits(now),
        }
    }

    /// The number of attempts in progress.
    pub fn in_flight(&self) -> usize {
        self.in_flight.load(Ordering::Relaxed)
    }

    /// The number of attempts in progress, where one with a large response counts as several.
    pub fn weighted_in_flight(&self) -> usize {
        self.in_flight() + self.response_load_units.load(Ordering::Relaxed)
    }

    /// Whether the node has pending requests and has started no response for [`limits::UNRESPONSIVE_AFTER`].
    pub fn is_unresponsive(&self, now: Duration) -> bool {
        let waiting_for = || now.saturating_sub(Duration::from_nanos(self.waiting_since_nanos.load(Ordering::Relaxed)));
        self.pending_responses.load(Ordering::Relaxed) > 0 && waiting_for() > limits::UNRESPONSIVE_AFTER
    }

    /// Counts an attempt as in flight until the returned guard is dropped.
    pub(crate) fn begin_attempt(self: &Arc<Self>, breaker_permit: BreakerPermit) -> InFlightAttempt {
        self.in_flight.fetch_add(1, Ordering::Relaxed);
        InFlightAttempt { node: Arc::clone(self), breaker_permit: Some(breaker_permit), response_load_units: 0 }
    }

    /// Counts a response as pending until the returned guard is dropped.
    pub(super) fn track_pending_response(&self, now: Duration) -> PendingResponse<'_> {
        if self.pending_responses.fetch_add(1, Ordering::Relaxed) == 0 {
            self.waiting_since_nanos.store(nanoseconds(now), Ordering::Relaxed);
        }
        PendingResponse(self)
    }

    /// Records that the node started a response.
    pub(super) fn record_response(&self, now: Duration) {
        self.waiting_since_nanos.store(nanoseconds(now), Ordering::Relaxed);
        self.last_response_nanos.store(nanoseconds(now), Ordering::Relaxed);
    }

    /// Whether the node started a response after `time`.
    pub(crate) fn has_responded_since(&self, time: Duration) -> bool {
        self.last_response_nanos.load(Ordering::Relaxed) > nanoseconds(time)
    }

    /// Records how long a read took.
    pub(super) fn record_read_latency(&self, elapsed: Duration, now: Duration) {
        self.read_latency.observe(elapsed.as_secs_f64(), now);
        self.reads_since_check.fetch_add(1, Ordering::Relaxed);
    }

    /// The latency of the node's recent reads.
    pub(super) fn recent_read_latency(&self, now: Duration) -> ReadLatency {
        ReadLatency {
            mean_seconds: self.read_latency.decayed_mean(now),
            samples: self.reads_since_check.load(Ordering::Relaxed),
        }
    }

    /// The mean read latency in seconds, without decay. It is 0 if there were no reads.
    pub(super) fn mean_read_seconds(&self) -> f64 {
        self.read_latency.mean()
    }

    /// Records the result of a latency check. Returns the number of consecutive checks that have found the node slow.
    pub(super) fn record_latency_check(&self, is_slow: bool) -> u32 {
        self.reads_since_check.store(0, Ordering::Relaxed);
        if is_slow {
            self.consecutive_slow_checks.fetch_add(1, Ordering::Relaxed) + 1
        } else {
            self.consecutive_slow_checks.store(0, Ordering::Relaxed);
            0
        }
    }

    /// Marks a probe as running. Returns false if one is already running.
    pub(super) fn try_start_probe(&self) -> bool {
        !self.is_probing.swap(true, Ordering::Relaxed)
    }

    /// Allows the next probe.
    pub(super) fn finish_probe(&self) {
        self.is_probing.store(false, Ordering::Relaxed);
    }
}

fn nanoseconds(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

/// An attempt in progress at a node.
#[derive(Debug)]
pub struct InFlightAttempt {
    node: Arc<UpstreamNode>,
    /// `None` once [`Self::exclude_from_load`] has been called.
    breaker_permit: Option<BreakerPermit>,
    response_load_units: usize,
}

impl InFlightAttempt {
    pub fn node(&self) -> &Arc<UpstreamNode> {
        &self.node
    }

    /// Stops counting the attempt as load on the node, or as a trial request of its half-open circuit breaker. Used for
    /// long polls, which spend most of their time waiting for queue messages.
    pub fn exclude_from_load(&mut self) {
        if let Some(breaker_permit) = self.breaker_permit.take() {
            self.node.in_flight.fetch_sub(1, Ordering::Relaxed);
            self.node.breaker.release(breaker_permit);
        }
    }

    pub(super) fn is_excluded_from_load(&self) -> bool {
        self.breaker_permit.is_none()
    }

    /// Adds the size of the response to the node's load.
    pub(super) fn record_response_size(&mut self, bytes: u64) {
        let response_load_units = usize::try_from(bytes / limits::LOAD_UNIT_BYTES)
            .unwrap_or(usize::MAX)
            .min(limits::LOAD_UNITS_PER_RESPONSE_MAX);
        self.node.response_load_units.fetch_add(response_load_units, Ordering::Relaxed);
        self.response_load_units += response_load_units;
    }
}

impl Deref for InFlightAttempt {
    type Target = UpstreamNode;

    fn deref(&self) -> &UpstreamNode {
        &self.node
    }
}

impl Drop for InFlightAttempt {
    fn drop(&mut self) {
        self.exclude_from_load();
        self.node.response_load_units.fetch_sub(self.response_load_units, Ordering::Relaxed);
    }
}

/// A guard that counts a response as pending at a node.
#[derive(Debug)]
pub(super) struct PendingResponse<'a>(&'a UpstreamNode);

impl Drop for PendingResponse<'_> {
    fn drop(&mut self) {
        self.0.pending_responses.fetch_sub(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node() -> UpstreamNode {
        UpstreamNode::new(&NodeRoute {
            node: bulkhead_model::NodeId(1),
            az: "az-a".parse().expect("a valid name"),
            s3_address: "127.0.0.1:1".parse().expect("an address"),
        })
    }

    #[test]
    fn node_is_unresponsive_while_pending_response_is_overdue() {
        let node = node();
        let second = Duration::from_secs(1);
        assert!(!node.is_unresponsive(second * 100), "no response is pending");

        let _pending = node.track_pending_response(second * 100);
        assert!(!node.is_unresponsive(second * 101) && node.is_unresponsive(second * 102));
        let _second_pending = node.track_pending_response(second * 102);
        assert!(node.is_unresponsive(second * 102), "a further request must not reset the timer");
        node.record_response(second * 102);
        assert!(!node.is_unresponsive(second * 103));
    }

    #[test]
    fn last_response_time_ignores_pending_requests() {
        let node = node();
        let second = Duration::from_secs(1);
        let _pending = node.track_pending_response(second * 2);
        assert!(!node.has_responded_since(second));
        node.record_response(second * 3);
        assert!(node.has_responded_since(second * 2) && !node.has_responded_since(second * 4));
    }
}
