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
    apply::IndexStateMachine,
    command::{Command, DeleteObject, EtagMatch, SetAccount, WriteCondition},
    format::NEWEST_FORMAT,
    index::{IndexHandle, RequestMetadata},
    record::Account,
};
use bulkhead_cell_ops::{
    AuthorizationContext, Caller, NodeContext, OpError, body::Body, control_plane_client, create_bucket, delete_object,
    encryption::Keyring, get_object, put_object,
};
use bulkhead_index_testing::account;
use bulkhead_model::{
    AccountId, Blueprint, ClaimId, Epoch, NodeId, RequestId,
    api::{
        cell::Member,
        control_plane::{ClaimBucket, ClaimResponse},
        error::ApiError,
    },
    blueprint::Redundancy,
    erasure::ErasureConfig,
};
use bulkhead_raft_store::{Replica, ReplicaConfig};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, FailoverClient},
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
/// The size of an extent. It is small, because extents are preallocated and a test fills few of them.
pub const EXTENT_BYTES: u64 = 32 << 20;
/// A test reaches this timeout only if it has failed.
const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` holds.
pub async fn wait_until(description: &str, node: &TestNode, condition: impl Fn() -> bool) {
    let deadline = node.env.clock.now() + TIMEOUT;
    while !condition() {
        assert!(node.env.clock.now() < deadline, "{description}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// A running cell whose nodes have formed a Raft group. It has two accounts.
pub struct TestCell {
    pub nodes: Vec<TestNode>,
    env: Env,
    dir: TempDir,
}

/// A node of the test cell. It has its own `Env`, so that it can be stopped without stopping the others.
pub struct TestNode {
    pub context: NodeContext,
    pub env: Env,
    member: Member,
    replica: Replica,
}

fn real_disk(_node: u64, directory: &std::path::Path) -> Arc<dyn Disk> {
    Arc::new(RealDisk::open(directory).expect("a fresh directory"))
}

impl TestCell {
    /// Starts three nodes, forms their Raft group and creates the accounts.
    pub async fn start() -> Self {
        Self::start_with_nodes(3).await
    }

    /// Like `start`, but also creates the bucket named `bucket`.
    pub async fn start_with_bucket() -> Self {
        let cell = Self::start().await;
        cell.create_bucket("bucket").await;
        cell
    }

    /// Like `start`, but with `node_count` nodes, assigned to the AZs round-robin.
    pub async fn start_with_nodes(node_count: u64) -> Self {
        Self::start_with_options(node_count, EXTENT_BYTES, None, real_disk).await
    }

    /// Starts a cell of three nodes. `open_disk` returns the disk on which a node stores its chunks.
    pub async fn start_with_disks(open_disk: impl Fn(u64, &std::path::Path) -> Arc<dyn Disk>) -> Self {
        Self::start_with_extent_size(EXTENT_BYTES, open_disk).await
    }

    pub async fn start_with_extent_size(
        extent_bytes: u64,
        open_disk: impl Fn(u64, &std::path::Path) -> Arc<dyn Disk>,
    ) -> Self {
        Self::start_with_options(3, extent_bytes, None, open_disk).await
    }

    /// Starts an erasure-coded cell with one node for each shard, and small chunks.
    pub async fn start_erasure_coded(erasure: ErasureConfig) -> Self {
        Self::start_with_options(erasure.scheme.total_shards() as u64, 2 << 20, Some(erasure), real_disk).await
    }

    async fn start_with_options(
        node_count: u64,
        extent_bytes: u64,
        erasure: Option<ErasureConfig>,
        open_disk: impl Fn(u64, &std::path::Path) -> Arc<dyn Disk>,
    ) -> Self {
        let mut blueprint = Blueprint::parse(BLUEPRINT).expect("the dev blueprint is valid");
        blueprint.redundancy = erasure.map_or(blueprint.redundancy, Redundancy::Erasure);
        blueprint.sizes.extent_bytes = extent_bytes;
        blueprint.sizes.chunk_bytes = blueprint.sizes.chunk_bytes.min(extent_bytes as u32 / 4);

        let env = Env::system();
        let dir = TempDir::new().expect("a temporary directory");
        let control_plane_address = start_fake_control_plane(&env).await;
        let mut nodes = Vec::new();
        for n in 1..=node_count {
            let disk = open_disk(n, &dir.path().join(n.to_string()).join("chunks"));
            nodes.push(TestNode::start(n, &dir, disk, &blueprint, control_plane_address).await);
        }

        let members: Vec<_> = nodes.iter().map(|node| node.member.clone()).collect();
        nodes[0].replica.form_group(&members).await.expect("fresh nodes form a group");
        for node in &nodes {
            node.context.chunks.set_topology(Topology::new(members.clone()));
        }

        let cell = Self { nodes, env, dir };
        cell.wait_ready().await;
        for n in 1..=2 {
            cell.create_account(account(n)).await;
        }
        cell
    }

    /// Returns the directory that contains the files of all nodes.
    pub fn directory(&self) -> &std::path::Path {
        self.dir.path()
    }

    /// Returns the root user of account `n` as a caller, with a new request id.
    pub fn root_caller(&self, n: u64) -> Caller {
        let request = RequestId(self.env.rng.u128());
        let deadline = self.env.clock.now() + TIMEOUT;
        Caller::internal(account(n), AuthorizationContext::root(account(n)), request, deadline)
    }

    /// Returns the context of node `n`, modulo the number of nodes, for running operations.
    pub fn node(&self, n: usize) -> &NodeContext {
        &self.nodes[n % self.nodes.len()].context
    }

    /// Creates a bucket of the first account.
    pub async fn create_bucket(&self, name: &str) {
        let request = create_bucket::Request { bucket: name.into(), location: None, initial_settings: Vec::new() };
        create_bucket::run(self.node(0), &self.root_caller(1), request).await.expect("a new bucket");
    }

    /// Puts an object through node `n`.
    pub async fn put(&self, n: usize, key: &str, body: Bytes) -> Result<put_object::Response, OpError> {
        self.put_as(&self.root_caller(1), n, key, body).await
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
        let response = get_object::run(self.node(n), &self.root_caller(1), get_request(key)).await?;
        let body = collect_body(response.body).await;
        assert_eq!(body.len() as u64, response.len);
        Ok(body)
    }

    async fn wait_ready(&self) {
        let deadline = self.env.clock.now() + TIMEOUT;
        while !self
            .nodes
            .iter()
            .all(|node| node.replica.status().is_ready && node.replica.format_version() == NEWEST_FORMAT)
        {
            // The nodes agree on a data format through their status reports. Exchanging them now avoids waiting for the
            // periodic exchange.
            futures::future::join_all(self.nodes.iter().map(TestNode::exchange_peer_status)).await;
            assert!(self.env.clock.now() < deadline, "the cell is not ready");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    async fn create_account(&self, account: AccountId) {
        let record =
            Account { display_name: format!("{account}"), email: format!("{account}@example.org"), epoch: Epoch(1) };
        self.execute(SetAccount::new(account, record).into()).await;
    }

    /// Executes an index command that must succeed.
    pub async fn execute(&self, command: Command) {
        let deadline = self.env.clock.now() + TIMEOUT;
        let outcome = self.node(0).index.execute(RequestMetadata::default(), command, deadline).await;
        outcome.expect("executed").expect("the index accepts the command");
    }
}

impl TestNode {
    async fn start(
        n: u64,
        dir: &TempDir,
        disk: Arc<dyn Disk>,
        blueprint: &Blueprint,
        control_plane_address: SocketAddr,
    ) -> Self {
        let env = Env::system();
        let sizes = &blueprint.sizes;
        let node = NodeId(n);
        let az = blueprint.topology.azs[(n as usize - 1) % 3].clone();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let peer = listener.local_addr().expect("bound");
        let data_dir = dir.path().join(n.to_string());
        let token = Token::new(TOKEN).expect("long enough");

        let config = ReplicaConfig {
            dir: data_dir.join("index"),
            node_id: node,
            az: az.clone(),
            peer_address: peer,
            cache_bytes: sizes.index_cache_bytes,
            resources: Default::default(),
            checkpoint_log_bytes: sizes.checkpoint_log_bytes,
            peer_token: Some(token.clone()),
            transport_security: Default::default(),
        };

        let index = IndexStateMachine::new(blueprint.capacity.clone()).with_erasure(blueprint.erasure_config());
        let replica = Replica::open(config, Arc::new(index), env.clone()).await.expect("a fresh replica");
        let config = bulkhead_cell::node::chunk_store_config(node, sizes);
        let peer_client = peer::PeerClient::new(Client::new(Some(&token), None), env.clock.clone());
        let chunks = ChunkStore::open(config, disk, Arc::new(peer_client), env.clone()).await.expect("fresh");
        replica.add_peer_status_exchange(Arc::new(chunks.clone()));

        let index = IndexHandle::new(replica.clone(), env.clone(), node);
        let endpoints = FailoverClient::new(Client::new(Some(&token), None), &[control_plane_address]);
        let control_plane_client = control_plane_client::ControlPlaneClient::new(endpoints, env.clock.clone());
        let chunk_routes = peer::routes(chunks.clone(), env.clock.clone(), Arc::new([token]));
        serve(&env, listener, replica.peer_api().merge(chunk_routes));

        let keyring = Keyring::from_cell_key(CELL_KEY);
        replica.add_peer_status_exchange(Arc::new(keyring.clone()));
        let context = NodeContext::new(index, chunks, control_plane_client, keyring, env.clone(), sizes);
        Self { context, env, member: Member { node, az, peer_address: peer }, replica }
    }

    /// Tells the node to place chunks on `nodes`.
    pub fn set_topology(&self, nodes: &[TestNode]) {
        self.context.chunks.set_topology(Topology::new(nodes.iter().map(|node| node.member.clone()).collect()));
    }

    /// Exchanges status reports with the other nodes now. A running node does this once a second.
    pub async fn exchange_peer_status(&self) {
        self.replica.exchange_status_now().await;
    }

    /// Returns whether this node is the leader.
    pub fn is_leader(&self) -> bool {
        self.replica.is_leader()
    }

    /// Stops the node.
    pub async fn stop(&self) {
        self.replica.shutdown().await;
        self.env.tasks.shutdown(TIMEOUT).await;
    }
}

/// Starts a fake control plane. A bucket name belongs to the account that claims it first, until that claim is
/// released.
async fn start_fake_control_plane(env: &Env) -> SocketAddr {
    let claims = Arc::new(Mutex::new(BucketNameClaims::default()));
    let api = Router::new()
        .route("/v1/buckets", post(claim_name))
        .route("/v1/buckets/{bucket}", delete(release_name))
        .with_state(claims);

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    serve(env, listener, api);
    address
}

#[derive(Default)]
struct BucketNameClaims {
    last_id: u64,
    claims_by_bucket_name: HashMap<String, (AccountId, ClaimId)>,
}

type SharedClaims = Arc<Mutex<BucketNameClaims>>;

async fn claim_name(
    State(claims): State<SharedClaims>,
    Json(claim): Json<ClaimBucket>,
) -> Result<Json<ClaimResponse>, (StatusCode, Json<ApiError>)> {
    let mut claims = claims.lock();
    claims.last_id += 1;
    let new_claim_id = ClaimId(claims.last_id);
    let (owner, id) = *claims.claims_by_bucket_name.entry(claim.bucket).or_insert((claim.account, new_claim_id));
    if owner == claim.account {
        Ok(Json(ClaimResponse { claim: id }))
    } else {
        Err((StatusCode::CONFLICT, Json(ApiError::new("conflict", "taken"))))
    }
}

#[derive(serde::Deserialize)]
struct ReleaseQuery {
    claim: ClaimId,
}

async fn release_name(
    State(claims): State<SharedClaims>,
    Path(bucket): Path<String>,
    Query(release): Query<ReleaseQuery>,
) -> StatusCode {
    claims.lock().claims_by_bucket_name.retain(|name, (_, claim)| *name != bucket || *claim != release.claim);
    StatusCode::NO_CONTENT
}

fn serve(env: &Env, listener: TcpListener, api: Router) {
    let stop_token = env.tasks.stop_token();
    env.tasks.spawn("test server", async move {
        tokio::select! {
            result = axum::serve(listener, api) => result.expect("the listener works"),
            () = stop_token.cancelled() => {}
        }
    });
}

/// Returns `len` bytes of test data that differ from chunk to chunk.
pub fn test_data(len: usize) -> Bytes {
    (0..len).map(|offset| (offset / 7 + offset % 251) as u8).collect()
}

pub async fn collect_body(body: bulkhead_cell_ops::download_body::ReadStream) -> Bytes {
    body.try_collect::<Vec<Bytes>>().await.expect("readable to the end").concat().into()
}

/// Returns a PUT request for the bucket named `bucket`.
pub fn put_request(key: &str, body: Bytes) -> put_object::Request {
    put_object::Request::new("bucket".into(), key.into(), Body::from_bytes(body))
}

/// Returns a GET request for the bucket named `bucket`.
pub fn get_request(key: &str) -> get_object::Request {
    get_object::Request { bucket: "bucket".into(), key: key.into(), ..Default::default() }
}

/// Returns a DELETE request for the current version of an object in the bucket named `bucket`.
pub fn delete_request(key: &str, condition: WriteCondition) -> delete_object::Request {
    let object =
        DeleteObject { key: key.into(), version: None, condition, if_match_modified_at: None, if_match_size: None };
    delete_object::Request { bucket: "bucket".into(), object, bypass_governance: false }
}

/// Returns a precondition that requires the key not to exist.
pub fn if_absent() -> WriteCondition {
    WriteCondition { if_match: None, if_none_match: Some(EtagMatch::Any) }
}
