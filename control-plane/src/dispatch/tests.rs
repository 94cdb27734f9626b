//! Tests that run transfer workers and a control plane node in one process, with a task that only reports which worker
//! runs it.

use crate::{
    cell_client::tickets::TransferAccess,
    dispatch::{Job, JobUpdate, connections::WorkerConnections},
    http::access::ConfiguredTokens,
    routing::publisher::RoutingPublisher,
    testing::{self, ADMIN_TOKEN, ControlPlaneFixture, MACHINE_TOKEN, loopback},
    transfers::workers::endpoints,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_service::{
    Env,
    auth::Token,
    client::Client,
    http::{ListenerOptions, serve},
    telemetry::Metrics,
};
use bulkhead_transfer::{call::TransferFailure, ticket::TicketGrant};
use bulkhead_worker::{
    Config, Worker,
    backups::task::WriteBackup,
    execute::TaskKind,
    limits::workers::{CLOCK_AHEAD_MAX, WORKER_DOWN_TIMEOUT},
    messages::WorkerPoll,
    task::{Task, TaskContext, TaskError},
};
use futures::{FutureExt as _, future::BoxFuture};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{advance, timeout};

const WORKER_TOKEN: &str = "worker-worker-worker-worker-worker-worker";
const TIMEOUT: Duration = Duration::from_secs(60);
const TASK_KINDS: &[TaskKind] = &[TaskKind::for_task::<IdentifyWorker>()];

/// A task that never finishes, and that reports its worker's wall-clock time. The tests set each worker's clock to the
/// worker's number, so the report identifies the worker.
#[derive(Clone, Serialize, Deserialize)]
struct IdentifyWorker;

impl Task for IdentifyWorker {
    const KIND: &'static str = "locate";
    const RUNS_WITHOUT_LEADER: bool = true;
    const STORES_TIMESTAMPS: bool = WriteBackup::STORES_TIMESTAMPS;
    type Report = u64;

    fn run(self, task_context: TaskContext<u64>) -> BoxFuture<'static, Result<u64, TaskError>> {
        (task_context.report_progress)(task_context.env.clock.wall_time().0);
        std::future::pending().boxed()
    }
}

fn poll_request(instance_id: u64, connection_id: Option<u64>) -> WorkerPoll {
    WorkerPoll {
        region: None,
        admin: loopback(),
        build: "b".into(),
        instance_id,
        connection_id,
        received_order_count: 0,
    }
}

/// A fleet with cell `c1` in the control plane's region, and `c2` in `eu`.
struct TestFleet {
    fixture: ControlPlaneFixture,
    api: SocketAddr,
}

impl TestFleet {
    async fn start() -> Self {
        let fixture = ControlPlaneFixture::start().await;
        fixture.add_cell("c2", "eu", 100).await;

        let worker_token_file = fixture.temp_dir.path().join("worker.token");
        std::fs::write(&worker_token_file, WORKER_TOKEN).expect("writable");
        let tokens = ConfiguredTokens { worker_token_file, ..testing::test_tokens(&fixture.cx.env) };
        let routes = crate::server::build_api_router(fixture.cx.clone(), Arc::new(RoutingPublisher::new()), tokens);
        let api =
            serve(&fixture.cx.env, loopback(), ListenerOptions::new("api"), routes).await.expect("a free port").address;
        Self { fixture, api }
    }

    async fn add_worker(&self, number: u64, region: &str, kinds: &'static [TaskKind]) {
        let env = Env::for_tests(number + 1);
        let name = format!("w{number}");
        env.clock.set_manual_time(Timestamp(number));

        let config = Config {
            name: name.clone(),
            region: Some(region.into()),
            admin: loopback(),
            control_plane: vec![self.api],
            token_file: self.fixture.temp_dir.path().join("worker.token"),
            telemetry: Default::default(),
            tls: None,
            plain_http: false,
        };

        Worker::start_with_task_kinds(kinds, config, env, Metrics::without_global_recorder())
            .await
            .expect("a valid configuration");
        let wait_for_connection = async {
            while self.fixture.cx.transfer_dispatcher.connections.get(&name).is_none() {
                tokio::task::yield_now().await;
            }
        };

        timeout(TIMEOUT, wait_for_connection).await.expect("the worker connects");
    }

    fn job(&self, cells: &[&str]) -> Job<IdentifyWorker> {
        let account = AccountId::PROBE;
        let access = |cell: &&str| TransferAccess {
            terms: None,
            cell: cell.parse().expect("a valid name"),
            account,
            grant: TicketGrant::ReadChunksForRepair,
            peer_cell: None,
        };
        self.fixture.cx.transfer_dispatcher.create_job(account, cells.iter().map(access).collect(), IdentifyWorker)
    }

    fn update_expected_from_built_in_worker(&self) -> Result<JobUpdate<u64>, TransferFailure> {
        Ok(JobUpdate::Progress(self.fixture.cx.env.clock.wall_time().0))
    }
}

#[track_caller]
fn assert_transient_failure(result: Result<JobUpdate<u64>, TransferFailure>, expected: &str) {
    assert!(matches!(&result, Err(TransferFailure::Transient(reason)) if reason.contains(expected)), "{result:?}");
}

#[tokio::test]
async fn job_runs_in_allowed_region_and_prefers_target_region() {
    let fleet = TestFleet::start().await;
    let mut job = fleet.job(&["c1", "c2"]);
    assert_eq!(job.next_update().await, fleet.update_expected_from_built_in_worker());
    fleet.add_worker(1, "us-east-1", TASK_KINDS).await;
    assert_eq!(timeout(TIMEOUT, job.next_update()).await, Ok(Ok(JobUpdate::Progress(1))));

    assert_transient_failure(fleet.job(&["c2"]).next_update().await, "regions (eu)");
    fleet.add_worker(2, "eu", TASK_KINDS).await;
    assert_eq!(fleet.job(&["c2", "c1"]).next_update().await, Ok(JobUpdate::Progress(1)));
    assert_eq!(fleet.job(&["c1", "c2"]).next_update().await, Ok(JobUpdate::Progress(2)));
    assert_eq!(
        fleet.job(&["c1"]).require_built_in_worker().next_update().await,
        fleet.update_expected_from_built_in_worker()
    );
}

#[tokio::test]
async fn declined_job_is_assigned_to_another_worker() {
    let fleet = TestFleet::start().await;
    fleet.add_worker(1, "us-east-1", TASK_KINDS).await;
    fleet.add_worker(2, "eu", &[]).await;
    assert_eq!(fleet.job(&["c1", "c2"]).next_update().await, Ok(JobUpdate::Progress(1)));
    assert_transient_failure(fleet.job(&["c2"]).next_update().await, "does not support");
}

#[tokio::test]
async fn worker_with_clock_ahead_declines_jobs_that_store_timestamps() {
    let fleet = TestFleet::start().await;
    let latest_allowed_ms = fleet.fixture.cx.env.clock.wall_time().plus(CLOCK_AHEAD_MAX).0;
    fleet.add_worker(latest_allowed_ms + 1, "eu", TASK_KINDS).await;
    assert_transient_failure(fleet.job(&["c2"]).next_update().await, "clock is ahead");
    fleet.add_worker(latest_allowed_ms, "eu", TASK_KINDS).await;
    assert_eq!(fleet.job(&["c2"]).next_update().await, Ok(JobUpdate::Progress(latest_allowed_ms)));
}

#[tokio::test]
async fn worker_token_is_required_for_jobs_and_rejected_elsewhere() {
    let fleet = TestFleet::start().await;
    let rejection_status = async |token: &str, path: &str| {
        let client = Client::new(Some(&Token::new(token).expect("long enough")), None);
        let response: Result<serde_json::Value, _> =
            client.call_json(http::Method::POST, fleet.api, path, Some(&poll_request(1, None)), TIMEOUT).await;
        response.err().map(|error| error.status().expect("an answer").as_u16())
    };

    let poll_path = endpoints::POLL.with_ids(&"w1").path;
    let report_path = endpoints::REPORT.with_ids(&"w1").path;
    for (token, path) in [
        (MACHINE_TOKEN, &*poll_path),
        (ADMIN_TOKEN, &poll_path),
        (MACHINE_TOKEN, &report_path),
        (WORKER_TOKEN, "/v1/accounts"),
    ] {
        assert_eq!(rejection_status(token, path).await, Some(401), "{path}");
    }

    assert_eq!(rejection_status(WORKER_TOKEN, &poll_path).await, None);
    std::fs::write(fleet.fixture.temp_dir.path().join("worker.token"), MACHINE_TOKEN).expect("writable");
    assert_eq!(
        rejection_status(MACHINE_TOKEN, &poll_path).await,
        Some(401),
        "the machine token must not work as a worker token, because routers have it"
    );
}

#[tokio::test(start_paused = true)]
async fn restarted_worker_is_replaced_and_unreachable_worker_is_disconnected() {
    let env = Env::for_tests(1);
    let connections = WorkerConnections::new(env.clone());
    let started_at = env.clock.now();
    let accept = |instance_id, connection_id| {
        connections.accept_poll("w1", poll_request(instance_id, connection_id)).map(|worker| worker.id).ok()
    };
    let first = accept(1, None);
    let second = accept(2, None);
    assert!(second.is_some() && second != first);
    assert_eq!((accept(1, first), accept(2, second)), (None, second));
    assert!(!connections.disconnect_unresponsive(started_at) && connections.get("w1").is_some());
    advance(WORKER_DOWN_TIMEOUT).await;
    assert!(connections.disconnect_unresponsive(started_at) && connections.get("w1").is_none());
}
