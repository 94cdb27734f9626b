//! Synthetic clients: the leader writes, reads, lists and deletes an object in each cell, through each router and
//! through one node's endpoint, and records the results in the directory.

use super::rotation::Rotation;
use crate::{
    cell_client::CellError,
    context::{Context, controller::Controller},
    directory::{
        DirectoryError,
        command::{
            Command,
            probes::{Counts, ProbeNote},
        },
        format, read,
        rules::cell,
    },
    limits::{BREACH_TEXT_MAX, PROBE_TIMEOUT, PROBES_NOTED_EVERY, RECONCILE_INTERVAL},
    monitoring::read::objectives,
    rollouts::known_answers::{TestObject, element},
    s3::Signer,
};
use bulkhead_model::{
    CellId,
    api::health::{Health, Kind, Problem},
    certification::Slo,
    comparison, probe,
};
use bulkhead_service::{client::Client, jobs::Job};
use bytes::Bytes;
use futures::future::{join, join_all};
use http::{Response, StatusCode};
use std::{collections::BTreeMap, net::SocketAddr, time::Duration};
use tokio::time::Instant;

/// The controller of probes.
pub struct Probes {
    cx: Context,
    every: Duration,
    client: Client,
    probers: BTreeMap<CellId, Prober>,
}

impl Probes {
    pub fn new(cx: Context, every: Duration) -> Self {
        Self { cx, every, client: Client::new(None, None), probers: BTreeMap::new() }
    }
}

impl Job for Probes {
    const NAME: &'static str = "probes";
    type Error = DirectoryError;

    async fn step(&mut self) -> Result<Duration, Self::Error> {
        let Self { cx, every, client, probers } = self;
        let (routers, began) = (cx.expiries.routers(), cx.env.clock.now());
        if routers.is_empty() || cx.directory.replica().version() < format::V8 {
            return Ok(RECONCILE_INTERVAL);
        }
        follow_cells(cx, client, probers)?;
        join_all(probers.values_mut().map(|prober| prober.round(&routers))).await;
        Ok(every.saturating_sub(cx.env.clock.now() - began).max(RECONCILE_INTERVAL))
    }
}

impl Controller for Probes {
    const RUNS_ON_HOLD: bool = true;
    const IS_WOKEN: bool = false;

    /// Another leader may have made a cell again under its name, with another secret.
    fn begin_term(&mut self) {
        self.probers.clear();
    }
}

/// Keeps one prober for each cell that routers know.
fn follow_cells(cx: &Context, client: &Client, probers: &mut BTreeMap<CellId, Prober>) -> Result<(), DirectoryError> {
    let view = cx.directory.local_view();
    let routed: Vec<_> = read::cells(&view)?.into_iter().filter(|(_, record)| cell::is_routed(&record.state)).collect();
    probers.retain(|known, _| routed.iter().any(|(id, _)| id == known));
    for (cell, record) in routed {
        if !probers.contains_key(&cell) {
            let (cx, client, objectives) = (cx.clone(), client.clone(), objectives(&view, &record)?);
            let (unnoted, rotation) = (ProbeNote::default(), Rotation::default());
            let id = cell.clone();
            probers
                .insert(id, Prober { cx, client, cell, objectives, signer: None, rotation, unnoted, noted_well: None });
        }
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
    rotation: Rotation,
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
    Failed(String),
}

/// The requests of a probe, by their names in metrics.
const STEPS: [&str; 4] = ["put", "get", "list", "delete"];

impl Prober {
    async fn round(&mut self, routers: &[SocketAddr]) {
        let outcomes = match self.signer().await {
            Ok(signer) => {
                let mut rotation = std::mem::take(&mut self.rotation);
                let routed = join_all(routers.iter().map(|router| self.probe(&signer, *router)));
                let (routed, direct) = join(routed, self.probe_endpoint(&signer, &mut rotation)).await;
                self.rotation = rotation;
                routed.into_iter().flatten().chain(direct).collect()
            }
            // The cell runs an older build.
            Err(CellError::Refused { status: StatusCode::NOT_FOUND, .. }) => return,
            Err(error) => (0..routers.len() * STEPS.len()).map(|_| Outcome::Failed(error.to_string())).collect(),
        };
        self.note(outcomes).await;
    }

    /// Stays with an endpoint for as long as it fails, so that its failures form one breach.
    async fn probe_endpoint(&self, signer: &Signer, rotation: &mut Rotation) -> Vec<Outcome> {
        let outcomes = match rotation.current(&self.cx, &self.cell, &self.client, signer).await {
            Ok(Some(address)) => self.probe(signer, address).await,
            // Clients are not directed to a node that is down, and the health check reports it.
            Ok(None) | Err(_) => Vec::new(),
        };
        if !outcomes.iter().any(|outcome| matches!(outcome, Outcome::Failed(_))) {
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
        let (clock, bucket) = (&self.cx.env.clock, probe::bucket(&self.cell));
        let key = address.to_string().replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
        let content = format!("{:032x}", self.cx.env.rng.u128()).repeat(32);
        let object = TestObject::new(&bucket, &key, content);
        let Slo { put_p99_ms, get_p99_ms, list_p99_ms, .. } = self.objectives;
        let objectives = [put_p99_ms, get_p99_ms, list_p99_ms, put_p99_ms];
        let (deadline, mut outcomes) = (clock.now() + PROBE_TIMEOUT, Vec::new());
        for ((kind, step), p99_ms) in comparison::Kind::ALL.into_iter().zip(STEPS).zip(objectives) {
            let (began, (request, body)) = (clock.now(), object.request(kind));
            let answer = signer.send(&self.client, address, request, body, clock.wall(), deadline - began).await;
            let took = clock.now() - began;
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
        let (failed, slow) =
            (count(|one| matches!(one, Outcome::Failed(_))), count(|one| matches!(one, Outcome::Slow(_))));
        let requests = outcomes.len() as u64;
        for (outcome, count) in [("good", requests - failed - slow), ("slow", slow), ("failed", failed)] {
            metrics::counter!("bulkhead_probe_requests_total", "cell" => self.cell.to_string(), "outcome" => outcome)
                .increment(count);
        }
        self.unnoted.counts = self.unnoted.counts.plus(Counts { requests, failed, slow });
        let short = |text: String| text.chars().take(BREACH_TEXT_MAX).collect::<String>();
        let symptom = match outcomes.into_iter().max() {
            Some(Outcome::Slow(what) | Outcome::Failed(what)) => Some(short(what)),
            Some(Outcome::Good) | None => None,
        };
        if let Some(symptom) = symptom {
            let cause = self.cx.health.latest().and_then(|health| cause(&health, &self.cell, failed > 0));
            (self.unnoted.symptom, self.unnoted.cause) = (Some(symptom), cause.map(short));
        }
        let (now, is_well) = (self.cx.env.clock.now(), self.unnoted.symptom.is_none());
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
        return Err(format!("{} {}", answer.status().as_u16(), element(answer.body(), "Code").next().unwrap_or("")));
    }
    if object.is_right(kind, answer.body()) {
        Ok(())
    } else {
        Err("the response does not contain the data that was just written".into())
    }
}

/// The worst problem that can explain failed or slow probes of a cell.
fn cause(health: &Health, cell: &CellId, has_failed: bool) -> Option<String> {
    let is_of_cell = |subject: &str| {
        let of_node = subject.strip_prefix("node ").and_then(|name| Some(name.rsplit_once('-')?.0));
        subject.strip_prefix("cell ").or(of_node) == Some(cell.as_str())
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
        let mut probers = BTreeMap::new();
        follow_cells(&world.cx, &Client::new(None, None), &mut probers).expect("readable");
        probers.remove(&cell.parse().expect("a label")).expect("a prober")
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
    async fn a_failure_that_could_not_be_recorded_is_recorded_with_the_next_round() {
        let (down, up) = (World::start().await, World::start().await);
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
