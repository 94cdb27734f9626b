//! Runs the phases of a certification in order, and collects their traces, which record each phase's measurements and
//! events.

use super::{
    capacity,
    cell_under_test::{CellUnderTest, TestAccount},
    criteria, disk_loss, erasure_coded_reads, faults, isolation, load_phases,
    trace::{PhaseTrace, TraceEvent},
    workloads,
};
use crate::{
    clock,
    load::{LoadEngine, LoadPhase, LoadReport, ProgressDisplay, Workload},
};
use anyhow::Context as _;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::certification::{CertificationProfile, Phase, PhaseSchedule};
use std::time::{Duration, Instant};

/// The name of a criterion that is added to every phase. It fails if the phase ended with an error, regardless of the
/// measurements.
const COMPLETED_CRITERION: &str = "completed";
/// The sampling intervals. The short one is used if the steady load phase lasts less than 20 seconds, as in the quick
/// profile.
const SHORT_TICK_DURATION: Duration = Duration::from_millis(250);
const LONG_TICK_DURATION: Duration = Duration::from_secs(1);

/// The state that all phases share.
pub struct CertificationRun<'a> {
    pub tested_cell: &'a CellUnderTest,
    pub profile: CertificationProfile,
    pub schedule: PhaseSchedule,
    pub started_at: Instant,
    pub progress_display: ProgressDisplay,
    pub phase_traces: Vec<PhaseTrace>,
    /// Generates the main load, which simulates tenants. At scale 1 it equals the load that the blueprint declares.
    pub main: LoadEngine,
    /// The highest rate that met the objectives without a backlog, in requests per second; at least the declared rate.
    pub max_sustained_rate: f64,
    /// The time limit for filling the cell with real objects. Zero skips the fill.
    pub fill_time_limit: Duration,
    /// The load generators that individual phases have created. Their keys are also verified at the end.
    pub phase_engines: Vec<LoadEngine>,
}

impl<'a> CertificationRun<'a> {
    /// Creates the accounts for the load that the blueprint declares, and fills them with objects.
    ///
    /// # Errors
    /// Fails if the cell rejects an account or an object.
    pub async fn prepare(
        tested_cell: &'a CellUnderTest,
        profile: CertificationProfile,
        progress_display: ProgressDisplay,
        seed: u64,
    ) -> anyhow::Result<Self> {
        let schedule = *tested_cell.blueprint.certification.phase_schedule(profile);
        let started_at = clock::now();
        let workload = workloads::at_declared_capacity(&tested_cell.blueprint, &schedule);
        let (main_engine, _) = prepare_engine(tested_cell, workload, &schedule, seed).await?;

        Ok(Self {
            tested_cell,
            profile,
            schedule,
            started_at,
            progress_display,
            phase_traces: Vec::new(),
            main: main_engine,
            max_sustained_rate: tested_cell.blueprint.capacity.requests_per_second() as f64,
            fill_time_limit: Duration::ZERO,
            phase_engines: Vec::new(),
        })
    }

    /// Runs all phases in order. An error fails only its own phase: stopped nodes are restarted, faults are cleared,
    /// and the next phase runs.
    ///
    /// # Errors
    /// Fails if a node cannot be restarted or its faults cannot be cleared.
    pub async fn run_phases(&mut self) -> anyhow::Result<()> {
        for phase in Phase::ALL {
            // The recovery phase is run together with the overload phase, which it must follow without a pause.
            if phase == Phase::Recovery {
                continue;
            }

            let mut trace = PhaseTrace::new(phase, self.elapsed_ms());
            let result = self.run_phase(phase, &mut trace).await;
            trace.duration_ms = self.elapsed_ms() - trace.started_ms;
            self.record_completion(&mut trace, result.as_ref().err());
            self.print_summary(&trace);
            self.add_phase_trace(trace);
            if result.is_err() {
                self.restart_nodes_and_clear_faults().await?;
            }
        }

        Ok(())
    }

    async fn run_phase(&mut self, phase: Phase, trace: &mut PhaseTrace) -> anyhow::Result<()> {
        match phase {
            Phase::WarmUp => load_phases::warm_up(self, trace).await,
            Phase::Ramp => load_phases::ramp(self, trace).await,
            Phase::SteadyLoad => load_phases::steady_load(self, trace).await,
            Phase::Overload | Phase::Recovery => {
                let mut recovery_trace = PhaseTrace::new(Phase::Recovery, 0);
                let result = load_phases::overload(self, trace, &mut recovery_trace).await;
                self.record_completion(&mut recovery_trace, result.as_ref().err());
                self.print_summary(&recovery_trace);
                self.add_phase_trace(recovery_trace);
                result
            }
            Phase::AzLoss => faults::az_loss(self, trace).await,
            Phase::LeaderFailover => faults::leader_loss(self, trace).await,
            Phase::SlowDisk => {
                faults::slow_disk(self, trace).await?;
                disk_loss::run(self, trace).await
            }
            Phase::Isolation => isolation::run(self, trace).await,
            Phase::Background => load_phases::background_jobs(self, trace).await,
            Phase::CellFull => capacity::test_full_cell(self, trace).await,
            Phase::Verify => {
                capacity::verify_all_keys(self, trace).await?;
                erasure_coded_reads::run(self, trace).await
            }
        }
    }

    /// Adds the criterion [`COMPLETED_CRITERION`], and the error if there was one.
    fn record_completion(&self, trace: &mut PhaseTrace, error: Option<&anyhow::Error>) {
        if let Some(error) = error {
            trace.notes.push(format!("{error:#}"));
        }
        let completed = u64::from(error.is_none());
        trace.add_criterion(COMPLETED_CRITERION, completed, Threshold::AtLeast(1));
    }

    fn add_phase_trace(&mut self, trace: PhaseTrace) {
        self.phase_traces.push(trace);
        self.phase_traces.sort_by_key(|trace| trace.phase);
    }

    fn print_summary(&self, trace: &PhaseTrace) {
        let failed_criteria = trace.criteria.iter().filter(|criterion| !criterion.passed);
        let failed_criteria: Vec<String> = failed_criteria
            .map(|criterion| format!("{} is {}, {}", criterion.quantity, criterion.measured, criterion.threshold))
            .collect();
        let verdict = if failed_criteria.is_empty() {
            "ok".to_owned()
        } else {
            format!("FAILED: {}", failed_criteria.join("; "))
        };

        let stat = |name: &str| trace.stats.get(name).copied();
        let mut summary = Vec::new();
        if let Some(rate) = stat("done_per_second") {
            summary.push(format!("{rate}/s done"));
        }

        for name in ["put", "get", "list"] {
            if let Some(micros) = stat(&format!("{name}_p99_us")) {
                summary.push(format!("{name} p99 {:.1} ms", micros as f64 / 1_000.0));
            }
        }

        let seconds = trace.duration_ms as f64 / 1_000.0;
        self.progress_display.print_line(&format!(
            "{:<10} {seconds:>6.1} s  {verdict}   {}",
            trace.phase.name(),
            summary.join("  ")
        ));

        for note in &trace.notes {
            self.progress_display.print_line(&format!("{:<10}           {note}", ""));
        }
    }

    /// Returns the milliseconds since the run started.
    pub fn elapsed_ms(&self) -> u64 {
        u64::try_from((clock::now() - self.started_at).as_millis()).unwrap_or(u64::MAX)
    }

    /// The planned duration of a phase.
    pub fn phase_duration(&self, phase: Phase) -> Duration {
        Duration::from_millis(self.schedule.duration_ms(phase))
    }

    /// Returns the factor by which the main load must be scaled to send `per_second` requests per second.
    pub fn scale_for_rate(&self, per_second: f64) -> f64 {
        per_second / self.main.rate()
    }

    /// Returns the requests per second that the blueprint declares as the cell's capacity.
    pub fn declared_rate(&self) -> f64 {
        self.tested_cell.blueprint.capacity.requests_per_second() as f64
    }

    /// Runs the main load at `per_second` requests per second, and adds its report to `trace`.
    ///
    /// # Errors
    /// Fails if a client panics.
    pub async fn run_main_load(
        &self,
        trace: &mut PhaseTrace,
        per_second: f64,
        duration: Duration,
    ) -> anyhow::Result<LoadReport> {
        let load_phase = LoadPhase::new(trace.phase.name(), duration, self.scale_for_rate(per_second));
        self.run_load(trace, &self.main, &[load_phase]).await
    }

    /// Runs the load of `engine`, shows its progress, and adds its report to `trace`.
    pub async fn run_load(
        &self,
        trace: &mut PhaseTrace,
        engine: &LoadEngine,
        phases: &[LoadPhase],
    ) -> anyhow::Result<LoadReport> {
        let started_ms = self.elapsed_ms();
        let report = engine.run(phases, |progress| self.progress_display.print_tick(progress)).await?;
        trace.add_report(&report, started_ms, |_| true);
        Ok(report)
    }

    /// Adds the criteria that no p99 latency exceeds `objective_percent` percent of its objective, and that no request
    /// failed.
    pub fn require_latency_objectives(&self, trace: &mut PhaseTrace, objective_percent: u64) {
        trace.criteria.extend(criteria::latency_criteria(
            &self.tested_cell.blueprint,
            trace.phase,
            &trace.stats,
            objective_percent,
        ));
        trace.criteria.push(criteria::no_failures_criterion(trace.phase, &trace.stats));
    }

    /// Records in the trace that the run has changed the cell, for example by injecting a fault.
    pub fn record_event(&self, trace: &mut PhaseTrace, description: impl Into<String>) {
        trace.events.push(TraceEvent { at_ms: self.elapsed_ms(), description: description.into() });
    }

    /// Restarts nodes that do not respond, and clears all faults.
    async fn restart_nodes_and_clear_faults(&self) -> anyhow::Result<()> {
        for node in &self.tested_cell.nodes {
            if node.admin_client.status().await.is_err() {
                self.tested_cell.restart(node).await?;
            }
            self.tested_cell.inject_fault(node, &bulkhead_model::api::faults::Fault::ClearAll).await?;
        }
        Ok(())
    }
}

/// Creates the accounts of a workload, and fills them with objects. Returns the engine and the accounts.
///
/// # Errors
/// Fails if the cell rejects an account or an object.
pub async fn prepare_engine(
    tested_cell: &CellUnderTest,
    workload: Workload,
    schedule: &PhaseSchedule,
    seed: u64,
) -> anyhow::Result<(LoadEngine, Vec<TestAccount>)> {
    let mut test_accounts = Vec::new();
    for group in &workload.groups {
        for _ in 0..group.account_count {
            test_accounts.push(tested_cell.create_account(&group.name).await?);
        }
    }

    let accounts = test_accounts.iter().map(TestAccount::to_load_account).collect();
    let engine = LoadEngine::prepare(workload, accounts, seed).await.context("filling the accounts")?;
    let use_short_ticks = schedule.steady_load_ms < 20_000;
    Ok((
        engine.with_tick_duration(if use_short_ticks { SHORT_TICK_DURATION } else { LONG_TICK_DURATION }),
        test_accounts,
    ))
}

/// Prepares the blueprint's declared load, for use outside a certification.
pub async fn prepare_declared_load(tested_cell: &CellUnderTest) -> anyhow::Result<LoadEngine> {
    let schedule = tested_cell.blueprint.certification.phase_schedule(CertificationProfile::Quick);
    let workload = workloads::at_declared_capacity(&tested_cell.blueprint, schedule);
    let (engine, _) = prepare_engine(tested_cell, workload, schedule, super::SEED).await?;
    Ok(engine)
}

/// Adds the criterion that there was no wrong response, that is, none that a correct S3 service could not have sent.
pub fn require_no_wrong_responses(trace: &mut PhaseTrace, report: &LoadReport) {
    let criterion = criteria::no_wrong_responses_criterion(trace.phase, criteria::count_wrong_responses(report));
    trace.criteria.push(criterion);
}
