//! Replicas in one process, each with its own directory and port, over a small key-value machine.

use axum::{
    Router,
    extract::Request,
    middleware::{Next, from_fn},
    response::{IntoResponse as _, Response},
};
use bulkhead_model::{NodeId, api::cell::Member};
use bulkhead_replica::{
    Applied, Family, Machine, Mutation, Reader, Replica, ReplicaConfig, ReportPart, Resources, StoreError, View,
};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, full},
    http::{Options, Running, serve},
};
use bytes::Bytes;
use http::{Method, StatusCode};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    net::{SocketAddr, TcpListener},
    sync::Arc,
    time::Duration,
};
use tempfile::TempDir;
use tokio::{net::TcpSocket, time::Instant};

/// The timeout of everything here.
pub const TIMEOUT: Duration = Duration::from_secs(30);
pub const KEYS: Family = Family { index: 0, name: "keys", large_values: true };
/// The format of [`put_newer`].
pub const NEWER: u8 = 2;
pub const HELD_ENTRIES: u64 = 4_000;
const TOKEN: &str = "a-token-of-more-than-32-characters";

/// `p key value` puts. `a key value` appends, and returns the length before. `P key value` puts,
/// in a format that only newer builds read. `broken` fails as if the state were unreadable.
pub struct Keys {
    pub newest: u8,
}

impl Machine for Keys {
    fn families(&self) -> &'static [Family] {
        &[KEYS]
    }

    fn newest_format(&self) -> u8 {
        self.newest
    }

    fn format_of(&self, command: &[u8]) -> u8 {
        if command.starts_with(b"P") { NEWER } else { 1 }
    }

    fn apply(&self, view: &dyn Reader, command: &[u8]) -> Result<Applied, StoreError> {
        assert!(self.format_of(command) <= self.newest, "a command in an unknown format reached apply");
        let text = String::from_utf8_lossy(command);
        let mut words = text.splitn(3, ' ');
        let verb = words.next();
        let key = words.next().unwrap_or_default();
        let value = words.next().unwrap_or_default();
        let old = view.get(KEYS, key.as_bytes())?.unwrap_or_default();
        let (value, outcome) = match verb {
            Some("a") => ([&old, value.as_bytes()].concat(), Bytes::from(old.len().to_string())),
            Some("broken") => return Err(StoreError::Store("a read failed".into())),
            _ => (value.as_bytes().to_vec(), Bytes::from_static(b"put")),
        };
        Ok(Applied { mutations: vec![Mutation::Put { family: KEYS, key: key.into(), value }], outcome })
    }
}

pub fn put(key: &str, value: &str) -> Bytes {
    format!("p {key} {value}").into()
}

/// As [`put`], in the newer format.
pub fn put_newer(key: &str, value: &str) -> Bytes {
    format!("P {key} {value}").into()
}

pub fn appended(key: &str, value: &str) -> Bytes {
    format!("a {key} {value}").into()
}

pub fn value(view: &View, key: &str) -> Option<String> {
    let value = view.get(KEYS, key.as_bytes()).expect("readable")?;
    Some(String::from_utf8(value.to_vec()).expect("text"))
}

/// The time between two checks of a condition.
pub const LOOK: Duration = Duration::from_millis(5);

#[expect(clippy::disallowed_methods, reason = "these tests run in real time")]
pub fn now() -> Instant {
    Instant::now()
}

pub fn deadline() -> Instant {
    now() + TIMEOUT
}

/// A part of the reports: each node says its number.
pub struct Numbers {
    node: NodeId,
    /// The numbers that the others said in the last round.
    heard: Mutex<Vec<u8>>,
}

impl ReportPart for Numbers {
    fn call(&self) -> (Method, &'static str) {
        (Method::POST, "/number")
    }

    fn question(&self, _nodes: usize) -> Vec<u8> {
        b"number".to_vec()
    }

    fn answer(&self, question: &[u8]) -> Option<Vec<u8>> {
        (question == b"number").then(|| vec![self.node.0 as u8])
    }

    fn heard(&self, answers: Vec<(NodeId, Option<Vec<u8>>)>, _asked: Instant) {
        *self.heard.lock() = answers.into_iter().filter_map(|(_, said)| said).flatten().collect();
    }
}

/// Builds that read only the first format are from before the reports.
async fn without_reports(request: Request, next: Next) -> Response {
    if request.uri().path() == "/raft/report" { StatusCode::NOT_FOUND.into_response() } else { next.run(request).await }
}

pub struct Node {
    pub member: Member,
    pub replica: Replica,
    numbers: Arc<Numbers>,
    pub dir: TempDir,
    env: Env,
    server: Option<Running>,
    newest: u8,
}

/// A node that is not running.
pub struct Down {
    member: Member,
    pub dir: TempDir,
    /// The newest format its build reads.
    pub newest: u8,
}

impl Down {
    /// Replaces its disk by an empty one.
    pub fn wiped(self) -> Self {
        Self { dir: TempDir::new().expect("a directory"), ..self }
    }
}

impl Node {
    /// The numbers that the others said in the last round of reports.
    pub fn heard(&self) -> Vec<u8> {
        self.numbers.heard.lock().clone()
    }

    /// Asks for its number as a build from before the reports does.
    pub async fn asked_alone(&self) -> (StatusCode, Bytes) {
        let client = Client::new(Some(&Token::new(TOKEN).expect("long enough")), None);
        let request = client.request(Method::POST, self.member.peer, "/number", full("number")).expect("a request");
        let answer = client.call(request, TIMEOUT, 100).await.expect("an answer");
        (answer.status(), answer.into_body())
    }
}

pub struct Cluster {
    nodes: BTreeMap<u64, Node>,
    checkpoint_log_bytes: u64,
    /// For nodes that are started from now on.
    pub wrap_api: Box<dyn Fn(Router) -> Router + Send + Sync>,
    /// Processes started so far. Part of each one's random seed.
    starts: u64,
    /// Bound but not listening, so that the kernel gives a node's port to no other test while the node is down.
    ports: Vec<TcpSocket>,
}

impl Cluster {
    /// Three nodes that form a group and are ready.
    pub async fn formed(checkpoint_log_bytes: u64) -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            checkpoint_log_bytes,
            wrap_api: Box::new(|api| api),
            starts: 0,
            ports: Vec::new(),
        };
        for id in 1..=3 {
            cluster.add(id).await;
        }
        cluster.node(1).replica.form(&cluster.members()).await.expect("formed");
        for node in cluster.nodes() {
            assert!(node.replica.wait_ready(deadline()).await, "node {} is not ready", node.member.node);
        }
        cluster
    }

    /// A fresh node that belongs to no group.
    pub async fn add(&mut self, id: u64) -> u64 {
        let port = TcpSocket::new_v4().expect("a socket");
        port.set_reuseaddr(true).expect("the node may listen on the same port");
        port.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        let peer = port.local_addr().expect("an address");
        self.ports.push(port);
        let az = format!("az-{id}").parse().expect("an AZ");
        let member = Member { node: NodeId(id), az, peer };
        self.start(Down { member, dir: TempDir::new().expect("a directory"), newest: 1 }).await
    }

    pub async fn start(&mut self, down: Down) -> u64 {
        let Down { member, dir, newest } = down;
        self.starts += 1;
        let env = Env::for_tests(member.node.0 + 1_000 * self.starts);
        let config = config(&member, &dir, self.checkpoint_log_bytes);
        let until = deadline();
        let replica = loop {
            // The previous process may still be closing its files.
            match Replica::open(config.clone(), Arc::new(Keys { newest }), env.clone()).await {
                Ok(replica) => break replica,
                Err(error) => assert!(now() < until, "{error}"),
            }
            tokio::time::sleep(LOOK).await;
        };
        let numbers = Arc::new(Numbers { node: member.node, heard: Mutex::default() });
        replica.report(numbers.clone());
        let api = replica.peer_api();
        let api = if newest == 1 { api.layer(from_fn(without_reports)) } else { api };
        let api = (self.wrap_api)(api);
        let server = Some(listen(&env, member.peer, api).await);
        let id = member.node.0;
        self.nodes.insert(id, Node { member, replica, numbers, dir, env, server, newest });
        id
    }

    /// Waits until a node fails to open with an error that contains `why`. At first the previous process may still be closing its files.
    pub async fn refuses_to_open(&self, down: &Down, why: &str) {
        let env = Env::for_tests(down.member.node.0);
        let config = config(&down.member, &down.dir, self.checkpoint_log_bytes);
        let until = deadline();
        loop {
            match Replica::open(config.clone(), Arc::new(Keys { newest: down.newest }), env.clone()).await {
                Ok(_) => panic!("node {} opened", down.member.node),
                Err(error) if error.to_string().contains(why) => return,
                Err(error) => assert!(now() < until, "{error}"),
            }
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Stops a node. The others get no notice.
    pub async fn kill(&mut self, id: NodeId) -> Down {
        let node = self.nodes.remove(&id.0).expect("a running node");
        node.replica.shutdown().await;
        drop(node.server);
        assert!(node.env.tasks.shutdown(TIMEOUT).await, "a task does not stop");
        Down { member: node.member, dir: node.dir, newest: node.newest }
    }

    /// Makes a node hang, like a stopped process: while the listener is held, connections are accepted and nothing is answered.
    pub async fn hang(&mut self, id: NodeId) -> (Down, TcpListener) {
        let down = self.kill(id).await;
        let silent = take(down.member.peer).await;
        (down, silent)
    }

    /// Cuts off the calls to a node: while the listener is held, connections are accepted and nothing is answered. The node's own calls still work.
    pub async fn deafen(&mut self, id: NodeId) -> TcpListener {
        let node = self.nodes.get_mut(&id.0).expect("a running node");
        node.server.take().expect("a node that hears").stop().await;
        take(node.member.peer).await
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
        let until = deadline();
        loop {
            if let Some(node) = self.nodes().find(|node| node.replica.is_leader()) {
                return node.member.node;
            }
            assert!(now() < until, "no leader was elected");
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Waits for a condition.
    pub async fn until(&self, what: &str, condition: impl Fn(&Self) -> bool) {
        let reached = async {
            while !condition(self) {
                tokio::time::sleep(LOOK).await;
            }
        };
        assert!(tokio::time::timeout(TIMEOUT, reached).await.is_ok(), "waited in vain until {what}");
    }
}

/// Listens at a node's address, as soon as the node has released it.
async fn take(address: SocketAddr) -> TcpListener {
    let until = deadline();
    loop {
        match TcpListener::bind(address) {
            Ok(listener) => return listener,
            Err(error) => assert!(now() < until, "{error}"),
        }
        tokio::time::sleep(LOOK).await;
    }
}

pub fn config(member: &Member, dir: &TempDir, checkpoint_log_bytes: u64) -> ReplicaConfig {
    ReplicaConfig {
        dir: dir.path().to_owned(),
        node: member.node,
        az: member.az.clone(),
        peer: member.peer,
        cache_bytes: 8 << 20,
        resources: Resources { held_entries: HELD_ENTRIES, ..Resources::default() },
        checkpoint_log_bytes,
        peer_token: Some(Token::new(TOKEN).expect("long enough")),
        wire: Default::default(),
    }
}

async fn listen(env: &Env, address: SocketAddr, api: Router) -> Running {
    let until = deadline();
    loop {
        match serve(env, address, Options::new("peer"), api.clone()).await {
            Ok(server) => return server,
            Err(error) => assert!(now() < until, "{error}"),
        }
        tokio::time::sleep(LOOK).await;
    }
}
