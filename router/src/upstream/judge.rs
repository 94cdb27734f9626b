//! Health checks: probes nodes that are suspected or whose breaker is open, finds nodes that are slower than their peers, and
//! updates the breakers of whole cells.
//!
//! A node counts as silent only if it does not answer a probe either: in an election, healthy nodes hold requests back.

use super::{
    Node, Upstreams,
    body::TryBody,
    breaker::{Circuit, Why},
    cell::Cell,
    health,
};
use crate::limits;
use http::{Method, Request, Uri, header};
use std::sync::Arc;

impl Upstreams {
    /// Starts the health checks.
    pub fn start_judging(self: Arc<Self>) {
        let stopping = self.env.tasks.stopping();
        self.env.clone().tasks.spawn("judge nodes", async move {
            while stopping.run_until_cancelled(self.env.clock.pause(limits::JUDGE_EVERY)).await.is_some() {
                for cell in self.cells.load_full().values() {
                    self.judge(cell);
                }
            }
        });
    }

    fn judge(self: &Arc<Self>, cell: &Arc<Cell>) {
        let now = self.env.clock.now();
        let uptime = self.uptime();
        for node in &cell.nodes {
            if node.breaker.circuit().probe_is_due(now) || node.is_silent(uptime) {
                self.probe(cell, node);
            }
        }
        self.judge_pace(cell);
        cell.judge(now);
    }

    /// Opens the breaker of a node that several judgements in a row have found slow.
    fn judge_pace(&self, cell: &Cell) {
        let now = self.env.clock.now();
        let uptime = self.uptime();
        let latencies: Vec<_> = cell.nodes.iter().map(|node| node.pace(uptime)).collect();
        let outlier = health::outlier(&latencies);
        for (index, (node, pace)) in cell.nodes.iter().zip(&latencies).enumerate() {
            let is_slow = outlier == Some(index);
            if pace.samples >= limits::SLOW_SAMPLES_MIN && node.judged(is_slow) >= limits::SLOW_JUDGEMENTS && is_slow {
                cell.trip(node, Why::Slow, now);
                cell.forget_leader(node.route.node);
            }
        }
    }

    /// Whether a node whose breaker is half-open for slowness was slow again.
    pub(super) fn is_slow_again(cell: &Cell, node: &Node, seconds: f64) -> bool {
        let Circuit::HalfOpen { why: Why::Slow, .. } = node.breaker.circuit() else { return false };
        is_slow_beside_peers(cell, node, seconds)
    }

    /// Probes a node, unless a probe is under way.
    pub fn probe(self: &Arc<Self>, cell: &Arc<Cell>, node: &Arc<Node>) {
        if !node.may_probe() {
            return;
        }
        let upstreams = Arc::clone(self);
        let cell = Arc::clone(cell);
        let node = Arc::clone(node);
        self.env.tasks.spawn("probe", async move {
            let asked_at = upstreams.uptime();
            let asked =
                tokio::time::timeout(limits::PROBE_TIMEOUT, upstreams.send(&node, upstreams.question(&node))).await;
            let answered = matches!(asked, Ok(Ok(_)));
            if answered {
                node.hear(upstreams.uptime());
                let took = upstreams.uptime().saturating_sub(asked_at);
                let mut fastest = node.fastest_probe.lock();
                *fastest = Some(fastest.map_or(took, |before| before.min(took)));
            }
            // A probe may be late on a busy machine. A node that answers others meanwhile is up.
            if answered || !node.answered_since(asked_at) {
                cell.probed(&node, answered, upstreams.env.clock.now());
            }
            node.probe_ended();
        });
    }

    /// Returns when a node has stopped answering. A request that waits for messages cannot tell that from an empty queue.
    pub async fn until_silent(self: &Arc<Self>, cell: &Arc<Cell>, node: &Arc<Node>) {
        loop {
            let since = self.uptime();
            tokio::time::sleep(limits::WAITING_PROBE_AFTER).await;
            match node.breaker.circuit() {
                _ if node.answered_since(since) => {}
                Circuit::Open { why: Why::Unreachable | Why::Silent | Why::Failing, .. } => return,
                Circuit::Open { why: Why::Slow, .. } | Circuit::Closed { .. } | Circuit::HalfOpen { .. } => {
                    self.probe(cell, node)
                }
            }
        }
    }

    /// The probe. Any answer will do. It is unsigned and changes nothing.
    fn question(&self, node: &Node) -> Request<TryBody> {
        let uri = Uri::builder().scheme(self.scheme.clone()).authority(node.authority.clone()).path_and_query("/");
        let mut request = Request::new(TryBody::Whole(None));
        *request.method_mut() = Method::HEAD;
        *request.uri_mut() = uri.build().expect("scheme, authority and path are all there and valid");
        // So the next probe needs a new connection, which is checked too.
        request.headers_mut().insert(header::CONNECTION, header::HeaderValue::from_static("close"));
        request
    }
}

/// Whether a read of this many seconds is slow compared with the node's peers. Peers without reads are ignored. The means of
/// the others do not fade here: otherwise every node would look slow beside idle peers.
fn is_slow_beside_peers(cell: &Cell, node: &Node, seconds: f64) -> bool {
    let peers = cell.nodes.iter().filter(|peer| peer.route.node != node.route.node);
    let known: Vec<f64> = peers.map(|peer| peer.usual_read()).filter(|mean| *mean > 0.0).collect();
    health::median(known).is_some_and(|median| health::is_slow(seconds, median))
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::{NodeId, RoutingTable, routing::NodeRoute};
    use bulkhead_service::Env;
    use std::time::Duration;

    #[tokio::test]
    async fn a_node_is_slow_beside_peers_that_are_known_and_beside_no_others() {
        let upstreams = Upstreams::new(Env::for_tests(1), None);
        let nodes = (1..=3).map(|id| NodeRoute {
            node: NodeId(id),
            az: format!("az-{id}").parse().expect("a label"),
            s3: format!("127.0.0.1:{id}").parse().expect("an address"),
        });
        let mut table = RoutingTable::default();
        table.cells.insert("c1".parse().expect("a label"), nodes.collect());
        upstreams.reconcile(&table);
        let cell = upstreams.cell(&"c1".parse().expect("a label")).expect("in the table");
        let [node, peer, _] = cell.nodes.as_slice() else { panic!("three nodes") };
        assert!(!is_slow_beside_peers(&cell, node, 9.0), "nothing is known of its peers");
        peer.observe_read(Duration::from_millis(200), Duration::ZERO);
        assert!(!is_slow_beside_peers(&cell, node, 0.5));
        assert!(is_slow_beside_peers(&cell, node, 0.7));
    }
}
