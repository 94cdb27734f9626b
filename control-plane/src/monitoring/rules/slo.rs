//! Tests of the history of a cell's probe results over [`crate::limits::SLO_WINDOW_DAYS`], and of its error budgets.

#[cfg(test)]
mod tests {

    use crate::{
        directory::command::probes::{ProbeCounts, ProbeResults},
        limits::SLO_BREACHES_MAX,
        monitoring::record::{DAY_MS, ProbeHistory},
    };
    use bulkhead_api::slo::CellSlo;
    use bulkhead_model::{Timestamp, certification::Slo};

    fn probe_results(requests: u64, failed: u64, cause: Option<&str>) -> ProbeResults {
        ProbeResults {
            counts: ProbeCounts { requests, failed, slow: 0 },
            symptom: (failed > 0).then(|| "503".into()),
            cause: cause.map(Into::into),
        }
    }

    fn slo_report(history: &ProbeHistory, now: u64) -> CellSlo {
        history.clone().into_slo_report("c1".parse().expect("a valid name"), &Slo::default(), Timestamp(now))
    }

    #[test]
    fn consecutive_failures_are_one_breach_and_use_error_budget_for_28_days() {
        let mut history = ProbeHistory::default();
        assert_eq!(
            slo_report(&history, 0).availability.remaining_fraction,
            None,
            "there is no budget without measurements"
        );
        for (second, results, is_outage) in [
            (5, probe_results(4, 1, None), false),
            (10, probe_results(4, 1, Some("down")), false),
            (15, probe_results(4, 1, None), true),
            (20, probe_results(15_984, 0, None), false),
            (25, probe_results(4, 1, None), false),
        ] {
            history.add(Timestamp(second * 1_000), results);
            assert_eq!(history.current_outage(history.recorded_at).is_some(), is_outage, "{second}");
        }

        let last_day_report = slo_report(&history, 28 * DAY_MS - 1);
        let breaches: Vec<_> = last_day_report
            .breaches
            .iter()
            .map(|breach| (breach.from.0, breach.to.0, breach.failed, breach.cause.as_deref()))
            .collect();

        assert_eq!(breaches, [(5_000, 15_000, 3, Some("down")), (25_000, 25_000, 1, None)]);
        assert_eq!(last_day_report.availability.remaining_fraction, Some(0.75));
        let expired_report = slo_report(&history, 28 * DAY_MS);
        assert_eq!((expired_report.availability.requests, expired_report.breaches.len()), (0, 0));
    }

    #[test]
    fn many_small_breaches_do_not_evict_a_large_one() {
        let mut history = ProbeHistory::default();
        history.add(Timestamp(1), probe_results(9, 9, None));
        (2..1_000).for_each(|at| history.add(Timestamp(at), probe_results(4, at % 2, None)));
        assert_eq!((history.breaches.len(), history.breaches[0].failed), (SLO_BREACHES_MAX, 9));
    }
}
