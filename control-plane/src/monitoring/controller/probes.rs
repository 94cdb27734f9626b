//! Probes, which are synthetic client requests. The control plane's leader writes, reads, lists and deletes an object
//! in each cell, through two routers and through one node's cell endpoint, and records the results in the directory.

use super::{
    rotation::{EndpointRotation, RouterRotation},
    stagger_delay,
};
use crate::{
    cell_client::CellError,
    context::{Context, task_pool::TaskPool},
    directory::{
        DirectoryError,
        command::{
            Command,
            probes::{ProbeCounts, ProbeResults},
        },
        read,
        record::Cell,
        rules::cell,
    },
    limits::{PROBE_RECORD_INTERVAL, PROBE_TIMEOUT, RECONCILE_INTERVAL, ROUTERS_PER_PROBE, SLO_BREACH_TEXT_CHARS_MAX},
    monitoring::read::{has_objectives, objectives},
    rollouts::synthetic_load::TestObject,
    s3::{Signer, responses},
};
use bulkhead_api::health::{HealthReport, Problem, ProblemKind};
use bulkhead_model::{
    CellId, api::cell::PROBE_ACCOUNT_KEY, certification::Slo, error_text::ProblemSubject, probe, request_stats,
};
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

/// The controller that runs the probes. Each cell has its own task, so that a slow cell does not delay the others.
pub struct ProbeController {
    interval: Duration,
    client: Client,
}

impl ProbeController {
    pub fn new(interval: Duration) -> Self {
        Self { interval, client: Client::new(None, None) }
    }
}

impl TaskPool for ProbeController {
    const NAME: &'static str = "probes";
    const RUNS_ON_HOLD: bool = true;
    type Work = CellId;
    type Error = DirectoryError;

    fn due_work(&mut self, cx: &Context, running: &BTreeSet<CellId>) -> Result<Vec<CellId>, DirectoryError> {
        if cx.process_reports.router_s3_addresses().is_empty() {
            return Ok(Vec::new());
        }
        let cells = cx.directory.local_cells()?;
        let view = cx.directory.local_view();
        let mut unprobed_cells = Vec::new();
        for (id, record) in cells.iter() {
            if !running.contains(id) && has_objectives(&view, id, record)? {
                unprobed_cells.push(id.clone());
            }
        }
        Ok(unprobed_cells)
    }

    fn create_task(&self, cx: Context, cell: CellId) -> BoxFuture<'static, Result<(), DirectoryError>> {
        Box::pin(probe_periodically(cx, self.client.clone(), cell, self.interval))
    }
}

async fn probe_periodically(cx: Context, client: Client, id: CellId, interval: Duration) -> Result<(), DirectoryError> {
    let (cell_index, cell_count) =
        cx.directory.local_cells().map(|all_cells| (all_cells.range(..id.clone()).count(), all_cells.len()))?;
    cx.env.clock.sleep_coarse(stagger_delay(cell_index, cell_count, interval)).await;

    let Some(initial_record) = cx.directory.local_cell(&id)? else { return Ok(()) };
    let mut prober = Prober::new(cx.clone(), client, id.clone(), &initial_record)?;
    prober.router_rotation.next_index = cell_index * ROUTERS_PER_PROBE;

    // Stop if the cell is replaced by a new one of the same name, because the new cell's probe account has a different
    // access key.
    let should_probe = |current: &Cell| cell::is_routed(&current.state) && current.created == initial_record.created;
    while cx.directory.local_cells()?.get(&id).is_some_and(should_probe) {
        let routers = cx.process_reports.router_s3_addresses();
        let started_at = cx.env.clock.now();
        if routers.is_empty() {
            break;
        }
        prober.run_round(&routers).await;
        cx.env
            .clock
            .sleep_coarse(interval.saturating_sub(cx.env.clock.now() - started_at).max(RECONCILE_INTERVAL))
            .await;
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
    /// The revision of the cell's secrets at which `signer` was fetched.
    signer_revision: u64,
    /// Whether the cell has rejected the probe account's access key during this round.
    was_key_rejected: AtomicBool,
    endpoint_rotation: EndpointRotation,
    router_rotation: RouterRotation,
    /// The results that have not been written to the directory yet.
    unrecorded_results: ProbeResults,
    /// When results were last written to the directory, provided that the write succeeded and reported no failed or
    /// slow probe. Otherwise `None`.
    good_results_recorded_at: Option<Instant>,
}

/// The outcome of a request, ordered from best to worst.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum ProbeOutcome {
    Good,
    Slow(String),
    /// The request was part of the extra probe that a failing router gets in every round, and it failed too. It is not
    /// counted as a failed request, because the router would then use more of the error budget than its share of the
    /// traffic.
    StillFailing(String),
    Failed(String),
}

/// The four requests of a probe, as they are named in metrics.
const OPERATION_NAMES: [&str; 4] = ["put", "get", "list", "delete"];

fn has_failed(outcomes: &[ProbeOutcome]) -> bool {
    outcomes.iter().any(|outcome| matches!(outcome, ProbeOutcome::Failed(_)))
}

impl Prober {
    fn new(cx: Context, client: Client, cell: CellId, record: &Cell) -> Result<Self, DirectoryError> {
        let objectives = objectives(&cx.directory.local_view(), record)?;
        let (was_key_rejected, endpoint_rotation, router_rotation, unrecorded_results) = Default::default();
        Ok(Self {
            cx,
            client,
            cell,
            objectives,
            signer: None,
            signer_revision: 0,
            was_key_rejected,
            endpoint_rotation,
            router_rotation,
            unrecorded_results,
            good_results_recorded_at: None,
        })
    }

    async fn run_round(&mut self, routers: &[SocketAddr]) {
        let (routers, extra_router) = self.router_rotation.choose(routers);
        let outcomes = match self.signer().await {
            Ok(signer) => {
                let mut rotation = std::mem::take(&mut self.endpoint_rotation);
                let all_routers: Vec<_> = routers.iter().copied().chain(extra_router).collect();
                let router_outcomes = join_all(all_routers.iter().map(|router| self.probe(&signer, *router)));
                let (mut router_outcomes, endpoint_outcomes) =
                    join(router_outcomes, self.probe_endpoint(&signer, &mut rotation)).await;
                self.endpoint_rotation = rotation;
                self.router_rotation.failing_router =
                    router_outcomes.iter().position(|outcomes| has_failed(outcomes)).map(|index| all_routers[index]);

                let extra_probe_outcome = match router_outcomes.drain(routers.len()..).flatten().max() {
                    Some(ProbeOutcome::Failed(reason)) => Some(ProbeOutcome::StillFailing(reason)),
                    Some(_) | None => None,
                };
                router_outcomes.into_iter().flatten().chain(endpoint_outcomes).chain(extra_probe_outcome).collect()
            }
            Err(error) => {
                (0..routers.len() * OPERATION_NAMES.len()).map(|_| ProbeOutcome::Failed(error.to_string())).collect()
            }
        };

        // After a 403 response, fetch the probe account's access key again in the next round. A cell that was recovered
        // from an older copy of its index may have lost the probe account, and recreates it when the key is fetched.
        if std::mem::take(self.was_key_rejected.get_mut()) {
            self.signer = None;
        }
        self.record_round(outcomes).await;
    }

    /// Probes one node's cell endpoint. The same endpoint is probed in every round for as long as it fails, so that its
    /// failures are recorded as one continuous SLO breach.
    async fn probe_endpoint(&self, signer: &Signer, rotation: &mut EndpointRotation) -> Vec<ProbeOutcome> {
        let outcomes = match rotation.current_endpoint(&self.cx, &self.cell, &self.client, signer).await {
            Ok(Some(address)) => self.probe(signer, address).await,
            // Do not count a node that is down. Clients are not directed to it, and the health check already reports
            // it.
            Ok(None) | Err(_) => Vec::new(),
        };

        if !has_failed(&outcomes) {
            rotation.advance();
        }
        outcomes
    }

    /// Returns the probe account's credentials. They are fetched again after a rotation, which makes the cell replace
    /// the secret that it derived from its old key. That waits for the end of a rollout, which uses the same secret.
    async fn signer(&mut self) -> Result<Signer, CellError> {
        let view = self.cx.directory.local_view();
        let revision = read::secrets::history(&view).map_err(DirectoryError::from)?.key_revision(&self.cell);
        let rollout = read::last_rollout(&view).map_err(DirectoryError::from)?;
        drop(view);
        if let Some(signer) = &self.signer
            && (revision == self.signer_revision || rollout.is_some_and(|rollout| rollout.is_in_progress()))
        {
            return Ok(signer.clone());
        }

        let secret_access_key =
            self.cx.cell_admin.call_concurrently(&self.cell, PROBE_ACCOUNT_KEY, &()).await?.secret_access_key;
        self.signer_revision = revision;
        Ok(self.signer.insert(Signer::for_probe_account(secret_access_key)).clone())
    }

    /// Sends a put, a get, a list and a delete request to one address. The requests that are skipped after a failure
    /// also count as failed, so that every probe counts as four requests.
    async fn probe(&self, signer: &Signer, address: SocketAddr) -> Vec<ProbeOutcome> {
        let clock = &self.cx.env.clock;
        let bucket = probe::bucket_name(&self.cell);
        let key = address.to_string().replace(|character: char| !character.is_ascii_alphanumeric(), "-");
        let content = format!("{:032x}", self.cx.env.rng.u128()).repeat(32);
        let object = TestObject::new(&bucket, &key, content);
        let Slo { put_p99_ms, get_p99_ms, list_p99_ms, .. } = self.objectives;
        let p99_limits_ms = [put_p99_ms, get_p99_ms, list_p99_ms, put_p99_ms];
        let deadline = clock.now() + PROBE_TIMEOUT;
        let mut outcomes = Vec::new();

        for ((kind, operation), p99_ms) in
            request_stats::RequestKind::ALL.into_iter().zip(OPERATION_NAMES).zip(p99_limits_ms)
        {
            let started_at = clock.now();
            let response = object
                .request(kind)
                .send(signer, &self.client, address, clock.wall_time(), deadline - started_at)
                .await;
            let elapsed = clock.now() - started_at;
            if response.as_ref().is_ok_and(|response| response.status() == StatusCode::FORBIDDEN) {
                self.was_key_rejected.store(true, Ordering::Relaxed);
            }

            metrics::histogram!("bulkhead_probe_seconds", "cell" => self.cell.to_string(), "operation" => operation)
                .record(elapsed);
            if let Err(reason) = response
                .map_err(|error| error.to_string())
                .and_then(|response| check_response(&response, &object, kind))
            {
                outcomes.resize_with(OPERATION_NAMES.len(), || {
                    ProbeOutcome::Failed(format!("{operation} through {address}: {reason}"))
                });
                break;
            }

            let is_slow = p99_ms > 0 && elapsed > Duration::from_millis(p99_ms);
            outcomes.push(if is_slow {
                ProbeOutcome::Slow(format!("{operation} through {address} took {} ms", elapsed.as_millis()))
            } else {
                ProbeOutcome::Good
            });
        }

        outcomes
    }

    /// Records the outcomes of a round. They are written to the directory immediately while there are failed or slow
    /// probes and in the first round afterwards, and otherwise at most once per [`PROBE_RECORD_INTERVAL`].
    async fn record_round(&mut self, outcomes: Vec<ProbeOutcome>) {
        let count = |predicate: fn(&&ProbeOutcome) -> bool| outcomes.iter().filter(predicate).count() as u64;
        let failed = count(|outcome| matches!(outcome, ProbeOutcome::Failed(_)));
        let slow = count(|outcome| matches!(outcome, ProbeOutcome::Slow(_)));
        let still_failing = count(|outcome| matches!(outcome, ProbeOutcome::StillFailing(_)));

        // A `StillFailing` outcome is normally stored only as a description (`symptom`), without increasing the count
        // of failed requests. The directory treats such a result as a failure only if it has no slow requests.
        // Otherwise, count the outcome as an ordinary failed request.
        let can_omit_still_failing = slow + self.unrecorded_results.counts.slow == 0;
        let omitted_failures = if can_omit_still_failing { still_failing } else { 0 };
        let requests = outcomes.len() as u64 - omitted_failures;
        let failed = failed + still_failing - omitted_failures;
        for (outcome, count) in [("good", requests - failed - slow), ("slow", slow), ("failed", failed)] {
            metrics::counter!("bulkhead_probe_requests_total", "cell" => self.cell.to_string(), "outcome" => outcome)
                .increment(count);
        }

        self.unrecorded_results.counts = self.unrecorded_results.counts.plus(ProbeCounts { requests, failed, slow });
        let truncate = |text: String| text.chars().take(SLO_BREACH_TEXT_CHARS_MAX).collect::<String>();
        let symptom = match outcomes.into_iter().max() {
            Some(
                ProbeOutcome::Slow(description)
                | ProbeOutcome::StillFailing(description)
                | ProbeOutcome::Failed(description),
            ) => Some(truncate(description)),
            Some(ProbeOutcome::Good) | None => None,
        };

        if let Some(symptom) = symptom {
            let cause = self
                .cx
                .health
                .latest_report
                .lock()
                .as_ref()
                .and_then(|health| likely_cause(health, &self.cell, failed + still_failing > 0));

            self.unrecorded_results.symptom = Some(symptom);
            self.unrecorded_results.cause = cause.map(truncate);
        }

        let now = self.cx.env.clock.now();
        let is_healthy = self.unrecorded_results.symptom.is_none();
        if is_healthy
            && self.good_results_recorded_at.is_some_and(|written_at| now < written_at + PROBE_RECORD_INTERVAL)
        {
            return;
        }

        let command = Command::RecordProbeResults { cell: self.cell.clone(), results: self.unrecorded_results.clone() };
        self.good_results_recorded_at = None;
        match self.cx.directory.propose(command).await {
            Ok(_) => {
                (self.unrecorded_results, self.good_results_recorded_at) =
                    (ProbeResults::default(), is_healthy.then_some(now))
            }
            // Keep the results for the next round. If the write took effect despite the error, they are counted twice,
            // which is better than never recording an SLO breach.
            Err(error) => {
                tracing::warn!(cell = %self.cell, %error, "failed to record probe results; will retry in the next \
                    round")
            }
        }
    }
}

/// Checks that a response is a success and contains the data that was just written.
fn check_response(
    response: &Response<Bytes>,
    object: &TestObject,
    kind: request_stats::RequestKind,
) -> Result<(), String> {
    if !response.status().is_success() {
        return Err(format!("{} {}", response.status().as_u16(), responses::parse_error(response.body()).code));
    }
    if object.is_correct(kind, response.body()) {
        Ok(())
    } else {
        Err("the response does not contain the data that was just written".into())
    }
}

/// Returns the most severe known problem that can explain failed or slow probes of a cell.
fn likely_cause(health: &HealthReport, cell: &CellId, has_failed: bool) -> Option<String> {
    let concerns_cell = |subject: &str| match ProblemSubject::from_text(subject) {
        ProblemSubject::Cell(name) | ProblemSubject::Node { cell: name } => name == cell.as_str(),
        ProblemSubject::Other => false,
    };

    let can_explain_bad_probes = |problem: &&Problem| match problem.kind {
        ProblemKind::RouterDown | ProblemKind::HostDown => has_failed,
        ProblemKind::CellDown
        | ProblemKind::NodeDown
        | ProblemKind::NodeNotReady
        | ProblemKind::DiskFull
        | ProblemKind::DiskSlow
        | ProblemKind::DiskFailed
        | ProblemKind::ClockSkew => concerns_cell(&problem.subject),
        _ => false,
    };

    health
        .problems
        .iter()
        .find(can_explain_bad_probes)
        .map(|problem| format!("{}: {}", problem.subject, problem.description))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        directory::record::secrets::SecretHistory,
        rollouts::{command::RolloutCommand, rules::tests::sample_rollout},
        rotation::command::UpdateSecrets,
        testing::ControlPlaneFixture,
    };

    async fn prober(fixture: &ControlPlaneFixture, cell: &str) -> Prober {
        let client = Client::new(None, None);
        let id = cell.parse().expect("a valid name");
        Prober::new(fixture.cx.clone(), client, id, &fixture.cell_record(cell)).expect("readable")
    }

    #[tokio::test]
    async fn cell_that_never_responded_fails_its_probes() {
        let fixture = ControlPlaneFixture::start().await;
        std::fs::remove_file(fixture.cells_dir().join("c1/admin.token")).expect("removable");
        let mut prober = prober(&fixture, "c1").await;
        prober.run_round(&[([127, 0, 0, 1], 0).into()]).await;
        let history = crate::monitoring::read::probe_history(
            &fixture.cx.directory.linearizable_view().await.expect("a view"),
            &prober.cell,
        )
        .expect("readable");
        assert_eq!(history.breaches.iter().map(|breach| breach.failed).collect::<Vec<_>>(), [4]);
    }

    #[tokio::test]
    async fn access_key_is_fetched_again_after_the_cell_rejects_it() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let router = listener.local_addr().expect("an address");
        let server = axum::serve(listener, axum::Router::new().fallback(async || StatusCode::FORBIDDEN));
        let fixture = ControlPlaneFixture::start().await;
        let mut prober = prober(&fixture, "c1").await;
        prober.signer = Some(Signer::for_probe_account("secret".into()));

        let routers = [router];
        tokio::select! {
            result = server.into_future() => panic!("the server has stopped: {result:?}"),
            () = prober.run_round(&routers) => {}
        }

        assert!(prober.signer.is_none());
    }

    #[tokio::test]
    async fn access_key_is_fetched_again_after_a_rotation_unless_a_rollout_uses_it() {
        let fixture = ControlPlaneFixture::start().await;
        // Without the token, every attempt to fetch the key fails.
        std::fs::remove_file(fixture.cells_dir().join("c1/admin.token")).expect("removable");
        let mut prober = prober(&fixture, "c1").await;
        prober.signer = Some(Signer::for_probe_account("secret".into()));
        assert!(prober.signer().await.is_ok());

        let history = SecretHistory { transfer_key_revisions: [(prober.cell.clone(), 1)].into(), ..Default::default() };
        fixture.propose(UpdateSecrets { history, rotation: None }).await;
        assert!(prober.signer().await.is_err());

        fixture.propose(RolloutCommand::StartRollout(Box::new(sample_rollout(Vec::new())))).await;
        assert!(prober.signer().await.is_ok());
    }

    #[tokio::test]
    async fn round_uses_two_routers_and_remembers_failing_one() {
        let fixture = ControlPlaneFixture::start().await;
        let mut prober = prober(&fixture, "c1").await;
        prober.signer = Some(Signer::for_probe_account("secret".into()));
        let routers = [1, 2, 3].map(|host| SocketAddr::from(([127, 0, 0, host], 0)));
        prober.run_round(&routers).await;
        let history =
            crate::monitoring::read::probe_history(&fixture.cx.directory.local_view(), &prober.cell).expect("readable");
        assert_eq!((history.breaches[0].failed, prober.router_rotation.failing_router), (8, Some(routers[0])));
    }

    #[tokio::test]
    async fn extra_probe_of_failing_router_extends_breach_without_using_budget() {
        let fixture = ControlPlaneFixture::start().await;
        let mut prober = prober(&fixture, "c1").await;
        let routers = [1, 2, 3].map(|host| SocketAddr::from(([127, 0, 0, host], 0)));
        prober.signer = Some(Signer::for_probe_account("secret".into()));
        prober.router_rotation.failing_router = Some(routers[2]);
        prober.run_round(&routers).await;

        for (other_outcome, failed) in [(ProbeOutcome::Good, 8), (ProbeOutcome::Slow("slow".into()), 9)] {
            prober.record_round(vec![other_outcome, ProbeOutcome::StillFailing("503".into())]).await;
            let history = crate::monitoring::read::probe_history(&fixture.cx.directory.local_view(), &prober.cell)
                .expect("readable");
            let [breach] = &history.breaches[..] else { panic!("{history:?}") };
            assert_eq!((breach.failed, history.failing_since), (failed, Some(breach.from)));
        }
    }

    #[tokio::test]
    async fn unrecorded_failure_is_recorded_with_next_round() {
        let stopped_fixture = ControlPlaneFixture::start().await;
        let running_fixture = ControlPlaneFixture::start().await;
        let mut prober = prober(&stopped_fixture, "c1").await;
        stopped_fixture.cx.directory.raft_replica().shutdown().await;
        prober.record_round(vec![ProbeOutcome::Failed("503".into())]).await;
        prober.cx = running_fixture.cx.clone();
        prober.record_round(vec![ProbeOutcome::Good]).await;

        let history = crate::monitoring::read::probe_history(
            &running_fixture.cx.directory.linearizable_view().await.expect("a view"),
            &prober.cell,
        )
        .expect("readable");

        assert_eq!(
            history.breaches.iter().map(|breach| (breach.failed, &*breach.symptom)).collect::<Vec<_>>(),
            [(1, "503")]
        );
    }
}
