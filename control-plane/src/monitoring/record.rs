//! The results of a cell's probes, as the directory stores them.

use crate::{
    directory::{
        command::probes::{Counts, ProbeNote},
        format::V8,
    },
    limits::{BREACHES_MAX, PROBES_FAIL_AFTER, PROBES_FRESH, SLO_DAYS},
};
use bulkhead_api::slo::{Breach, Budget, CellSlo};
use bulkhead_model::{CellId, Timestamp, certification::Slo, error_text::ProblemSubject};
use bulkhead_replica::records;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// All that is kept of a cell's probes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Probed {
    /// The time of the last note.
    pub at: Timestamp,
    /// By days since 1970.
    pub days: BTreeMap<u64, Counts>,
    pub breaches: Vec<Breach>,
    /// Since when every round had a failure.
    pub failing: Option<Timestamp>,
}

impl Probed {
    pub fn add(&mut self, at: Timestamp, ProbeNote { counts, symptom, cause }: ProbeNote) {
        let day = self.days.entry(at.0 / DAY_MS).or_default();
        *day = day.plus(counts);
        let is_fresh = at <= self.at.plus(PROBES_FRESH);
        let open = self.breaches.last_mut().filter(|last| last.to == self.at && is_fresh);
        let Counts { failed, slow, .. } = counts;
        // A symptom without failed or slow requests comes from a router that was probed out of turn.
        let is_failing = failed > 0 || (symptom.is_some() && slow == 0);
        match (symptom, open) {
            (None, _) => {}
            (Some(symptom), None) => self.breaches.push(Breach { from: at, to: at, failed, slow, symptom, cause }),
            (Some(symptom), Some(open)) => {
                if failed > 0 && open.failed == 0 {
                    open.symptom = symptom;
                }
                open.to = at;
                open.failed = open.failed + failed;
                open.slow = open.slow + slow;
                // A cell that is down explains more than the node or router that was noticed first.
                let is_of_cell =
                    matches!(cause.as_deref().map(ProblemSubject::from_text), Some(ProblemSubject::Cell(_)));
                open.cause = open.cause.take().filter(|_| !is_of_cell).or(cause);
            }
        }
        self.failing = is_failing.then(|| self.failing.filter(|_| is_fresh).unwrap_or(at));
        self.at = at;
        self.forget(window_start(at));
    }

    /// Forgets what is too old, and the smallest ended breach if there are too many.
    fn forget(&mut self, before: Timestamp) {
        self.days.retain(|day, _| day * DAY_MS >= before.0);
        self.breaches.retain(|breach| breach.to >= before);
        if self.breaches.len() > BREACHES_MAX {
            let smallest = (0..BREACHES_MAX).min_by_key(|at| (self.breaches[*at].failed, self.breaches[*at].slow));
            self.breaches.remove(smallest.unwrap_or(0));
        }
    }

    /// The breach that is going on, if requests have failed for a while.
    pub fn outage(&self, now: Timestamp) -> Option<&Breach> {
        let lasts = self.failing?.plus(PROBES_FAIL_AFTER) <= self.at && now <= self.at.plus(PROBES_FRESH);
        self.breaches.last().filter(|_| lasts)
    }

    pub fn report(mut self, cell: CellId, objectives: &Slo, now: Timestamp) -> CellSlo {
        self.forget(window_start(now));
        let Counts { requests, failed, slow } = self.days.into_values().fold(Counts::default(), Counts::plus);
        CellSlo {
            cell,
            probed_at: (requests > 0).then_some(self.at),
            availability: Budget::new(objectives.failures_allowed(), requests, failed),
            latency: Budget::new(SLOW_PER_MILLION, requests.saturating_sub(failed), slow),
            breaches: self.breaches,
        }
    }
}

/// The midnight with which the days of the budgets begin.
pub fn window_start(now: Timestamp) -> Timestamp {
    Timestamp((now.0 / DAY_MS).saturating_sub(SLO_DAYS - 1) * DAY_MS)
}

pub const DAY_MS: u64 = 24 * 3_600_000;

/// Latencies are promised at the 99th percentile.
const SLOW_PER_MILLION: u64 = 10_000;

records! { V8; Probed => "results of probes"; }
