//! Tests of node replacement. The controller is restarted after every step, because the leader may crash at any point.

use super::tests::{
    c2, cell_record, kill_all, run_fresh_controller_once, stamp_until_active, start_with_local_provisioner,
};
use crate::{
    directory::command::Command,
    provision::Provisioner,
    testing::{ControlPlaneFixture, cell::ready_node_status},
};
use axum::{
    Json, Router,
    extract::State,
    routing::{get, post, put},
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::process::ProcessManager;
use bulkhead_model::{
    NodeId,
    api::cell::{Member, NodeStatus, SetMembers},
};
use bulkhead_service::http::{self as server, ListenerOptions};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use std::{net::SocketAddr, sync::Arc};

/// The Raft group that all mock nodes share.
struct MockRaftGroup {
    leader: u64,
    term: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
    missing_copies: u64,
    /// Nodes that no longer respond.
    dead_nodes: Vec<u64>,
}

type SharedGroup = Arc<Mutex<MockRaftGroup>>;

fn member(node: u64) -> Member {
    let az = "az-a".parse().expect("a valid name");
    Member { node: NodeId(node), az, peer_address: ([127, 0, 0, 1], 1).into() }
}

fn status(node: u64, group: &MockRaftGroup) -> NodeStatus {
    NodeStatus {
        leader: Some(NodeId(group.leader)),
        term: group.term,
        applied_index: 10,
        members: group.voters.iter().copied().map(member).collect(),
        learners: group.learners.iter().copied().map(member).collect(),
        missing_copies: Some(group.missing_copies),
        ..ready_node_status(c2(), NodeId(node), "az-a".parse().expect("a valid name"))
    }
}

async fn add_member(State((node, group)): State<(u64, SharedGroup)>, Json(member): Json<Member>) -> StatusCode {
    let mut group = group.lock();
    if group.leader != node {
        return StatusCode::CONFLICT;
    }
    group.learners.push(member.node.0);
    StatusCode::NO_CONTENT
}

async fn set_voters(State((node, group)): State<(u64, SharedGroup)>, Json(body): Json<SetMembers>) -> StatusCode {
    let mut group = group.lock();
    let voters: Vec<u64> = body.members.iter().map(|node| node.0).collect();
    if group.leader != node {
        return StatusCode::CONFLICT;
    }

    if !voters.contains(&node) {
        group.leader = voters[0];
        group.term += 1;
        return StatusCode::CONFLICT;
    }

    group.learners.retain(|learner| !voters.contains(learner));
    group.voters = voters;
    group.missing_copies = 1;
    StatusCode::NO_CONTENT
}

/// Starts a mock node of the group that listens on `address`.
async fn spawn_mock_node(
    fixture: &ControlPlaneFixture,
    node: u64,
    group: &SharedGroup,
    address: SocketAddr,
) -> CellNode {
    let shared_group = Arc::clone(group);
    let status_handler = move || {
        let group = shared_group.lock();
        let is_dead = group.dead_nodes.contains(&node);
        std::future::ready(if is_dead { Err(StatusCode::SERVICE_UNAVAILABLE) } else { Ok(Json(status(node, &group))) })
    };

    let routes = Router::new()
        .route("/admin/v1/status", get(status_handler))
        .route("/admin/v1/members", post(add_member))
        .route("/admin/v1/voters", put(set_voters))
        .with_state((node, Arc::clone(group)));

    let running_server =
        server::serve(&fixture.cx.env, address, ListenerOptions::new("node"), routes).await.expect("a free port");
    let az = format!("az-{node}").parse().expect("a valid name");
    CellNode { node: NodeId(node), az, s3: address, admin: running_server.address, peer: address }
}

/// Stamps a cell with nodes 1 to 3, waits until its processes are running, and returns its mock Raft group.
async fn start_active_cell(fixture: &ControlPlaneFixture, provisioner: &Provisioner) -> SharedGroup {
    let group = MockRaftGroup {
        leader: 1,
        term: 1,
        voters: vec![1, 2, 3],
        learners: Vec::new(),
        missing_copies: 0,
        dead_nodes: Vec::new(),
    };

    let group = Arc::new(Mutex::new(group));
    let mut nodes = Vec::new();
    for node in 1..=3 {
        nodes.push(spawn_mock_node(fixture, node, &group, ([127, 0, 0, 1], 0).into()).await);
    }

    stamp_until_active(fixture, nodes).await;
    while cell_record(fixture).state != CellState::Active {
        run_fresh_controller_once(fixture, provisioner).await;
    }

    run_fresh_controller_once(fixture, provisioner).await;
    group
}

#[tokio::test]
async fn replacement_finishes_despite_restart_after_every_step() {
    let (fixture, dir, provisioner) = start_with_local_provisioner().await;
    let group = start_active_cell(&fixture, &provisioner).await;
    let processes = ProcessManager::new(dir.path().join("run"));
    let is_alive = |name: &str| processes.find(name).expect("readable").is_some_and(|process| process.is_alive());
    assert!(is_alive("c2-1") && is_alive("c2-3"));

    fixture.propose(Command::ReplaceNode { cell: c2(), node: NodeId(1) }).await;
    run_fresh_controller_once(&fixture, &provisioner).await;
    let planned = cell_record(&fixture)
        .replacement
        .and_then(|replacement| replacement.planned_node)
        .expect("the first pass plans the new node");
    assert_eq!((planned.node, planned.az.as_str()), (NodeId(4), "az-1"));
    spawn_mock_node(&fixture, 4, &group, planned.admin).await;

    let mut passes = 0;
    while cell_record(&fixture).nodes.iter().all(|node| node.node != NodeId(4)) {
        run_fresh_controller_once(&fixture, &provisioner).await;
        passes += 1;
        assert!(passes < 20, "{:?}", cell_record(&fixture).replacement);
        // The old node stops only after it has handed over leadership.
        assert!(is_alive("c2-1") || group.lock().leader != 1);
    }

    assert_eq!(group.lock().voters, [2, 3, 4]);
    assert!(!is_alive("c2-1") && is_alive("c2-4"));
    for _ in 0..3 {
        run_fresh_controller_once(&fixture, &provisioner).await;
        assert!(cell_record(&fixture).replacement.is_some(), "the replacement waits while a chunk copy is missing");
    }

    group.lock().missing_copies = 0;
    run_fresh_controller_once(&fixture, &provisioner).await;
    assert_eq!(cell_record(&fixture).replacement, None);
    assert!(processes.find("c2-1").expect("readable").is_none(), "its process is forgotten");
    run_fresh_controller_once(&fixture, &provisioner).await;
    assert!(!is_alive("c2-1") && is_alive("c2-4"));
    assert!(fixture.cells_dir().join("c2/1").exists(), "the old node's directory is left for an operator to delete");
    kill_all(&processes, &fixture).await;
}

#[tokio::test]
async fn dead_new_node_does_not_block_next_replacement() {
    let (fixture, dir, provisioner) = start_with_local_provisioner().await;
    let group = start_active_cell(&fixture, &provisioner).await;
    let processes = ProcessManager::new(dir.path().join("run"));
    let is_alive = |name: &str| processes.find(name).expect("readable").is_some_and(|process| process.is_alive());

    let replace = async |node: u64| {
        let path = format!("/v1/cells/c2/nodes/{node}/replace");
        let (status, response) = fixture.call_api(Method::POST, &path, None).await;
        assert_eq!(status, StatusCode::ACCEPTED, "{response}");
        response["replacement"]["new"].as_u64()
    };

    // The process of the new node 4 runs, but no mock node is started for it, so it never responds.
    assert_eq!(replace(1).await, Some(4));
    for _ in 0..3 {
        run_fresh_controller_once(&fixture, &provisioner).await;
    }

    assert!(is_alive("c2-4"));
    assert_eq!(replace(4).await, Some(5), "node 5 now replaces node 1");
    run_fresh_controller_once(&fixture, &provisioner).await;
    assert!(processes.find("c2-4").expect("readable").is_none(), "nobody starts it again");

    let planned = cell_record(&fixture).replacement.and_then(|replacement| replacement.planned_node).expect("planned");
    spawn_mock_node(&fixture, 5, &group, planned.admin).await;
    for passes in 0.. {
        assert!(passes < 20, "{:?}", cell_record(&fixture).replacement);
        run_fresh_controller_once(&fixture, &provisioner).await;
        if cell_record(&fixture).nodes.iter().any(|node| node.node == NodeId(5)) {
            break;
        }
    }

    assert_eq!(group.lock().voters, [2, 3, 5]);

    // Node 5 dies after it has become a member, but before it has copied all its chunks.
    let path = "/v1/cells/c2/nodes/5/replace";
    let (status, response) = fixture.call_api(Method::POST, path, None).await;
    assert!(status == StatusCode::CONFLICT && response["message"].to_string().contains("is running"), "{response}");
    group.lock().dead_nodes.push(5);
    assert_eq!(replace(5).await, Some(6));
    run_fresh_controller_once(&fixture, &provisioner).await;
    assert!(processes.find("c2-1").expect("readable").is_none(), "of node 1 nothing is left to be done");

    let restarted = cell_record(&fixture).replacement.expect("a replacement is in progress");
    assert_eq!((restarted.old, restarted.new), (NodeId(5), NodeId(6)));
    kill_all(&processes, &fixture).await;
}
