//! Tests of node replacement one step at a time: the leading process may die after any step.

use super::tests::{c2, end_all, local, one_life, record, stamp};
use crate::{directory::command::Command, provision::Provisioner, testing::World};
use axum::{
    Json, Router,
    extract::State,
    routing::{get, post, put},
};
use bulkhead_api::{CellNode, CellState};
use bulkhead_hosting::process::Processes;
use bulkhead_model::{
    NodeId,
    api::cell::{CellUsage, Member, NodeStatus, Voters},
};
use bulkhead_service::http::{self as server, Options};
use http::{Method, StatusCode};
use parking_lot::Mutex;
use std::{net::SocketAddr, sync::Arc};

/// The group of all simulated nodes.
struct Group {
    leader: u64,
    term: u64,
    voters: Vec<u64>,
    learners: Vec<u64>,
    missing: u64,
    /// Nodes that no longer answer.
    dead: Vec<u64>,
}

type Shared = Arc<Mutex<Group>>;

fn member(node: u64) -> Member {
    let az = "az-a".parse().expect("a label");
    Member { node: NodeId(node), az, peer: ([127, 0, 0, 1], 1).into() }
}

fn status(node: u64, group: &Group) -> NodeStatus {
    NodeStatus {
        cell: c2(),
        node: NodeId(node),
        az: "az-a".parse().expect("a label"),
        blueprint_hash: String::new(),
        build: String::new(),
        ready: true,
        serves: None,
        waits_for: Vec::new(),
        leader: Some(NodeId(group.leader)),
        term: group.term,
        applied: 10,
        members: group.voters.iter().copied().map(member).collect(),
        learners: group.learners.iter().copied().map(member).collect(),
        roles: Vec::new(),
        wiped: false,
        missing_copies: Some(group.missing),
        usage: CellUsage::default(),
        fleet: None,
        region: None,
        s3: None,
    }
}

async fn add(State((node, group)): State<(u64, Shared)>, Json(member): Json<Member>) -> StatusCode {
    let mut group = group.lock();
    if group.leader != node {
        return StatusCode::CONFLICT;
    }
    group.learners.push(member.node.0);
    StatusCode::NO_CONTENT
}

async fn set_voters(State((node, group)): State<(u64, Shared)>, Json(body): Json<Voters>) -> StatusCode {
    let mut group = group.lock();
    let voters: Vec<u64> = body.voters.iter().map(|node| node.0).collect();
    if group.leader != node {
        return StatusCode::CONFLICT;
    }
    if !voters.contains(&node) {
        group.leader = voters[0];
        group.term = group.term + 1;
        return StatusCode::CONFLICT;
    }
    group.learners.retain(|learner| !voters.contains(learner));
    group.voters = voters;
    group.missing = 1;
    StatusCode::NO_CONTENT
}

/// Answers as a node of the group at address `at`.
async fn pretend(world: &World, node: u64, group: &Shared, at: SocketAddr) -> CellNode {
    let seen = Arc::clone(group);
    let says = move || {
        let group = seen.lock();
        let is_dead = group.dead.contains(&node);
        std::future::ready(if is_dead { Err(StatusCode::SERVICE_UNAVAILABLE) } else { Ok(Json(status(node, &group))) })
    };
    let routes = Router::new()
        .route("/admin/v1/status", get(says))
        .route("/admin/v1/members", post(add))
        .route("/admin/v1/voters", put(set_voters))
        .with_state((node, Arc::clone(group)));
    let running = server::serve(&world.cx.env, at, Options::new("node"), routes).await.expect("a free port");
    let az = format!("az-{node}").parse().expect("a label");
    CellNode { node: NodeId(node), az, s3: at, admin: running.address, peer: at }
}

/// Brings a cell of nodes 1 to 3 to the state in which its processes run.
async fn active(world: &World, local: &Provisioner) -> Shared {
    let group = Group { leader: 1, term: 1, voters: vec![1, 2, 3], learners: Vec::new(), missing: 0, dead: Vec::new() };
    let group = Arc::new(Mutex::new(group));
    let mut nodes = Vec::new();
    for node in 1..=3 {
        nodes.push(pretend(world, node, &group, ([127, 0, 0, 1], 0).into()).await);
    }
    stamp(world, nodes).await;
    while record(world).state != CellState::Active {
        one_life(world, local).await;
    }
    one_life(world, local).await;
    group
}

#[tokio::test]
async fn a_replacement_that_dies_after_every_step_comes_to_its_end() {
    let world = World::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let local = local(dir.path(), &world);
    let group = active(&world, &local).await;
    let processes = Processes::new(dir.path().join("run"));
    let alive = |name: &str| processes.find(name).expect("readable").is_some_and(|run| run.is_alive());
    assert!(alive("c2-1") && alive("c2-3"));

    world.propose(Command::ReplaceNode { cell: c2(), node: NodeId(1) }).await;
    one_life(&world, &local).await;
    let planned = record(&world).replacement.and_then(|replacement| replacement.planned).expect("planned first");
    assert_eq!((planned.node, planned.az.as_str()), (NodeId(4), "az-1"));
    pretend(&world, 4, &group, planned.admin).await;

    let mut lives = 0;
    while record(&world).nodes.iter().all(|node| node.node != NodeId(4)) {
        one_life(&world, &local).await;
        lives += 1;
        assert!(lives < 20, "{:?}", record(&world).replacement);
        // The old node stops only after it has handed over leadership.
        assert!(alive("c2-1") || group.lock().leader != 1);
    }
    assert_eq!(group.lock().voters, [2, 3, 4]);
    assert!(!alive("c2-1") && alive("c2-4"));
    for _ in 0..3 {
        one_life(&world, &local).await;
        assert!(record(&world).replacement.is_some(), "a copy is missing");
    }
    group.lock().missing = 0;
    one_life(&world, &local).await;
    assert_eq!(record(&world).replacement, None);
    assert!(processes.find("c2-1").expect("readable").is_none(), "its process is forgotten");
    one_life(&world, &local).await;
    assert!(!alive("c2-1") && alive("c2-4"));
    assert!(world.cells_dir().join("c2/1").exists(), "its directory is an operator's to delete");
    end_all(&processes, &world).await;
}

#[tokio::test]
async fn a_new_node_that_dies_does_not_block_the_next_replacement() {
    let world = World::start().await;
    let dir = tempfile::tempdir().expect("a temporary directory");
    let local = local(dir.path(), &world);
    let group = active(&world, &local).await;
    let processes = Processes::new(dir.path().join("run"));
    let alive = |name: &str| processes.find(name).expect("readable").is_some_and(|run| run.is_alive());
    let replace = async |node: u64| {
        let path = format!("/v1/cells/c2/nodes/{node}/replace");
        let (status, answer) = world.call(Method::POST, &path, None).await;
        assert_eq!(status, StatusCode::ACCEPTED, "{answer}");
        answer["replacement"]["new"].as_u64()
    };

    // The process runs, but the node never answers.
    assert_eq!(replace(1).await, Some(4));
    for _ in 0..3 {
        one_life(&world, &local).await;
    }
    assert!(alive("c2-4"));
    assert_eq!(replace(4).await, Some(5), "another is to take the place of node 1");
    one_life(&world, &local).await;
    assert!(processes.find("c2-4").expect("readable").is_none(), "nobody starts it again");
    let planned = record(&world).replacement.and_then(|replacement| replacement.planned).expect("planned");
    pretend(&world, 5, &group, planned.admin).await;
    for lives in 0.. {
        assert!(lives < 20, "{:?}", record(&world).replacement);
        one_life(&world, &local).await;
        if record(&world).nodes.iter().any(|node| node.node == NodeId(5)) {
            break;
        }
    }
    assert_eq!(group.lock().voters, [2, 3, 5]);

    // This node dies once it is a member, before the copies are complete.
    let path = "/v1/cells/c2/nodes/5/replace";
    let (status, refused) = world.call(Method::POST, path, None).await;
    assert!(status == StatusCode::CONFLICT && refused["message"].to_string().contains("is running"), "{refused}");
    group.lock().dead.push(5);
    assert_eq!(replace(5).await, Some(6));
    one_life(&world, &local).await;
    assert!(processes.find("c2-1").expect("readable").is_none(), "of node 1 nothing is left to be done");
    let begun_again = record(&world).replacement.expect("under way");
    assert_eq!((begun_again.old, begun_again.new), (NodeId(5), NodeId(6)));
    end_all(&processes, &world).await;
}
