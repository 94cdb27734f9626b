//! The results of a cell's probes over [`crate::limits::SLO_DAYS`], and its error budgets. Pure. The directory stores these types.

#[cfg(test)]
mod tests {

    use crate::{
        directory::command::probes::{Counts, ProbeNote},
        limits::BREACHES_MAX,
        monitoring::record::{DAY_MS, Probed},
    };
    use bulkhead_api::slo::CellSlo;
    use bulkhead_model::{Timestamp, certification::Slo};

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
