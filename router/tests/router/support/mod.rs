//! Test fixtures: a real router with scripted nodes and a fake control plane, all over real sockets.

mod control_plane;
mod endpoint;
mod misbehaving_node;
mod node;

pub use control_plane::FakeControlPlane;
pub use endpoint::EndpointFixture;
pub use misbehaving_node::{MisbehavingNode, Misbehavior};
pub use node::{FakeNode, NodeAction, ReceivedRequest};

use bulkhead_model::{AccountId, CellId, Epoch, NodeId, RoutingTable, routing::AccountRoute, routing::NodeRoute};
use bulkhead_router::{
    RunningRouter,
    config::{Config, S3Tls},
    proxies::TrustedProxies,
    start,
};
use bulkhead_service::{
    Env,
    budgets::Budgets,
    client::{Body, Client, full_body},
    telemetry::Metrics,
};
use bytes::Bytes;
use http::{Method, Response, header};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    time::Duration,
};
use tempfile::TempDir;
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

pub const TIMEOUT: Duration = Duration::from_secs(20);
pub const ACCESS_KEY_ID: &str = "AKIAIOSFODNN7EXAMPLE";
pub const OTHER_ACCESS_KEY_ID: &str = "AKIAOTHEROTHEROTHER0";

pub fn any_port() -> SocketAddr {
    "127.0.0.1:0".parse().expect("an address")
}

pub fn test_account_id() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

/// Builds a routing table with the given cells and one account, which has one access key and a bucket named `bucket`.
/// The account is routed to `cell_and_epoch`.
pub fn build_routing_table(version: u64, cell_and_epoch: (&str, u64), cells: &[(&str, &[&FakeNode])]) -> RoutingTable {
    let mut table = RoutingTable { version, ..RoutingTable::default() };
    let (cell, epoch) = cell_and_epoch;
    table
        .accounts
        .insert(test_account_id(), AccountRoute { cell: cell.parse().expect("a valid name"), epoch: Epoch(epoch) });
    table.keys.insert(ACCESS_KEY_ID.parse().expect("a key id"), test_account_id());
    table.buckets.insert("bucket".into(), test_account_id());
    for (cell, nodes) in cells {
        table.cells.insert(cell.parse().expect("a valid name"), node_routes(nodes.iter().map(|node| node.address)));
    }
    table
}

/// Adds a cell whose nodes have the addresses `nodes`. It serves a second account, whose key is
/// [`OTHER_ACCESS_KEY_ID`].
pub fn add_cell_with_other_account(table: &mut RoutingTable, cell: &str, nodes: &[SocketAddr]) {
    let id = cell.parse::<CellId>().expect("a valid name");
    let account = AccountId::new(AccountId::FIRST + 1).expect("in range");
    table.accounts.insert(account, AccountRoute { cell: id.clone(), epoch: Epoch(1) });
    table.keys.insert(OTHER_ACCESS_KEY_ID.parse().expect("a key id"), account);
    table.cells.insert(id, node_routes(nodes.iter().copied()));
}

fn node_routes(addresses: impl Iterator<Item = SocketAddr>) -> Vec<NodeRoute> {
    let route = |(s3_address, id)| NodeRoute {
        node: NodeId(id),
        az: format!("az-{id}").parse().expect("a valid name"),
        s3_address,
    };
    addresses.zip(1..).map(route).collect()
}

/// A real router in front of one cell of fake nodes.
pub struct RouterFixture {
    pub nodes: Vec<FakeNode>,
    pub control_plane: FakeControlPlane,
    pub router: RunningRouter,
    pub dir: TempDir,
}

impl RouterFixture {
    /// Starts one cell with `node_count` nodes, which perform [`NodeAction::Echo`] by default.
    pub async fn start(node_count: usize) -> Self {
        let mut fake_nodes = Vec::new();
        for _ in 0..node_count {
            fake_nodes.push(FakeNode::start().await);
        }

        let node_refs: Vec<&FakeNode> = fake_nodes.iter().collect();
        let (router, control_plane, dir) =
            start_router_for(build_routing_table(1, ("c1", 1), &[("c1", &node_refs)])).await;
        Self { nodes: fake_nodes, control_plane, router, dir }
    }

    /// Like [`Self::start`], but every node performs `action` for its first request.
    pub async fn start_with_first_action(node_count: usize, action: &NodeAction) -> Self {
        let fixture = Self::start(node_count).await;
        fixture.enqueue_on_all(action);
        fixture
    }

    /// Queues `action` on every node.
    pub fn enqueue_on_all(&self, action: &NodeAction) {
        self.nodes.iter().for_each(|node| node.enqueue_action(action.clone()));
    }

    /// Every request that any node has received.
    pub fn received_requests(&self) -> Vec<ReceivedRequest> {
        self.nodes.iter().flat_map(FakeNode::received_requests).collect()
    }

    pub async fn send(&self, method: Method, target: &str, body: impl Into<Bytes>) -> Response<Bytes> {
        send(self.router.s3_address(), method, target, full_body(body.into())).await
    }
}

/// Starts a router that keeps its files in `dir`, and waits until it has loaded or fetched a routing table.
pub async fn start_router(dir: &Path, control_plane: SocketAddr) -> RunningRouter {
    start_router_with(dir, control_plane, None, TrustedProxies::default()).await
}

/// Starts a control plane that serves `table`, and a router that keeps its files in the returned directory.
pub async fn start_router_for(table: RoutingTable) -> (RunningRouter, FakeControlPlane, TempDir) {
    let control_plane = FakeControlPlane::start(table).await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let router = start_router(dir.path(), control_plane.address()).await;
    (router, control_plane, dir)
}

/// Like [`start_router`], with an optional TLS listener and trusted proxies.
pub async fn start_router_with(
    dir: &Path,
    control_plane: SocketAddr,
    s3_tls: Option<S3Tls>,
    trusted_proxies: TrustedProxies,
) -> RunningRouter {
    let token_file: PathBuf = dir.join("token");
    std::fs::write(&token_file, "t".repeat(32)).expect("writable");
    let config = Config {
        data: dir.join("data"),
        s3: any_port(),
        admin: any_port(),
        control_plane: vec![control_plane],
        control_plane_token_file: token_file,
        domains: vec!["localhost".into()],
        website_domains: vec!["s3-website.localhost".into()],
        connections_per_source_max: bulkhead_router::limits::CONNECTIONS_PER_SOURCE_MAX,
        s3_tls,
        console: None,
        trusted_proxies,
        telemetry: Default::default(),
        tls: None,
        plain_http: false,
    };

    let router =
        start(router_env(1), &config, Metrics::without_global_recorder(), |_, _, _| panic!("no console is configured"))
            .await
            .expect("a free port");
    router.routing_table.wait_for(TIMEOUT, |table| (table.version > 0).then_some(())).await.expect("a table in time");
    router
}

/// Sends a request signed by [`ACCESS_KEY_ID`]. The signature is fake: a router does not check it.
pub async fn send(to: SocketAddr, method: Method, target: &str, body: Body) -> Response<Bytes> {
    send_as(ACCESS_KEY_ID, to, method, target, body).await
}

/// Sends a request signed by `access_key_id`. The signature is fake: a router does not check it.
pub async fn send_as(access_key_id: &str, to: SocketAddr, method: Method, target: &str, body: Body) -> Response<Bytes> {
    let client = Client::new(None, None);
    let mut request = client.build_request(method, to, target, body).expect("a target");
    let authorization =
        format!("AWS4-HMAC-SHA256 Credential={access_key_id}/20261120/us-east-1/s3/aws4_request, Signature=0");
    request.headers_mut().insert(header::AUTHORIZATION, authorization.parse().expect("a header value"));
    client.call(request, TIMEOUT, 64 << 20).await.expect("a response")
}

/// A raw connection to `to`.
pub async fn connect(to: SocketAddr) -> TcpStream {
    TcpStream::connect(to).await.expect("a connection")
}

/// Opens a raw connection from `source`, which must be a loopback address.
pub async fn connect_from(source: [u8; 4], to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind((source, 0).into()).expect("all of 127.0.0.0/8 is this machine");
    socket.connect(to).await.expect("a connection")
}

/// The request line and headers of a raw signed request.
pub fn raw_request_head(method: &str, target: &str, extra_headers: &str) -> String {
    format!(
        "{method} {target} HTTP/1.1\r\nHost: localhost\r\nAuthorization: AWS {ACCESS_KEY_ID}:0\r\n{extra_headers}\r\n"
    )
}

/// Sends `bytes`, and reads until the response contains `terminator` or the connection closes.
pub async fn send_raw(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), bytes: &[u8], terminator: &str) -> String {
    stream.write_all(bytes).await.expect("connected");
    let mut response = Vec::new();
    let read = async {
        let mut buffer = [0; 4096];
        while !String::from_utf8_lossy(&response).contains(terminator) {
            match stream.read(&mut buffer).await {
                Ok(0) | Err(_) => break,
                Ok(n) => response.extend_from_slice(&buffer[..n]),
            }
        }
    };

    timeout(TIMEOUT, read).await.expect("a response in time");
    String::from_utf8_lossy(&response).into_owned()
}

/// The value of the header `name` in each of `requests`.
pub fn header_values(requests: &[ReceivedRequest], name: &str) -> Vec<Option<String>> {
    requests.iter().map(|request| request.header(name).map(str::to_owned)).collect()
}

pub fn body_text(response: &Response<Bytes>) -> String {
    String::from_utf8_lossy(response.body()).into_owned()
}

/// Yields to other tasks until `condition` holds.
pub async fn wait_until(condition: impl Fn() -> bool) {
    while !condition() {
        tokio::task::yield_now().await;
    }
}

/// The requests that a router of these tests may have in flight to one cell, and the share of one account.
const CELL_REQUESTS_MAX: usize = 1024;
pub const ACCOUNT_REQUESTS_MAX: u64 = bulkhead_router::limits::account_share(CELL_REQUESTS_MAX);

fn router_env(seed: u64) -> Env {
    Env { budgets: Budgets { cell_requests: CELL_REQUESTS_MAX, ..Budgets::default() }.into(), ..Env::for_tests(seed) }
}
