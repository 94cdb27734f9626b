//! Tests of the peer chunk API over real sockets. The servers accept the bearer token `token("p")`.

use super::{PeerClient, messages, routes};
use crate::{
    ChunkId, ChunkStore, LocalStoreConfig, ReplicaReadError, ReplicaWriteError, Topology,
    disk::FaultyDisk,
    io_pacer::IoClass,
    payload::{BLOCK_BYTES, Chunk, Payload},
    peer_transport::PeerTransport as _,
};
use axum::Router;
use bulkhead_model::{AccountId, NodeId, api::cell::Member, headers};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, full_body},
};
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{net::TcpListener, time::Instant};

const CHUNK_LEN: u32 = 300_000;
const CHUNK_ID: ChunkId = ChunkId { blob: (9 << 64) | 0xfeed, index: 3 };

fn token(token_fill_char: &str) -> Token {
    Token::new(&token_fill_char.repeat(32)).expect("the token is long enough")
}

fn client(token_fill_char: &str) -> Client {
    Client::new(Some(&token(token_fill_char)), None)
}

fn peer_client(token_fill_char: &str) -> PeerClient {
    PeerClient::new(client(token_fill_char), Env::system().clock)
}

fn deadline() -> Instant {
    Env::system().clock.now() + Duration::from_secs(30)
}

fn data() -> Bytes {
    (0..CHUNK_LEN).map(|i| u8::try_from(i % 251).expect("below 251")).collect::<Vec<_>>().into()
}

fn account() -> AccountId {
    AccountId::new(123_456_789_012).expect("12 digits")
}

fn chunk() -> Chunk {
    Chunk { id: CHUNK_ID, account: account(), payload: Payload::with_crcs(data()) }
}

fn member(node: u64, peer_address: SocketAddr) -> Member {
    let az = ["az-a", "az-b", "az-c"][node as usize % 3].parse().expect("the AZ name is valid");
    Member { node: NodeId(node), az, peer_address }
}

async fn open_store(node: u64) -> ChunkStore {
    let config = LocalStoreConfig::new(NodeId(node), 2 << 20, CHUNK_LEN);
    let disk = Arc::new(FaultyDisk::new(node, 1 << 40));
    ChunkStore::open(config, disk, Arc::new(peer_client("p")), Env::system()).await.expect("the store opens")
}

async fn listen(env: &Env, router: Router) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let address = listener.local_addr().expect("bound");
    env.tasks.spawn("peer", async move { axum::serve(listener, router).await.expect("serves") });
    address
}

async fn serve(env: &Env, store: ChunkStore) -> SocketAddr {
    listen(env, routes(store, env.clock.clone(), Arc::new([token("p")]))).await
}

async fn start_peer() -> (Env, ChunkStore, Member) {
    let env = Env::system();
    let store = open_store(1).await;
    let peer = member(1, serve(&env, store.clone()).await);
    (env, store, peer)
}

#[tokio::test]
async fn three_node_cell_stores_and_serves_chunks_over_sockets() {
    let env = Env::system();
    let mut stores = Vec::new();
    let mut members = Vec::new();
    for node in 1..=3 {
        stores.push(open_store(node).await);
        members.push(member(node, serve(&env, stores[stores.len() - 1].clone()).await));
    }

    for store in &stores {
        store.set_topology(Topology::new(members.clone()));
    }

    stores[0].put(CHUNK_ID, account(), data(), deadline()).await.expect("stored");
    assert!(stores.iter().filter(|store| store.local_store().has_chunk(CHUNK_ID)).count() >= 2);

    let store_without_chunk = open_store(1).await;
    store_without_chunk.set_topology(Topology::new(members));
    for range in [0..CHUNK_LEN, 1..2, 65_535..65_537, CHUNK_LEN - 1..CHUNK_LEN] {
        let expected = data().slice(range.start as usize..range.end as usize);
        assert_eq!(store_without_chunk.get(CHUNK_ID, range, deadline()).await, Ok(expected));
    }
}

#[tokio::test]
async fn peer_verifies_only_chunks_that_it_has() {
    let (_env, _store, peer) = start_peer().await;
    let client = peer_client("p");
    assert_eq!(client.verify(&peer, CHUNK_ID, IoClass::Background, deadline()).await, Err(ReplicaReadError::Missing));
    client.put(&peer, &chunk(), IoClass::Background, deadline()).await.expect("stored");
    assert_eq!(client.verify(&peer, CHUNK_ID, IoClass::Background, deadline()).await, Ok(()));
    let result = peer_client("x").verify(&peer, CHUNK_ID, IoClass::Background, deadline()).await;
    assert!(matches!(result, Err(ReplicaReadError::Protocol(_))), "{result:?}");
}

#[tokio::test]
async fn only_background_calls_are_throttled_by_the_peer() {
    let (env, store, peer) = start_peer().await;
    let client = peer_client("p");
    store.local_store().put(chunk(), deadline()).await.expect("stored");

    let disks = store.local_store().disks();
    let _held_pacer_permit = disks[0].pacer().acquire(IoClass::Background, 0).await;
    let short_deadline = env.clock.now() + Duration::from_millis(100);
    assert_eq!(
        client.get(&peer, CHUNK_ID, 0..CHUNK_LEN, IoClass::Background, short_deadline).await.err(),
        Some(ReplicaReadError::DeadlineExceeded)
    );
    for (class, expected_foreground_count) in [(IoClass::Urgent, 0), (IoClass::Foreground, 2)] {
        client.get(&peer, CHUNK_ID, 0..CHUNK_LEN, class, deadline()).await.expect("read");
        client.put(&peer, &chunk(), class, deadline()).await.expect("stored");
        assert_eq!(store.foreground_operation_count(), expected_foreground_count);
    }
}

#[tokio::test]
async fn caller_with_wrong_bearer_token_is_rejected() {
    let (_env, store, peer) = start_peer().await;
    let put_result = peer_client("x").put(&peer, &chunk(), IoClass::Foreground, deadline()).await;
    assert!(
        matches!(&put_result, Err(ReplicaWriteError::Protocol(reason)) if reason.starts_with("401")),
        "{put_result:?}"
    );
    let get_result = peer_client("x").get(&peer, CHUNK_ID, 0..1, IoClass::Foreground, deadline()).await;
    assert!(
        matches!(&get_result, Err(ReplicaReadError::Protocol(reason)) if reason.starts_with("401")),
        "{get_result:?}"
    );
    assert!(!store.local_store().has_chunk(CHUNK_ID));
}

/// Sends a PUT as [`PeerClient`] would, but with these headers and this body.
async fn raw_put(peer_address: SocketAddr, headers: HeaderMap, body: Bytes) -> StatusCode {
    let client = client("p");
    let mut request = client
        .build_request(Method::PUT, peer_address, &messages::chunk_path(CHUNK_ID), full_body(body))
        .expect("a request");
    request.headers_mut().extend(headers);
    client.call(request, Duration::from_secs(30), 1 << 20).await.expect("the peer responds").status()
}

#[tokio::test]
async fn bytes_corrupted_in_transit_are_rejected_and_not_stored() {
    let (_env, store, Member { peer_address, .. }) = start_peer().await;
    let mut headers = HeaderMap::new();
    headers.insert(headers::ACCOUNT, account().to_string().parse().expect("digits"));
    headers.insert(messages::CRCS_HEADER, messages::crcs_header(chunk().payload.crcs()));

    let mut corrupted = data().to_vec();
    corrupted[BLOCK_BYTES + 1] ^= 1;
    assert_eq!(raw_put(peer_address, headers.clone(), corrupted.into()).await, StatusCode::UNPROCESSABLE_ENTITY);
    assert_eq!(raw_put(peer_address, headers.clone(), data().slice(1..)).await, StatusCode::UNPROCESSABLE_ENTITY);
    assert!(!store.local_store().has_chunk(CHUNK_ID));
    assert_eq!(raw_put(peer_address, headers, data()).await, StatusCode::NO_CONTENT);
    assert!(store.local_store().has_chunk(CHUNK_ID));
}

#[tokio::test]
async fn put_with_missing_headers_or_oversized_body_is_rejected() {
    let (_env, store, Member { peer_address, .. }) = start_peer().await;
    assert_eq!(raw_put(peer_address, HeaderMap::new(), data()).await, StatusCode::BAD_REQUEST);

    let oversized_payload = Payload::with_crcs(vec![0; store.local_store().chunk_bytes_max() as usize + 1].into());
    let mut headers = HeaderMap::new();
    headers.insert(headers::ACCOUNT, account().to_string().parse().expect("digits"));
    headers.insert(messages::CRCS_HEADER, messages::crcs_header(oversized_payload.crcs()));
    assert_eq!(raw_put(peer_address, headers, oversized_payload.data().clone()).await, StatusCode::PAYLOAD_TOO_LARGE);
    assert!(!store.local_store().has_chunk(CHUNK_ID));
}

#[tokio::test]
async fn peer_errors_reach_the_client_unchanged() {
    let (_env, _store, peer) = start_peer().await;
    assert_eq!(
        peer_client("p").get(&peer, CHUNK_ID, 0..1, IoClass::Foreground, deadline()).await,
        Err(ReplicaReadError::Missing)
    );
    peer_client("p").put(&peer, &chunk(), IoClass::Foreground, deadline()).await.expect("stored");

    let range = 0..CHUNK_LEN + 1;
    let past_end_result = peer_client("p").get(&peer, CHUNK_ID, range.clone(), IoClass::Foreground, deadline()).await;
    assert_eq!(past_end_result, Err(ReplicaReadError::InvalidRange { range, len: CHUNK_LEN }));

    let conflicting_chunk = Chunk { payload: Payload::with_crcs(data().slice(1..)), ..chunk() };
    assert_eq!(
        peer_client("p").put(&peer, &conflicting_chunk, IoClass::Foreground, deadline()).await,
        Err(ReplicaWriteError::ContentConflict)
    );
}

#[tokio::test]
async fn blocks_with_wrong_crcs_are_not_returned() {
    let handler = || async {
        let mut headers = HeaderMap::new();
        headers.insert(messages::START_OFFSET_HEADER, 0.into());
        headers.insert(messages::CRCS_HEADER, messages::crcs_header(&[12_345]));
        (headers, "not what the CRC was computed from")
    };

    let env = Env::system();
    let peer = member(
        1,
        listen(&env, Router::new().route(&messages::chunk_path(CHUNK_ID), axum::routing::get(handler))).await,
    );
    let read_result = peer_client("p").get(&peer, CHUNK_ID, 0..5, IoClass::Foreground, deadline()).await;
    assert!(matches!(read_result, Err(ReplicaReadError::Protocol(_))), "{read_result:?}");
}

#[tokio::test]
async fn dead_peer_is_unreachable_and_unresponsive_peer_times_out() {
    let unresponsive_listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
    let peer = member(1, unresponsive_listener.local_addr().expect("bound"));
    let short_deadline = Env::system().clock.now() + Duration::from_millis(50);
    assert_eq!(
        peer_client("p").put(&peer, &chunk(), IoClass::Foreground, short_deadline).await,
        Err(ReplicaWriteError::DeadlineExceeded)
    );

    drop(unresponsive_listener);
    let put_result = peer_client("p").put(&peer, &chunk(), IoClass::Foreground, deadline()).await;
    assert!(matches!(put_result, Err(ReplicaWriteError::Unreachable(_))), "{put_result:?}");
}
