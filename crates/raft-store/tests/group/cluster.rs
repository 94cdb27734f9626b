//! A test cluster of replicas in one process. Each replica has its own directory and port, and runs a small key-value
//! state machine.

use axum::Router;
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_raft_store::{
    ApplyOutput, Mutation, PeerStatusExchange, Replica, ReplicaConfig, ResourceLimits, StateColumnFamily, StateMachine,
    StateReader, StoreError, View,
};
use bulkhead_service::{
    Env,
    auth::Token,
    http::{ListenerOptions, ServerHandle, serve},
};
use bytes::Bytes;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};
use tempfile::TempDir;
use tokio::{net::TcpSocket, time::Instant};

/// The timeout of all operations in these tests.
pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const KEYS_FAMILY: StateColumnFamily =
    StateColumnFamily { index: 0, name: "keys", has_large_values: true, is_listed: false };
/// The format version of the commands that [`put_command_in_newer_format`] returns.
pub const NEWER_FORMAT: u8 = 2;
pub const PINNED_ENTRIES_MAX: u64 = 4_000;
const PEER_TOKEN: &str = "a-token-of-more-than-32-characters";

/// A key-value state machine with text commands. `p key value` sets a key. `a key value` appends to its value, and
/// returns the previous length. `P key value` is like `p`, but in a format that only newer builds read. `broken` fails
/// as if the state were unreadable.
pub struct KeyValueMachine {
    pub newest_format: u8,
}

impl StateMachine for KeyValueMachine {
    fn families(&self) -> &'static [StateColumnFamily] {
        &[KEYS_FAMILY]
    }

    fn newest_format(&self) -> u8 {
        self.newest_format
    }

    fn format_of(&self, command: &[u8]) -> u8 {
        if command.starts_with(b"P") { NEWER_FORMAT } else { 1 }
    }

    fn apply(&self, view: &dyn StateReader, command: &[u8]) -> Result<ApplyOutput, StoreError> {
        assert!(self.format_of(command) <= self.newest_format, "a command in an unknown format reached apply");
        let text = String::from_utf8_lossy(command);
        let mut words = text.splitn(3, ' ');
        let verb = words.next();
        let key = words.next().unwrap_or_default();
        let value = words.next().unwrap_or_default();
        let old = view.get(KEYS_FAMILY, key.as_bytes())?.unwrap_or_default();

        let (value, outcome) = match verb {
            Some("a") => ([&old, value.as_bytes()].concat(), Bytes::from(old.len().to_string())),
            Some("broken") => return Err(StoreError::Store("a read failed".into())),
            _ => (value.as_bytes().to_vec(), Bytes::from_static(b"put")),
        };

        Ok(ApplyOutput { mutations: vec![Mutation::Put { family: KEYS_FAMILY, key: key.into(), value }], outcome })
    }
}

pub fn put_command(key: &str, value: &str) -> Bytes {
    format!("p {key} {value}").into()
}

/// As [`put_command`], in the newer format.
pub fn put_command_in_newer_format(key: &str, value: &str) -> Bytes {
    format!("P {key} {value}").into()
}

pub fn append_command(key: &str, value: &str) -> Bytes {
    format!("a {key} {value}").into()
}

pub fn read_value(view: &View, key: &str) -> Option<String> {
    let value = view.get(KEYS_FAMILY, key.as_bytes()).expect("readable")?;
    Some(String::from_utf8(value.to_vec()).expect("text"))
}

/// The time between two checks of a condition.
pub const POLL_INTERVAL: Duration = Duration::from_millis(5);

#[expect(clippy::disallowed_methods, reason = "these tests run in real time")]
pub fn now() -> Instant {
    Instant::now()
}

pub fn deadline() -> Instant {
    now() + TIMEOUT
}

/// A status exchange in which each node responds with its id.
pub struct NodeIdExchange {
    node: NodeId,
    /// The ids that the other nodes reported in the last round.
    received_node_ids: Mutex<Vec<u8>>,
}

impl PeerStatusExchange for NodeIdExchange {
    fn name(&self) -> &'static str {
        "/number"
    }

    fn build_request(&self, _node_count: usize) -> Vec<u8> {
        b"number".to_vec()
    }

    fn respond(&self, request: &[u8]) -> Option<Vec<u8>> {
        (request == b"number").then(|| vec![self.node.0 as u8])
    }

    fn on_responses(&self, responses: Vec<(NodeId, Option<Vec<u8>>)>, _requested_at: Instant) {
        *self.received_node_ids.lock() = responses.into_iter().filter_map(|(_, response)| response).flatten().collect();
    }
}

pub struct Node {
    pub member: Member,
    pub replica: Replica,
    node_id_exchange: Arc<NodeIdExchange>,
    pub dir: TempDir,
    env: Env,
    server: Option<ServerHandle>,
    newest_format: u8,
}

/// A node that is not running.
pub struct StoppedNode {
    member: Member,
    pub dir: TempDir,
    /// The newest format that the node's build can read.
    pub newest_format: u8,
}

impl StoppedNode {
    /// Replaces the node's disk with an empty one.
    pub fn with_empty_disk(self) -> Self {
        Self { dir: TempDir::new().expect("a directory"), ..self }
    }
}

impl Node {
    /// Returns the ids that the other nodes reported in the last round.
    pub fn received_node_ids(&self) -> Vec<u8> {
        self.node_id_exchange.received_node_ids.lock().clone()
    }
}

pub struct Cluster {
    nodes: BTreeMap<u64, Node>,
    checkpoint_log_bytes: u64,
    /// Adds middleware to the peer API of each node that is started from now on.
    pub wrap_peer_api: Box<dyn Fn(Router) -> Router + Send + Sync>,
    /// The number of node starts so far. It is part of each node's random seed.
    start_count: u64,
    /// Sockets that are bound to the nodes' ports without listening, so that the kernel does not give a port to another
    /// test while its node is down.
    port_reservations: Vec<TcpSocket>,
}

impl Cluster {
    /// Returns a cluster without nodes.
    pub fn empty(checkpoint_log_bytes: u64) -> Self {
        Self {
            nodes: BTreeMap::new(),
            checkpoint_log_bytes,
            wrap_peer_api: Box::new(|api| api),
            start_count: 0,
            port_reservations: Vec::new(),
        }
    }

    /// Starts three nodes, forms a group from them and waits until they are ready.
    pub async fn start_three_node_group(checkpoint_log_bytes: u64) -> Self {
        let mut cluster = Self::empty(checkpoint_log_bytes);
        for id in 1..=3 {
            cluster.add_node(id).await;
        }

        cluster.node(1).replica.form_group(&cluster.members()).await.expect("formed");
        for node in cluster.nodes() {
            assert!(node.replica.wait_ready(deadline()).await, "node {} is not ready", node.member.node);
        }
        cluster
    }

    /// Starts a group of three nodes that takes no checkpoints. Also returns its leader.
    pub async fn start_with_leader() -> (Self, NodeId) {
        let cluster = Self::start_three_node_group(u64::MAX).await;
        let leader = cluster.leader().await;
        (cluster, leader)
    }

    /// Starts a new node that belongs to no group.
    pub async fn add_node(&mut self, id: u64) -> u64 {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.set_reuseaddr(true).expect("the node may listen on the same port");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let peer_address = socket.local_addr().expect("an address");
        self.port_reservations.push(socket);
        let az = format!("az-{id}").parse().expect("an AZ");
        let member = Member { node: NodeId(id), az, peer_address };
        self.start_node(StoppedNode { member, dir: TempDir::new().expect("a directory"), newest_format: 1 }).await
    }

    pub async fn start_node(&mut self, stopped: StoppedNode) -> u64 {
        let StoppedNode { member, dir, newest_format } = stopped;
        self.start_count += 1;
        let env = Env::for_tests(member.node.0 + 1_000 * self.start_count);
        let config = replica_config(&member, &dir, self.checkpoint_log_bytes);
        let machine = Arc::new(KeyValueMachine { newest_format });

        // Retry on errors, because the previous instance of the node may still be closing its files.
        let replica = retry(|| Replica::open(config.clone(), machine.clone(), env.clone())).await;

        let node_id_exchange = Arc::new(NodeIdExchange { node: member.node, received_node_ids: Mutex::default() });
        replica.add_peer_status_exchange(node_id_exchange.clone());
        let api = (self.wrap_peer_api)(replica.peer_api());
        let server = Some(listen(&env, member.peer_address, api).await);
        let id = member.node.0;
        self.nodes.insert(id, Node { member, replica, node_id_exchange, dir, env, server, newest_format });
        id
    }

    /// Waits until opening the node fails with an error that contains `expected_error`. Other errors are retried,
    /// because the previous instance may still be closing its files.
    pub async fn assert_open_fails(&self, stopped: &StoppedNode, expected_error: &str) {
        let env = Env::for_tests(stopped.member.node.0);
        let config = replica_config(&stopped.member, &stopped.dir, self.checkpoint_log_bytes);
        let retry_deadline = deadline();
        loop {
            match Replica::open(
                config.clone(),
                Arc::new(KeyValueMachine { newest_format: stopped.newest_format }),
                env.clone(),
            )
            .await
            {
                Ok(_) => panic!("node {} opened", stopped.member.node),
                Err(error) if error.to_string().contains(expected_error) => return,
                Err(error) => assert!(now() < retry_deadline, "{error}"),
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops a node without notifying the other nodes.
    pub async fn kill(&mut self, id: NodeId) -> StoppedNode {
        let node = self.nodes.remove(&id.0).expect("a running node");
        node.replica.shutdown().await;
        drop(node.server);
        assert!(node.env.tasks.shutdown(TIMEOUT).await, "a task did not stop");
        StoppedNode { member: node.member, dir: node.dir, newest_format: node.newest_format }
    }

    /// Makes a node hang, like a suspended process: as long as the caller keeps the returned listener, connections are
    /// accepted but get no response.
    pub async fn hang(&mut self, id: NodeId) -> (StoppedNode, TcpListener) {
        let stopped = self.kill(id).await;
        let listener = bind_when_free(stopped.member.peer_address).await;
        (stopped, listener)
    }

    /// Blocks the calls to a node: as long as the caller keeps the returned listener, connections are accepted but get
    /// no response. The node's own calls still work.
    pub async fn block_incoming(&mut self, id: NodeId) -> TcpListener {
        let node = self.nodes.get_mut(&id.0).expect("a running node");
        node.server.take().expect("the node is still listening").stop().await;
        bind_when_free(node.member.peer_address).await
    }

    pub async fn stop(mut self) {
        for id in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.kill(NodeId(id)).await;
        }
    }

    pub fn node(&self, id: u64) -> &Node {
        &self.nodes[&id]
    }

    pub fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values()
    }

    pub fn members(&self) -> Vec<Member> {
        self.nodes().map(|node| node.member.clone()).collect()
    }

    pub async fn leader(&self) -> NodeId {
        let retry_deadline = deadline();
        loop {
            if let Some(node) = self.nodes().find(|node| node.replica.is_leader()) {
                return node.member.node;
            }
            assert!(now() < retry_deadline, "no leader was elected");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Waits for a condition.
    pub async fn wait_until(&self, description: &str, condition: impl Fn(&Self) -> bool) {
        let poll_condition = async {
            while !condition(self) {
                tokio::time::sleep(POLL_INTERVAL).await;
            }
        };
        assert!(tokio::time::timeout(TIMEOUT, poll_condition).await.is_ok(), "timed out waiting until {description}");
    }
}

/// Listens at a node's address, as soon as the node has released it.
async fn bind_when_free(address: SocketAddr) -> TcpListener {
    retry(|| std::future::ready(TcpListener::bind(address))).await
}

/// Repeats `attempt` until it succeeds, and fails the test if that takes too long.
async fn retry<T, E: std::fmt::Display, F: Future<Output = Result<T, E>>>(attempt: impl Fn() -> F) -> T {
    let retry_deadline = deadline();
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(now() < retry_deadline, "{error}"),
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

pub fn replica_config(member: &Member, dir: &TempDir, checkpoint_log_bytes: u64) -> ReplicaConfig {
    ReplicaConfig {
        dir: dir.path().to_owned(),
        node_id: member.node,
        az: member.az.clone(),
        peer_address: member.peer_address,
        cache_bytes: 8 << 20,
        resources: ResourceLimits { pinned_log_entries_max: PINNED_ENTRIES_MAX, ..ResourceLimits::default() },
        checkpoint_log_bytes,
        peer_token: Some(Token::new(PEER_TOKEN).expect("the token is long enough")),
        transport_security: Default::default(),
    }
}

async fn listen(env: &Env, address: SocketAddr, api: Router) -> ServerHandle {
    retry(|| serve(env, address, ListenerOptions::new("peer"), api.clone())).await
}
