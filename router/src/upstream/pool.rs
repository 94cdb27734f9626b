//! The cells and nodes to which the router forwards requests, the state of each, and the pool of connections to them.
//!
//! A node keeps its state when the routing table changes. The state is dropped only when the node leaves the cell or
//! changes its address.

use super::{
    balance::{self, Candidate, NodePreference},
    body::AttemptBody,
    cell::{SharedCellState, UpstreamCell},
    health,
    local_node::{LocalNode, NodeBody},
    node::{InFlightAttempt, UpstreamNode},
    readiness::Readiness,
    shared_breaker::BreakerPermit,
};
use crate::limits;
use arc_swap::ArcSwap;
use bulkhead_model::{AccountId, CellId, NodeId, RoutingTable, routing::NodeRoute};
use bulkhead_service::{Env, buffers::BufferSizePolicy, client, tls::ClientTls};
use http::{Request, Response};
use std::{
    collections::{BTreeMap, HashMap},
    net::SocketAddr,
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// All cells, and the connections to them.
#[derive(Debug)]
pub struct Upstreams {
    pub(super) cells: ArcSwap<HashMap<CellId, Arc<UpstreamCell>>>,
    connections: client::Pool<AttemptBody>,
    /// The node in this process. Set in a cell endpoint and in a standalone server. Node ids are unique only within
    /// a cell, so it is paired with its S3 address.
    local_node: Option<(LocalNode, SocketAddr)>,
    pub scheme: http::uri::Scheme,
    pub(super) env: Env,
    started_at: Instant,
    pub(super) readiness: tokio::sync::Mutex<Readiness>,
}

impl Upstreams {
    /// Creates a pool without cells. It uses TLS to all nodes if `tls` is given.
    pub fn new(env: Env, tls: Option<ClientTls>) -> Self {
        let scheme = if tls.is_some() { http::uri::Scheme::HTTPS } else { http::uri::Scheme::HTTP };
        Self::with_connector(env, scheme, client::Connector::internal(tls, Some(limits::UPSTREAM_RECEIVE_BUFFER_BYTES)))
    }

    /// Creates a pool without cells that opens its connections with `dialer` instead of over the network.
    pub fn with_dialer(env: Env, dialer: Arc<dyn client::Dialer>) -> Self {
        Self::with_connector(env, http::uri::Scheme::HTTP, client::Connector::Custom(dialer))
    }

    fn with_connector(env: Env, scheme: http::uri::Scheme, connector: client::Connector) -> Self {
        let connections =
            client::Pool::new(connector, Some(BufferSizePolicy::with_limited_large_buffers(&env.budgets)));
        let started_at = env.clock.now();
        let readiness = tokio::sync::Mutex::default();
        Self { cells: ArcSwap::default(), connections, local_node: None, scheme, env, started_at, readiness }
    }

    /// Sets a node that is called in-process instead of over the network.
    #[must_use]
    pub(crate) fn with_local_node(self, local_node: Option<(LocalNode, SocketAddr)>) -> Self {
        Self { local_node, ..self }
    }

    /// Returns the node in this process if it is the same node as `node`.
    pub(super) fn as_local_node(&self, node: &UpstreamNode) -> Option<&LocalNode> {
        let (local, s3_address) = self.local_node.as_ref()?;
        (local.id == node.route.node && *s3_address == node.route.s3_address).then_some(local)
    }

    /// Replaces all cells with a single one. Used in a cell endpoint.
    pub(crate) fn set_only_cell(&self, cell: CellId, nodes: Vec<NodeRoute>) {
        self.replace_cells(&[(cell, nodes)].into(), false);
    }

    /// Updates the cells and nodes to match the routing table.
    pub fn update_from_table(&self, table: &RoutingTable) {
        self.replace_cells(&table.cells, true);
    }

    fn replace_cells(&self, cells: &BTreeMap<CellId, Vec<NodeRoute>>, exports_breaker_metrics: bool) {
        let old_cells = self.cells.load();
        let cells = cells.iter().map(|(id, routes)| {
            let old_cell = old_cells.get(id);
            let nodes = routes.iter().map(|route| {
                let old_node = old_cell.and_then(|cell| cell.nodes.iter().find(|node| node.route == *route));
                old_node.map_or_else(|| Arc::new(UpstreamNode::new(route)), Arc::clone)
            });

            let nodes: Vec<_> = nodes.collect();
            // The cell of a standalone server cannot hang while its router runs, so it may have all the connections.
            let is_standalone = exports_breaker_metrics && nodes.iter().any(|node| self.as_local_node(node).is_some());
            let budgets = &self.env.budgets;
            let requests_max = if is_standalone { budgets.client_connections } else { budgets.cell_requests };
            let shared_state =
                old_cell.map_or_else(|| Arc::new(SharedCellState::new(&self.env, requests_max)), |cell| cell.state());
            let mut cell = UpstreamCell::new(id.clone(), nodes, shared_state);
            cell.exports_breaker_metrics = exports_breaker_metrics;
            (id.clone(), Arc::new(cell))
        });

        let cells: HashMap<_, _> = cells.collect();
        for (id, cell) in old_cells.iter().filter(|_| exports_breaker_metrics) {
            let new_cell: Option<&Arc<UpstreamCell>> = cells.get(id);
            let is_retained = |node: &UpstreamNode| {
                new_cell.is_some_and(|cell| cell.nodes.iter().any(|other| other.route == node.route))
            };
            cell.nodes.iter().filter(|node| !is_retained(node)).for_each(|node| cell.reset_breaker_gauge(Some(node)));
            if new_cell.is_none() {
                cell.reset_breaker_gauge(None);
            }
        }

        self.cells.store(Arc::new(cells));
    }

    /// Looks up a cell by its id.
    pub fn cell(&self, id: &CellId) -> Option<Arc<UpstreamCell>> {
        self.cells.load().get(id).cloned()
    }

    /// Sends a request to one node, as one attempt. Returns as soon as the response starts, regardless of its status.
    ///
    /// # Errors
    /// Fails if no response started.
    pub async fn send(
        &self,
        node: &UpstreamNode,
        request: Request<AttemptBody>,
    ) -> Result<Response<NodeBody>, client::PoolError> {
        match self.as_local_node(node) {
            Some(local) => Ok(local.call(request).await),
            None => Ok(self.connections.request(request).await?.map(NodeBody::Remote)),
        }
    }

    /// Chooses the node in this process, if it is healthy, has not been tried, and is in the account's shuffle shard
    /// (the subset of nodes that serves the account).
    fn choose_local_node(&self, cell: &UpstreamCell, account: AccountId, tried: &[NodeId]) -> Option<InFlightAttempt> {
        let id = self.local_node.as_ref().map(|(local, _)| local.id).filter(|id| !tried.contains(id))?;
        let node = cell.nodes.iter().find(|node| self.as_local_node(node).is_some())?;
        let is_in_shuffle_shard =
            cell.shuffle_shard(account).is_none_or(|shard| shard.values().any(|member| *member == id));
        let now = self.env.clock.now();
        if !is_in_shuffle_shard || node.is_unresponsive(now.saturating_duration_since(self.started_at)) {
            return None;
        }
        Some(node.begin_attempt(node.breaker.try_acquire(now)?))
    }

    /// Chooses the node for the next attempt of a request of `account`. Returns `None` if the cell has no nodes.
    /// `tried` lists the nodes of earlier attempts.
    pub fn choose(
        &self,
        cell: &UpstreamCell,
        account: AccountId,
        tried: &[NodeId],
        preference: NodePreference,
    ) -> Option<InFlightAttempt> {
        if preference.prefers_local
            && let Some(local) = self.choose_local_node(cell, account, tried)
        {
            return Some(local);
        }

        let now = self.env.clock.now();
        let uptime = self.uptime();
        let node_healths: Vec<_> = cell.nodes.iter().map(|node| node.health(now)).collect();
        let leader = cell.leader_id();
        let shuffle_shard = cell.shuffle_shard(account);

        let mut candidates: Vec<Candidate> = cell
            .nodes
            .iter()
            .enumerate()
            .map(|(index, node)| {
                let id = node.route.node;
                let is_in_shuffle_shard = shuffle_shard
                    .as_ref()
                    .is_none_or(|shuffle_shard| shuffle_shard.values().any(|member| *member == id));
                Candidate {
                    is_usable: health::is_usable(&node_healths, index) && !node.is_unresponsive(uptime),
                    is_breaker_not_open: node_healths[index].is_breaker_not_open(),
                    is_in_shuffle_shard,
                    was_tried: tried.contains(&id),
                    is_leader: is_in_shuffle_shard && id.0 == leader,
                    is_affinity_node: false,
                    admits_breaker_trial: node_healths[index].admits_breaker_trial(),
                    latency_seconds: node.latency.decayed_mean(uptime),
                    in_flight: node.in_flight(),
                }
            })
            .collect();

        if let Some(index) = Self::affinity_node_index(cell, account, &candidates) {
            candidates[index].is_affinity_node = true;
        }

        let index = balance::choose(&candidates, preference, |bound| self.env.rng.below(bound))?;
        let node = cell.nodes.get(index)?;
        // If the node's circuit breaker is half-open, other requests may have used up its trial requests since the node
        // was chosen. The request is sent anyway.
        let breaker_permit: BreakerPermit =
            node.breaker.try_acquire(now).unwrap_or_else(|| node.breaker.force_acquire(now));
        Some(node.begin_attempt(breaker_permit))
    }

    /// Returns the index of the account's affinity node, which is the preferred node for its reads, or `None` while
    /// that node is busy or slow. Accounts are spread evenly over the nodes that serve them.
    fn affinity_node_index(cell: &UpstreamCell, account: AccountId, candidates: &[Candidate]) -> Option<usize> {
        let shuffle_shard_indices: Vec<usize> =
            (0..candidates.len()).filter(|&index| candidates[index].is_in_shuffle_shard).collect();
        let position = usize::try_from(account.value() % shuffle_shard_indices.len().max(1) as u64).ok()?;
        let index = *shuffle_shard_indices.get(position)?;

        // Compare only with usable peers that have served reads, because the others have no meaningful latency.
        let others = shuffle_shard_indices.into_iter().filter(|&other| other != index && candidates[other].is_usable);
        let peer_latencies = others.map(|other| cell.nodes[other].mean_read_seconds()).filter(|seconds| *seconds > 0.0);
        let max_read_seconds =
            peer_latencies.fold(f64::INFINITY, f64::min) * 2.0 + limits::AFFINITY_NODE_EXTRA_LATENCY_MAX.as_secs_f64();
        let node = &cell.nodes[index];
        (node.weighted_in_flight() < limits::AFFINITY_NODE_LOAD_MAX && node.mean_read_seconds() <= max_read_seconds)
            .then_some(index)
    }

    /// Whether any node that serves the account has not been tried yet and is not known to be down.
    pub fn has_untried_node(&self, cell: &UpstreamCell, account: AccountId, tried: &[NodeId]) -> bool {
        let now = self.env.clock.now();
        let uptime = self.uptime();
        let shuffle_shard = cell.shuffle_shard(account);
        cell.nodes.iter().any(|node| {
            let id = node.route.node;
            let is_in_shuffle_shard =
                shuffle_shard.as_ref().is_none_or(|shuffle_shard| shuffle_shard.values().any(|member| *member == id));
            is_in_shuffle_shard
                && !tried.contains(&id)
                && node.health(now).is_breaker_not_open()
                && !node.is_unresponsive(uptime)
        })
    }

    /// Records how long a node took to start a response.
    pub fn record_latency(&self, cell: &UpstreamCell, node: &UpstreamNode, is_read: bool, elapsed: Duration) {
        let uptime = self.uptime();
        node.latency.observe(elapsed.as_secs_f64(), uptime);
        if is_read {
            node.record_read_latency(elapsed, uptime);
            if Self::is_still_slow(cell, node, elapsed.as_secs_f64()) {
                cell.trip_node_breaker(node, super::breaker::TripReason::Slow, self.env.clock.now());
            }
        }
    }

    /// Records that a node started a response.
    pub(crate) fn record_response(&self, cell: &UpstreamCell, node: &UpstreamNode) {
        node.record_response(self.uptime());
        cell.record_response(node, self.env.clock.now());
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.env.clock.now().saturating_duration_since(self.started_at)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::breaker::TripReason, *};
    use bulkhead_model::{headers, routing::NodeRoute};
    use http::HeaderMap;
    use std::collections::BTreeSet;

    const NO_PREFERENCE: NodePreference = NodePreference {
        prefers_local: false,
        prefers_leader: false,
        prefers_affinity_node: false,
        allows_breaker_trial: false,
        picks_at_random: false,
    };

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn mark_unreachable(upstreams: &Upstreams, cell: &UpstreamCell, index: usize) {
        cell.trip_node_breaker(&cell.nodes[index], TripReason::Unreachable, upstreams.env.clock.now());
    }

    fn table(addresses: &[&str]) -> RoutingTable {
        let nodes = addresses.iter().zip(1..).map(|(address, id)| NodeRoute {
            node: NodeId(id),
            az: format!("az-{id}").parse().expect("a valid name"),
            s3_address: address.parse().expect("an address"),
        });
        let mut table = RoutingTable::default();
        table.cells.insert("c1".parse().expect("a valid name"), nodes.collect());
        table
    }

    fn upstreams(addresses: &[&str]) -> (Upstreams, Arc<UpstreamCell>) {
        let upstreams = Upstreams::new(Env::for_tests(1), None);
        upstreams.update_from_table(&table(addresses));
        let cell = upstreams.cell(&"c1".parse().expect("a valid name")).expect("in the table");
        (upstreams, cell)
    }

    fn node_header(value: &str) -> HeaderMap {
        HeaderMap::from_iter([(http::HeaderName::from_static(headers::NODE), value.parse().expect("a value"))])
    }

    #[tokio::test]
    async fn account_reads_go_to_one_node_until_it_is_busy_or_slow() {
        const READ: NodePreference = NodePreference { prefers_affinity_node: true, ..NO_PREFERENCE };
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        let read = |n| upstreams.choose(&cell, account(n), &[], READ).expect("a node");
        let nodes: BTreeSet<NodeId> = (0..3).map(|n| read(n).route.node).collect();
        assert_eq!(nodes.len(), 3, "three accounts have a node each");

        let mut reads: Vec<InFlightAttempt> = (0..limits::AFFINITY_NODE_LOAD_MAX).map(|_| read(0)).collect();
        let preferred_node = reads[0].route.node;
        assert!(reads.iter().all(|attempt| attempt.route.node == preferred_node));
        assert_ne!(read(0).route.node, preferred_node, "the preferred node has too many reads in flight");
        reads.clear();

        let mut large_reads = [read(0), read(0), read(0), read(0)];
        large_reads.iter_mut().for_each(|attempt| attempt.record_response_size(1 << 40));
        assert_ne!(read(0).route.node, preferred_node, "the preferred node is busy sending large objects");
        drop(large_reads);
        assert_eq!(read(0).route.node, preferred_node);

        for node in &cell.nodes {
            let milliseconds = if node.route.node == preferred_node { 9 } else { 2 };
            upstreams.record_latency(&cell, node, true, Duration::from_millis(milliseconds));
        }
        assert_ne!(read(0).route.node, preferred_node, "the others are faster");
    }

    #[tokio::test]
    async fn node_state_survives_table_update() {
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2"]);
        mark_unreachable(&upstreams, &cell, 0);
        mark_unreachable(&upstreams, &cell, 1);
        upstreams.update_from_table(&table(&["127.0.0.1:1", "127.0.0.1:3"]));
        let cell = upstreams.cell(&cell.id).expect("in the table");
        let now = upstreams.env.clock.now();
        assert!(!cell.nodes[0].breaker.admits(now));
        assert!(cell.nodes[1].breaker.admits(now), "a node with a new address starts with a fresh state");
    }

    #[tokio::test]
    async fn leader_preference_selects_the_current_leader() {
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        let upstreams = &upstreams;
        let cell = &cell;
        let choose_nodes = |prefers_leader| {
            let preference = NodePreference { prefers_leader, ..NO_PREFERENCE };
            (0..50).map(move |_| upstreams.choose(cell, account(0), &[], preference).expect("a node").route.node.0)
        };

        cell.update_leader(NodeId(2), &node_header("2 leader"));
        assert!(choose_nodes(true).all(|node| node == 2));
        assert!(choose_nodes(false).any(|node| node != 2));
        cell.update_leader(NodeId(2), &node_header("2 follower"));
        assert!(choose_nodes(true).any(|node| node != 2));
    }

    #[tokio::test]
    async fn requests_stay_in_shuffle_shard_until_all_its_nodes_are_down() {
        let mut table = RoutingTable::default();
        let nodes = (1..=9_u64).map(|id| NodeRoute {
            node: NodeId(id),
            az: format!("az-{}", id % 3).parse().expect("a valid name"),
            s3_address: format!("127.0.0.1:{id}").parse().expect("an address"),
        });

        table.cells.insert("c1".parse().expect("a valid name"), nodes.collect());
        let upstreams = Upstreams::new(Env::for_tests(1), None);
        upstreams.update_from_table(&table);

        let cell = upstreams.cell(&"c1".parse().expect("a valid name")).expect("in the table");
        let shuffle_shard: BTreeSet<u64> =
            cell.shuffle_shard(account(0)).expect("the cell uses shuffle shards").values().map(|node| node.0).collect();
        let choose_nodes = || -> BTreeSet<u64> {
            (0..200)
                .map(|_| upstreams.choose(&cell, account(0), &[], NO_PREFERENCE).expect("a node").route.node.0)
                .collect()
        };

        assert_eq!((shuffle_shard.len(), choose_nodes()), (3, shuffle_shard.clone()));
        let mut remaining = shuffle_shard.clone();
        for dead_node in &shuffle_shard {
            assert_eq!(choose_nodes(), remaining);
            mark_unreachable(&upstreams, &cell, (*dead_node - 1) as usize);
            remaining.remove(dead_node);
        }

        let others = choose_nodes();
        assert!(others.len() > 1 && others.is_disjoint(&shuffle_shard), "{others:?}");
    }

    #[tokio::test]
    async fn node_with_open_breaker_gets_no_requests() {
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        mark_unreachable(&upstreams, &cell, 1);
        let mut chosen_nodes =
            (0..50).map(|_| upstreams.choose(&cell, account(0), &[], NO_PREFERENCE).expect("a node").route.node.0);
        assert!(chosen_nodes.all(|node| node != 2));
    }

    #[tokio::test]
    async fn half_open_node_gets_one_request_at_a_time() {
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        mark_unreachable(&upstreams, &cell, 1);
        cell.record_probe(&cell.nodes[1], true, upstreams.env.clock.now());
        let preference = NodePreference { allows_breaker_trial: true, ..NO_PREFERENCE };
        let concurrent_attempts: Vec<_> =
            (0..50).map(|_| upstreams.choose(&cell, account(0), &[], preference).expect("a node")).collect();
        assert_eq!(concurrent_attempts.iter().filter(|attempt| attempt.route.node.0 == 2).count(), 1);
    }

    #[tokio::test]
    async fn unresponsive_node_gets_no_requests() {
        tokio::time::pause();
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        let _pending = cell.nodes[1].track_pending_response(upstreams.uptime());
        tokio::time::advance(limits::UNRESPONSIVE_AFTER + Duration::from_millis(1)).await;
        assert!(
            (0..50).all(|_| upstreams.choose(&cell, account(0), &[], NO_PREFERENCE).expect("a node").route.node.0 != 2)
        );
    }
}
