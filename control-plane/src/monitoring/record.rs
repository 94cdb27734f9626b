//! The results of a cell's probes (synthetic requests), as the directory stores them. Probes are sent in periodic
//! rounds. An SLO breach is a sequence of consecutive rounds with failed or slow probes.

use crate::{
    directory::{
        command::probes::{ProbeCounts, ProbeResults},
        format::V8,
    },
    limits::{PROBE_FAILURE_REPORT_AFTER, PROBE_RESULT_AGE_MAX, SLO_BREACHES_MAX, SLO_WINDOW_DAYS},
};
use bulkhead_api::slo::{CellSlo, ErrorBudget, SloBreach};
use bulkhead_model::{CellId, Timestamp, certification::Slo, error_text::ProblemSubject};
use bulkhead_raft_store::records;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The stored results of a cell's probes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbeHistory {
    /// The time at which results were last recorded.
    pub recorded_at: Timestamp,
    /// The numbers of total, failed and slow probe requests on each day, keyed by days since 1970.
    pub counts_by_day: BTreeMap<u64, ProbeCounts>,
    pub breaches: Vec<SloBreach>,
    /// The time since which every round has had a failure.
    pub failing_since: Option<Timestamp>,
}

impl ProbeHistory {
    pub fn add(&mut self, now: Timestamp, ProbeResults { counts, symptom, cause }: ProbeResults) {
        let day = self.counts_by_day.entry(now.0 / DAY_MS).or_default();
        *day = day.plus(counts);
        let is_last_result_recent = now <= self.recorded_at.plus(PROBE_RESULT_AGE_MAX);
        let ongoing_breach =
            self.breaches.last_mut().filter(|last| last.to == self.recorded_at && is_last_result_recent);
        let ProbeCounts { failed, slow, .. } = counts;

        // A result that has a `symptom` (the description of an error) but no failed or slow requests also counts as a
        // failure. Such a result comes from a router that is probed in every round because it is already failing. Those
        // extra requests are left out of the counts.
        let is_failing = failed > 0 || (symptom.is_some() && slow == 0);
        match (symptom, ongoing_breach) {
            (None, _) => {}
            (Some(symptom), None) => self.breaches.push(SloBreach { from: now, to: now, failed, slow, symptom, cause }),
            (Some(symptom), Some(ongoing_breach)) => {
                if failed > 0 && ongoing_breach.failed == 0 {
                    ongoing_breach.symptom = symptom;
                }

                ongoing_breach.to = now;
                ongoing_breach.failed += failed;
                ongoing_breach.slow += slow;

                // A cause that concerns the whole cell replaces the node or router problem that was recorded first.
                let concerns_cell =
                    matches!(cause.as_deref().map(ProblemSubject::from_text), Some(ProblemSubject::Cell(_)));
                ongoing_breach.cause = ongoing_breach.cause.take().filter(|_| !concerns_cell).or(cause);
            }
        }

        self.failing_since = is_failing.then(|| self.failing_since.filter(|_| is_last_result_recent).unwrap_or(now));
        self.recorded_at = now;
        self.prune(slo_window_start(now));
    }

    /// Removes the results before `cutoff`. If there are too many breaches, also removes the finished breach with the
    /// fewest failed requests.
    fn prune(&mut self, cutoff: Timestamp) {
        self.counts_by_day.retain(|day, _| day * DAY_MS >= cutoff.0);
        self.breaches.retain(|breach| breach.to >= cutoff);
        if self.breaches.len() > SLO_BREACHES_MAX {
            let smallest =
                (0..SLO_BREACHES_MAX).min_by_key(|index| (self.breaches[*index].failed, self.breaches[*index].slow));
            self.breaches.remove(smallest.unwrap_or(0));
        }
    }

    /// Returns the current breach, if requests have been failing for at least [`PROBE_FAILURE_REPORT_AFTER`].
    pub fn current_outage(&self, now: Timestamp) -> Option<&SloBreach> {
        let is_sustained = self.failing_since?.plus(PROBE_FAILURE_REPORT_AFTER) <= self.recorded_at
            && now <= self.recorded_at.plus(PROBE_RESULT_AGE_MAX);
        self.breaches.last().filter(|_| is_sustained)
    }

    pub fn into_slo_report(mut self, cell: CellId, objectives: &Slo, now: Timestamp) -> CellSlo {
        self.prune(slo_window_start(now));
        let ProbeCounts { requests, failed, slow } =
            self.counts_by_day.into_values().fold(ProbeCounts::default(), ProbeCounts::plus);
        CellSlo {
            cell,
            probed_at: (requests > 0).then_some(self.recorded_at),
            availability: ErrorBudget::new(objectives.failures_per_million_max(), requests, failed),
            latency: ErrorBudget::new(SLOW_PER_MILLION_MAX, requests.saturating_sub(failed), slow),
            breaches: self.breaches,
        }
    }
}

/// Returns the midnight at which the period covered by the error budgets starts.
pub fn slo_window_start(now: Timestamp) -> Timestamp {
    Timestamp((now.0 / DAY_MS).saturating_sub(SLO_WINDOW_DAYS - 1) * DAY_MS)
}

pub const DAY_MS: u64 = 24 * 3_600_000;

/// The allowed number of slow requests per million. It is 1%, because latency objectives apply to the 99th percentile.
const SLOW_PER_MILLION_MAX: u64 = 10_000;

records! { V8; ProbeHistory => "results of probes"; }
