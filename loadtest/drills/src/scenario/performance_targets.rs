//! Prints each result of a benchmark with whether it met its performance target, and collects the missed targets.

use anyhow::Context as _;
use bulkhead_loadtest::{
    limits::REPORTED_VIOLATIONS_MAX,
    load::{GroupResult, LoadReport, RequestKind},
};
use bulkhead_model::certification::Slo;
use std::collections::BTreeMap;

#[derive(Default)]
pub(super) struct PerformanceTargets(Vec<String>);

impl PerformanceTargets {
    pub fn record(&mut self, is_met: bool, message: String) {
        println!("{:<6} {message}", if is_met { "ok" } else { "MISSED" });
        if !is_met {
            self.0.push(message);
        }
    }

    /// Records whether no request failed, and prints the first kinds of errors.
    pub fn record_failures(&mut self, requests: &str, succeeded: u64, errors: &BTreeMap<String, u64>) {
        let failed: u64 = errors.values().sum();
        self.record(failed == 0, format!("{failed} of {} {requests} failed", failed + succeeded));
        for (error, count) in errors.iter().take(REPORTED_VIOLATIONS_MAX) {
            println!("       {count} times {error}");
        }
    }

    /// Records whether every request of a load with one phase and one group succeeded, and whether each kind of request
    /// met its latency objective. Returns the group's results. Fails if a response was wrong.
    pub fn record_load<'r>(&mut self, slo: &Slo, report: &'r LoadReport) -> anyhow::Result<&'r GroupResult> {
        let phase = report.phases.first().context("the load has no results")?;
        let name = &phase.name;
        anyhow::ensure!(report.wrong_responses.is_empty(), "{name}: wrong responses: {:?}", report.wrong_responses);

        let group = phase.groups.values().next().context("the load has no tenants")?;
        let failed = group.total.failed() + group.total.shed;
        let message = format!("{name}: {failed} of {} requests failed in {:.1} s", group.offered, phase.seconds);
        self.record(failed == 0 && group.total.succeeded > 0, message);
        if failed > 0 {
            println!("       {} times 503 SlowDown; other errors: {:?}", group.total.shed, group.total.failures);
        }

        for (kind, objective) in [
            (RequestKind::Put, slo.put_p99_ms),
            (RequestKind::Get, slo.get_p99_ms),
            (RequestKind::List, slo.list_p99_ms),
        ] {
            let Some(p99) = group.kinds.get(&kind).map(|kind_stats| kind_stats.latency.p99_ms) else { continue };
            self.record(p99 <= objective as f64, format!("{name}: {kind} p99 {p99:.0} ms (objective {objective} ms)"));
        }
        Ok(group)
    }

    /// Fails if a target was missed.
    pub fn ensure_all_met(self, benchmark: &str) -> anyhow::Result<()> {
        anyhow::ensure!(self.0.is_empty(), "missed targets: {}", self.0.join("; "));
        println!("{benchmark} passed");
        Ok(())
    }
}
