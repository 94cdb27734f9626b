//! Tests of the polling of cells, and of the problems that the health check reports for backups and standbys.

use super::{CellObserverJob, cells, check_health};
use crate::{
    cell_client::disks,
    cells::rules::replacement::tests::node_status,
    directory::record::{Cell, moves::StandbyPhase},
    limits::API_REQUEST_TIMEOUT,
    machine::tests::cell_id,
    testing::ControlPlaneFixture,
    transfers::{
        backups::command::BackupCommand,
        standbys::apply::tests::{add_standby_command, phase_command},
    },
};
use axum::{Json, Router, response::IntoResponse as _};
use bulkhead_api::{CellNode, health::ProblemKind};
use bulkhead_model::{
    AccountId, NodeId, Timestamp,
    api::cell::{CellSummary, NodeJobs, NodeSummary},
};
use bulkhead_service::{
    http::{ListenerOptions, serve},
    jobs::Job as _,
};
use http::{StatusCode, Uri};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};

fn parse_json<T: serde::de::DeserializeOwned>(text: &str) -> T {
    serde_json::from_str(text).expect("valid")
}

fn node_summary(node: u64) -> NodeSummary {
    NodeSummary {
        status: node_status(node, 1, &[1, 2, 3], &[]),
        load: parse_json(
            r#"{"node": 1, "isolation": true, "limit_units": 1, "held_units": 0, "queued": 0, "admitted": 0,
            "refused": {}, "accounts": []}"#,
        ),
        storage: disks::tests::node_response(node, 0, 0).storage.expect("present"),
        jobs: NodeJobs { node: NodeId(node), now: Timestamp(0), jobs: Vec::new(), queues: None },
        endpoint: parse_json(r#"{"cell": "c1", "node": 1, "ready": true}"#),
        replication_revision: None,
        index_damage: None,
        recovery: None,
        requests: Vec::new(),
        accounts_needing_action: Default::default(),
    }
}

#[derive(Default)]
struct MockNodes {
    /// The nodes that are included in a response of the `summary` endpoint, which returns the status of a whole cell.
    /// If empty, the call fails.
    summarised_nodes: Vec<u64>,
    unreachable_nodes: Vec<u64>,
    /// The summary and status calls that the nodes have received.
    calls: Vec<String>,
}

async fn spawn_three_nodes(fixture: &ControlPlaneFixture, mock_nodes: &Arc<Mutex<MockNodes>>) -> Cell {
    let mut record = fixture.cell_record("c1");
    let template_node = record.nodes.remove(0);
    for node in 1..=3 {
        let mock_nodes = Arc::clone(mock_nodes);
        let routes = Router::new().fallback(async move |uri: Uri| {
            let mut nodes = mock_nodes.lock();
            let call = uri.path().trim_start_matches("/admin/v1/");
            nodes.calls.extend(matches!(call, "summary" | "status").then(|| format!("{call} {node}")));
            match call {
                _ if nodes.unreachable_nodes.contains(&node) => StatusCode::BAD_GATEWAY.into_response(),
                "status" => Json(node_summary(node).status).into_response(),
                "summary" if !nodes.summarised_nodes.is_empty() => {
                    Json(CellSummary { nodes: nodes.summarised_nodes.iter().copied().map(node_summary).collect() })
                        .into_response()
                }
                _ => StatusCode::NOT_FOUND.into_response(),
            }
        });

        let server = serve(&fixture.cx.env, ([127, 0, 0, 1], 0).into(), ListenerOptions::new("node"), routes).await;
        record.nodes.push(CellNode {
            node: NodeId(node),
            admin: server.expect("a free port").address,
            ..template_node.clone()
        });
    }

    record
}

#[tokio::test]
async fn summary_takes_one_call_and_down_node_is_confirmed_directly() {
    let fixture = ControlPlaneFixture::start().await;
    let mock_nodes = Arc::default();
    let cell = cell_id("c1");
    let record = spawn_three_nodes(&fixture, &mock_nodes).await;
    for (round, summarised_nodes, unreachable_nodes, calls, nodes_down) in [
        (0, vec![1, 2, 3], vec![], "summary 1", 0),
        (1, vec![1, 2], vec![], "status 3, summary 2", 0),
        (2, vec![], vec![], "status 1, status 2, status 3, summary 3", 0),
        // The control plane cannot reach node 1, but the cell's other nodes can.
        (0, vec![1, 2, 3], vec![1], "status 1, status 2, status 3, summary 1", 1),
        (0, vec![1, 2, 3], vec![1], "status 1, summary 2", 1),
        (0, vec![1, 2, 3], vec![1, 2, 3], "status 1, status 2, status 3, summary 2", 3),
        (0, vec![1, 2, 3], vec![2, 3], "status 1, status 1, status 2, status 3", 2),
    ] {
        *mock_nodes.lock() = MockNodes { summarised_nodes, unreachable_nodes, calls: Vec::new() };
        cells::observe(&fixture.cx, &cell, &record, round).await;
        mock_nodes.lock().calls.sort();
        assert_eq!(mock_nodes.lock().calls.join(", "), calls);

        let detected = cells::cell_problems(&fixture.cx, &cell, &record, true, false);
        let count = |kind| detected.iter().filter(|problem| problem.kind == kind).count();
        assert_eq!(
            (count(ProblemKind::NodeDown), count(ProblemKind::CellDown) == 1),
            (nodes_down, nodes_down == 3),
            "{calls}"
        );
    }
}

async fn problem_subjects(fixture: &ControlPlaneFixture, kind: ProblemKind) -> Vec<String> {
    let problems = check_health(&fixture.cx).await.expect("readable").problems;
    problems.into_iter().filter(|problem| problem.kind == kind).map(|problem| problem.subject).collect()
}

#[tokio::test]
async fn hung_cell_delays_neither_health_check_nor_other_observations() {
    let mut fixture = ControlPlaneFixture::start().await;
    let hung_listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
    fixture.cell_admin_address = hung_listener.local_addr().expect("bound");
    fixture.add_cell("c0", "us-east-1", 100).await;
    assert!(problem_subjects(&fixture, ProblemKind::HealthUnknown).await.contains(&"cell c0".into()));

    let mut job = CellObserverJob::new(fixture.cx.clone());
    let mut report_times = Vec::new();
    let started_at = fixture.cx.env.clock.now();
    while report_times.len() < 2 {
        assert_eq!(
            fixture.cx.cell_monitor.outage(&cell_id("c0")),
            None,
            "the observation of c1 was delayed until c0 timed out"
        );
        assert!(fixture.cx.env.clock.now() < started_at + API_REQUEST_TIMEOUT);
        job.step().await.expect("readable");
        report_times.extend(
            fixture
                .cx
                .cell_monitor
                .recent_report(&cell_id("c1"))
                .map(|report| report.polled_at)
                .filter(|polled_at| *polled_at >= started_at),
        );

        report_times.dedup();
    }
}

async fn start_fixture_with_account() -> (ControlPlaneFixture, AccountId) {
    let fixture = ControlPlaneFixture::start().await;
    let account = fixture.create_account("a").await;
    (fixture, account)
}

#[tokio::test]
async fn backup_becomes_overdue_as_time_passes_or_interval_shrinks() {
    let (fixture, account) = start_fixture_with_account().await;
    let set_backup_interval = |hours: u32| {
        BackupCommand::SetBackupTarget(parse_json(&format!(
            r#"{{"to": "", "key_file": "", "signing_region": "", "compliance": false,
            "every_hours": {hours}, "full_days": 30, "keep_days": 30, "drill_days": 0}}"#
        )))
    };

    fixture.propose(set_backup_interval(24)).await;
    for (command, hours, overdue_count) in [
        (Some(BackupCommand::StartBackups { accounts: vec![account] }), 2, 0),
        (Some(set_backup_interval(1)), 0, 1),
        (Some(set_backup_interval(3)), 0, 0),
        (None, 2, 1),
        (Some(BackupCommand::StopBackups { accounts: vec![account] }), 0, 0),
        (Some(BackupCommand::StartBackups { accounts: vec![account] }), 0, 0),
        (Some(BackupCommand::MarkBackupUnusable { account }), 0, 1),
    ] {
        if let Some(command) = command.clone() {
            fixture.propose(command).await;
        }
        fixture.advance_clock(Duration::from_hours(hours));
        assert_eq!(problem_subjects(&fixture, ProblemKind::AccountBackupOld).await.len(), overdue_count, "{command:?}");
    }
}

#[tokio::test]
async fn health_reports_standby_until_it_can_take_over() {
    let (fixture, account) = start_fixture_with_account().await;
    fixture.add_cell("c2", "us-east-1", 100).await;
    fixture.propose(add_standby_command(account, "c2")).await;

    for (from, to, behind_count) in
        [(StandbyPhase::Clearing, StandbyPhase::Copying, 1), (StandbyPhase::Copying, StandbyPhase::Following, 0)]
    {
        fixture.propose(phase_command(account, "c2", (1, from), to)).await;
        assert_eq!(problem_subjects(&fixture, ProblemKind::StandbyBehind).await.len(), behind_count);
    }

    fixture.fake_cell.lock().is_unready = true;
    cells::observe(&fixture.cx, &cell_id("c1"), &fixture.cell_record("c1"), 0).await;
    let worst_problem = check_health(&fixture.cx).await.expect("readable").problems.remove(0);
    assert!(worst_problem.recommended_action.ends_with("--to c2"), "{worst_problem:?}");
}
