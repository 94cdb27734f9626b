//! Pure functions that compute the stats of a certification phase and compare them with the blueprint's objectives.

use crate::load::{GroupResult, LoadReport, PhaseResult, RequestKind, RequestStats};
use bulkhead_api::certificate::{Criterion, Threshold};
use bulkhead_model::{Blueprint, certification::Phase};
use std::collections::BTreeMap;

/// Measured values by name. A name ends in its unit, as in `put_p99_us`.
pub type Stats = BTreeMap<String, u64>;

/// The kinds of requests that have objectives in a blueprint.
const KINDS_WITH_OBJECTIVES: [(RequestKind, &str); 3] =
    [(RequestKind::Put, "put"), (RequestKind::Get, "get"), (RequestKind::List, "list")];

/// Returns the stats of one group of accounts in a load phase: overall rates, and latencies for each kind of request.
pub fn stats_of_group(result: &PhaseResult, group: &str) -> Stats {
    let Some(group_result) = result.groups.get(group) else { return Stats::new() };
    let per_second = |count: u64| (count as f64 / result.seconds.max(f64::MIN_POSITIVE)).round() as u64;
    let mut stats = Stats::from([
        // Exclude writes that were never sent because every key of the account already had a write in progress.
        ("offered_per_second".to_owned(), per_second(group_result.offered - group_result.total.skipped_no_free_key)),
        ("done_per_second".to_owned(), per_second(group_result.total.succeeded)),
        ("bytes_per_second".to_owned(), per_second(group_result.total.bytes)),
        ("refused".to_owned(), group_result.total.shed),
        ("failed".to_owned(), group_result.total.failed()),
    ]);

    for (kind, name) in KINDS_WITH_OBJECTIVES {
        let Some(request_stats) = group_result.kinds.get(&kind).filter(|request_stats| request_stats.succeeded > 0)
        else {
            continue;
        };
        let latency = request_stats.latency;
        for (quantile, millis) in
            [("p50", latency.p50_ms), ("p99", latency.p99_ms), ("p999", latency.p999_ms), ("max", latency.max_ms)]
        {
            stats.insert(format!("{name}_{quantile}_us"), (millis * 1_000.0).round() as u64);
        }
    }

    stats
}

/// Returns criteria that limit each p99 latency to `objective_percent` percent of the blueprint's objective for it.
pub fn latency_criteria(blueprint: &Blueprint, phase: Phase, stats: &Stats, objective_percent: u64) -> Vec<Criterion> {
    let slo = &blueprint.slo;
    let limits_ms = [("put", slo.put_p99_ms), ("get", slo.get_p99_ms), ("list", slo.list_p99_ms)];
    let criteria = limits_ms.into_iter().filter_map(|(name, millis)| {
        let stat = format!("{name}_p99_us");
        let measured = *stats.get(&stat)?;
        Some(Criterion::new(phase, stat, measured, Threshold::AtMost(millis * 1_000 * objective_percent / 100)))
    });
    criteria.collect()
}

/// Whether no p99 latency exceeds `objective_percent` percent of its objective, no request failed, and at least
/// [`SERVED_PERCENT_MIN`] percent of the requests were served.
pub fn keeps_up(blueprint: &Blueprint, stats: &Stats, objective_percent: u64) -> bool {
    let stat = |name: &str| stats.get(name).copied().unwrap_or(0);
    let objectives_met =
        latency_criteria(blueprint, Phase::Ramp, stats, objective_percent).iter().all(|criterion| criterion.passed);
    objectives_met
        && stat("failed") == 0
        && stat("done_per_second") * 100 >= stat("offered_per_second") * SERVED_PERCENT_MIN
}

/// The percentage of the offered requests that must be served for the cell to count as keeping up with a load.
const SERVED_PERCENT_MIN: u64 = 95;

/// Returns the criterion that no request failed. `503 SlowDown` does not count as a failure.
pub fn no_failures_criterion(phase: Phase, stats: &Stats) -> Criterion {
    Criterion::new(phase, "failed", stats.get("failed").copied().unwrap_or(0), Threshold::AtMost(0))
}

/// Returns the criterion that there was no wrong response, that is, none that a correct S3 service could not have sent.
pub fn no_wrong_responses_criterion(phase: Phase, count: usize) -> Criterion {
    Criterion::new(phase, "wrong_answers", count as u64, Threshold::AtMost(0))
}

/// Returns the milliseconds from the start of phase `phase_index` until the latency objectives were met for the rest of
/// the phase, rounded up to whole ticks (sampling intervals). If the last tick still misses them, returns the phase's
/// duration plus one millisecond.
pub fn recovery_time_ms(blueprint: &Blueprint, report: &LoadReport, phase_index: usize) -> u64 {
    let slo = &blueprint.slo;
    let max_p99_ms = slo.put_p99_ms.max(slo.get_p99_ms).max(slo.list_p99_ms) as f64;
    let ticks: Vec<_> = report.ticks.iter().filter(|tick| tick.phase == phase_index).collect();
    let Some(first_tick) = ticks.iter().map(|tick| tick.tick_number).min() else { return 1 };
    let misses_objectives =
        |tick: &&&crate::load::TickResult| tick.p99_ms > max_p99_ms || tick.failed > 0 || tick.shed > 0;
    let ticks_until_recovery =
        ticks.iter().filter(misses_objectives).map(|tick| tick.tick_number - first_tick + 1).max().unwrap_or(0);
    let recovery_ms = (f64::from(ticks_until_recovery) * report.tick_seconds * 1_000.0) as u64;
    if ticks_until_recovery as usize >= ticks.len() && ticks_until_recovery > 0 { recovery_ms + 1 } else { recovery_ms }
}

/// Returns the number of wrong responses in a run.
pub fn count_wrong_responses(report: &LoadReport) -> usize {
    report.wrong_responses.len()
}

/// The number of failed requests, over all groups.
pub fn failed_requests(result: &PhaseResult) -> u64 {
    result.groups.values().map(|group: &GroupResult| RequestStats::failed(&group.total)).sum()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::{ClientStats, LatencyQuantiles, TickResult};

    fn dev_blueprint() -> Blueprint {
        Blueprint::parse(include_str!("../../../blueprints/dev.toml")).expect("valid")
    }

    fn request_stats(succeeded: u64, p99_ms: f64) -> RequestStats {
        RequestStats {
            succeeded,
            per_second: 0.0,
            bytes: succeeded * 4_096,
            shed: 3,
            unsent: 0,
            skipped_no_free_key: 0,
            failures: BTreeMap::new(),
            latency: LatencyQuantiles { p99_ms, ..LatencyQuantiles::default() },
        }
    }

    fn phase_result(put_p99_ms: f64, succeeded: u64) -> PhaseResult {
        let kinds = BTreeMap::from([
            (RequestKind::Put, request_stats(succeeded / 2, put_p99_ms)),
            (RequestKind::Get, request_stats(succeeded / 2, 1.0)),
        ]);
        let group = GroupResult { offered: 200, total: request_stats(succeeded, put_p99_ms), kinds };
        PhaseResult { name: "x".into(), seconds: 2.0, scale: 1.0, groups: BTreeMap::from([("g".into(), group)]) }
    }

    #[test]
    fn group_stats_have_units_and_omit_unused_request_kinds() {
        let group_stats = stats_of_group(&phase_result(12.5, 200), "g");
        assert_eq!(
            (group_stats["offered_per_second"], group_stats["done_per_second"], group_stats["refused"]),
            (100, 100, 3)
        );
        assert_eq!((group_stats["put_p99_us"], group_stats.get("list_p99_us")), (12_500, None));
        assert!(stats_of_group(&phase_result(1.0, 2), "none").is_empty());
    }

    #[test]
    fn latency_and_throughput_criteria_fail_just_past_their_limits() {
        let blueprint = dev_blueprint();
        let max_p99_ms = blueprint.slo.put_p99_ms as f64;
        let passes = |p99, objective_percent| {
            let stats = stats_of_group(&phase_result(p99, 200), "g");
            latency_criteria(&blueprint, Phase::SteadyLoad, &stats, objective_percent)
                .iter()
                .all(|criterion| criterion.passed)
        };

        assert!(passes(max_p99_ms, 100) && !passes(max_p99_ms + 0.001, 100) && passes(max_p99_ms * 2.0, 200));
        assert!(keeps_up(&blueprint, &stats_of_group(&phase_result(1.0, 190), "g"), 100));
        assert!(
            !keeps_up(&blueprint, &stats_of_group(&phase_result(1.0, 188), "g"), 100),
            "too few requests were served"
        );
    }

    #[test]
    fn recovery_lasts_until_last_tick_that_misses_objectives() {
        let blueprint = dev_blueprint();
        let report = |slow_tick_count: u32| LoadReport {
            workload: String::new(),
            seed: 1,
            phases: Vec::new(),
            tick_seconds: 0.25,
            ticks: (0..8)
                .map(|tick_number| TickResult {
                    tick_number,
                    phase: usize::from(tick_number >= 4),
                    p99_ms: if tick_number < 4 + slow_tick_count { 9_000.0 } else { 1.0 },
                    ..TickResult::default()
                })
                .collect(),
            client_stats: ClientStats::default(),
            wrong_responses: Vec::new(),
            uncertain_keys: 0,
        };

        assert_eq!(recovery_time_ms(&blueprint, &report(0), 1), 0);
        assert_eq!(recovery_time_ms(&blueprint, &report(2), 1), 500);
        assert_eq!(recovery_time_ms(&blueprint, &report(4), 1), 1_001);
    }
}
