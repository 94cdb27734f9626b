//! Certification phases without faults: warm-up, ramp, steady load, overload and recovery, and load during background
//! jobs.

use super::{
    criteria,
    run::{CertificationRun, prepare_engine, require_no_wrong_responses},
    trace::{PhaseTrace, RampStep},
    workloads,
};
use crate::{
    clock,
    limits::{ALL_COPIES_WRITTEN_TIMEOUT, OVERLOAD_CONNECTIONS_MAX},
    load::{LoadPhase, PhaseResult},
};
use anyhow::Context as _;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::certification::{CertificationProfile, Phase};
use std::{collections::BTreeMap, time::Duration};

/// The load of the warm-up, as a fraction of the declared rate, which is the request rate that the blueprint declares.
const WARM_UP_SHARE: f64 = 0.5;
/// The maximum number of steps in which the ramp phase raises the load.
const RAMP_STEPS_MAX: u32 = 16;
const QUICK_RAMP_STEPS_MAX: u32 = 5;
const RAMP_STEP_FACTOR: f64 = 1.25;
const QUICK_RAMP_STEP_FACTOR: f64 = 2.0;
/// The number of keys of the account that overwrites and deletes objects in the background phase.
const CHURN_KEYS: u32 = 200;
/// The highest allowed p99 of served requests during an overload, in microseconds. A node needs a second to detect that
/// its queue does not drain, and keeps the queue short from then on.
const OVERLOAD_P99_US_MAX: u64 = 2_000_000;
/// The minimum number of connections for each account in an overload. At higher rates, the number is the requests per
/// second times [`ASSUMED_LATENCY_SECONDS`]. With fewer connections, requests would wait in the load generator and not
/// in the cell.
const OVERLOAD_CONNECTIONS_MIN: u16 = 128;
const ASSUMED_LATENCY_SECONDS: f64 = 0.25;
/// The name of the workload group whose stats are evaluated.
pub const TENANTS_GROUP: &str = "tenants";

fn first_phase(phases: &[PhaseResult]) -> anyhow::Result<&PhaseResult> {
    phases.first().context("a run has the stretches it was asked for")
}

/// Warms up connections and caches with a low load, and checks that the cell holds the test accounts' initial objects.
pub async fn warm_up(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let report =
        run.run_main_load(trace, run.declared_rate() * WARM_UP_SHARE, run.phase_duration(Phase::WarmUp)).await?;
    trace.stats = criteria::stats_of_group(first_phase(&report.phases)?, TENANTS_GROUP);

    let usage = run.tested_cell.call_any_node(async |admin| admin.status().await).await?.usage;
    trace.stats.insert("objects".into(), usage.objects);
    trace.stats.insert("bytes".into(), usage.bytes);

    let expected_objects = run.main.key_count();
    trace.add_criterion("objects", usage.objects, Threshold::AtLeast(expected_objects));
    trace.criteria.push(criteria::no_failures_criterion(Phase::WarmUp, &trace.stats));
    require_no_wrong_responses(trace, &report);
    Ok(())
}

/// Raises the load step by step until the cell no longer keeps up. Records the highest load that the cell sustained as
/// the stat `knee_per_second`.
pub async fn ramp(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let is_quick = run.profile == CertificationProfile::Quick;
    let (steps, step_factor) =
        if is_quick { (QUICK_RAMP_STEPS_MAX, QUICK_RAMP_STEP_FACTOR) } else { (RAMP_STEPS_MAX, RAMP_STEP_FACTOR) };
    let duration = run.phase_duration(Phase::Ramp) / steps;
    let mut offered_rate = run.declared_rate();
    let mut max_sustained_rate = 0.0_f64;
    let mut wrong_responses = 0;

    for _ in 0..steps {
        let report = run.run_main_load(trace, offered_rate, duration).await?;
        let step_stats = criteria::stats_of_group(first_phase(&report.phases)?, TENANTS_GROUP);
        let kept_up = criteria::keeps_up(&run.tested_cell.blueprint, &step_stats, 100);
        let stat = |name: &str| step_stats.get(name).copied().unwrap_or(0) as f64;
        let p99 = ["put_p99_us", "get_p99_us", "list_p99_us"].map(stat).into_iter().fold(0.0, f64::max);

        trace.ramp_steps.push(RampStep {
            offered_per_second: offered_rate,
            succeeded_per_second: stat("done_per_second"),
            p99_ms: p99 / 1_000.0,
            kept_up,
        });

        wrong_responses += criteria::count_wrong_responses(&report);
        if !kept_up {
            break;
        }

        max_sustained_rate = offered_rate;
        offered_rate *= step_factor;
    }

    run.max_sustained_rate = run.max_sustained_rate.max(highest_rate_without_backlog(&trace.ramp_steps, duration));
    let declared_rate = run.declared_rate() as u64;
    trace.add_stat_and_criterion(
        "knee_per_second",
        max_sustained_rate.round() as u64,
        Threshold::AtLeast(declared_rate),
    );
    trace.criteria.push(criteria::no_wrong_responses_criterion(Phase::Ramp, wrong_responses));
    Ok(())
}

/// Returns the highest rate whose requests took less time than their step. A step that is shorter than the latency
/// objective passes even while a backlog grows, and a longer overload at that rate would end in timeouts.
fn highest_rate_without_backlog(steps: &[RampStep], step_duration: Duration) -> f64 {
    let sustained = steps.iter().filter(|step| step.kept_up && step.p99_ms <= step_duration.as_millis() as f64);
    sustained.map(|step| step.offered_per_second).fold(0.0, f64::max)
}

/// Runs at the load that the blueprint declares, and checks the latency objectives.
pub async fn steady_load(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let report = run.run_main_load(trace, run.declared_rate(), run.phase_duration(Phase::SteadyLoad)).await?;
    trace.stats = criteria::stats_of_group(first_phase(&report.phases)?, TENANTS_GROUP);
    let client_stats = &report.client_stats;
    trace.stats.insert("client_cpu_permille".into(), (client_stats.cpu_share * 1_000.0) as u64);
    trace.stats.insert("client_late_p99_us".into(), (client_stats.scheduling_delay_p99_ms * 1_000.0) as u64);
    run.require_latency_objectives(trace, 100);

    let rejected = trace.stats.get("refused").copied().unwrap_or(0);
    trace.add_criterion("refused", rejected, Threshold::AtMost(0));
    if run.profile == CertificationProfile::Full {
        let was_client_bottleneck = u64::from(client_stats.bottleneck_reason().is_some());
        trace.add_criterion("load_test_was_the_bottleneck", was_client_bottleneck, Threshold::AtMost(0));
    }

    let missing = count_missing_copies(run).await?;
    trace.add_stat_and_criterion("copies_missing", missing, Threshold::AtMost(0));
    require_no_wrong_responses(trace, &report);
    Ok(())
}

/// Returns the number of missing and damaged chunk copies, after waiting until recent writes have all three copies.
/// Each AZ holds every chunk once, so an AZ with fewer chunks than the others has lost some, even if its nodes do not
/// report them.
async fn count_missing_copies(run: &CertificationRun<'_>) -> anyhow::Result<u64> {
    let mut missing = 0;
    clock::wait_until(ALL_COPIES_WRITTEN_TIMEOUT, async || {
        let Ok(storage_reports) = run.tested_cell.storage_reports().await else { return false };
        let mut chunks_by_az = BTreeMap::new();
        for node in &storage_reports {
            *chunks_by_az.entry(&node.az).or_insert(0) += run.tested_cell.chunks_received(node);
        }

        let max_chunks = chunks_by_az.values().copied().max().unwrap_or(0);
        let missing_by_az_comparison = chunks_by_az.values().map(|chunks| max_chunks - chunks).sum();
        let reported_missing = storage_reports.iter().map(|node| node.missing_copies + node.corrupt_chunks).sum();
        missing = u64::max(missing_by_az_comparison, reported_missing);
        missing == 0
    })
    .await;

    run.tested_cell.storage_reports().await.map(|_| missing)
}

/// Overloads the cell by the blueprint's `overload_percent`, then abruptly lowers the load below the declared rate, and
/// measures how long the cell takes to recover.
pub async fn overload(
    run: &mut CertificationRun<'_>,
    trace: &mut PhaseTrace,
    recovery_trace: &mut PhaseTrace,
) -> anyhow::Result<()> {
    let certification = run.tested_cell.blueprint.certification;
    let declared_rate = run.declared_rate();
    let overload_duration = run.phase_duration(Phase::Overload);
    let recovery_duration = run.phase_duration(Phase::Recovery);
    let percent = |percent: u64| percent as f64 / 100.0;
    let load_phase = |phase: Phase, duration: Duration, per_second: f64| {
        LoadPhase::new(phase.name(), duration, run.scale_for_rate(per_second))
    };
    let offered_rate = run.max_sustained_rate.max(declared_rate) * percent(certification.overload_percent);
    let connections = (offered_rate * ASSUMED_LATENCY_SECONDS / f64::from(workloads::ACCOUNT_COUNT)) as u16;
    let load_phases = [
        load_phase(Phase::Overload, overload_duration, offered_rate),
        load_phase(Phase::Recovery, recovery_duration, declared_rate * percent(certification.recovery_percent)),
    ];

    let started_ms = run.elapsed_ms();
    let report = run
        .main
        .run_with_connections(
            connections.clamp(OVERLOAD_CONNECTIONS_MIN, OVERLOAD_CONNECTIONS_MAX),
            &load_phases,
            |progress| run.progress_display.print_tick(progress),
        )
        .await?;

    let overload_ms = u64::try_from(overload_duration.as_millis()).unwrap_or(u64::MAX);
    trace.add_report(&report, started_ms, |phase_index| phase_index == 0);
    recovery_trace.add_report(&report, started_ms, |phase_index| phase_index == 1);
    recovery_trace.started_ms = started_ms + overload_ms;
    recovery_trace.duration_ms = u64::try_from(recovery_duration.as_millis()).unwrap_or(u64::MAX);

    let [overload_result, recovery_result] = report.phases.as_slice() else {
        anyhow::bail!("two stretches were asked for")
    };

    trace.stats = criteria::stats_of_group(overload_result, TENANTS_GROUP);
    // Counts only responses that arrived during the overload.
    let served_count: u64 =
        report.ticks.iter().filter(|tick| tick.phase == 0).map(|tick| tick.successes_completed_in_tick).sum();
    let goodput = (served_count as f64 / overload_duration.as_secs_f64()) as u64;
    let min_goodput = (declared_rate * percent(certification.goodput_percent)) as u64;
    trace.add_stat_and_criterion("answered_per_second", goodput, Threshold::AtLeast(min_goodput));
    trace.criteria.push(criteria::no_failures_criterion(Phase::Overload, &trace.stats));

    if run.profile == CertificationProfile::Full {
        // Check latency only in the full profile. Some queueing is allowed, and a quick phase is too short to show
        // whether the queue keeps growing.
        for name in ["put_p99_us", "get_p99_us"] {
            let measured = trace.stats.get(name).copied().unwrap_or(0);
            trace.add_criterion(name, measured, Threshold::AtMost(OVERLOAD_P99_US_MAX));
        }
    }

    require_no_wrong_responses(trace, &report);

    recovery_trace.stats = criteria::stats_of_group(recovery_result, TENANTS_GROUP);
    let recovery_ms = criteria::recovery_time_ms(&run.tested_cell.blueprint, &report, 1);
    let max_recovery_ms = (certification.recovery_seconds * 1_000).min(recovery_trace.duration_ms);
    recovery_trace.add_stat_and_criterion("recovered_after_ms", recovery_ms, Threshold::AtMost(max_recovery_ms));
    recovery_trace.criteria.push(criteria::no_failures_criterion(Phase::Recovery, &recovery_trace.stats));
    Ok(())
}

/// Overwrites and deletes at the declared rate, so that garbage collection, compaction and scrub run during the load.
pub async fn background_jobs(run: &mut CertificationRun<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let blueprint = &run.tested_cell.blueprint;
    let (churn_engine, _) =
        prepare_engine(run.tested_cell, workloads::churn(blueprint, CHURN_KEYS), &run.schedule, 5).await?;
    let load_phase = LoadPhase::new(trace.phase.name(), run.phase_duration(Phase::Background), 1.0);
    let started_ms = run.elapsed_ms();
    let report = churn_engine.run(&[load_phase], |progress| run.progress_display.print_tick(progress)).await?;
    trace.add_report(&report, started_ms, |_| true);
    trace.stats = criteria::stats_of_group(first_phase(&report.phases)?, "churning");

    let storage = run.tested_cell.storage_reports().await?;
    let sum = |field: fn(&bulkhead_model::api::cell::NodeStorage) -> u64| storage.iter().map(field).sum::<u64>();
    let freed_chunks = sum(|node| node.freed_chunks);
    let scrubbed_chunks = sum(|node| node.scrub.read_chunks);
    trace.stats.insert("freed_chunks".into(), freed_chunks);
    trace.stats.insert("scrubbed_chunks".into(), scrubbed_chunks);
    trace.stats.insert("compacted_extents".into(), sum(|node| node.trash.removed_extents + node.trash.extents));
    run.require_latency_objectives(trace, run.tested_cell.blueprint.certification.degraded_latency_percent);

    if run.profile == CertificationProfile::Full {
        // The quick profile skips this check, because its phase ends before the grace period for which deleted chunks
        // are kept.
        trace.add_criterion("freed_chunks", freed_chunks, Threshold::AtLeast(1));
    }

    require_no_wrong_responses(trace, &report);
    run.phase_engines.push(churn_engine);
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overload_is_not_based_on_a_step_that_left_a_backlog() {
        let steps = [(11.0, 50.0), (22.0, 320.0), (44.0, 900.0), (88.0, 4_000.0)].map(|(rate, p99_ms)| RampStep {
            offered_per_second: rate,
            succeeded_per_second: rate,
            p99_ms,
            kept_up: true,
        });

        assert_eq!(highest_rate_without_backlog(&steps, Duration::from_millis(320)), 22.0);
        assert_eq!(highest_rate_without_backlog(&steps, Duration::from_secs(5)), 88.0);
    }
}
