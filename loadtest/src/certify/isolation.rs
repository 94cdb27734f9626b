//! The isolation phase of a certification. It measures quiet (well-behaved) accounts while a noisy account sends
//! requests at ten times its rate limit. The full profile also measures them while an account without a limit sends
//! more than the cell can serve.

use super::{
    criteria::{self, Stats},
    run::{CertificationRun, prepare_engine},
    trace::PhaseTrace,
    workloads,
};
use crate::load::LoadPhase;
use anyhow::Context as _;
use bulkhead_api::certificate::{Criterion, Threshold};
use bulkhead_model::{
    AccountLimits, Blueprint,
    certification::{CertificationProfile, Phase},
};
use std::time::Duration;

/// A noisy account may exceed its rate limit by this many seconds' worth of requests. This allows for bursts, and for
/// nodes that borrow the unused part of the limit from other nodes.
const BURST_SECONDS: f64 = 2.0;
/// The share of the quiet accounts' requests that may be rejected while another account overloads the cell.
const QUIET_REJECTED_PERCENT_MAX: f64 = 1.0;
const QUIET_GROUP: &str = "quiet";
const NOISY_GROUP: &str = "noisy";

/// Loads the quiet accounts alone for half of the time, and then together with the noisy account. The full profile adds
/// an account without a limit.
pub async fn run(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let (workload, rate_limit) = workloads::noisy_neighbour(&run.tested_cell.blueprint);
    let (engine, accounts) = prepare_engine(run.tested_cell, workload, &run.schedule, 3).await?;
    let noisy_account = accounts.last().context("the noisy one is the last")?;
    run.tested_cell
        .set_limits(noisy_account.id, AccountLimits { write_requests: Some(rate_limit), ..AccountLimits::default() })
        .await?;

    let duration = run.phase_duration(Phase::Isolation) / 2;
    let load_phases =
        [LoadPhase::new("alone", duration, 1.0).only_group(QUIET_GROUP), LoadPhase::new("beside", duration, 1.0)];
    let started_ms = run.elapsed_ms();
    let report = run.run_load(trace, &engine, &load_phases).await?;

    let noise_started_ms = started_ms + u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    trace.events.push(super::trace::TraceEvent {
        at_ms: noise_started_ms,
        description: format!("an account with a limit of {rate_limit} writes/s sends ten times as many"),
    });

    let [baseline_result, noisy_phase_result] = report.phases.as_slice() else {
        anyhow::bail!("two stretches were asked for")
    };
    let baseline = criteria::stats_of_group(baseline_result, QUIET_GROUP);
    let with_noise = criteria::stats_of_group(noisy_phase_result, QUIET_GROUP);
    let noisy_stats = criteria::stats_of_group(noisy_phase_result, NOISY_GROUP);
    let seconds = duration.as_secs_f64();

    trace.criteria.extend(isolation_criteria(
        &run.tested_cell.blueprint,
        [&baseline, &with_noise, &noisy_stats],
        rate_limit,
        seconds,
    ));

    trace.stats = merge_stats(&baseline, with_noise, &noisy_stats);
    run.phase_engines.push(engine);
    let mut wrong_responses = criteria::count_wrong_responses(&report);
    if run.profile == CertificationProfile::Full {
        wrong_responses += overload_without_limit(run, trace, duration).await?;
    }

    trace.criteria.push(criteria::no_wrong_responses_criterion(Phase::Isolation, wrong_responses));
    Ok(())
}

/// Overloads the cell with an account that has no rate limit, so that only the cell's fair queueing protects the other
/// accounts. Returns the number of wrong responses.
async fn overload_without_limit(
    run: &mut CertificationRun<'_>,
    trace: &mut PhaseTrace,
    duration: Duration,
) -> anyhow::Result<usize> {
    let per_second = run.max_sustained_rate * run.tested_cell.blueprint.certification.overload_percent as f64 / 100.0;
    let workload = workloads::with_unlimited_neighbour(&run.tested_cell.blueprint, per_second);
    let (engine, _) = prepare_engine(run.tested_cell, workload, &run.schedule, 5).await?;
    run.record_event(trace, format!("an account without a limit sends {per_second:.0} requests/s"));

    let report = run.run_load(trace, &engine, &[LoadPhase::new("crowded", duration, 1.0)]).await?;

    let quiet_stats = criteria::stats_of_group(report.phases.first().context("a run has its stretch")?, QUIET_GROUP);
    trace.criteria.extend(quiet_account_criteria(&quiet_stats, duration.as_secs_f64()));
    let prefixed_stats = quiet_stats.into_iter().map(|(name, value)| (format!("crowded_{name}"), value));
    trace.stats.extend(prefixed_stats);
    run.phase_engines.push(engine);
    Ok(criteria::count_wrong_responses(&report))
}

/// Returns the criteria that at most [`QUIET_REJECTED_PERCENT_MAX`] percent of the quiet accounts' requests were
/// rejected, and that none failed.
fn quiet_account_criteria(quiet_stats: &Stats, seconds: f64) -> [Criterion; 2] {
    let stat = |name: &str| quiet_stats.get(name).copied().unwrap_or(0);
    let maximum = stat("offered_per_second") as f64 * seconds * QUIET_REJECTED_PERCENT_MAX / 100.0;
    let at_most = |name: &str, maximum| {
        Criterion::new(Phase::Isolation, format!("crowded_quiet_{name}"), stat(name), Threshold::AtMost(maximum))
    };
    [at_most("refused", maximum as u64), at_most("failed", 0)]
}

/// Returns criteria for two conditions. The quiet accounts' p99 latency must either meet the objective, or exceed their
/// latency without the noisy account (the baseline) by no more than the blueprint allows. The noisy account must not be
/// served above its rate limit.
fn isolation_criteria(
    blueprint: &Blueprint,
    [baseline, with_noise, noisy]: [&Stats; 3],
    rate_limit: u64,
    seconds: f64,
) -> Vec<Criterion> {
    let slo = &blueprint.slo;
    let baseline_percent_max = blueprint.certification.neighbour_latency_percent;
    let mut criteria = vec![criteria::no_failures_criterion(Phase::Isolation, with_noise)];
    for (name, objective) in [("put_p99_us", slo.put_p99_ms), ("get_p99_us", slo.get_p99_ms)] {
        let (Some(before), Some(after)) = (baseline.get(name), with_noise.get(name)) else { continue };
        let maximum = (before * baseline_percent_max / 100).max(objective * 1_000);
        criteria.push(Criterion::new(Phase::Isolation, format!("quiet_{name}"), *after, Threshold::AtMost(maximum)));
    }

    let done_per_second = noisy.get("done_per_second").copied().unwrap_or(0);
    let maximum = (rate_limit as f64 * (seconds + BURST_SECONDS) / seconds) as u64;
    criteria.push(Criterion::new(
        Phase::Isolation,
        "noisy_done_per_second",
        done_per_second,
        Threshold::AtMost(maximum),
    ));

    criteria
}

/// Merges three sets of stats. Those of the quiet accounts while the noisy account runs have no prefix, those of the
/// quiet accounts alone have the prefix `alone`, and those of the noisy account have the prefix `noisy`.
fn merge_stats(baseline: &Stats, with_noise: Stats, noisy: &Stats) -> Stats {
    let mut stats = with_noise;
    let prefixed =
        |prefix: &str, source: &Stats, name: &str| source.get(name).map(|value| (format!("{prefix}_{name}"), *value));
    stats.extend(["put_p99_us", "get_p99_us"].iter().filter_map(|name| prefixed("alone", baseline, name)));
    let names = ["offered_per_second", "done_per_second", "refused"];
    stats.extend(names.iter().filter_map(|name| prefixed("noisy", noisy, name)));
    stats
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dev_blueprint() -> Blueprint {
        Blueprint::parse(include_str!("../../../blueprints/dev.toml")).expect("valid")
    }

    #[test]
    fn unfair_queue_fails_noisy_rate_and_quiet_latency_criteria() {
        let blueprint = dev_blueprint();
        let stats =
            |pairs: &[(&str, u64)]| pairs.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect::<Stats>();
        let baseline = stats(&[("put_p99_us", 5_000)]);
        let failed_criteria = |quiet_p99_us: u64, noisy_per_second: u64| {
            let with_noise = stats(&[("put_p99_us", quiet_p99_us)]);
            let noisy = stats(&[("done_per_second", noisy_per_second)]);
            let criteria = isolation_criteria(&blueprint, [&baseline, &with_noise, &noisy], 15, 2.0);
            criteria
                .iter()
                .filter(|criterion| !criterion.passed)
                .map(|criterion| criterion.quantity.clone())
                .collect::<Vec<_>>()
        };

        assert_eq!(failed_criteria(9_000, 30), Vec::<String>::new());
        assert_eq!(failed_criteria(blueprint.slo.put_p99_ms * 1_000 + 1, 30), ["quiet_put_p99_us"]);
        assert_eq!(failed_criteria(9_000, 31), ["noisy_done_per_second"]);

        let criteria_passed = |rejected, failed| {
            let quiet_stats = stats(&[("offered_per_second", 100), ("refused", rejected), ("failed", failed)]);
            quiet_account_criteria(&quiet_stats, 5.0).map(|criterion| criterion.passed)
        };

        assert_eq!(
            (criteria_passed(5, 0), criteria_passed(6, 0), criteria_passed(0, 1)),
            ([true; 2], [false, true], [true, false])
        );
    }
}
