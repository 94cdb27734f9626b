//! Synthetic clients: the leader writes, reads, lists and deletes an object in each cell, through two routers and
//! through one node's endpoint, and records the results in the directory.

use super::{
    rotation::{Rotation, RouterRotation},
    stagger,
};
use crate::{
    cell_client::CellError,
    context::{Context, workers::Pool},
    directory::{
        DirectoryError,
        command::{
            Command,
            probes::{Counts, ProbeNote},
        },
        format,
        record::Cell,
        rules::cell,
    },
    limits::{BREACH_TEXT_MAX, PROBE_TIMEOUT, PROBES_NOTED_EVERY, RECONCILE_INTERVAL, ROUTERS_PER_PROBE},
    monitoring::read::objectives,
    rollouts::known_answers::TestObject,
    s3::{Signer, responses},
};
use bulkhead_api::health::{Health, Kind, Problem};
use bulkhead_model::{CellId, certification::Slo, comparison, error_text::ProblemSubject, probe};
use bulkhead_service::client::Client;
use bytes::Bytes;
use futures::future::{BoxFuture, join, join_all};
use http::{Response, StatusCode};
use std::{
    collections::BTreeSet,
    net::SocketAddr,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};
use tokio::time::Instant;

/// The controller of probes. Each cell has a worker, so that no cell waits for another.
pub struct Probes {
    every: Duration,
    client: Client,
}

impl Probes {
    pub fn new(every: Duration) -> Self {
        Self { every, client: Client::new(None, None) }
    }
}

impl Pool for Probes {
    const NAME: &'static str = "probes";
    const RUNS_ON_HOLD: bool = true;
    type Work = CellId;
    type Error = DirectoryError;

    fn due(&mut self, cx: &Context, running: &BTreeSet<CellId>) -> Result<Vec<CellId>, DirectoryError> {
        if cx.expiries.routers().is_empty() || cx.directory.replica().version() < format::V8 {
            return Ok(Vec::new());
        }
        let cells = cx.directory.local_cells()?;
        let new = cells.iter().filter(|(id, record)| cell::is_routed(&record.state) && !running.contains(*id));
        Ok(new.map(|(id, _)| id.clone()).collect())
    }

    fn worker(&self, cx: Context, cell: CellId) -> BoxFuture<'static, Result<(), DirectoryError>> {
        Box::pin(keep_probing(cx, self.client.clone(), cell, self.every))
    }
}

async fn keep_probing(cx: Context, client: Client, id: CellId, every: Duration) -> Result<(), DirectoryError> {
    let (position, cells) = cx.directory.local_cells().map(|all| (all.range(..id.clone()).count(), all.len()))?;
    cx.env.clock.pause(stagger(position, cells, every)).await;
    let Some(first) = cx.directory.local_cell(&id)? else { return Ok(()) };
    let mut prober = Prober::new(cx.clone(), client, id.clone(), &first)?;
    prober.routers.next = position * ROUTERS_PER_PROBE;
    // A new cell with the same name has another secret.
    let is_probed = |now: &Cell| cell::is_routed(&now.state) && now.created == first.created;
    while cx.directory.local_cells()?.get(&id).is_some_and(is_probed) {
        let routers = cx.expiries.routers();
        let began = cx.env.clock.now();
        if routers.is_empty() {
            break;
        }
        prober.round(&routers).await;
        cx.env.clock.pause(every.saturating_sub(cx.env.clock.now() - began).max(RECONCILE_INTERVAL)).await;
    }
    Ok(())
}

/// Probes one cell.
struct Prober {
    cx: Context,
    client: Client,
    cell: CellId,
    objectives: Slo,
    signer: Option<Signer>,
    /// Whether the cell has refused the key during this round.
    is_denied: AtomicBool,
    rotation: Rotation,
    routers: RouterRotation,
    /// The results that the directory does not have yet.
    unnoted: ProbeNote,
    /// When the last note was made, if nothing was wrong in it.
    noted_well: Option<Instant>,
}

/// How a request ended, the worst last.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Outcome {
    Good,
    Slow(String),
    /// A router failed again out of turn. Counting that would charge the error budget more than the router's share of the traffic.
    StillFailing(String),
    Failed(String),
}

/// The requests of a probe, by their names in metrics.
const STEPS: [&str; 4] = ["put", "get", "list", "delete"];

fn has_failed(outcomes: &[Outcome]) -> bool {
    outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed(_)))
}

impl Prober {
    fn new(cx: Context, client: Client, cell: CellId, record: &Cell) -> Result<Self, DirectoryError> {
        let objectives = objectives(&cx.directory.local_view(), record)?;
        let (is_denied, rotation, routers, unnoted) = Default::default();
        Ok(Self { cx, client, cell, objectives, signer: None, is_denied, rotation, routers, unnoted, noted_well: None })
    }

    async fn round(&mut self, routers: &[SocketAddr]) {
        let (routers, out_of_turn) = self.routers.choose(routers);
        let outcomes = match self.signer().await {
            Ok(signer) => {
                let mut rotation = std::mem::take(&mut self.rotation);
                let all: Vec<_> = routers.iter().copied().chain(out_of_turn).collect();
                let routed = join_all(all.iter().map(|router| self.probe(&signer, *router)));
                let (mut routed, direct) = join(routed, self.probe_endpoint(&signer, &mut rotation)).await;
                self.rotation = rotation;
                self.routers.failing = routed.iter().position(|outcomes| has_failed(outcomes)).map(|at| all[at]);
                let repeated = match routed.drain(routers.len()..).flatten().max() {
                    Some(Outcome::Failed(why)) => Some(Outcome::StillFailing(why)),
                    Some(_) | None => None,
                };
                routed.into_iter().flatten().chain(direct).chain(repeated).collect()
            }
            // The cell runs an older build.
            Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => return,
            Err(error) => (0..routers.len() * STEPS.len()).map(|_| Outcome::Failed(error.to_string())).collect(),
        };
        // A cell that was recovered from an older index may lack the account, and creates it when asked for the key.
        if std::mem::take(self.is_denied.get_mut()) {
            self.signer = None;
        }
        self.note(outcomes).await;
    }

    /// Stays with an endpoint for as long as it fails, so that its failures form one breach.
    async fn probe_endpoint(&self, signer: &Signer, rotation: &mut Rotation) -> Vec<Outcome> {
        let outcomes = match rotation.current(&self.cx, &self.cell, &self.client, signer).await {
            Ok(Some(address)) => self.probe(signer, address).await,
            // Clients are not directed to a node that is down, and the health check reports it.
            Ok(None) | Err(_) => Vec::new(),
        };
        if !has_failed(&outcomes) {
            rotation.advance();
        }
        outcomes
    }

    async fn signer(&mut self) -> Result<Signer, CellError> {
        if let Some(signer) = &self.signer {
            return Ok(signer.clone());
        }
        let secret_access_key = self.cx.cells.probe_key(&self.cell).await?.secret_access_key;
        Ok(self.signer.insert(Signer::of_probes(secret_access_key)).clone())
    }

    /// Makes the requests at one address. Those after a failure count as failed, so that a bad round weighs
    /// as much as a good one.
    async fn probe(&self, signer: &Signer, address: SocketAddr) -> Vec<Outcome> {
        let clock = &self.cx.env.clock;
        let bucket = probe::bucket(&self.cell);
        let key = address.to_string().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        let content = format!("{:032x}", self.cx.env.rng.u128()).repeat(32);
        let object = TestObject::new(&bucket, &key, content);
        let Slo { put_p99_ms, get_p99_ms, list_p99_ms, .. } = self.objectives;
        let objectives = [put_p99_ms, get_p99_ms, list_p99_ms, put_p99_ms];
        let deadline = clock.now() + PROBE_TIMEOUT;
        let mut outcomes = Vec::new();
        for ((kind, step), p99_ms) in comparison::Kind::ALL.into_iter().zip(STEPS).zip(objectives) {
            let began = clock.now();
            let answer = object.request(kind).send(signer, &self.client, address, clock.wall(), deadline - began).await;
            let took = clock.now() - began;
            if answer.as_ref().is_ok_and(|answer| answer.status() == StatusCode::FORBIDDEN) {
                self.is_denied.store(true, Ordering::Relaxed);
            }
            metrics::histogram!("bulkhead_probe_seconds", "cell" => self.cell.to_string(), "operation" => step)
                .record(took);
            if let Err(why) = answer.map_err(|error| error.to_string()).and_then(|answer| check(&answer, &object, kind))
            {
                outcomes.resize_with(STEPS.len(), || Outcome::Failed(format!("{step} through {address}: {why}")));
                break;
            }
            let is_slow = p99_ms > 0 && took > Duration::from_millis(p99_ms);
            outcomes.push(if is_slow {
                Outcome::Slow(format!("{step} through {address} took {} ms", took.as_millis()))
            } else {
                Outcome::Good
            });
        }
        outcomes
    }

    /// Counts a round. The directory learns at once when something goes wrong, and when that ends.
    async fn note(&mut self, outcomes: Vec<Outcome>) {
        let count = |is: fn(&&Outcome) -> bool| outcomes.iter().filter(is).count() as u64;
        let failed = count(|one| matches!(one, Outcome::Failed(_)));
        let slow = count(|one| matches!(one, Outcome::Slow(_)));
        let repeated = count(|one| matches!(one, Outcome::StillFailing(_)));
        // The directory recognises an uncounted failure only from format 12, and only in a note without slow requests.
        let is_recognised =
            slow + self.unnoted.counts.slow == 0 && self.cx.directory.replica().version() >= format::V12;
        let uncounted = if is_recognised { repeated } else { 0 };
        let requests = outcomes.len() as u64 - uncounted;
        let failed = failed + repeated - uncounted;
        for (outcome, count) in [("good", requests - failed - slow), ("slow", slow), ("failed", failed)] {
            metrics::counter!("bulkhead_probe_requests_total", "cell" => self.cell.to_string(), "outcome" => outcome)
                .increment(count);
        }
        self.unnoted.counts = self.unnoted.counts.plus(Counts { requests, failed, slow });
        let short = |text: String| text.chars().take(BREACH_TEXT_MAX).collect::<String>();
        let symptom = match outcomes.into_iter().max() {
            Some(Outcome::Slow(what) | Outcome::StillFailing(what) | Outcome::Failed(what)) => Some(short(what)),
            Some(Outcome::Good) | None => None,
        };
        if let Some(symptom) = symptom {
            let cause = self
                .cx
                .health
                .latest
                .lock()
                .as_ref()
                .and_then(|health| cause(health, &self.cell, failed + repeated > 0));
            self.unnoted.symptom = Some(symptom);
            self.unnoted.cause = cause.map(short);
        }
        let now = self.cx.env.clock.now();
        let is_well = self.unnoted.symptom.is_none();
        if is_well && self.noted_well.is_some_and(|at| now < at + PROBES_NOTED_EVERY) {
            return;
        }
        let note = Command::NoteProbes { cell: self.cell.clone(), note: self.unnoted.clone() };
        self.noted_well = None;
        match self.cx.directory.propose(note).await {
            Ok(_) => (self.unnoted, self.noted_well) = (ProbeNote::default(), is_well.then_some(now)),
            // They may be counted twice, which is better than a breach that is never recorded.
            Err(error) => {
                tracing::warn!(cell = %self.cell, %error, "failed to record probe results; will retry in the next round")
            }
        }
    }
}

/// An answer must be a success, and have what was just written.
fn check(answer: &Response<Bytes>, object: &TestObject, kind: comparison::Kind) -> Result<(), String> {
    if !answer.status().is_success() {
        return Err(format!("{} {}", answer.status().as_u16(), responses::error(answer.body()).code));
    }
    if object.is_right(kind, answer.body()) {
        Ok(())
    } else {
        Err("the response does not contain the data that was just written".into())
    }
}

/// The worst problem that can explain failed or slow probes of a cell.
fn cause(health: &Health, cell: &CellId, has_failed: bool) -> Option<String> {
    let is_of_cell = |subject: &str| match ProblemSubject::from_text(subject) {
        ProblemSubject::Cell(name) | ProblemSubject::Node { cell: name } => name == cell.as_str(),
        ProblemSubject::Other => false,
    };
    let explains = |problem: &&Problem| match problem.kind {
        Kind::RouterDown => has_failed,
        Kind::CellDown
        | Kind::NodeDown
        | Kind::NodeWaits
        | Kind::DiskFull
        | Kind::DiskSlow
        | Kind::DiskFailed
        | Kind::ClockApart => is_of_cell(&problem.subject),
        _ => false,
    };
    health.problems.iter().find(explains).map(|problem| format!("{}: {}", problem.subject, problem.what))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::World;

    async fn prober(world: &World, cell: &str) -> Prober {
        assert!(world.cx.directory.reads(format::V8).await);
        let client = Client::new(None, None);
        let id = cell.parse().expect("a label");
        Prober::new(world.cx.clone(), client, id, &world.record(cell)).expect("readable")
    }

    #[tokio::test]
    async fn a_cell_that_has_never_answered_fails_its_probes() {
        let world = World::start().await;
        std::fs::remove_file(world.cells_dir().join("c1/admin.token")).expect("removable");
        let mut prober = prober(&world, "c1").await;
        prober.round(&[([127, 0, 0, 1], 0).into()]).await;
        let probed = crate::monitoring::read::probed(&world.cx.directory.view().await.expect("a view"), &prober.cell)
            .expect("readable");
        assert_eq!(probed.breaches.iter().map(|breach| breach.failed).collect::<Vec<_>>(), [4]);
    }

    #[tokio::test]
    async fn key_is_requested_again_after_the_cell_has_refused_it() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let router = listener.local_addr().expect("an address");
        let server = axum::serve(listener, axum::Router::new().fallback(async || StatusCode::FORBIDDEN));
        let world = World::start().await;
        let mut prober = prober(&world, "c1").await;
        prober.signer = Some(Signer::of_probes("secret".into()));

        let routers = [router];
        tokio::select! {
            ended = server.into_future() => panic!("the server has stopped: {ended:?}"),
            () = prober.round(&routers) => {}
        }

        assert!(prober.signer.is_none());
    }

    #[tokio::test]
    async fn a_round_uses_two_of_many_routers_and_remembers_one_that_failed() {
        let world = World::start().await;
        let mut prober = prober(&world, "c1").await;
        prober.signer = Some(Signer::of_probes("secret".into()));
        let routers = [1, 2, 3].map(|host| SocketAddr::from(([127, 0, 0, host], 0)));
        prober.round(&routers).await;
        let probed = crate::monitoring::read::probed(&world.cx.directory.local_view(), &prober.cell).expect("readable");
        assert_eq!((probed.breaches[0].failed, prober.routers.failing), (8, Some(routers[0])));
    }

    #[tokio::test]
    async fn a_router_that_fails_out_of_turn_continues_the_breach_without_using_the_budget() {
        let world = World::start().await;
        assert!(world.cx.directory.reads(format::V12).await);
        let mut prober = prober(&world, "c1").await;
        let routers = [1, 2, 3].map(|host| SocketAddr::from(([127, 0, 0, host], 0)));
        prober.signer = Some(Signer::of_probes("secret".into()));
        prober.routers.failing = Some(routers[2]);
        prober.round(&routers).await;
        for (other, failed) in [(Outcome::Good, 8), (Outcome::Slow("slow".into()), 9)] {
            prober.note(vec![other, Outcome::StillFailing("503".into())]).await;
            let probed =
                crate::monitoring::read::probed(&world.cx.directory.local_view(), &prober.cell).expect("readable");
            let [breach] = &probed.breaches[..] else { panic!("{probed:?}") };
            assert_eq!((breach.failed, probed.failing), (failed, Some(breach.from)));
        }
    }

    #[tokio::test]
    async fn a_failure_that_could_not_be_recorded_is_recorded_with_the_next_round() {
        let down = World::start().await;
        let up = World::start().await;
        let mut prober = prober(&down, "c1").await;
        down.cx.directory.replica().shutdown().await;
        prober.note(vec![Outcome::Failed("503".into())]).await;
        prober.cx = up.cx.clone();
        prober.note(vec![Outcome::Good]).await;
        let probed = crate::monitoring::read::probed(&up.cx.directory.view().await.expect("a view"), &prober.cell)
            .expect("readable");
        assert_eq!(
            probed.breaches.iter().map(|breach| (breach.failed, &*breach.symptom)).collect::<Vec<_>>(),
            [(1, "503")]
        );
    }
}
