//! A node's view of the routers to which it relays requests.
//!
//! The routers are modelled as the nodes of a [`UpstreamCell`] named `routers`. This gives them circuit breakers and
//! health probes. It also gives relayed requests their own limits on concurrency and buffer memory, separate from those
//! of requests for the node's own cell.

use crate::{
    limits,
    upstream::{UpstreamCell, UpstreamNode, Upstreams, node::InFlightAttempt, shared_breaker::BreakerPermit},
};
use bulkhead_model::{CellId, NodeId, routing::NodeRoute};
use bulkhead_service::{Env, auth::Token, tls::TransportSecurity};
use http::HeaderValue;
use parking_lot::Mutex;
use std::{collections::HashMap, net::SocketAddr, sync::Arc};
use tokio::time::Instant;

/// The routers that a node relays to.
#[derive(Debug)]
pub(crate) struct RelayRouters {
    env: Env,
    id: CellId,
    /// The routers that have reported that their table may be outdated, each with the time until which it is avoided.
    stale_until: Mutex<HashMap<SocketAddr, Instant>>,
    pub(super) upstreams: Arc<Upstreams>,
    pub(super) token: HeaderValue,
}

impl RelayRouters {
    pub fn new(env: &Env, transport: &TransportSecurity, token: &Token) -> Self {
        let upstreams = Arc::new(Upstreams::new(env.clone(), transport.client_config()));
        Arc::clone(&upstreams).start_health_checks();
        let routers = Self {
            env: env.clone(),
            id: "routers".parse().expect("a valid label"),
            stale_until: Mutex::default(),
            upstreams,
            token: token.authorization_header(),
        };

        routers.replace(&[]);
        routers
    }

    pub fn replace(&self, addresses: &[SocketAddr]) {
        self.stale_until.lock().retain(|address, _| addresses.contains(address));
        let route =
            |(&s3, id)| NodeRoute { node: NodeId(id), az: "any".parse().expect("a valid label"), s3_address: s3 };
        self.upstreams.set_only_cell(self.id.clone(), addresses.iter().zip(1..).map(route).collect());
    }

    pub fn as_upstream_cell(&self) -> Arc<UpstreamCell> {
        self.upstreams.cell(&self.id).expect("`replace` always keeps the cell")
    }

    /// Chooses a router that is not in `failed`, preferring a healthy, nearby one with a current table. A router with
    /// an open breaker is the last choice, but is still tried, so that relaying resumes as soon as it recovers.
    pub(super) fn choose(
        &self,
        cell: &Arc<UpstreamCell>,
        failed: &[NodeId],
        disconnected: &[NodeId],
    ) -> Option<InFlightAttempt> {
        let now = self.env.clock.now();
        let rng = &self.env.rng;
        let probe_latency = |router: &Arc<UpstreamNode>| *router.probe_latency_min.lock();
        for router in cell.nodes.iter().filter(|router| router.breaker.admits(now)) {
            if probe_latency(router).is_none() || rng.below(limits::RELAY_PROBE_ONE_IN) == 0 {
                self.upstreams.probe(cell, router);
            }
        }

        let nearby_latency_max = cell
            .nodes
            .iter()
            .filter_map(probe_latency)
            .min()
            .map(|lowest_latency| lowest_latency + limits::RELAY_DISTANT_MARGIN);

        let rank = |router: &&Arc<UpstreamNode>| {
            let is_distant = probe_latency(router).is_none() || probe_latency(router) > nearby_latency_max;
            let has_disconnected = disconnected.contains(&router.route.node);
            (!router.breaker.admits(now), self.is_stale(router), has_disconnected, is_distant, rng.below(u64::MAX))
        };

        let router = cell.nodes.iter().filter(|router| !failed.contains(&router.route.node)).min_by_key(rank)?;
        Some(router.begin_attempt(BreakerPermit::Unrestricted))
    }

    pub(super) fn is_stale(&self, router: &UpstreamNode) -> bool {
        self.stale_until.lock().get(&router.route.s3_address).is_some_and(|until| self.env.clock.now() < *until)
    }

    pub(super) fn mark_stale(&self, router: &UpstreamNode) {
        self.stale_until.lock().insert(router.route.s3_address, self.env.clock.now() + limits::RELAY_STALE_FOR);
    }
}
