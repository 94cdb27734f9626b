//! Tests of a control plane with three nodes in one process.

use super::Node;
use crate::{
    certification::CertificationConfig, config::Config, context::config::HeadroomConfig, provision::ProvisionConfig,
};
use bulkhead_api::{Cell, ControlPlaneStatus, CreatedSession, Operation, OperationState, StampCell};
use bulkhead_hosting::bootstrap::BootstrapMode;
use bulkhead_model::{CellId, NodeId, api::cell::Member};
use bulkhead_service::{
    Env,
    auth::Token,
    client::{Client, FailoverClient},
    env::Clock,
    telemetry::{Metrics, TelemetryConfig},
};
use http::Method;
use std::{
    net::{Ipv4Addr, SocketAddr},
    path::Path,
    time::Duration,
};
use tempfile::TempDir;

const ADMIN_TOKEN: &str = "admin-admin-admin-admin-admin-admin";
const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a loopback address that no other test process uses, so that the tests can use fixed ports.
fn address(node: u64, port: u16) -> SocketAddr {
    let [.., high, low] = std::process::id().to_be_bytes();
    let node = u8::try_from(node).expect("three nodes");
    (Ipv4Addr::new(127, 200 + node, high, low.clamp(1, 254)), port).into()
}

fn members() -> Vec<Member> {
    let member = |node| Member {
        node: NodeId(node),
        az: format!("az-{node}").parse().expect("a valid name"),
        peer_address: address(node, 9003),
    };
    (1..=3).map(member).collect()
}

fn config(dir: &Path, node: u64) -> Config {
    let data_dir = dir.join(format!("node-{node}"));
    let write_token = |name: &str, text: &str| {
        let file = dir.join(name);
        std::fs::write(&file, text).expect("writable");
        file
    };

    // No cell can start. These tests need only the control plane's own database.
    let local = crate::testing::local_config(&data_dir);

    BootstrapMode::NewFleet
        .save(&data_dir)
        .unwrap_or_else(|error| assert!(error.to_string().contains("already"), "{error}"));

    Config {
        snapshots: None,
        node: NodeId(node),
        az: members()[usize::try_from(node - 1).expect("small")].az.clone(),
        data: data_dir,
        api: address(node, 9002),
        peer: address(node, 9003),
        token_file: write_token("admin.token", ADMIN_TOKEN),
        machine_token_file: write_token("machine.token", "machine-machine-machine-machine-machine"),
        peer_token_file: Some(write_token("peer.token", "peer-peer-peer-peer-peer-peer-peer-peer")),
        blueprints: None,
        members: members(),
        apis: (1..=3).map(|node| address(node, 9002)).collect(),
        provision: ProvisionConfig::Local(local),
        certification: CertificationConfig {
            key_file: write_token("certification.key", &"7".repeat(64)),
            waived: false,
        },
        headroom: HeadroomConfig::default(),
        moves: Default::default(),
        workers: Default::default(),
        enrolment: None,
        undelete_days: 0,
        probe_seconds: 0,
        session_minutes: 60,
        sso: None,
        dns: None,
        endpoint_url: None,
        telemetry: TelemetryConfig::default(),
        tls: None,
        plain_http: false,
    }
}

async fn start(dir: &TempDir, node: u64) -> Node {
    let config = config(dir.path(), node);
    std::fs::create_dir_all(&config.data).expect("writable");
    Node::start(config, Env::for_tests(node), Metrics::without_global_recorder()).await.expect("the node starts")
}

fn api_client(nodes: &[u64]) -> FailoverClient {
    let token = Token::new(ADMIN_TOKEN).expect("long enough");
    let addresses: Vec<_> = nodes.iter().map(|node| address(*node, 9002)).collect();
    FailoverClient::new(Client::new(Some(&token), None), &addresses)
}

/// Requests a new cell through `node`, and waits until the leader has recorded the cell and failed to start it.
async fn request_cell_and_await_failure(node: u64, name: &str) {
    let request = StampCell {
        name: name.parse().expect("a valid name"),
        blueprint: "dev".into(),
        region: None,
        blueprint_text: None,
    };
    let operation: Result<Operation, _> =
        api_client(&[node]).call_json(Method::POST, "/v1/cells", Some(&request), TIMEOUT).await;
    let path = format!("/v1/operations/{}", operation.expect("the request is accepted").id);
    let deadline = Clock::system().now() + TIMEOUT;

    loop {
        let operation: Operation =
            api_client(&[node]).call_json(Method::GET, &path, None::<&()>, TIMEOUT).await.expect("an operation");
        match operation.state {
            OperationState::Failed { reason } => break assert!(reason.contains("cannot be started"), "{reason}"),
            OperationState::Running => assert!(Clock::system().now() < deadline, "{:?}", operation.steps),
            OperationState::Succeeded => panic!("the cell cannot start without binaries"),
        }
        tokio::task::yield_now().await;
    }
}

async fn list_cells(node: u64) -> Vec<CellId> {
    let response: Result<Vec<Cell>, _> =
        api_client(&[node]).call_json(Method::GET, "/v1/cells", None::<&()>, TIMEOUT).await;
    let mut cells: Vec<_> = response.expect("listed").into_iter().map(|cell| cell.cell).collect();
    cells.sort();
    cells
}

/// Waits until `node` reports that it is not ready, and returns the reason that it gives.
async fn wait_until_unready(node: u64) -> String {
    let deadline = Clock::system().now() + TIMEOUT;
    loop {
        match api_client(&[node]).call_json::<(), serde_json::Value>(Method::GET, "/readyz", None, TIMEOUT).await {
            Err(error) => return error.to_string(),
            Ok(_) => assert!(Clock::system().now() < deadline, "the node still reports that it is ready"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Waits until `node` knows the leader, and returns the leader.
async fn wait_for_leader(node: u64) -> NodeId {
    let deadline = Clock::system().now() + TIMEOUT;
    loop {
        let status: ControlPlaneStatus =
            api_client(&[node]).call_json(Method::GET, "/v1/status", None::<&()>, TIMEOUT).await.expect("a status");
        match status.leader {
            Some(leader) => return leader,
            None => assert!(Clock::system().now() < deadline, "no leader was elected"),
        }
        tokio::task::yield_now().await;
    }
}

async fn sign_in(node: u64) -> Token {
    let created: Result<CreatedSession, _> =
        api_client(&[node]).call_json(Method::POST, "/v1/sessions", None::<&()>, TIMEOUT).await;
    Token::new(&created.expect("signed in").token).expect("a token")
}

fn cell_ids(names: &[&str]) -> Vec<CellId> {
    names.iter().map(|name| name.parse().expect("a valid name")).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn three_node_control_plane_survives_loss_of_any_node() {
    let dir = tempfile::tempdir().expect("a temporary directory");
    // Node 1 starts last, because it tries to form the Raft group as soon as it runs.
    let mut nodes = Vec::new();
    for node in [2, 3, 1] {
        nodes.push((NodeId(node), start(&dir, node).await));
    }

    wait_for_leader(1).await;
    request_cell_and_await_failure(2, "c1").await;
    for node in 1..=3 {
        assert_eq!(list_cells(node).await, cell_ids(&["c1"]), "cells listed by node {node}");
        let data_dir = dir.path().join(format!("node-{node}"));
        let deadline = Clock::system().now() + TIMEOUT;
        while BootstrapMode::load(&data_dir).expect("readable").is_some() {
            assert!(Clock::system().now() < deadline, "node {node} has not cleared its bootstrap mode");
            tokio::task::yield_now().await;
        }
    }

    let stopped_id = wait_for_leader(1).await;
    let position = nodes.iter().position(|(node, _)| *node == stopped_id).expect("one of the three");
    nodes.remove(position).1.stop().await;
    let survivors: Vec<u64> = nodes.iter().map(|(node, _)| node.0).collect();
    request_cell_and_await_failure(survivors[0], "c2").await;
    assert_eq!(list_cells(survivors[1]).await, cell_ids(&["c1", "c2"]));

    nodes.push((stopped_id, start(&dir, stopped_id.0).await));
    assert_eq!(list_cells(stopped_id.0).await, cell_ids(&["c1", "c2"]), "the restarted node has caught up");

    let earlier_session = sign_in(survivors[0]).await;
    let (isolated_id, isolated_node) = nodes.pop().expect("three nodes");
    for (_, node) in nodes {
        node.stop().await;
    }

    for path in ["/v1/routing", "/v1/routing/changes?after=0"] {
        let response: Result<serde_json::Value, _> =
            api_client(&[isolated_id.0]).call_json(Method::GET, path, None::<&()>, TIMEOUT).await;
        let status =
            response.expect_err("an isolated node must not serve its routing table, which may be stale").status();
        assert_eq!(status, Some(http::StatusCode::SERVICE_UNAVAILABLE), "{path}");
    }

    let reason = wait_until_unready(isolated_id.0).await;
    assert!(reason.contains("a majority of nodes 1, 2, 3 to be reachable; start the nodes that are down"), "{reason}");
    for session in [earlier_session, sign_in(isolated_id.0).await] {
        let api = FailoverClient::new(Client::new(Some(&session), None), &[address(isolated_id.0, 9002)]);
        let status: Result<ControlPlaneStatus, _> =
            api.call_json(Method::GET, "/v1/status", None::<&()>, TIMEOUT).await;
        status.expect("sessions work on every node, without a quorum");
    }

    isolated_node.stop().await;
}
