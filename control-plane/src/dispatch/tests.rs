//! Workers and a control plane node in one process, with a task that only reports where it runs.

use crate::{
    cell_client::tickets::Access,
    dispatch::{Job, Update, connections::Connections},
    http::access::Tokens,
    routing::publisher::Publisher,
    testing::{self, ADMIN, MACHINE, World},
    transfers::workers::endpoints,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_moves::{
    call::Failure,
    ticket::{Grant, PublicKey},
};
use bulkhead_service::{
    Env,
    auth::Token,
    client::Client,
    http::{Options, serve},
    telemetry::Metrics,
};
use bulkhead_worker::{
    Config, Worker,
    backups::task::BackUp,
    execute::Kind,
    limits::workers::{CLOCK_AHEAD_MAX, DOWN_AFTER},
    task::{Run, Task, TaskError},
    wire::WorkerPoll,
};
use futures::{FutureExt as _, future::BoxFuture};
use serde::{Deserialize, Serialize};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::time::{advance, timeout};

const TOKEN: &str = "worker-worker-worker-worker-worker-worker";
const PATIENCE: Duration = Duration::from_secs(60);
const KINDS: &[Kind] = &[Kind::of::<Locate>()];

/// Reports the time of its process, which the tests set to the worker's number, and never ends.
#[derive(Clone, Serialize, Deserialize)]
struct Locate;

impl Task for Locate {
    const KIND: &'static str = "locate";
    const RUNS_UNATTENDED: bool = true;
    const STORES_DATES: bool = BackUp::STORES_DATES;
    type Report = u64;

    fn run(self, run: Run<u64>) -> BoxFuture<'static, Result<u64, TaskError>> {
        (run.report)(run.env.clock.wall().0);
        std::future::pending().boxed()
    }
}

fn loopback() -> SocketAddr {
    ([127, 0, 0, 1], 0).into()
}

fn poll(instance: u64, connection: Option<u64>) -> WorkerPoll {
    WorkerPoll { region: None, admin: loopback(), build: "b".into(), instance, connection, received: 0 }
}

/// Has cell `c1` in the control plane's region, and `c2` in `eu`.
struct Fleet {
    world: World,
    api: SocketAddr,
}

impl Fleet {
    async fn start() -> Self {
        let world = World::start().await;
        world.add_cell("c2", "eu", 100).await;
        world.cell.lock().public_key = Some(PublicKey([1; 32]));
        let worker_file = world.dir.path().join("worker.token");
        std::fs::write(&worker_file, TOKEN).expect("writable");
        let tokens = Tokens { worker_file, ..testing::tokens(&world.cx.env) };
        let routes = crate::server::router(world.cx.clone(), Arc::new(Publisher::new()), tokens);
        let api = serve(&world.cx.env, loopback(), Options::new("api"), routes).await.expect("a free port").address;
        Self { world, api }
    }

    async fn add_worker(&self, number: u64, region: &str, kinds: &'static [Kind]) {
        let env = Env::for_tests(number + 1);
        let name = format!("w{number}");
        env.clock.set_wall(Timestamp(number));
        let config = Config {
            name: name.clone(),
            region: Some(region.into()),
            admin: loopback(),
            control_plane: vec![self.api],
            token_file: self.world.dir.path().join("worker.token"),
            telemetry: Default::default(),
            tls: None,
            plain_http: false,
        };
        Worker::start_with(kinds, config, env, Metrics::detached()).await.expect("a valid configuration");
        let connected = async {
            while self.world.cx.dispatcher.connections.get(&name).is_none() {
                tokio::task::yield_now().await;
            }
        };
        timeout(PATIENCE, connected).await.expect("the worker connects");
    }

    fn job(&self, cells: &[&str]) -> Job<Locate> {
        let account = AccountId::PROBE;
        let access = |cell: &&str| Access {
            cell: cell.parse().expect("a label"),
            account,
            grant: Grant::ReadDamaged,
            peer: None,
        };
        self.world.cx.dispatcher.job(account, cells.iter().map(access).collect(), Locate)
    }

    fn built_in(&self) -> Result<Update<u64>, Failure> {
        Ok(Update::Progress(self.world.cx.env.clock.wall().0))
    }
}

#[tokio::test]
async fn a_job_runs_only_in_an_allowed_region_and_prefers_that_of_its_target() {
    let fleet = Fleet::start().await;
    let mut job = fleet.job(&["c1", "c2"]);
    assert_eq!(job.next().await, fleet.built_in());
    fleet.add_worker(1, "us-east-1", KINDS).await;
    assert_eq!(timeout(PATIENCE, job.next()).await, Ok(Ok(Update::Progress(1))));
    let refused = fleet.job(&["c2"]).next().await;
    assert!(matches!(&refused, Err(Failure::Transient(why)) if why.contains("regions (eu)")), "{refused:?}");
    fleet.add_worker(2, "eu", KINDS).await;
    assert_eq!(fleet.job(&["c2", "c1"]).next().await, Ok(Update::Progress(1)));
    assert_eq!(fleet.job(&["c1", "c2"]).next().await, Ok(Update::Progress(2)));
    assert_eq!(fleet.job(&["c1"]).built_in_only().next().await, fleet.built_in());
}

#[tokio::test]
async fn a_declined_job_goes_to_another_worker() {
    let fleet = Fleet::start().await;
    fleet.add_worker(1, "us-east-1", KINDS).await;
    fleet.add_worker(2, "eu", &[]).await;
    assert_eq!(fleet.job(&["c1", "c2"]).next().await, Ok(Update::Progress(1)));
    let refused = fleet.job(&["c2"]).next().await;
    assert!(matches!(&refused, Err(Failure::Transient(why)) if why.contains("does not support")), "{refused:?}");
}

#[tokio::test]
async fn a_worker_with_a_fast_clock_declines_jobs_that_store_dates() {
    let fleet = Fleet::start().await;
    let latest = fleet.world.cx.env.clock.wall().plus(CLOCK_AHEAD_MAX).0;
    fleet.add_worker(latest + 1, "eu", KINDS).await;
    let refused = fleet.job(&["c2"]).next().await;
    assert!(matches!(&refused, Err(Failure::Transient(why)) if why.contains("clock is ahead")), "{refused:?}");
    fleet.add_worker(latest, "eu", KINDS).await;
    assert_eq!(fleet.job(&["c2"]).next().await, Ok(Update::Progress(latest)));
}

#[tokio::test]
async fn only_the_workers_token_obtains_jobs_and_it_opens_nothing_else() {
    let fleet = Fleet::start().await;
    let refusal = async |token: &str, path: &str| {
        let client = Client::new(Some(&Token::new(token).expect("long enough")), None);
        let answer: Result<serde_json::Value, _> =
            client.json(http::Method::POST, fleet.api, path, Some(&poll(1, None)), PATIENCE).await;
        answer.err().map(|error| error.status().expect("an answer").as_u16())
    };
    let polls = endpoints::POLL.of(&"w1").path;
    let reports = endpoints::REPORT.of(&"w1").path;
    for (token, path) in [(MACHINE, &*polls), (ADMIN, &polls), (MACHINE, &reports), (TOKEN, "/v1/accounts")] {
        assert_eq!(refusal(token, path).await, Some(401), "{path}");
    }
    assert_eq!(refusal(TOKEN, &polls).await, None);
    std::fs::write(fleet.world.dir.path().join("worker.token"), MACHINE).expect("writable");
    assert_eq!(refusal(MACHINE, &polls).await, Some(401), "routers have this token");
}

#[tokio::test(start_paused = true)]
async fn a_restarted_worker_replaces_its_predecessor_and_a_silent_one_is_disconnected() {
    let env = Env::for_tests(1);
    let connections = Connections::new(env.clone());
    let began = env.clock.now();
    let accept =
        |instance, connection| connections.accept("w1", poll(instance, connection)).map(|worker| worker.id).ok();
    let first = accept(1, None);
    let second = accept(2, None);
    assert!(second.is_some() && second != first);
    assert_eq!((accept(1, first), accept(2, second)), (None, second));
    assert!(!connections.sweep(began) && connections.get("w1").is_some());
    advance(DOWN_AFTER).await;
    assert!(connections.sweep(began) && connections.get("w1").is_none());
}
