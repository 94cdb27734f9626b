//! The cells and their nodes, the state of each, and the connections to them.
//!
//! A node keeps its state when the table changes. It is dropped only when the node leaves or gets another address.

use super::{
    balance::{self, Candidate, Preference},
    body::TryBody,
    cell::{Cell, SharedState},
    guard::BreakerPermit,
    health,
    local::{LocalNode, NodeBody},
    node::{InFlight, Node},
};
use crate::limits;
use arc_swap::ArcSwap;
use bulkhead_model::{AccountId, CellId, NodeId, RoutingTable, routing::NodeRoute};
use bulkhead_service::{Env, buffers::Buffers, client};
use http::{Request, Response};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
    time::Duration,
};
use tokio::time::Instant;

/// All cells, and the connections to them.
#[derive(Debug)]
pub struct Upstreams {
    pub(super) cells: ArcSwap<HashMap<CellId, Arc<Cell>>>,
    connections: client::Pool<TryBody>,
    /// Set in a cell endpoint.
    local: Option<LocalNode>,
    pub scheme: http::uri::Scheme,
    pub(super) env: Env,
    start: Instant,
}

impl Upstreams {
    /// Without cells. Uses TLS to all nodes if `tls` is given.
    pub fn new(env: Env, tls: Option<rustls::ClientConfig>) -> Self {
        let scheme = if tls.is_some() { http::uri::Scheme::HTTPS } else { http::uri::Scheme::HTTP };
        Self::with(env, scheme, client::Connector::network(tls, Some(limits::UPSTREAM_RECEIVED_BYTES)))
    }

    /// Without cells. `dial` opens the connections, without a network in between.
    pub fn over(env: Env, dial: Arc<dyn client::Dial>) -> Self {
        Self::with(env, http::uri::Scheme::HTTP, client::Connector::Other(dial))
    }

    fn with(env: Env, scheme: http::uri::Scheme, connector: client::Connector) -> Self {
        let connections = client::Pool::new(connector, Some(Buffers::some_wide()));
        let start = env.clock.now();
        Self { cells: ArcSwap::default(), connections, local: None, scheme, env, start }
    }

    /// Calls one node in-process. Node ids are unique only within a cell, so use [`Self::set_only_cell`] with this.
    #[must_use]
    pub(crate) fn with_local(self, local: LocalNode) -> Self {
        Self { local: Some(local), ..self }
    }

    /// The in-process service, if `node` is this process.
    pub(super) fn local(&self, node: &Node) -> Option<&LocalNode> {
        self.local.as_ref().filter(|local| local.id == node.route.node)
    }

    /// Replaces all cells by one, in a cell endpoint.
    pub(crate) fn set_only_cell(&self, cell: CellId, nodes: Vec<NodeRoute>) {
        self.adopt(&[(cell, nodes)].into(), false);
    }

    /// Adopts the cells of a table.
    pub fn reconcile(&self, table: &RoutingTable) {
        self.adopt(&table.cells, true);
    }

    fn adopt(&self, cells: &BTreeMap<CellId, Vec<NodeRoute>>, exports_breakers: bool) {
        let before = self.cells.load();
        let cells = cells.iter().map(|(id, routes)| {
            let known = before.get(id);
            let nodes = routes.iter().map(|route| {
                let same = known.and_then(|cell| cell.nodes.iter().find(|node| node.route == *route));
                same.map_or_else(|| Arc::new(Node::new(route)), Arc::clone)
            });
            let nodes = nodes.collect();
            let shared = known.map_or_else(|| Arc::new(SharedState::new(&self.env)), |cell| cell.shared());
            let mut cell = Cell::new(id.clone(), nodes, shared);
            cell.exports_breakers = exports_breakers;
            (id.clone(), Arc::new(cell))
        });
        let cells: HashMap<_, _> = cells.collect();
        for (id, cell) in before.iter().filter(|_| exports_breakers) {
            let after: Option<&Arc<Cell>> = cells.get(id);
            let stays =
                |node: &Node| after.is_some_and(|cell| cell.nodes.iter().any(|other| other.route == node.route));
            cell.nodes.iter().filter(|node| !stays(node)).for_each(|node| cell.forget_breaker(Some(node)));
            if after.is_none() {
                cell.forget_breaker(None);
            }
        }
        self.cells.store(Arc::new(cells));
    }

    /// A cell by its id.
    pub fn cell(&self, id: &CellId) -> Option<Arc<Cell>> {
        self.cells.load().get(id).cloned()
    }

    /// Sends one try. Returns the head of the answer, whatever its status.
    ///
    /// # Errors
    /// When no answer began.
    pub async fn send(&self, node: &Node, request: Request<TryBody>) -> Result<Response<NodeBody>, client::PoolError> {
        match self.local(node) {
            Some(local) => Ok(local.call(request).await),
            None => Ok(self.connections.request(request).await?.map(NodeBody::Remote)),
        }
    }

    /// Chooses this process, if it is an untried, healthy node of the account's shuffle shard.
    fn choose_local(&self, cell: &Cell, account: AccountId, tried: &[NodeId]) -> Option<InFlight> {
        let id = self.local.as_ref().map(|local| local.id).filter(|id| !tried.contains(id))?;
        let node = cell.nodes.iter().find(|node| node.route.node == id)?;
        let is_in_shard = cell.node_shard(account).is_none_or(|shard| shard.values().any(|member| *member == id));
        let now = self.env.clock.now();
        if !is_in_shard || node.is_silent(now.saturating_duration_since(self.start)) {
            return None;
        }
        Some(node.begin(node.breaker.pass(now)?))
    }

    /// Chooses the node for the next try of a request of `account`; `None` if the cell has no nodes. `tried` are the nodes that
    /// have had a try.
    pub fn choose(&self, cell: &Cell, account: AccountId, tried: &[NodeId], wish: Preference) -> Option<InFlight> {
        if wish.local
            && let Some(local) = self.choose_local(cell, account, tried)
        {
            return Some(local);
        }
        let now = self.env.clock.now();
        let uptime = self.uptime();
        let conditions: Vec<_> = cell.nodes.iter().map(|node| node.condition(now)).collect();
        let leader = cell.leader();
        let node_shard = cell.node_shard(account);
        let mut candidates: Vec<Candidate> = cell
            .nodes
            .iter()
            .enumerate()
            .map(|(index, node)| {
                let id = node.route.node;
                let in_hand =
                    node_shard.as_ref().is_none_or(|node_shard| node_shard.values().any(|dealt| *dealt == id));
                Candidate {
                    usable: health::is_usable(&conditions, index) && !node.is_silent(uptime),
                    is_alive: conditions[index].is_alive(),
                    in_hand,
                    tried: tried.contains(&id),
                    is_leader: in_hand && id.0 == leader,
                    has_affinity: false,
                    is_on_trial: conditions[index].is_on_trial(),
                    latency: node.latency.seconds(uptime),
                    in_flight: node.in_flight(),
                }
            })
            .collect();
        if let Some(index) = Self::affine(cell, account, &candidates) {
            candidates[index].has_affinity = true;
        }
        let index = balance::choose(&candidates, wish, |bound| self.env.rng.below(bound))?;
        let node = cell.nodes.get(index)?;
        // Other requests may have taken the last trial since.
        let pass: BreakerPermit = node.breaker.pass(now).unwrap_or_else(|| node.breaker.force(now));
        Some(node.begin(pass))
    }

    /// The node that gets the account's reads, `None` while it is busy. Accounts are spread evenly over the nodes that serve them.
    fn affine(cell: &Cell, account: AccountId, candidates: &[Candidate]) -> Option<usize> {
        let serving: Vec<usize> = (0..candidates.len()).filter(|&index| candidates[index].in_hand).collect();
        let turn = usize::try_from(account.value() % serving.len().max(1) as u64).ok()?;
        let index = *serving.get(turn)?;
        // A node that is down, or was never asked, does not show how fast reads can be.
        let others = serving.into_iter().filter(|&other| other != index && candidates[other].usable);
        let usual = others.map(|other| cell.nodes[other].usual_read()).filter(|seconds| *seconds > 0.0);
        let slowest = usual.fold(f64::INFINITY, f64::min) * 2.0 + limits::AFFINITY_SLOWER_MAX.as_secs_f64();
        let node = &cell.nodes[index];
        (node.load() < limits::AFFINITY_LOAD_MAX && node.usual_read() <= slowest).then_some(index)
    }

    /// Whether any node that serves the account has had no try yet and is not known to be down.
    pub fn has_untried(&self, cell: &Cell, account: AccountId, tried: &[NodeId]) -> bool {
        let now = self.env.clock.now();
        let uptime = self.uptime();
        let node_shard = cell.node_shard(account);
        cell.nodes.iter().any(|node| {
            let id = node.route.node;
            let in_hand = node_shard.as_ref().is_none_or(|node_shard| node_shard.values().any(|dealt| *dealt == id));
            in_hand && !tried.contains(&id) && node.condition(now).is_alive() && !node.is_silent(uptime)
        })
    }

    /// Records how long a node took to begin an answer.
    pub fn observe(&self, cell: &Cell, node: &Node, is_read: bool, took: Duration) {
        let uptime = self.uptime();
        node.latency.observe(took.as_secs_f64(), uptime);
        if is_read {
            node.observe_read(took, uptime);
            if Self::is_slow_again(cell, node, took.as_secs_f64()) {
                cell.trip(node, super::breaker::Why::Slow, self.env.clock.now());
            }
        }
    }

    /// Records that an answer began.
    pub(crate) fn heard(&self, cell: &Cell, node: &Node) {
        node.hear(self.uptime());
        cell.answered(node, self.env.clock.now());
    }

    pub(crate) fn uptime(&self) -> Duration {
        self.env.clock.now().saturating_duration_since(self.start)
    }
}

#[cfg(test)]
mod tests {
    use super::{super::breaker::Why, *};
    use bulkhead_model::{headers, routing::NodeRoute};
    use http::HeaderMap;
    use std::collections::BTreeSet;

    const ANY: Preference = Preference { local: false, leader: false, affinity: false, trial: false, explore: false };

    fn account(n: u64) -> AccountId {
        AccountId::new(AccountId::FIRST + n).expect("in range")
    }

    fn unreachable(upstreams: &Upstreams, cell: &Cell, index: usize) {
        cell.trip(&cell.nodes[index], Why::Unreachable, upstreams.env.clock.now());
    }

    fn table(addresses: &[&str]) -> RoutingTable {
        let nodes = addresses.iter().zip(1..).map(|(address, id)| NodeRoute {
            node: NodeId(id),
            az: format!("az-{id}").parse().expect("a label"),
            s3: address.parse().expect("an address"),
        });
        let mut table = RoutingTable::default();
        table.cells.insert("c1".parse().expect("a label"), nodes.collect());
        table
    }

    fn upstreams(addresses: &[&str]) -> (Upstreams, Arc<Cell>) {
        let upstreams = Upstreams::new(Env::for_tests(1), None);
        upstreams.reconcile(&table(addresses));
        let cell = upstreams.cell(&"c1".parse().expect("a label")).expect("in the table");
        (upstreams, cell)
    }

    fn says(word: &str) -> HeaderMap {
        HeaderMap::from_iter([(http::HeaderName::from_static(headers::NODE), word.parse().expect("a value"))])
    }

    #[tokio::test]
    async fn the_reads_of_an_account_go_to_one_node_until_it_is_busy_or_slow() {
        const READ: Preference = Preference { affinity: true, ..ANY };
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        let read = |n| upstreams.choose(&cell, account(n), &[], READ).expect("a node");
        let nodes: BTreeSet<NodeId> = (0..3).map(|n| read(n).route.node).collect();
        assert_eq!(nodes.len(), 3, "three accounts have a node each");

        let mut all: Vec<InFlight> = (0..limits::AFFINITY_LOAD_MAX).map(|_| read(0)).collect();
        let home = all[0].route.node;
        assert!(all.iter().all(|one| one.route.node == home));
        assert_ne!(read(0).route.node, home, "it is busy");
        all.clear();
        let mut large = [read(0), read(0), read(0), read(0)];
        large.iter_mut().for_each(|answer| answer.answers(1 << 40));
        assert_ne!(read(0).route.node, home, "it sends large objects");
        drop(large);
        assert_eq!(read(0).route.node, home);

        for node in &cell.nodes {
            let milliseconds = if node.route.node == home { 9 } else { 2 };
            upstreams.observe(&cell, node, true, Duration::from_millis(milliseconds));
        }
        assert_ne!(read(0).route.node, home, "the others are faster");
    }

    #[tokio::test]
    async fn what_is_known_of_a_node_survives_a_new_table() {
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2"]);
        unreachable(&upstreams, &cell, 0);
        unreachable(&upstreams, &cell, 1);
        upstreams.reconcile(&table(&["127.0.0.1:1", "127.0.0.1:3"]));
        let cell = upstreams.cell(&cell.id).expect("in the table");
        let now = upstreams.env.clock.now();
        assert!(!cell.nodes[0].breaker.admits(now));
        assert!(cell.nodes[1].breaker.admits(now), "another address is another node");
    }

    #[tokio::test]
    async fn small_writes_follow_the_leader() {
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        let upstreams = &upstreams;
        let cell = &cell;
        let chosen = |leader| {
            let wish = Preference { leader, ..ANY };
            (0..50).map(move |_| upstreams.choose(cell, account(0), &[], wish).expect("a node").route.node.0)
        };
        cell.hear(NodeId(2), &says("2 leader"));
        assert!(chosen(true).all(|node| node == 2));
        assert!(chosen(false).any(|node| node != 2));
        cell.hear(NodeId(2), &says("2 follower"));
        assert!(chosen(true).any(|node| node != 2));
    }

    #[tokio::test]
    async fn an_accounts_requests_go_to_its_hand_and_fall_open_when_all_of_it_is_dead() {
        let mut table = RoutingTable::default();
        let nodes = (1..=9_u64).map(|id| NodeRoute {
            node: NodeId(id),
            az: format!("az-{}", id % 3).parse().expect("a label"),
            s3: format!("127.0.0.1:{id}").parse().expect("an address"),
        });
        table.cells.insert("c1".parse().expect("a label"), nodes.collect());
        let upstreams = Upstreams::new(Env::for_tests(1), None);
        upstreams.reconcile(&table);
        let cell = upstreams.cell(&"c1".parse().expect("a label")).expect("in the table");
        let node_shard: BTreeSet<u64> =
            cell.node_shard(account(0)).expect("dealt").values().map(|node| node.0).collect();
        let chosen = || -> BTreeSet<u64> {
            (0..200).map(|_| upstreams.choose(&cell, account(0), &[], ANY).expect("a node").route.node.0).collect()
        };
        assert_eq!((node_shard.len(), chosen()), (3, node_shard.clone()));
        let mut left = node_shard.clone();
        for dead in &node_shard {
            assert_eq!(chosen(), left);
            unreachable(&upstreams, &cell, (*dead - 1) as usize);
            left.remove(dead);
        }
        let others = chosen();
        assert!(others.len() > 1 && others.is_disjoint(&node_shard), "{others:?}");
    }

    #[tokio::test]
    async fn a_node_that_is_left_alone_gets_no_request() {
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        unreachable(&upstreams, &cell, 1);
        let mut chosen = (0..50).map(|_| upstreams.choose(&cell, account(0), &[], ANY).expect("a node").route.node.0);
        assert!(chosen.all(|node| node != 2));
    }

    #[tokio::test]
    async fn a_node_that_is_back_gets_one_request_at_a_time_until_it_has_answered_some() {
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        unreachable(&upstreams, &cell, 1);
        cell.probed(&cell.nodes[1], true, upstreams.env.clock.now());
        let wish = Preference { trial: true, ..ANY };
        let at_once: Vec<_> =
            (0..50).map(|_| upstreams.choose(&cell, account(0), &[], wish).expect("a node")).collect();
        assert_eq!(at_once.iter().filter(|chosen| chosen.route.node.0 == 2).count(), 1);
    }

    #[tokio::test]
    async fn a_node_that_owes_answers_for_long_gets_no_request() {
        tokio::time::pause();
        let (upstreams, cell) = upstreams(&["127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"]);
        let _owed = cell.nodes[1].owe(upstreams.uptime());
        tokio::time::advance(limits::SILENCE_MAX + Duration::from_millis(1)).await;
        assert!((0..50).all(|_| upstreams.choose(&cell, account(0), &[], ANY).expect("a node").route.node.0 != 2));
    }
}
