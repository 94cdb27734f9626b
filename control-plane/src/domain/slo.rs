//! The results of a cell's probes over [`SLO_DAYS`], and its error budgets. Pure. The directory stores these types.

use crate::{
    directory::command::probes::{Counts, ProbeNote},
    limits::{BREACHES_MAX, PROBES_FAIL_AFTER, PROBES_FRESH, SLO_DAYS},
};
use bulkhead_model::{
    CellId, Timestamp,
    api::slo::{Breach, Budget, CellSlo},
    certification::Slo,
};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

const DAY_MS: u64 = 24 * 3_600_000;
/// Latencies are promised at the 99th percentile.
const SLOW_PER_MILLION: u64 = 10_000;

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

/// The midnight with which the days of the budgets begin.
pub fn window_start(now: Timestamp) -> Timestamp {
    Timestamp((now.0 / DAY_MS).saturating_sub(SLO_DAYS - 1) * DAY_MS)
}

impl Probed {
    pub fn add(&mut self, at: Timestamp, ProbeNote { counts, symptom, cause }: ProbeNote) {
        let day = self.days.entry(at.0 / DAY_MS).or_default();
        *day = day.plus(counts);
        let is_fresh = at <= self.at.plus(PROBES_FRESH);
        let open = self.breaches.last_mut().filter(|last| last.to == self.at && is_fresh);
        let Counts { failed, slow, .. } = counts;
        match (symptom, open) {
            (None, _) => {}
            (Some(symptom), None) => self.breaches.push(Breach { from: at, to: at, failed, slow, symptom, cause }),
            (Some(symptom), Some(open)) => {
                if failed > 0 && open.failed == 0 {
                    open.symptom = symptom;
                }
                (open.to, open.failed, open.slow) = (at, open.failed + failed, open.slow + slow);
                // A cell that is down explains more than the node or router that was noticed first.
                let is_of_cell = cause.as_ref().is_some_and(|cause| cause.starts_with("cell "));
                open.cause = open.cause.take().filter(|_| !is_of_cell).or(cause);
            }
        }
        self.failing = (failed > 0).then(|| self.failing.filter(|_| is_fresh).unwrap_or(at));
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

#[cfg(test)]
mod tests {
    use super::*;

    fn note(requests: u64, failed: u64, cause: Option<&str>) -> ProbeNote {
        ProbeNote {
            counts: Counts { requests, failed, slow: 0 },
            symptom: (failed > 0).then(|| "503".into()),
            cause: cause.map(Into::into),
        }
    }

    fn report(probed: &Probed, now: u64) -> CellSlo {
        probed.clone().report("c1".parse().expect("a label"), &Slo::default(), Timestamp(now))
    }

    #[test]
    fn failures_in_a_row_are_one_breach_and_use_the_budget_for_28_days() {
        let mut probed = Probed::default();
        assert_eq!(report(&probed, 0).availability.left, None, "nothing is good that was not measured");
        for (second, note, is_outage) in [
            (5, note(4, 1, None), false),
            (10, note(4, 1, Some("down")), false),
            (15, note(4, 1, None), true),
            (20, note(15_984, 0, None), false),
            (25, note(4, 1, None), false),
        ] {
            probed.add(Timestamp(second * 1_000), note);
            assert_eq!(probed.outage(probed.at).is_some(), is_outage, "{second}");
        }
        let last_day = report(&probed, 28 * DAY_MS - 1);
        let breaches: Vec<_> =
            last_day.breaches.iter().map(|one| (one.from.0, one.to.0, one.failed, one.cause.as_deref())).collect();
        assert_eq!(breaches, [(5_000, 15_000, 3, Some("down")), (25_000, 25_000, 1, None)]);
        assert_eq!(last_day.availability.left, Some(0.75));
        let later = report(&probed, 28 * DAY_MS);
        assert_eq!((later.availability.requests, later.breaches.len()), (0, 0));
    }

    #[test]
    fn many_small_breaches_do_not_push_out_a_large_one() {
        let mut probed = Probed::default();
        probed.add(Timestamp(1), note(9, 9, None));
        (2..1_000).for_each(|at| probed.add(Timestamp(at), note(4, at % 2, None)));
        assert_eq!((probed.breaches.len(), probed.breaches[0].failed), (BREACHES_MAX, 9));
    }
}
