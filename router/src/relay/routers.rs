//! A node's list of the routers to which it relays requests.
//!
//! The routers are modelled as the nodes of a pseudo-cell, an [`UpstreamCell`] named `routers`. This gives them circuit
//! breakers and health probes. It also gives relayed requests their own limits on concurrency and buffer memory,
//! separate from those of requests for the node's own cell.

use crate::{
    limits,
    upstream::{UpstreamCell, UpstreamNode, Upstreams, node::InFlightAttempt, shared_breaker::BreakerPermit},
};
use bulkhead_model::{CellId, NodeId, routing::NodeRoute};
use bulkhead_service::{Env, auth::Token, tls::TransportSecurity};
use parking_lot::Mutex;
use std::{collections::HashMap, net::SocketAddr, sync::Arc};
use tokio::time::Instant;

/// The routers that a node relays to.
#[derive(Debug)]
pub(crate) struct RelayRouters {
    env: Env,
    pseudo_cell_id: CellId,
    /// The routers that have reported that their routing table may be outdated, each with the time until which it is
    /// avoided.
    stale_until: Mutex<HashMap<SocketAddr, Instant>>,
    pub(super) upstreams: Arc<Upstreams>,
    pub(super) machine_token: Token,
}

impl RelayRouters {
    pub fn new(env: &Env, transport: &TransportSecurity, token: &Token) -> Self {
        let upstreams = Arc::new(Upstreams::new(env.clone(), transport.client_config()));
        Arc::clone(&upstreams).start_health_checks();
        let routers = Self {
            env: env.clone(),
            pseudo_cell_id: "routers".parse().expect("a valid label"),
            stale_until: Mutex::default(),
            upstreams,
            machine_token: token.clone(),
        };

        routers.set_addresses(&[]);
        routers
    }

    pub fn set_addresses(&self, addresses: &[SocketAddr]) {
        self.stale_until.lock().retain(|address, _| addresses.contains(address));
        let route = |(&admin_address, id)| NodeRoute {
            node: NodeId(id),
            az: "any".parse().expect("a valid label"),
            s3_address: admin_address,
        };
        self.upstreams.set_only_cell(self.pseudo_cell_id.clone(), addresses.iter().zip(1..).map(route).collect());
    }

    pub fn pseudo_cell(&self) -> Arc<UpstreamCell> {
        self.upstreams.cell(&self.pseudo_cell_id).expect("`set_addresses` always keeps the cell")
    }

    /// Chooses a router that is not in `failed_routers`, preferring a healthy, nearby one that has a current routing
    /// table and is not in `disconnected_routers`, which lists those to which this request has lost a connection. A
    /// router with an open circuit breaker is the last choice, but is still tried, so that relaying resumes as soon as
    /// it recovers.
    pub(super) fn choose(
        &self,
        pseudo_cell: &Arc<UpstreamCell>,
        failed_routers: &[NodeId],
        disconnected_routers: &[NodeId],
    ) -> Option<InFlightAttempt> {
        let now = self.env.clock.now();
        let rng = &self.env.rng;
        let probe_latency = |router: &Arc<UpstreamNode>| *router.probe_latency_min.lock();
        for router in pseudo_cell.nodes.iter().filter(|router| router.breaker.admits(now)) {
            if probe_latency(router).is_none() || rng.below(limits::RELAY_PROBE_ONE_IN) == 0 {
                self.upstreams.probe(pseudo_cell, router);
            }
        }

        let nearby_latency_max = pseudo_cell
            .nodes
            .iter()
            .filter_map(probe_latency)
            .min()
            .map(|lowest_latency| lowest_latency + limits::RELAY_NEARBY_LATENCY_MARGIN);

        let rank = |router: &&Arc<UpstreamNode>| {
            let is_distant = probe_latency(router).is_none() || probe_latency(router) > nearby_latency_max;
            let has_disconnected = disconnected_routers.contains(&router.route.node);
            (
                !router.breaker.admits(now),
                self.has_stale_table(router),
                has_disconnected,
                is_distant,
                rng.below(u64::MAX),
            )
        };

        let router =
            pseudo_cell.nodes.iter().filter(|router| !failed_routers.contains(&router.route.node)).min_by_key(rank)?;
        Some(router.begin_attempt(BreakerPermit::Unrestricted))
    }

    pub(super) fn has_stale_table(&self, router: &UpstreamNode) -> bool {
        self.stale_until.lock().get(&router.route.s3_address).is_some_and(|until| self.env.clock.now() < *until)
    }

    pub(super) fn record_stale_table(&self, router: &UpstreamNode) {
        self.stale_until
            .lock()
            .insert(router.route.s3_address, self.env.clock.now() + limits::RELAY_AVOID_STALE_ROUTER_FOR);
    }
}
