//! Builds a cell without a network for the tests of this crate and of the admin API: an index of one node, and chunk
//! stores on simulated disks.

use bulkhead_cell_chunks::{
    ChunkStore, LocalStoreConfig, Topology, disk::FaultyDisk, peer_transport::LoopbackTransport,
};
use bulkhead_cell_index::{apply::IndexStateMachine, format::NEWEST_FORMAT, index::IndexHandle};
use bulkhead_cell_ops::{
    AuthorizationContext, Caller, NodeContext, control_plane_client::ControlPlaneClient, encryption::Keyring,
    get_object,
};
use bulkhead_index_testing::account;
use bulkhead_model::{Blueprint, NodeId, RequestId, api::cell::Member};
use bulkhead_raft_store::{Replica, ReplicaConfig};
use bulkhead_service::{
    Env,
    client::{Client, FailoverClient},
};
use bytes::Bytes;
use futures::TryStreamExt as _;
use std::{path::Path, sync::Arc, time::Duration};

pub const BUCKET: &str = "bucket";
/// A generous timeout that only a failing test reaches.
const TIMEOUT: Duration = Duration::from_secs(120);

pub fn blueprint() -> Blueprint {
    Blueprint::parse(include_str!("../../../blueprints/dev.toml")).expect("the dev blueprint is valid")
}

fn members() -> Vec<Member> {
    let peer_address = ([127, 0, 0, 1], 1).into();
    (1..).zip(blueprint().topology.azs).map(|(node, az)| Member { node: NodeId(node), az, peer_address }).collect()
}

/// Opens a chunk store on each disk. The topology has three nodes; those without a disk are down.
pub async fn open_chunk_stores(
    disks: &[FaultyDisk],
    extent_bytes: u64,
    chunk_bytes: u32,
    env: &Env,
) -> Vec<ChunkStore> {
    let loopback = Arc::new(LoopbackTransport::default());
    let mut stores = Vec::new();
    for (node, disk) in (1..).map(NodeId).zip(disks) {
        let config = LocalStoreConfig::new(node, extent_bytes, chunk_bytes);
        let disk = Arc::new(disk.clone());
        let store = ChunkStore::open(config, disk, loopback.clone(), env.clone())
            .await
            .expect("the chunk store opens on an empty disk");
        store.set_topology(Topology::new(members()));
        loopback.add(node, Arc::clone(store.local_store()));
        stores.push(store);
    }

    stores
}

/// Leaves only the first `count` nodes in the topology. A chunk counts as missing only if all nodes respond.
pub fn keep_nodes(store: &ChunkStore, count: usize) {
    store.set_topology(Topology::new(members().into_iter().take(count).collect()));
}

/// Opens node 1, whose Raft group is not formed yet.
pub async fn open_node(
    dir: &Path,
    blueprint: Blueprint,
    chunk_store: ChunkStore,
    cell_key: [u8; 32],
    env: Env,
) -> NodeContext {
    let Member { node, az, peer_address } = members().remove(0);
    let config = ReplicaConfig {
        dir: dir.to_owned(),
        node_id: node,
        az,
        peer_address,
        cache_bytes: 8 << 20,
        resources: Default::default(),
        checkpoint_log_bytes: 64 << 20,
        peer_token: None,
        transport_security: Default::default(),
    };

    let state_machine = IndexStateMachine::new(blueprint.capacity.clone()).with_erasure(blueprint.erasure_config());
    let replica = Replica::open(config, Arc::new(state_machine), env.clone())
        .await
        .expect("the replica opens in a new directory");
    let index = IndexHandle::new(replica, env.clone(), node);
    let control_plane_client =
        ControlPlaneClient::new(FailoverClient::new(Client::new(None, None), &[]), env.clock.clone());
    NodeContext::new(index, chunk_store, control_plane_client, Keyring::from_cell_key(cell_key), env, &blueprint.sizes)
}

/// Forms a Raft group that consists only of node 1, and waits until it uses the newest storage format.
pub async fn form_raft_group(node: &NodeContext) {
    let replica = node.index.replica();
    replica.form_group(&members()[..1]).await.expect("a single node can form a group");
    wait_until(&node.env, "the group", || replica.status().is_ready && replica.format_version() == NEWEST_FORMAT).await;
}

pub async fn wait_until(env: &Env, description: &str, condition: impl Fn() -> bool) {
    let deadline = env.clock.now() + TIMEOUT;
    while !condition() {
        assert!(env.clock.now() < deadline, "timed out waiting for {description}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

/// The root user of account 1, with a fresh request id.
pub fn root_caller(NodeContext { env, .. }: &NodeContext) -> Caller {
    Caller::internal(
        account(1),
        AuthorizationContext::root(account(1)),
        RequestId(env.rng.u128()),
        env.clock.now() + TIMEOUT,
    )
}

/// Reads a whole object from [`BUCKET`].
pub async fn get_object(node: &NodeContext, key: &str) -> Result<Vec<u8>, Box<dyn std::error::Error>> {
    let request = get_object::Request { bucket: BUCKET.into(), key: key.into(), ..Default::default() };
    let response = get_object::run(node, &root_caller(node), request).await?;
    Ok(response.body.try_collect::<Vec<Bytes>>().await?.concat())
}
