//! Tracks the public address and health of every node, and selects the nodes for an account.
//!
//! Each node has its own probe task, so hung nodes never delay the probes of others. Probing is independent of queries.

use crate::{
    limits::{NODE_SCAN_INTERVAL, PROBE_INTERVAL, PROBE_STAGGER, PROBE_TIMEOUT},
    spawn_until_stopped,
};
use anyhow::{Context as _, ensure};
use bulkhead_model::{
    AccountId, CellId, NodeId,
    api::endpoint::{ENDPOINT_STATUS_PATH, EndpointStatus},
    routing::NodeRoute,
    shuffle_sharding,
};
use bulkhead_router::routing::SharedRoutingTable;
use bulkhead_service::{
    Env,
    client::{Client, ClientError},
};
use futures::future::BoxFuture;
use http::Method;
use parking_lot::RwLock;
use std::{
    collections::{HashMap, hash_map::Entry},
    net::{IpAddr, SocketAddr},
    sync::Arc,
    time::Duration,
};
use tokio::time::{sleep, timeout};

/// Requests the status of the node with this internal address.
pub type ProbeFn = Box<dyn Fn(SocketAddr) -> BoxFuture<'static, Result<EndpointStatus, ClientError>> + Send + Sync>;

pub fn http_probe(client: Client) -> ProbeFn {
    Box::new(move |address| {
        let client = client.clone();
        Box::pin(async move {
            client.call_json(Method::GET, address, ENDPOINT_STATUS_PATH, None::<&()>, PROBE_TIMEOUT).await
        })
    })
}

/// The result of the latest probe of a node. The variants are ordered from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ProbeState {
    Ready,
    NotReady,
    Unreachable,
    Unprobed,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct NodeHealth {
    state: ProbeState,
    /// The public address that the node last reported.
    address: Option<IpAddr>,
}

type NodeKey = (CellId, NodeId);

pub struct NodeTracker {
    env: Env,
    routing_table: Arc<SharedRoutingTable>,
    probe: ProbeFn,
    /// One entry for each running probe task.
    health_by_node: RwLock<HashMap<NodeKey, NodeHealth>>,
}

impl NodeTracker {
    /// Starts to probe the nodes in `routing_table`, including those that are added later.
    pub fn start(env: &Env, routing_table: Arc<SharedRoutingTable>, probe: ProbeFn) -> Arc<Self> {
        let tracker = Arc::new(Self { env: env.clone(), routing_table, probe, health_by_node: RwLock::default() });
        spawn_until_stopped(env, "nodes", Arc::clone(&tracker).watch_routing_table());
        tracker
    }

    /// Returns the addresses to which an account's name resolves, at most one in each AZ. The result is empty if no
    /// node of the cell has reported an address.
    ///
    /// If no node is ready, the nodes in the best state are used: the fault may be on this server's side, and with an
    /// empty answer the client would certainly fail.
    pub fn account_addresses(&self, account: AccountId, cell: &CellId, node_routes: &[NodeRoute]) -> Vec<IpAddr> {
        let with_health = |route: &NodeRoute| {
            let NodeHealth { state, address } = *self.health_by_node.read().get(&(cell.clone(), route.node))?;
            Some((route.node, (state, address?)))
        };
        let mut candidates: HashMap<_, _> = node_routes.iter().filter_map(with_health).collect();
        let best_state = candidates.values().map(|(state, _)| *state).min();
        candidates.retain(|_, (state, _)| Some(*state) == best_state);

        // Each account is assigned one node per AZ. Other nodes would only forward its requests to those, so they are
        // used only if all assigned nodes are down.
        let mut azs_and_nodes: Vec<_> = node_routes.iter().map(|route| (route.az.clone(), route.node)).collect();
        let mut assigned_nodes = shuffle_sharding::nodes_for_account(account, &azs_and_nodes);
        if !assigned_nodes.values().any(|node| candidates.contains_key(node)) {
            azs_and_nodes.retain(|(_, node)| candidates.contains_key(node));
            assigned_nodes = shuffle_sharding::nodes_for_account(account, &azs_and_nodes);
        }

        let mut addresses: Vec<_> =
            assigned_nodes.values().filter_map(|node| candidates.get(node)).map(|(_, address)| *address).collect();
        // Nodes behind a load balancer may advertise the same address.
        addresses.sort_unstable();
        addresses.dedup();
        addresses
    }

    /// Whether each cell has a node whose first probe has finished.
    pub fn has_probed_every_cell(&self) -> bool {
        let health = self.health_by_node.read();
        self.routing_table.snapshot().cells.iter().all(|(cell, node_routes)| {
            let mut node_healths = node_routes.iter().filter_map(|route| health.get(&(cell.clone(), route.node)));
            node_routes.is_empty() || node_healths.any(|node| node.state != ProbeState::Unprobed)
        })
    }

    async fn watch_routing_table(self: Arc<Self>) {
        loop {
            self.start_missing_probes();
            self.update_metrics();
            self.env.clock.sleep_coarse(NODE_SCAN_INTERVAL).await;
        }
    }

    fn start_missing_probes(self: &Arc<Self>) {
        let mut delay = Duration::ZERO;
        for (cell, node_routes) in &self.routing_table.snapshot().cells {
            for route in node_routes {
                if let Entry::Vacant(entry) = self.health_by_node.write().entry((cell.clone(), route.node)) {
                    let key = entry.key().clone();
                    entry.insert(NodeHealth { state: ProbeState::Unprobed, address: None });
                    spawn_until_stopped(&self.env, "probe", Arc::clone(self).probe_until_removed(key, delay));
                    delay += PROBE_STAGGER;
                }
            }
        }
    }

    /// Probes one node until it leaves the routing table.
    async fn probe_until_removed(self: Arc<Self>, key: NodeKey, delay: Duration) {
        sleep(delay).await;
        let mut address = None;
        while let Some(internal_address) = self.internal_address(&key) {
            let (state, problem) = match self.fetch_status(&key, internal_address).await {
                Ok(status) => {
                    address = status.http.or(status.https).map(|public_address| public_address.ip().to_canonical());
                    (if status.ready { ProbeState::Ready } else { ProbeState::NotReady }, status.problem)
                }
                Err(error) => (ProbeState::Unreachable, Some(error.to_string())),
            };

            let health = NodeHealth { state, address };
            let previous = self.health_by_node.write().insert(key.clone(), health);
            if previous != Some(health) {
                tracing::info!(cell = %key.0, node = %key.1, ?state, problem, "the health of a node changed");
            }
            sleep(PROBE_INTERVAL).await;
        }

        self.health_by_node.write().remove(&key);
    }

    fn internal_address(&self, (cell, node): &NodeKey) -> Option<SocketAddr> {
        self.routing_table
            .snapshot()
            .cells
            .get(cell)?
            .iter()
            .find(|route| route.node == *node)
            .map(|route| route.s3_address)
    }

    async fn fetch_status(
        &self,
        (cell, node): &NodeKey,
        internal_address: SocketAddr,
    ) -> anyhow::Result<EndpointStatus> {
        let status = timeout(PROBE_TIMEOUT, (self.probe)(internal_address)).await.context("the probe timed out")??;
        let is_expected = status.cell == *cell && status.node == *node;
        ensure!(is_expected, "{internal_address} now belongs to node {} of cell {}", status.node, status.cell);
        Ok(status)
    }

    fn update_metrics(&self) {
        let health = self.health_by_node.read();
        for (state, label) in [
            (ProbeState::Ready, "ready"),
            (ProbeState::NotReady, "not_ready"),
            (ProbeState::Unreachable, "unreachable"),
        ] {
            let count = health.values().filter(|node| node.state == state).count();
            metrics::gauge!("bulkhead_dns_nodes", "state" => label).set(count as f64);
        }

        metrics::gauge!("bulkhead_dns_table_current").set(u8::from(self.routing_table.is_up_to_date()));
    }
}
