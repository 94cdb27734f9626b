//! Runs a test cell of three nodes on loopback addresses. The cell has one account, and a fake control plane that
//! grants its claims on bucket names.

use super::client::{Client, TestResponse, send_and_read_response};
use axum::{Json, Router, routing::post};
use bulkhead_cell::{
    config::{Config, ConfigFile},
    node::Node,
};
use bulkhead_model::{
    AccountId, AccountLimits, Blueprint, NodeId,
    api::{
        cell::{AccountDocument, AccountVersions, FormRaftGroup, Member, PlaintextSecretKey},
        control_plane::{AccountState, ClaimResponse},
    },
};
use bulkhead_service::{
    Env,
    auth::Token,
    http::{self, ListenerOptions},
    telemetry::{Metrics, TelemetryConfig},
};
use std::{
    net::SocketAddr,
    path::Path,
    sync::{
        Mutex,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tempfile::TempDir;
use tokio::net::TcpSocket;

const ACCESS_KEY: &str = "AKIAIOSFODNN7EXAMPLE";
const SECRET: &str = "wJalrXUtnFEMI/K7MDENG/bPxRfiCYEXAMPLEKEY";
const TIMEOUT: Duration = Duration::from_secs(60);

/// A running cell. Its nodes stop when the process ends.
pub struct Cluster {
    pub env: Env,
    pub s3_addresses: Vec<SocketAddr>,
    admin: AdminClient,
    nodes: Vec<(AdminClient, Node)>,
    pub data_dir: TempDir,
}

impl Cluster {
    /// Starts a cell and waits until every node is ready.
    pub async fn start() -> Self {
        let env = Env::system();
        let data_dir = tempfile::tempdir().expect("a temporary directory");
        let control_plane = start_fake_control_plane(&env).await;
        let configs: Vec<Config> = ["az-a", "az-b", "az-c"]
            .into_iter()
            .enumerate()
            .map(|(index, az)| node_config(data_dir.path(), index as u64 + 1, az, control_plane))
            .collect();

        let mut nodes = Vec::new();
        for config in &configs {
            // Each node has its own `Env`, so that it can be stopped without stopping the others.
            let result = Node::start(config.clone(), Env::system(), Metrics::without_global_recorder()).await;
            let node = result.unwrap_or_else(|error| panic!("node {}: {error}", config.file.node));
            nodes.push((AdminClient { env: env.clone(), address: config.file.admin }, node));
        }

        let members = configs.iter().map(|config| Member {
            node: config.file.node,
            az: config.file.az.clone(),
            peer_address: config.file.peer,
        });

        let admin = AdminClient { env: env.clone(), address: configs[0].file.admin };
        admin.call_until_ok("POST", "/admin/v1/form", &FormRaftGroup { members: members.collect() }).await;
        for (admin, _) in &nodes {
            admin.call_until_ok("GET", "/readyz", &()).await;
        }

        let s3_addresses = configs.iter().map(|config| config.file.s3).collect();
        Self { env, s3_addresses, admin, nodes, data_dir }.with_first_account().await
    }

    /// Starts a standalone cell and waits until it is ready.
    pub async fn start_standalone() -> Self {
        let env = Env::system();
        let data_dir = tempfile::tempdir().expect("a temporary directory");
        let (config, node) = start_standalone_node(&env, data_dir.path()).await;
        for _ in 0..2 {
            node.form_standalone_group().await.expect("forming the group is idempotent");
        }
        tokio::time::timeout(TIMEOUT, node.wait_until_ready()).await.expect("the node becomes ready");

        let admin = || AdminClient { env: env.clone(), address: config.file.admin };
        let nodes = vec![(admin(), node)];
        Self { admin: admin(), env, s3_addresses: vec![config.file.s3], nodes, data_dir }.with_first_account().await
    }

    /// Restarts the node of a standalone cell with other ports, and returns it as soon as it has started.
    pub async fn restart_standalone(&mut self) -> &Node {
        self.nodes.remove(0).1.stop(TIMEOUT).await;
        let (config, node) = start_standalone_node(&self.env, self.data_dir.path()).await;
        self.s3_addresses = vec![config.file.s3];
        self.admin.address = config.file.admin;
        self.nodes.push((AdminClient { env: self.env.clone(), address: config.file.admin }, node));
        &self.nodes[0].1
    }

    async fn with_first_account(self) -> Self {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        self.put_account(account).await;
        self.client_with_new_key(account, ACCESS_KEY).await;
        self
    }

    /// Creates an account without access keys.
    pub async fn put_account(&self, account: AccountId) {
        self.put_document(account, Self::new_account_document()).await;
    }

    fn new_account_document() -> AccountDocument {
        let document = AccountDocument::for_new_account("tester".to_owned(), "tester@example.com".to_owned());
        AccountDocument { epoch: Default::default(), ..document }
    }

    async fn put_document(&self, account: AccountId, document: AccountDocument) {
        self.admin.call_until_ok("PUT", &format!("/admin/v1/accounts/{account}/document"), &document).await;
    }

    /// Creates an access key of an account, and returns a client that uses it.
    pub async fn client_with_new_key(&self, account: AccountId, key: &str) -> Client {
        let secret = PlaintextSecretKey { secret_access_key: SECRET.to_owned() };
        self.admin.call_until_ok("PUT", &format!("/admin/v1/accounts/{account}/keys/{key}"), &secret).await;
        Client { access_key: key.to_owned(), ..self.client(0) }
    }

    /// Returns the secret of the probe account, which the cell creates or updates if necessary.
    pub async fn probe_account_secret(&self) -> String {
        let response = self.admin.send("POST", "/admin/v1/probe", "").await;
        serde_json::from_slice::<PlaintextSecretKey>(&response.body).expect("a secret").secret_access_key
    }

    /// Marks an account as being purged, which suspends it.
    pub async fn begin_purge(&self, account: AccountId) {
        let version = AccountVersions { limits: 0, settings: 1 };
        let state = AccountState::Purging;
        self.put_document(account, AccountDocument { version, state, ..Self::new_account_document() }).await;
    }

    /// Stops all nodes except the first, and returns the reason that the first node reports for not being ready.
    pub async fn stop_all_but_first(&mut self) -> String {
        for (_, node) in self.nodes.drain(1..) {
            node.stop(TIMEOUT).await;
        }

        let (admin, _) = &self.nodes[0];
        let deadline = self.env.clock.now() + TIMEOUT;
        loop {
            let response = admin.send("GET", "/readyz", "").await;
            if response.status == 503 {
                return response.text();
            }
            assert!(self.env.clock.now() < deadline, "a node without a majority still reports that it is ready");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Sets the limits of the account that [`Self::start`] created.
    pub async fn put_limits(&self, limits: AccountLimits, version: u64) {
        let account = AccountId::new(AccountId::FIRST).expect("in range");
        let version = AccountVersions { limits: version, settings: 0 };
        self.put_document(account, AccountDocument { version, limits, ..Self::new_account_document() }).await;
    }

    /// Returns a client of one of the nodes, with the access key of the account that [`Self::start`] created.
    pub fn client(&self, node_index: usize) -> Client {
        Client {
            env: self.env.clone(),
            address: self.s3_addresses[node_index],
            access_key: ACCESS_KEY.to_owned(),
            secret: SECRET.to_owned(),
            clock_skew: time::Duration::ZERO,
            signing_service: "s3",
        }
    }
}

async fn start_standalone_node(env: &Env, data_dir: &Path) -> (Config, Node) {
    let config = node_config(data_dir, 1, "standalone", start_fake_control_plane(env).await);
    let config = Config { blueprint: Blueprint::standalone(), ..config };
    let deadline = env.clock.now() + TIMEOUT;
    loop {
        match Node::start(config.clone(), Env::system(), Metrics::without_global_recorder()).await {
            Ok(node) => return (config, node),
            // An earlier instance of the node closes its files in the background.
            Err(error) => assert!(env.clock.now() < deadline, "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

fn test_token() -> Token {
    Token::new(&"t".repeat(32)).expect("long enough")
}

/// Reserves a loopback address for a node. The socket stays bound, without listening, until the process exits. If it
/// were closed, the kernel could give the port to another socket before the node binds it.
fn reserve_address() -> SocketAddr {
    static RESERVED: Mutex<Vec<TcpSocket>> = Mutex::new(Vec::new());
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.set_reuseaddr(true).expect("the node may listen on the same port");
    socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    let address = socket.local_addr().expect("an address");
    RESERVED.lock().expect("no panic").push(socket);
    address
}

/// Returns the configuration of a node that stores its data under `data_dir` and listens on loopback.
pub fn node_config(data_dir: &Path, node: u64, az: &str, control_plane: SocketAddr) -> Config {
    let unused_path = std::path::PathBuf::new;
    let file = ConfigFile {
        cell: "c1".parse().expect("a cell id"),
        node: NodeId(node),
        az: az.parse().expect("an AZ"),
        data: data_dir.join(node.to_string()),
        s3: reserve_address(),
        admin: reserve_address(),
        peer: reserve_address(),
        blueprint: unused_path(),
        admin_token_file: unused_path(),
        peer_token_file: unused_path(),
        disks: Vec::new(),
        cell_key_file: unused_path(),
        root_keys_file: None,
        control_plane: vec![control_plane],
        control_plane_token_file: unused_path(),
        region: "eu-test-1".to_owned(),
        domains: vec!["s3.test".to_owned()],
        drills: false,
        endpoint: None,
        telemetry: TelemetryConfig::default(),
        tls: None,
        plain_http: false,
    };

    let blueprint =
        Blueprint::parse(include_str!("../../../../blueprints/dev.toml")).expect("the dev blueprint is valid");
    Config {
        file,
        blueprint,
        admin_token: test_token(),
        peer_token: test_token(),
        endpoint_error: None,
        control_plane_token: test_token(),
        cell_key: bulkhead_cell_index::cell_key::CellKey::new([7; 32]),
    }
}

/// A fake control plane that grants every claim on a bucket name.
async fn start_fake_control_plane(env: &Env) -> SocketAddr {
    static NEXT_CLAIM_ID: AtomicU64 = AtomicU64::new(1);
    let claim = || async {
        Json(ClaimResponse { claim: bulkhead_model::ClaimId(NEXT_CLAIM_ID.fetch_add(1, Ordering::Relaxed)) })
    };
    let routes = Router::new().route("/v1/buckets", post(claim));
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let server = http::serve(env, any_port, ListenerOptions::new("names"), routes).await.expect("loopback");
    server.address
}

struct AdminClient {
    env: Env,
    address: SocketAddr,
}

impl AdminClient {
    async fn call_until_ok(&self, method: &str, target: &str, body: &impl serde::Serialize) {
        let body = serde_json::to_string(body).expect("serializable");
        let deadline = self.env.clock.now() + TIMEOUT;
        loop {
            let response = self.send(method, target, &body).await;
            if response.status < 300 {
                return;
            }
            let timed_out = self.env.clock.now() >= deadline;
            assert!(!timed_out, "{method} {target}: {} {}", response.status, response.text());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    async fn send(&self, method: &str, target: &str, body: &str) -> TestResponse {
        let head = format!(
            "{method} {target} HTTP/1.1\r\nhost: {}\r\nauthorization: Bearer {}\r\ncontent-type: application/json\r\n\
             content-length: {}\r\nconnection: close\r\n\r\n",
            self.address,
            "t".repeat(32),
            body.len()
        );
        send_and_read_response(self.address, &[head.as_bytes(), body.as_bytes()].concat()).await
    }
}
