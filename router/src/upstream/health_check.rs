//! Health checks: probes nodes that seem unresponsive or whose circuit breaker is open, finds nodes that are slower
//! than their peers, and updates the breakers of whole cells.
//!
//! A node's breaker is opened for unresponsiveness only if the node also fails a probe, because healthy nodes delay
//! requests during an election.

use super::{
    UpstreamNode, Upstreams,
    body::AttemptBody,
    breaker::{CircuitState, TripReason},
    cell::UpstreamCell,
    health,
};
use crate::limits;
use http::{Method, Request, Uri, header};
use std::sync::Arc;

impl Upstreams {
    /// Starts the health checks.
    pub fn start_health_checks(self: Arc<Self>) {
        let stop_token = self.env.tasks.stop_token();
        self.env.clone().tasks.spawn("judge nodes", async move {
            while stop_token
                .run_until_cancelled(self.env.clock.sleep_coarse(limits::NODE_CHECK_INTERVAL))
                .await
                .is_some()
            {
                for cell in self.cells.load_full().values() {
                    self.check_cell(cell);
                }
            }
        });
    }

    fn check_cell(self: &Arc<Self>, cell: &Arc<UpstreamCell>) {
        let now = self.env.clock.now();
        let uptime = self.uptime();
        for node in &cell.nodes {
            if node.breaker.state().probe_is_due(now) || node.is_unresponsive(uptime) {
                self.probe(cell, node);
            }
        }

        self.check_latency(cell);
        cell.update_breaker(now);
    }

    /// Opens the breaker of a node that several consecutive checks have found slow.
    fn check_latency(&self, cell: &UpstreamCell) {
        let now = self.env.clock.now();
        let uptime = self.uptime();
        let latencies: Vec<_> = cell.nodes.iter().map(|node| node.recent_read_latency(uptime)).collect();
        let outlier = health::find_slow_outlier(&latencies);
        for (index, (node, latency)) in cell.nodes.iter().zip(&latencies).enumerate() {
            let is_slow = outlier == Some(index);
            if latency.samples >= limits::SLOW_NODE_SAMPLES_MIN
                && node.record_latency_check(is_slow) >= limits::CONSECUTIVE_SLOW_CHECKS_MIN
                && is_slow
            {
                cell.trip_node_breaker(node, TripReason::Slow, now);
                cell.forget_leader(node.route.node);
            }
        }
    }

    /// Whether the node's breaker is half-open after opening for slowness, and a read that took `seconds` is still
    /// slow.
    pub(super) fn is_still_slow(cell: &UpstreamCell, node: &UpstreamNode, seconds: f64) -> bool {
        let CircuitState::HalfOpen { reason: TripReason::Slow, .. } = node.breaker.state() else { return false };
        is_slower_than_peers(cell, node, seconds)
    }

    /// Probes a node, unless a probe is under way.
    pub fn probe(self: &Arc<Self>, cell: &Arc<UpstreamCell>, node: &Arc<UpstreamNode>) {
        if !node.try_start_probe() {
            return;
        }

        let upstreams = Arc::clone(self);
        let cell = Arc::clone(cell);
        let node = Arc::clone(node);
        self.env.tasks.spawn("probe", async move {
            let sent_at = upstreams.uptime();
            let probe_result =
                tokio::time::timeout(limits::PROBE_TIMEOUT, upstreams.send(&node, upstreams.probe_request(&node)))
                    .await;
            let responded = matches!(probe_result, Ok(Ok(_)));

            if responded {
                node.record_response(upstreams.uptime());
                let elapsed = upstreams.uptime().saturating_sub(sent_at);
                let mut fastest = node.probe_latency_min.lock();
                *fastest = Some(fastest.map_or(elapsed, |previous| previous.min(elapsed)));
            }

            // A probe can time out on a busy machine. Ignore the failure if the node has responded to other requests in
            // the meantime.
            if responded || !node.has_responded_since(sent_at) {
                cell.record_probe(&node, responded, upstreams.env.clock.now());
            }
            node.finish_probe();
        });
    }

    /// Resolves once the node has stopped responding. Long polls need this check, because a dead node and an empty
    /// queue both cause a long wait for the response.
    pub async fn until_unresponsive(self: &Arc<Self>, cell: &Arc<UpstreamCell>, node: &Arc<UpstreamNode>) {
        loop {
            let interval_start = self.uptime();
            tokio::time::sleep(limits::LONG_POLL_PROBE_AFTER).await;
            match node.breaker.state() {
                _ if node.has_responded_since(interval_start) => {}
                CircuitState::Open {
                    reason: TripReason::Unreachable | TripReason::Unresponsive | TripReason::Failing,
                    ..
                } => return,
                CircuitState::Open { reason: TripReason::Slow, .. }
                | CircuitState::Closed { .. }
                | CircuitState::HalfOpen { .. } => self.probe(cell, node),
            }
        }
    }

    /// Builds the probe request, which is unsigned and changes nothing. Any response counts as success.
    pub(super) fn probe_request(&self, node: &UpstreamNode) -> Request<AttemptBody> {
        let uri = Uri::builder().scheme(self.scheme.clone()).authority(node.authority.clone()).path_and_query("/");
        let mut request = Request::new(AttemptBody::Buffered(None));
        *request.method_mut() = Method::HEAD;
        *request.uri_mut() = uri.build().expect("the scheme, authority and path are set and valid");
        // Closing the connection makes the next probe open a new one, which also tests that the node accepts
        // connections.
        request.headers_mut().insert(header::CONNECTION, header::HeaderValue::from_static("close"));
        request
    }
}

/// Whether a read of this many seconds is slow compared with the node's peers. Peers without reads are ignored. The
/// peers' mean latencies are used without their decay over time, because the decayed mean of an idle peer approaches
/// zero and would make every node look slow.
fn is_slower_than_peers(cell: &UpstreamCell, node: &UpstreamNode, seconds: f64) -> bool {
    let peers = cell.nodes.iter().filter(|peer| peer.route.node != node.route.node);
    let peer_means: Vec<f64> = peers.map(|peer| peer.mean_read_seconds()).filter(|mean| *mean > 0.0).collect();
    health::median(peer_means).is_some_and(|median| health::is_slow(seconds, median))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{NodeId, RoutingTable, routing::NodeRoute};
    use bulkhead_service::Env;
    use std::time::Duration;

    #[tokio::test]
    async fn slowness_is_relative_to_peers_with_known_latency() {
        let upstreams = Upstreams::new(Env::for_tests(1), None);
        let nodes = (1..=3).map(|id| NodeRoute {
            node: NodeId(id),
            az: format!("az-{id}").parse().expect("a valid name"),
            s3_address: format!("127.0.0.1:{id}").parse().expect("an address"),
        });

        let mut table = RoutingTable::default();
        table.cells.insert("c1".parse().expect("a valid name"), nodes.collect());
        upstreams.update_from_table(&table);

        let cell = upstreams.cell(&"c1".parse().expect("a valid name")).expect("in the table");
        let [node, peer, _] = cell.nodes.as_slice() else { panic!("three nodes") };
        assert!(!is_slower_than_peers(&cell, node, 9.0), "the peers have no latency samples yet");
        peer.record_read_latency(Duration::from_millis(200), Duration::ZERO);
        assert!(!is_slower_than_peers(&cell, node, 0.5));
        assert!(is_slower_than_peers(&cell, node, 0.7));
    }
}
