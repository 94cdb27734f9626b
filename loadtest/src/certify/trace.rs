//! The trace of a certification: everything that was measured, for the report and for diagnosis.

use super::criteria::Stats;
use crate::load::{ClientStats, LoadReport, TickResult};
use bulkhead_api::certificate::{Certificate, Criterion, Threshold};
use bulkhead_model::certification::Phase;
use serde::{Deserialize, Serialize};

/// The trace of a whole certification, with its certificate.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CertificationTrace {
    pub certificate: Certificate,
    pub phases: Vec<PhaseTrace>,
}

/// The trace of one phase.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct PhaseTrace {
    pub phase: Phase,
    /// The start of the phase, in milliseconds since the run started.
    #[serde(rename = "began_ms")]
    pub started_ms: u64,
    #[serde(rename = "lasted_ms")]
    pub duration_ms: u64,
    #[serde(rename = "figures")]
    pub stats: Stats,
    pub criteria: Vec<Criterion>,
    /// The stats of each sampling interval, in chronological order.
    pub ticks: Vec<TraceTick>,
    /// Records of when faults were injected and cleared.
    pub events: Vec<TraceEvent>,
    /// The steps of the ramp phase, which raises the load until the cell no longer keeps up. Empty in other phases.
    #[serde(rename = "steps")]
    pub ramp_steps: Vec<RampStep>,
    #[serde(rename = "client")]
    pub client_stats: Option<ClientStats>,
    pub notes: Vec<String>,
}

/// The stats of one sampling interval. `shed_per_second` counts requests that were rejected with `503 SlowDown`.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct TraceTick {
    pub at_ms: u64,
    #[serde(rename = "done_per_second")]
    pub succeeded_per_second: f64,
    pub shed_per_second: f64,
    pub failed_per_second: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
}

/// A change that the run made to the cell, such as a fault.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct TraceEvent {
    pub at_ms: u64,
    #[serde(rename = "what")]
    pub description: String,
}

/// One load level of the ramp phase.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct RampStep {
    pub offered_per_second: f64,
    #[serde(rename = "done_per_second")]
    pub succeeded_per_second: f64,
    pub p99_ms: f64,
    /// Whether the cell met its latency objectives, failed no request and served nearly all of the offered load.
    pub kept_up: bool,
}

impl PhaseTrace {
    pub fn new(phase: Phase, started_ms: u64) -> Self {
        Self {
            phase,
            started_ms,
            duration_ms: 0,
            stats: Stats::new(),
            criteria: Vec::new(),
            ticks: Vec::new(),
            events: Vec::new(),
            ramp_steps: Vec::new(),
            client_stats: None,
            notes: Vec::new(),
        }
    }

    /// Adds a criterion to this phase.
    pub fn add_criterion(&mut self, name: &str, measured: u64, threshold: Threshold) {
        self.criteria.push(Criterion::new(self.phase, name, measured, threshold));
    }

    /// Adds a measurement, and a criterion for it.
    pub fn add_stat_and_criterion(&mut self, name: &str, measured: u64, threshold: Threshold) {
        self.stats.insert(name.into(), measured);
        self.add_criterion(name, measured, threshold);
    }

    /// Adds the results of each sampling interval (tick) of a load report that started at `started_ms`, and notes about
    /// its errors. Only load phases whose index satisfies `includes_phase` are added.
    pub fn add_report(&mut self, report: &LoadReport, started_ms: u64, includes_phase: impl Fn(usize) -> bool) {
        let tick_ms = report.tick_seconds * 1_000.0;
        let per_second = |count: u64| count as f64 / report.tick_seconds.max(f64::MIN_POSITIVE);
        let ticks = report.ticks.iter().filter(|tick| includes_phase(tick.phase));
        self.ticks.extend(ticks.map(|tick: &TickResult| TraceTick {
            at_ms: started_ms + (f64::from(tick.tick_number) * tick_ms) as u64,
            succeeded_per_second: per_second(tick.succeeded),
            shed_per_second: per_second(tick.shed),
            failed_per_second: per_second(tick.failed),
            p50_ms: tick.p50_ms,
            p99_ms: tick.p99_ms,
        }));

        self.client_stats = Some(report.client_stats);
        for (phase_index, phase) in
            report.phases.iter().enumerate().filter(|(phase_index, _)| includes_phase(*phase_index))
        {
            for (error, count) in phase.groups.values().flat_map(|group| &group.total.failures) {
                self.notes.push(format!("{} ({phase_index}): {count} times {error}", phase.name));
            }
            let unsent: u64 = phase.groups.values().map(|group| group.total.unsent).sum();
            if unsent > 0 {
                self.notes.push(format!("{} ({phase_index}): {unsent} requests were never sent", phase.name));
            }
        }

        if let Some(reason) = report.client_stats.bottleneck_reason() {
            self.notes.push(format!("the load test was the bottleneck: {reason}"));
        }
        for wrong_response in &report.wrong_responses {
            self.notes.push(format!("wrong answer: {wrong_response}"));
        }
    }
}
