//! Finds out whether any cell can serve requests, for the health checks on the S3 port.
//!
//! Circuit breakers cannot tell, because they open only when requests fail. So nodes are probed on demand, and the
//! result is reused for a short time, however many clients ask.

use super::{UpstreamNode, Upstreams};
use crate::limits;
use futures::{StreamExt as _, stream::FuturesUnordered};
use std::net::SocketAddr;
use tokio::time::{Instant, sleep, timeout};

/// The result of the last search for a node that can serve requests.
#[derive(Debug, Default)]
pub(super) struct Readiness {
    serving_node: Option<SocketAddr>,
    valid_until: Option<Instant>,
}

impl Upstreams {
    /// Whether a node of any cell responds and has a quorum.
    pub async fn has_serving_node(&self) -> bool {
        let mut readiness = self.readiness.lock().await;
        let now = self.env.clock.now();
        if readiness.valid_until.is_none_or(|valid_until| now >= valid_until) {
            let serving_node = self.find_serving_node(readiness.serving_node).await;
            let valid_until = Some(self.env.clock.now() + limits::READINESS_AGE_MAX);
            *readiness = Readiness { serving_node, valid_until };
        }
        readiness.serving_node.is_some()
    }

    async fn find_serving_node(&self, preferred_node: Option<SocketAddr>) -> Option<SocketAddr> {
        let cells = self.cells.load_full();
        let mut probes = FuturesUnordered::new();
        for cell in cells.values() {
            for node in &cell.nodes {
                probes.push(self.address_if_serving(node, preferred_node));
            }
        }

        while let Some(address) = probes.next().await {
            if address.is_some() {
                return address;
            }
        }
        None
    }

    /// Probes a node. The preferred node has a head start, so that it is usually the only one to be probed.
    async fn address_if_serving(&self, node: &UpstreamNode, preferred_node: Option<SocketAddr>) -> Option<SocketAddr> {
        let address = node.route.s3_address;
        if preferred_node.is_some_and(|preferred_node| preferred_node != address) {
            sleep(limits::READINESS_PROBE_HEAD_START).await;
        }

        let response = timeout(limits::PROBE_TIMEOUT, self.send(node, self.probe_request(node))).await.ok()?.ok()?;
        (!response.status().is_server_error()).then_some(address)
    }
}
