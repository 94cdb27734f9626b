//! Computes the figures of a phase, and compares them with the blueprint's objectives. Pure.

use crate::load::{GroupResult, Kind, KindResult, PhaseResult, Report};
use bulkhead_api::certificate::{Criterion, Threshold};
use bulkhead_model::{Blueprint, certification::Phase};
use std::collections::BTreeMap;

/// Measured values by name. The name ends in the unit.
pub type Figures = BTreeMap<String, u64>;

/// The kinds of requests that have objectives in a blueprint.
const KINDS: [(Kind, &str); 3] = [(Kind::Put, "put"), (Kind::Get, "get"), (Kind::List, "list")];

/// The figures of one group, for all kinds of requests.
pub fn figures(result: &PhaseResult, group: &str) -> Figures {
    let Some(seen) = result.groups.get(group) else { return Figures::new() };
    let per_second = |count: u64| (count as f64 / result.seconds.max(f64::MIN_POSITIVE)).round() as u64;
    let mut figures = Figures::from([
        // Requests for which the load test had no key were not sent.
        ("offered_per_second".to_owned(), per_second(seen.offered - seen.total.without_key)),
        ("done_per_second".to_owned(), per_second(seen.total.done)),
        ("bytes_per_second".to_owned(), per_second(seen.total.bytes)),
        ("refused".to_owned(), seen.total.shed),
        ("failed".to_owned(), seen.total.failed()),
    ]);
    for (kind, name) in KINDS {
        let Some(seen) = seen.kinds.get(&kind).filter(|seen| seen.done > 0) else { continue };
        let latency = seen.latency;
        for (what, millis) in
            [("p50", latency.p50_ms), ("p99", latency.p99_ms), ("p999", latency.p999_ms), ("max", latency.max_ms)]
        {
            figures.insert(format!("{name}_{what}_us"), (millis * 1_000.0).round() as u64);
        }
    }
    figures
}

/// Criteria: the p99 latencies are within `percent` of the blueprint's objectives.
pub fn objectives(blueprint: &Blueprint, phase: Phase, figures: &Figures, percent: u64) -> Vec<Criterion> {
    let slo = &blueprint.slo;
    let wanted = [("put", slo.put_p99_ms), ("get", slo.get_p99_ms), ("list", slo.list_p99_ms)];
    let judged = wanted.into_iter().filter_map(|(name, millis)| {
        let figure = format!("{name}_p99_us");
        let found = *figures.get(&figure)?;
        Some(Criterion::new(phase, figure, found, Threshold::AtMost(millis * 1_000 * percent / 100)))
    });
    judged.collect()
}

/// Whether the latencies are within `percent` of the objectives, no request failed, and at least [`NEARLY_ALL_PERCENT`] were served.
pub fn keeps_up(blueprint: &Blueprint, figures: &Figures, percent: u64) -> bool {
    let figure = |name: &str| figures.get(name).copied().unwrap_or(0);
    let met = objectives(blueprint, Phase::Ramp, figures, percent).iter().all(|criterion| criterion.passed);
    met && figure("failed") == 0 && figure("done_per_second") * 100 >= figure("offered_per_second") * NEARLY_ALL_PERCENT
}

/// The share of the offered requests that must be served in a step of the ramp.
const NEARLY_ALL_PERCENT: u64 = 95;

/// Criterion: no request failed. `503 SlowDown` does not count as a failure.
pub fn nothing_failed(phase: Phase, figures: &Figures) -> Criterion {
    Criterion::new(phase, "failed", figures.get("failed").copied().unwrap_or(0), Threshold::AtMost(0))
}

/// Criterion: no answer was wrong, that is, impossible for a correct store.
pub fn nothing_wrong(phase: Phase, wrong: usize) -> Criterion {
    Criterion::new(phase, "wrong_answers", wrong as u64, Threshold::AtMost(0))
}

/// Milliseconds from the beginning of phase `number` until the objectives were met for good, rounded up to ticks. If they never were, one
/// more than the phase lasted.
pub fn recovered_after_ms(blueprint: &Blueprint, report: &Report, number: usize) -> u64 {
    let slo = &blueprint.slo;
    let most = slo.put_p99_ms.max(slo.get_p99_ms).max(slo.list_p99_ms) as f64;
    let ticks: Vec<_> = report.seconds.iter().filter(|tick| tick.phase == number).collect();
    let Some(first) = ticks.iter().map(|tick| tick.second).min() else { return 1 };
    let bad = |tick: &&&crate::load::SecondResult| tick.p99_ms > most || tick.failed > 0 || tick.shed > 0;
    let last_bad = ticks.iter().filter(bad).map(|tick| tick.second - first + 1).max().unwrap_or(0);
    let after = (f64::from(last_bad) * report.tick_seconds * 1_000.0) as u64;
    if last_bad as usize >= ticks.len() && last_bad > 0 { after + 1 } else { after }
}

/// The number of wrong answers in a run.
pub fn wrong(report: &Report) -> usize {
    report.wrong.len()
}

/// The number of failed requests, over all groups.
pub fn failed_in(result: &PhaseResult) -> u64 {
    result.groups.values().map(|group: &GroupResult| KindResult::failed(&group.total)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{ClientFigures, Quantiles, SecondResult};

    fn dev() -> Blueprint {
        Blueprint::parse(include_str!("../../../blueprints/dev.toml")).expect("valid")
    }

    fn kind(done: u64, p99_ms: f64) -> KindResult {
        KindResult {
            done,
            per_second: 0.0,
            bytes: done * 4_096,
            shed: 3,
            unsent: 0,
            without_key: 0,
            failures: BTreeMap::new(),
            latency: Quantiles { p99_ms, ..Quantiles::default() },
        }
    }

    fn result(put_p99_ms: f64, done: u64) -> PhaseResult {
        let kinds = BTreeMap::from([(Kind::Put, kind(done / 2, put_p99_ms)), (Kind::Get, kind(done / 2, 1.0))]);
        let group = GroupResult { offered: 200, total: kind(done, put_p99_ms), kinds };
        PhaseResult { name: "x".into(), seconds: 2.0, scale: 1.0, groups: BTreeMap::from([("g".into(), group)]) }
    }

    #[test]
    fn a_group_s_figures_have_their_units_and_only_of_what_was_done() {
        let seen = figures(&result(12.5, 200), "g");
        assert_eq!((seen["offered_per_second"], seen["done_per_second"], seen["refused"]), (100, 100, 3));
        assert_eq!((seen["put_p99_us"], seen.get("list_p99_us")), (12_500, None));
        assert!(figures(&result(1.0, 2), "none").is_empty());
    }

    #[test]
    fn an_objective_is_missed_by_one_microsecond_and_stretched_by_percents() {
        let dev = dev();
        let most = dev.slo.put_p99_ms as f64;
        let judged = |p99, percent| {
            let figures = figures(&result(p99, 200), "g");
            objectives(&dev, Phase::Hold, &figures, percent).iter().all(|criterion| criterion.passed)
        };
        assert!(judged(most, 100) && !judged(most + 0.001, 100) && judged(most * 2.0, 200));
        assert!(keeps_up(&dev, &figures(&result(1.0, 190), "g"), 100));
        assert!(!keeps_up(&dev, &figures(&result(1.0, 188), "g"), 100), "too little is done");
    }

    #[test]
    fn recovery_is_when_the_last_bad_tick_is_over_and_never_is_longer_than_the_phase() {
        let dev = dev();
        let report = |bad_until: u32| Report {
            workload: String::new(),
            seed: 1,
            phases: Vec::new(),
            tick_seconds: 0.25,
            seconds: (0..8)
                .map(|second| SecondResult {
                    second,
                    phase: usize::from(second >= 4),
                    p99_ms: if second < 4 + bad_until { 9_000.0 } else { 1.0 },
                    ..SecondResult::default()
                })
                .collect(),
            client: ClientFigures::default(),
            wrong: Vec::new(),
            doubtful_keys: 0,
        };
        assert_eq!(recovered_after_ms(&dev, &report(0), 1), 0);
        assert_eq!(recovered_after_ms(&dev, &report(2), 1), 500);
        assert_eq!(recovered_after_ms(&dev, &report(4), 1), 1_001);
    }
}
