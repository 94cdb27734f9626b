//! Runs the phases of a certification in order, and collects their traces.

use super::{
    coded_reads, disk_loss, faults, isolation, judge, loads, mix,
    record::{Event, PhaseTrace},
    room,
    subject::{CellUnderTest, Made},
};
use crate::{
    clock,
    load::{Engine, Phase as Stretch, Report, View, Workload},
};
use anyhow::Context as _;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::certification::{Phase, Profile, Timetable};
use std::time::{Duration, Instant};

/// The criterion that fails a phase which ended with an error, whatever it measured.
const COMPLETED: &str = "completed";
/// The length of a tick in a quick run, and in a full one.
const FINE_TICK: Duration = Duration::from_millis(250);
const COARSE_TICK: Duration = Duration::from_secs(1);

/// The state that all phases share.
pub struct Run<'a> {
    pub subject: &'a CellUnderTest,
    pub profile: Profile,
    pub timetable: Timetable,
    pub began: Instant,
    pub view: View,
    pub phases: Vec<PhaseTrace>,
    /// The load of the tenants, which is the declared one at scale 1.
    pub main: Engine,
    /// The highest load that met the objectives, but at least the declared one. Requests per second.
    pub knee: f64,
    /// How long the cell is filled with real objects at most. Zero does not fill it.
    pub filling: Duration,
    /// The loads of single phases. Their keys are verified at the end too.
    pub others: Vec<Engine>,
}

impl<'a> Run<'a> {
    /// Creates the accounts for the declared load, and fills them with objects.
    ///
    /// # Errors
    /// When the cell refuses an account or an object.
    pub async fn prepare(subject: &'a CellUnderTest, profile: Profile, view: View, seed: u64) -> anyhow::Result<Self> {
        let timetable = *subject.blueprint.certification.timetable(profile);
        let began = clock::now();
        let workload = mix::declared(&subject.blueprint, &timetable);
        let (main, _) = engine(subject, workload, &timetable, seed).await?;
        let knee = subject.blueprint.capacity.requests_per_second() as f64;
        let phases = Vec::new();
        let filling = Duration::ZERO;
        let others = Vec::new();
        Ok(Self { subject, profile, timetable, began, view, phases, main, knee, filling, others })
    }

    /// Runs all phases in order. An error fails its phase only: the cell is repaired, and the next phase runs.
    ///
    /// # Errors
    /// When the cell cannot be repaired.
    pub async fn all(&mut self) -> anyhow::Result<()> {
        for phase in Phase::ALL {
            // The overload phase runs the recovery too.
            if phase == Phase::Recovery {
                continue;
            }
            let mut trace = PhaseTrace::new(phase, self.now_ms());
            let ended = self.one(phase, &mut trace).await;
            trace.lasted_ms = self.now_ms() - trace.began_ms;
            self.complete(&mut trace, ended.as_ref().err());
            self.show(&trace);
            self.push(trace);
            if ended.is_err() {
                self.put_together().await?;
            }
        }
        Ok(())
    }

    async fn one(&mut self, phase: Phase, trace: &mut PhaseTrace) -> anyhow::Result<()> {
        match phase {
            Phase::WarmUp => loads::warm_up(self, trace).await,
            Phase::Ramp => loads::ramp(self, trace).await,
            Phase::Hold => loads::hold(self, trace).await,
            Phase::Overload | Phase::Recovery => {
                let mut recovery = PhaseTrace::new(Phase::Recovery, 0);
                let ended = loads::overload(self, trace, &mut recovery).await;
                self.complete(&mut recovery, ended.as_ref().err());
                self.show(&recovery);
                self.push(recovery);
                ended
            }
            Phase::AzLoss => faults::az_loss(self, trace).await,
            Phase::Failover => faults::failover(self, trace).await,
            Phase::SlowDisk => {
                faults::slow_disk(self, trace).await?;
                disk_loss::run(self, trace).await
            }
            Phase::Isolation => isolation::run(self, trace).await,
            Phase::Background => loads::background(self, trace).await,
            Phase::Full => room::full(self, trace).await,
            Phase::Verify => {
                room::verify(self, trace).await?;
                coded_reads::run(self, trace).await
            }
        }
    }

    /// Adds the criterion [`COMPLETED`], and the error if there was one.
    fn complete(&self, trace: &mut PhaseTrace, error: Option<&anyhow::Error>) {
        if let Some(error) = error {
            trace.notes.push(format!("{error:#}"));
        }
        let completed = u64::from(error.is_none());
        trace.require(COMPLETED, completed, Threshold::AtLeast(1));
    }

    fn push(&mut self, trace: PhaseTrace) {
        self.phases.push(trace);
        self.phases.sort_by_key(|trace| trace.phase);
    }

    fn show(&self, trace: &PhaseTrace) {
        let failed = trace.criteria.iter().filter(|criterion| !criterion.passed);
        let failed: Vec<String> = failed
            .map(|criterion| format!("{} is {}, {}", criterion.what, criterion.found, criterion.threshold))
            .collect();
        let verdict = if failed.is_empty() { "ok".to_owned() } else { format!("FAILED: {}", failed.join("; ")) };
        let figure = |name: &str| trace.figures.get(name).copied();
        let mut seen = Vec::new();
        if let Some(done) = figure("done_per_second") {
            seen.push(format!("{done}/s done"));
        }
        for name in ["put", "get", "list"] {
            if let Some(micros) = figure(&format!("{name}_p99_us")) {
                seen.push(format!("{name} p99 {:.1} ms", micros as f64 / 1_000.0));
            }
        }
        let seconds = trace.lasted_ms as f64 / 1_000.0;
        self.view.say(&format!("{:<10} {seconds:>6.1} s  {verdict}   {}", trace.phase.name(), seen.join("  ")));
        for note in &trace.notes {
            self.view.say(&format!("{:<10}           {note}", ""));
        }
    }

    /// Milliseconds since the run began.
    pub fn now_ms(&self) -> u64 {
        u64::try_from((clock::now() - self.began).as_millis()).unwrap_or(u64::MAX)
    }

    /// The planned duration of a phase.
    pub fn lasts(&self, phase: Phase) -> Duration {
        Duration::from_millis(self.timetable.lasts_ms(phase))
    }

    /// The scale of the main load for a rate in requests per second.
    pub fn scale(&self, per_second: f64) -> f64 {
        per_second / self.main.rate()
    }

    /// The declared rate, in requests per second.
    pub fn declared(&self) -> f64 {
        self.subject.blueprint.capacity.requests_per_second() as f64
    }

    /// Runs the main load at `per_second` requests per second, and adds its report to `trace`.
    ///
    /// # Errors
    /// When a client panics.
    pub async fn load(&mut self, trace: &mut PhaseTrace, per_second: f64, lasts: Duration) -> anyhow::Result<Report> {
        let stretch = Stretch::new(trace.phase.name(), lasts, self.scale(per_second));
        let began = self.now_ms();
        let report = self.main.run(&[stretch], |progress| self.view.tick(progress)).await?;
        trace.take(&report, began, |_| true);
        Ok(report)
    }

    /// Adds the criteria that latencies are within `percent` of the objectives and that no request failed.
    pub fn require_objectives(&self, trace: &mut PhaseTrace, percent: u64) {
        trace.criteria.extend(judge::objectives(&self.subject.blueprint, trace.phase, &trace.figures, percent));
        trace.criteria.push(judge::nothing_failed(trace.phase, &trace.figures));
    }

    /// Records a change to the cell in the trace.
    pub fn event(&self, trace: &mut PhaseTrace, what: impl Into<String>) {
        trace.events.push(Event { at_ms: self.now_ms(), what: what.into() });
    }

    /// Restarts nodes that do not answer, and ends all faults.
    async fn put_together(&self) -> anyhow::Result<()> {
        for node in &self.subject.nodes {
            if node.admin.status().await.is_err() {
                self.subject.revive(node).await?;
            }
            self.subject.fault(node, &bulkhead_model::api::faults::Fault::Mend).await?;
        }
        Ok(())
    }
}

/// Creates the accounts of a workload, and fills them with objects. Returns the engine and the accounts.
///
/// # Errors
/// When the cell refuses an account or an object.
pub async fn engine(
    subject: &CellUnderTest,
    workload: Workload,
    timetable: &Timetable,
    seed: u64,
) -> anyhow::Result<(Engine, Vec<Made>)> {
    let mut made = Vec::new();
    for group in &workload.groups {
        for _ in 0..group.accounts {
            made.push(subject.account(&group.name).await?);
        }
    }
    let accounts = made.iter().map(Made::account).collect();
    let engine = Engine::prepare(workload, accounts, seed).await.context("filling the accounts")?;
    let fine = timetable.hold_ms < 20_000;
    Ok((engine.ticking(if fine { FINE_TICK } else { COARSE_TICK }), made))
}

/// Prepares the blueprint's declared load, for use outside a certification.
pub async fn declared_load(subject: &CellUnderTest) -> anyhow::Result<Engine> {
    let timetable = subject.blueprint.certification.timetable(Profile::Quick);
    Ok(engine(subject, mix::declared(&subject.blueprint, timetable), timetable, super::SEED).await?.0)
}

/// Adds the criterion that no answer was wrong.
pub fn sound(trace: &mut PhaseTrace, report: &Report) {
    let criterion = judge::nothing_wrong(trace.phase, judge::wrong(report));
    trace.criteria.push(criterion);
}
