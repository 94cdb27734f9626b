//! Starts a cell of three nodes on free ports and in a temporary directory.

use axum::{
    Json, Router,
    extract::{Path, Query, State},
    http::StatusCode,
    routing::{delete, post},
};
use bulkhead_cell_chunks::{
    ChunkStore, Topology,
    disk::{Disk, RealDisk},
    peer,
};
use bulkhead_cell_index::{
    apply::Index,
    command::{Command, Condition, DeleteObject, EtagMatch},
    format::NEWEST,
    index::{IndexHandle, Origin},
    record::Account,
    testing::account,
};
use bulkhead_cell_ops::{
    Caller, NodeContext, OpError, Requester, body::Body, create_bucket, delete_object, encryption::Keyring, get_object,
    names, put_object,
};
use bulkhead_model::{
    AccountId, Blueprint, ClaimId, Epoch, NodeId, RequestId,
    api::{
        cell::Member,
        control_plane::{ClaimBucket, Claimed},
        error::ApiError,
    },
    blueprint::Redundancy,
    erasure::Erasure,
};
use bulkhead_replica::{Applied, Family, Machine, Reader, Replica, ReplicaConfig, StoreError};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, Endpoints},
};
use bytes::Bytes;
use futures::TryStreamExt as _;
use parking_lot::Mutex;
use std::{collections::HashMap, net::SocketAddr, sync::Arc, time::Duration};
use tempfile::TempDir;
use tokio::net::TcpListener;

const BLUEPRINT: &str = include_str!("../../../../blueprints/dev.toml");
const TOKEN: &str = "a-token-that-only-these-tests-know";
pub const CELL_KEY: [u8; 32] = [7; 32];
/// Small, since extents are preallocated and a test fills few of them.
pub const EXTENT_BYTES: u64 = 32 << 20;
/// Only a broken test takes that long.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` holds.
pub async fn until(what: &str, node: &TestNode, condition: impl Fn() -> bool) {
    let deadline = node.env.clock.now() + TIMEOUT;
    while !condition() {
        assert!(node.env.clock.now() < deadline, "{what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A formed cell with two accounts.
pub struct TestCell {
    pub nodes: Vec<TestNode>,
    env: Env,
    dir: TempDir,
}

/// One node, with its own environment, so that it can be stopped alone.
pub struct TestNode {
    pub cell: NodeContext,
    pub env: Env,
    member: Member,
    replica: Replica,
}

/// An index that says it reads no format above `format`.
struct Reading {
    index: Index,
    format: u8,
}

impl Machine for Reading {
    fn families(&self) -> &'static [Family] {
        self.index.families()
    }

    fn newest_format(&self) -> u8 {
        self.format
    }

    fn apply(&self, view: &dyn Reader, command: &[u8]) -> Result<Applied, StoreError> {
        self.index.apply(view, command)
    }
}

fn real_disk(_node: u64, directory: &std::path::Path) -> Arc<dyn Disk> {
    Arc::new(RealDisk::open(directory).expect("a fresh directory"))
}

impl TestCell {
    /// Starts and forms a cell, and creates the accounts.
    pub async fn start() -> Self {
        Self::start_of(3).await
    }

    /// The same with `nodes` nodes, spread over the AZs in turn.
    pub async fn start_of(nodes: u64) -> Self {
        Self::begin(nodes, NEWEST, EXTENT_BYTES, None, real_disk).await
    }

    /// A cell of three nodes, whose last reads no format above `format`, as an older build.
    pub async fn start_with_older_node(format: u8) -> Self {
        Self::begin(3, format, EXTENT_BYTES, None, real_disk).await
    }

    /// A cell of three nodes. `disk` returns the disk for the chunks of each node.
    pub async fn start_on(disk: impl Fn(u64, &std::path::Path) -> Arc<dyn Disk>) -> Self {
        Self::start_with_extents(EXTENT_BYTES, disk).await
    }

    pub async fn start_with_extents(extent_bytes: u64, disk: impl Fn(u64, &std::path::Path) -> Arc<dyn Disk>) -> Self {
        Self::begin(3, NEWEST, extent_bytes, None, disk).await
    }

    /// A cell with one node for each shard, and small chunks.
    pub async fn start_coded(erasure: Erasure) -> Self {
        Self::begin(erasure.scheme.total() as u64, NEWEST, 2 << 20, Some(erasure), real_disk).await
    }

    async fn begin(
        count: u64,
        format: u8,
        extent_bytes: u64,
        erasure: Option<Erasure>,
        disk: impl Fn(u64, &std::path::Path) -> Arc<dyn Disk>,
    ) -> Self {
        let mut blueprint = Blueprint::parse(BLUEPRINT).expect("the dev blueprint is valid");
        blueprint.redundancy = erasure.map_or(blueprint.redundancy, Redundancy::Erasure);
        blueprint.sizes.extent_bytes = extent_bytes;
        blueprint.sizes.chunk_bytes = blueprint.sizes.chunk_bytes.min(extent_bytes as u32 / 4);
        let env = Env::system();
        let dir = TempDir::new().expect("a temporary directory");
        let names = control_plane(&env).await;
        let mut nodes = Vec::new();
        for n in 1..=count {
            let disk = disk(n, &dir.path().join(n.to_string()).join("chunks"));
            let format = if n == count { format } else { NEWEST };
            nodes.push(TestNode::start(n, format, &dir, disk, &blueprint, names).await);
        }
        let members: Vec<_> = nodes.iter().map(|node| node.member.clone()).collect();
        nodes[0].replica.form(&members).await.expect("fresh nodes form a group");
        for node in &nodes {
            node.cell.chunks.set_topology(Topology::new(members.clone()));
        }
        let cell = Self { nodes, env, dir };
        cell.wait_ready(format).await;
        for n in 1..=2 {
            cell.create_account(account(n)).await;
        }
        cell
    }

    /// The directory of all nodes' files.
    pub fn directory(&self) -> &std::path::Path {
        self.dir.path()
    }

    /// A caller with a fresh request id.
    pub fn caller(&self, n: u64) -> Caller {
        let request = RequestId(self.env.rng.u128());
        let deadline = self.env.clock.now() + TIMEOUT;
        Caller::internal(account(n), Requester::root(account(n)), request, deadline)
    }

    /// Node `n`, modulo the number of nodes, for the calls.
    pub fn node(&self, n: usize) -> &NodeContext {
        &self.nodes[n % self.nodes.len()].cell
    }

    /// Creates a bucket of the first account.
    pub async fn bucket(&self, name: &str) {
        let request = create_bucket::Request { bucket: name.into(), location: None, changes: Vec::new() };
        create_bucket::run(self.node(0), &self.caller(1), request).await.expect("a new bucket");
    }

    /// Puts an object through node `n`.
    pub async fn put(&self, n: usize, key: &str, body: Bytes) -> Result<put_object::Response, OpError> {
        self.put_as(&self.caller(1), n, key, body).await
    }

    /// Puts an object through node `n`, under the caller's request id.
    pub async fn put_as(
        &self,
        caller: &Caller,
        n: usize,
        key: &str,
        body: Bytes,
    ) -> Result<put_object::Response, OpError> {
        put_object::run(self.node(n), caller, put_request(key, body)).await
    }

    /// Reads an object through node `n`.
    pub async fn get(&self, n: usize, key: &str) -> Result<Bytes, OpError> {
        let response = get_object::run(self.node(n), &self.caller(1), get_request(key)).await?;
        let body = collect(response.body).await;
        assert_eq!(body.len() as u64, response.len);
        Ok(body)
    }

    async fn wait_ready(&self, format: u8) {
        let deadline = self.env.clock.now() + TIMEOUT;
        while !self.nodes.iter().all(|node| node.replica.status().ready && node.version() == format) {
            // The nodes learn sooner which formats all of them read.
            futures::future::join_all(self.nodes.iter().map(TestNode::hear)).await;
            assert!(self.env.clock.now() < deadline, "the cell is not ready");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn create_account(&self, account: AccountId) {
        let record =
            Account { display_name: format!("{account}"), email: format!("{account}@example.org"), epoch: Epoch(1) };
        let command = Command::PutAccount { account, record };
        let deadline = self.env.clock.now() + TIMEOUT;
        let outcome = self.node(0).index.execute(Origin::default(), command, deadline).await;
        outcome.expect("executed").expect("a new account");
    }
}

impl TestNode {
    async fn start(
        n: u64,
        format: u8,
        dir: &TempDir,
        disk: Arc<dyn Disk>,
        blueprint: &Blueprint,
        names: SocketAddr,
    ) -> Self {
        let env = Env::system();
        let sizes = &blueprint.sizes;
        let node = NodeId(n);
        let az = blueprint.topology.azs[(n as usize - 1) % 3].clone();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let peer = listener.local_addr().expect("bound");
        let data = dir.path().join(n.to_string());
        let token = Token::new(TOKEN).expect("long enough");
        let config = ReplicaConfig {
            dir: data.join("index"),
            node,
            az: az.clone(),
            peer,
            cache_bytes: sizes.index_cache_bytes,
            resources: Default::default(),
            checkpoint_log_bytes: sizes.checkpoint_log_bytes,
            peer_token: Some(token.clone()),
            wire: Default::default(),
        };
        let index = Index::new(blueprint.capacity.clone()).with_erasure(blueprint.erasure());
        let machine = Arc::new(Reading { index, format });
        let replica = Replica::open(config, machine, env.clone()).await.expect("a fresh replica");
        let config = bulkhead_cell::node::chunk_store(node, sizes);
        let remote = peer::PeerClient::new(Client::new(Some(&token), None), env.clock.clone());
        let chunks = ChunkStore::open(config, disk, Arc::new(remote), env.clone()).await.expect("fresh");
        replica.report(Arc::new(chunks.clone()));
        let index = IndexHandle::new(replica.clone(), env.clone(), node);
        let endpoints = Endpoints::new(Client::new(Some(&token), None), &[names]);
        let names = names::Names::new(endpoints, env.clock.clone());
        let chunk_routes = peer::routes(chunks.clone(), env.clock.clone(), Arc::new([token]));
        serve(&env, listener, replica.peer_api().merge(chunk_routes));
        let keyring = Keyring::of_cell_key(CELL_KEY);
        replica.report(Arc::new(keyring.clone()));
        let cell = NodeContext::new(index, chunks, names, keyring, env.clone(), sizes);
        Self { cell, env, member: Member { node, az, peer }, replica }
    }

    /// Tells the node to place chunks on `nodes`.
    pub fn knows(&self, nodes: &[TestNode]) {
        self.cell.chunks.set_topology(Topology::new(nodes.iter().map(|node| node.member.clone()).collect()));
    }

    /// The newest format that all nodes of the group read.
    pub fn version(&self) -> u8 {
        self.replica.version()
    }

    /// Hears from the other nodes, as it does once a second.
    pub async fn hear(&self) {
        self.replica.report_now().await;
    }

    /// Whether this node leads.
    pub fn leads(&self) -> bool {
        self.replica.is_leader()
    }

    /// Stops the node.
    pub async fn stop(&self) {
        self.replica.shutdown().await;
        self.env.tasks.shutdown(TIMEOUT).await;
    }
}

/// A fake control plane. A name belongs to the account that claims it first, until that claim is released.
async fn control_plane(env: &Env) -> SocketAddr {
    let names = Arc::new(Mutex::new(Claims::default()));
    let api = Router::new()
        .route("/v1/buckets", post(claim_name))
        .route("/v1/buckets/{bucket}", delete(release_name))
        .with_state(names);
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    serve(env, listener, api);
    address
}

#[derive(Default)]
struct Claims {
    last: u64,
    taken: HashMap<String, (AccountId, ClaimId)>,
}

type Names = Arc<Mutex<Claims>>;

async fn claim_name(
    State(names): State<Names>,
    Json(claim): Json<ClaimBucket>,
) -> Result<Json<Claimed>, (StatusCode, Json<ApiError>)> {
    let mut names = names.lock();
    names.last += 1;
    let next = ClaimId(names.last);
    let (owner, id) = *names.taken.entry(claim.bucket).or_insert((claim.account, next));
    if owner == claim.account {
        Ok(Json(Claimed { claim: id }))
    } else {
        Err((StatusCode::CONFLICT, Json(ApiError::new("conflict", "taken"))))
    }
}

#[derive(serde::Deserialize)]
struct Release {
    claim: ClaimId,
}

async fn release_name(
    State(names): State<Names>,
    Path(bucket): Path<String>,
    Query(release): Query<Release>,
) -> StatusCode {
    names.lock().taken.retain(|name, (_, claim)| *name != bucket || *claim != release.claim);
    StatusCode::NO_CONTENT
}

fn serve(env: &Env, listener: TcpListener, api: Router) {
    let stopping = env.tasks.stopping();
    env.tasks.spawn("test server", async move {
        tokio::select! {
            served = axum::serve(listener, api) => served.expect("the listener works"),
            () = stopping.cancelled() => {}
        }
    });
}

/// Bytes that differ from chunk to chunk.
pub fn bytes(len: usize) -> Bytes {
    (0..len).map(|at| (at / 7 + at % 251) as u8).collect()
}

pub async fn collect(body: bulkhead_cell_ops::download_body::ReadStream) -> Bytes {
    body.try_collect::<Vec<Bytes>>().await.expect("readable to the end").concat().into()
}

/// A PUT into the bucket `bucket`.
pub fn put_request(key: &str, body: Bytes) -> put_object::Request {
    put_object::Request::new("bucket".into(), key.into(), Body::from_bytes(body))
}

/// A GET from the bucket `bucket`.
pub fn get_request(key: &str) -> get_object::Request {
    get_object::Request { bucket: "bucket".into(), key: key.into(), ..Default::default() }
}

/// A DELETE of the current object in the bucket `bucket`.
pub fn delete_request(key: &str, condition: Condition) -> delete_object::Request {
    let object = DeleteObject { key: key.into(), version: None, condition, modified: None, len: None };
    delete_object::Request { bucket: "bucket".into(), object, bypass: false }
}

/// The condition that there is no object of this key.
pub fn if_absent() -> Condition {
    Condition { if_match: None, if_none_match: Some(EtagMatch::Any) }
}
