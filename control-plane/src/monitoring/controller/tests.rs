//! Tests of observations, and of the health check's indexes.

use super::{ObserveCells, cells, look};
use crate::{
    cell_client::disks,
    cells::rules::replacement::tests::status,
    directory::{
        format,
        record::{Cell, moves::Phase},
    },
    limits::REQUEST_DEADLINE,
    testing::World,
    transfers::{backups::command::BackupCommand, standbys::command::StandbyCommand},
};
use axum::{Json, Router, response::IntoResponse as _};
use bulkhead_api::{CellNode, health::Kind};
use bulkhead_model::{
    AccountId, CellId, Epoch, NodeId, Timestamp,
    api::{
        cell::{CellSummary, NodeJobs, NodeSummary},
        control_plane::Figures,
    },
};
use bulkhead_service::{
    http::{Options, serve},
    jobs::Job as _,
};
use http::{Method, StatusCode, Uri};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

fn id(name: &str) -> CellId {
    name.parse().expect("a label")
}

fn parse<T: serde::de::DeserializeOwned>(text: &str) -> T {
    serde_json::from_str(text).expect("valid")
}

fn summary(node: u64) -> NodeSummary {
    NodeSummary {
        status: status(node, 1, &[1, 2, 3], &[]),
        load: parse(
            r#"{"node": 1, "isolation": true, "limit_units": 1, "held_units": 0, "queued": 0, "admitted": 0,
            "refused": {}, "accounts": []}"#,
        ),
        storage: disks::tests::answer(node, 0, 0).storage.expect("present"),
        jobs: NodeJobs { node: NodeId(node), now: Timestamp(0), jobs: Vec::new(), queues: None },
        endpoint: parse(r#"{"cell": "c1", "node": 1, "ready": true}"#),
        replication_revision: None,
        index_damage: None,
        recovery: None,
        requests: Vec::new(),
        pending: Default::default(),
    }
}

#[derive(Default)]
struct Nodes {
    /// The nodes in a summary. Empty for a build without summaries.
    summarised: Vec<u64>,
    unreachable: Vec<u64>,
    /// The calls for a summary or a status.
    calls: Vec<String>,
}

async fn three_nodes(world: &World, shared: &Arc<Mutex<Nodes>>) -> Cell {
    let mut record = world.record("c1");
    let first = record.nodes.remove(0);
    for node in 1..=3 {
        let shared = Arc::clone(shared);
        let routes = Router::new().fallback(async move |uri: Uri| {
            let mut nodes = shared.lock();
            let call = uri.path().trim_start_matches("/admin/v1/");
            nodes.calls.extend(matches!(call, "summary" | "status").then(|| format!("{call} {node}")));
            match call {
                _ if nodes.unreachable.contains(&node) => StatusCode::BAD_GATEWAY.into_response(),
                "status" => Json(summary(node).status).into_response(),
                "summary" if !nodes.summarised.is_empty() => {
                    Json(CellSummary { nodes: nodes.summarised.iter().copied().map(summary).collect() }).into_response()
                }
                _ => StatusCode::NOT_FOUND.into_response(),
            }
        });
        let running = serve(&world.cx.env, ([127, 0, 0, 1], 0).into(), Options::new("node"), routes).await;
        record.nodes.push(CellNode {
            node: NodeId(node),
            admin: running.expect("a free port").address,
            ..first.clone()
        });
    }
    record
}

#[tokio::test]
async fn a_summary_is_one_call_and_only_a_direct_call_shows_that_a_node_is_down() {
    let world = World::start().await;
    let shared = Arc::default();
    let cell = id("c1");
    let record = three_nodes(&world, &shared).await;
    for (turn, summarised, unreachable, calls, silent) in [
        (0, vec![1, 2, 3], vec![], "summary 1", 0),
        (1, vec![1, 2], vec![], "status 3, summary 2", 0),
        (2, vec![], vec![], "status 1, status 2, status 3, summary 3", 0),
        // Only its peers reach node 1.
        (0, vec![1, 2, 3], vec![1], "status 1, status 2, status 3, summary 1", 1),
        (0, vec![1, 2, 3], vec![1], "status 1, summary 2", 1),
        (0, vec![1, 2, 3], vec![1, 2, 3], "status 1, status 2, status 3, summary 2", 3),
        (0, vec![1, 2, 3], vec![2, 3], "status 1, status 1, status 2, status 3", 2),
    ] {
        *shared.lock() = Nodes { summarised, unreachable, calls: Vec::new() };
        cells::observe(&world.cx, &cell, &record, turn).await;
        shared.lock().calls.sort();
        assert_eq!(shared.lock().calls.join(", "), calls);
        let found = cells::of_cell(&world.cx, &cell, &record, true);
        let count = |kind| found.iter().filter(|one| one.kind == kind).count();
        assert_eq!((count(Kind::NodeDown), count(Kind::CellDown) == 1), (silent, silent == 3), "{calls}");
    }
}

async fn problems(world: &World, kind: Kind) -> Vec<String> {
    let problems = look(&world.cx).await.expect("readable").problems;
    problems.into_iter().filter(|one| one.kind == kind).map(|one| one.subject).collect()
}

#[tokio::test]
async fn a_hung_cell_delays_neither_health_nor_the_observation_of_other_cells() {
    let mut world = World::start().await;
    let hung = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    world.admin = hung.local_addr().expect("bound");
    world.add_cell("c0", "us-east-1", 100).await;
    assert!(problems(&world, Kind::HealthUnknown).await.contains(&"cell c0".into()));
    let mut job = ObserveCells::new(world.cx.clone());
    let mut seen = Vec::new();
    let began = world.cx.env.clock.now();
    while seen.len() < 2 {
        assert_eq!(world.cx.watch.outage(&id("c0")), None, "c1 has waited for the timeout of c0");
        assert!(world.cx.env.clock.now() < began + REQUEST_DEADLINE);
        job.step().await.expect("readable");
        seen.extend(world.cx.watch.report(&id("c1")).map(|report| report.asked).filter(|asked| *asked >= began));
        seen.dedup();
    }
}

async fn with_account() -> (World, AccountId) {
    let world = World::start().await;
    assert!(world.cx.directory.reads(format::V12).await);
    let body = parse(r#"{"name": "a", "email": "a@example.com"}"#);
    let (_, created) = world.call(Method::POST, "/v1/accounts", Some(body)).await;
    (world, parse(&created["account_id"].to_string()))
}

#[tokio::test]
async fn a_backup_becomes_late_with_time_or_a_new_plan_although_its_record_is_unchanged() {
    let (world, account) = with_account().await;
    let every = |hours: u32| {
        BackupCommand::SetBackupTarget(parse(&format!(
            r#"{{"to": "", "key_file": "", "signing_region": "", "compliance": false,
            "every_hours": {hours}, "full_days": 30, "keep_days": 30, "drill_days": 0}}"#
        )))
    };
    world.propose(every(24)).await;
    for (command, hours, late) in [
        (Some(BackupCommand::StartBackups { accounts: vec![account] }), 2, 0),
        (Some(every(1)), 0, 1),
        (Some(every(3)), 0, 0),
        (None, 2, 1),
        (Some(BackupCommand::StopBackups { accounts: vec![account] }), 0, 0),
        (Some(BackupCommand::StartBackups { accounts: vec![account] }), 0, 0),
        (Some(BackupCommand::ReplaceBackup { account }), 0, 1),
    ] {
        if let Some(command) = command.clone() {
            world.propose(command).await;
        }
        world.pass(Duration::from_hours(hours));
        assert_eq!(problems(&world, Kind::AccountBackupOld).await.len(), late, "{command:?}");
    }
}

#[tokio::test]
async fn health_follows_a_standby_until_it_can_take_over() {
    let (world, account) = with_account().await;
    let none = Figures::default();
    world.add_cell("c2", "us-east-1", 100).await;
    world.propose(StandbyCommand::AddStandby { account, cell: id("c2"), seen: none, holds: none }).await;
    for (from, to, behind) in [(Phase::Clearing, Phase::Copying, 1), (Phase::Copying, Phase::Following, 0)] {
        let cell = id("c2");
        let seen = (Epoch(1), from);
        world.propose(StandbyCommand::NoteStandby { account, cell, seen, to, in_sync: None, trouble: None }).await;
        assert_eq!(problems(&world, Kind::StandbyBehind).await.len(), behind);
    }
    world.cell.lock().unready = true;
    cells::observe(&world.cx, &id("c1"), &world.record("c1"), 0).await;
    let worst = look(&world.cx).await.expect("readable").problems.remove(0);
    assert!(worst.help.ends_with("--to c2"), "{worst:?}");
}
