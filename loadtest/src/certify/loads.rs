//! Phases without faults: warm-up, ramp, hold, overload and recovery, and load beside background jobs.

use super::{
    judge, mix,
    record::{PhaseTrace, Step},
    run::{Run, engine, sound},
};
use crate::{
    clock,
    limits::{COPIES_TIMEOUT, CROWD_MAX},
    load::{Phase as Stretch, PhaseResult},
};
use anyhow::Context as _;
use bulkhead_api::certificate::Threshold;
use bulkhead_model::certification::{Phase, Profile};
use std::{collections::BTreeMap, time::Duration};

/// The load of the warm-up, as a share of the declared rate.
const WARM_UP_SHARE: f64 = 0.5;
/// The most steps of a ramp, and the factor between the loads of two steps.
const STEPS: u32 = 16;
const STEPS_QUICK: u32 = 5;
const STEP: f64 = 1.25;
const STEP_QUICK: f64 = 2.0;
/// Keys of the account that overwrites and deletes.
const CHURN_KEYS: u32 = 200;
/// The highest p99 of served requests in an overload: a standing queue is noticed after a second, and short from then on.
const OVERLOAD_P99_US_MAX: u64 = 2_000_000;
/// Connections of each account in an overload: at least this many, or 0.25 for each request per second, enough for requests that take a
/// quarter of a second. With fewer, requests would wait in the load test and not in the cell.
const CROWD: u16 = 128;
const CROWD_PER_OFFERED: f64 = 0.25;
/// The name of the group whose figures are judged.
pub const TENANTS: &str = "tenants";

fn only(phases: &[PhaseResult]) -> anyhow::Result<&PhaseResult> {
    phases.first().context("a run has the stretches it was asked for")
}

/// Warms up connections and caches with a low load, and checks that the accounts were filled.
pub async fn warm_up(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let report = run.load(trace, run.declared() * WARM_UP_SHARE, run.lasts(Phase::WarmUp)).await?;
    trace.figures = judge::figures(only(&report.phases)?, TENANTS);
    let usage = run.subject.any(async |admin| admin.status().await).await?.usage;
    trace.figures.insert("objects".into(), usage.objects);
    trace.figures.insert("bytes".into(), usage.bytes);
    let wanted = run.main.keys();
    trace.require("objects", usage.objects, Threshold::AtLeast(wanted));
    trace.criteria.push(judge::nothing_failed(Phase::WarmUp, &trace.figures));
    sound(trace, &report);
    Ok(())
}

/// Raises the load step by step until the cell no longer keeps up. The last load that it kept up with is the knee.
pub async fn ramp(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let quick = run.profile == Profile::Quick;
    let (steps, step) = if quick { (STEPS_QUICK, STEP_QUICK) } else { (STEPS, STEP) };
    let lasts = run.lasts(Phase::Ramp) / steps;
    let mut offered = run.declared();
    let mut knee = 0.0_f64;
    let mut wrong = 0;
    for _ in 0..steps {
        let report = run.load(trace, offered, lasts).await?;
        let seen = judge::figures(only(&report.phases)?, TENANTS);
        let kept_up = judge::keeps_up(&run.subject.blueprint, &seen, 100);
        let figure = |name: &str| seen.get(name).copied().unwrap_or(0) as f64;
        let p99 = ["put_p99_us", "get_p99_us", "list_p99_us"].map(figure).into_iter().fold(0.0, f64::max);
        trace.steps.push(Step {
            offered_per_second: offered,
            done_per_second: figure("done_per_second"),
            p99_ms: p99 / 1_000.0,
            kept_up,
        });
        wrong += judge::wrong(&report);
        if !kept_up {
            break;
        }
        knee = offered;
        offered *= step;
    }
    run.knee = run.knee.max(knee);
    let declared = run.declared() as u64;
    trace.record("knee_per_second", knee.round() as u64, Threshold::AtLeast(declared));
    trace.criteria.push(judge::nothing_wrong(Phase::Ramp, wrong));
    Ok(())
}

/// Holds the declared load, and checks the objectives.
pub async fn hold(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let report = run.load(trace, run.declared(), run.lasts(Phase::Hold)).await?;
    trace.figures = judge::figures(only(&report.phases)?, TENANTS);
    let client = &report.client;
    trace.figures.insert("client_cpu_permille".into(), (client.cpu_share * 1_000.0) as u64);
    trace.figures.insert("client_late_p99_us".into(), (client.late_p99_ms * 1_000.0) as u64);
    run.require_objectives(trace, 100);
    let refused = trace.figures.get("refused").copied().unwrap_or(0);
    trace.require("refused", refused, Threshold::AtMost(0));
    if run.profile == Profile::Full {
        let bottleneck = u64::from(client.bottleneck().is_some());
        trace.require("load_test_was_the_bottleneck", bottleneck, Threshold::AtMost(0));
    }
    let missing = copies_missing(run).await?;
    trace.record("copies_missing", missing, Threshold::AtMost(0));
    sound(trace, &report);
    Ok(())
}

/// The number of missing and damaged chunk copies, once the third copies have had time to arrive. Each AZ holds
/// every chunk once, so an AZ with fewer chunks than the others has lost some, even if its nodes do not report them.
async fn copies_missing(run: &Run<'_>) -> anyhow::Result<u64> {
    let mut missing = 0;
    clock::wait_until(COPIES_TIMEOUT, async || {
        let Ok(nodes) = run.subject.storage().await else { return false };
        let mut by_az = BTreeMap::new();
        for node in &nodes {
            *by_az.entry(&node.az).or_insert(0) += run.subject.grown(node);
        }
        let most = by_az.values().copied().max().unwrap_or(0);
        let fewer = by_az.values().map(|chunks| most - chunks).sum();
        let said = nodes.iter().map(|node| node.missing + node.corrupt).sum();
        missing = u64::max(fewer, said);
        missing == 0
    })
    .await;
    run.subject.storage().await.map(|_| missing)
}

/// Overloads the cell by the blueprint's factor, then at once lowers the load below the declared one and measures the recovery.
pub async fn overload(run: &mut Run<'_>, trace: &mut PhaseTrace, recovery: &mut PhaseTrace) -> anyhow::Result<()> {
    let certification = run.subject.blueprint.certification;
    let declared = run.declared();
    let over = run.lasts(Phase::Overload);
    let after = run.lasts(Phase::Recovery);
    let percent = |percent: u64| percent as f64 / 100.0;
    let stretch =
        |phase: Phase, lasts: Duration, per_second: f64| Stretch::new(phase.name(), lasts, run.scale(per_second));
    let offered = run.knee.max(declared) * percent(certification.overload_percent);
    let crowd = (offered * CROWD_PER_OFFERED / f64::from(mix::ACCOUNTS)) as u16;
    let stretches = [
        stretch(Phase::Overload, over, offered),
        stretch(Phase::Recovery, after, declared * percent(certification.recovery_percent)),
    ];
    let began = run.now_ms();
    let report =
        run.main.crowded(crowd.clamp(CROWD, CROWD_MAX), &stretches, |progress| run.view.tick(progress)).await?;
    let over_ms = u64::try_from(over.as_millis()).unwrap_or(u64::MAX);
    trace.take(&report, began, |number| number == 0);
    recovery.take(&report, began, |number| number == 1);
    recovery.began_ms = began + over_ms;
    recovery.lasted_ms = u64::try_from(after.as_millis()).unwrap_or(u64::MAX);
    let [overloaded, recovered] = report.phases.as_slice() else { anyhow::bail!("two stretches were asked for") };

    trace.figures = judge::figures(overloaded, TENANTS);
    // Counts only answers that came during the overload.
    let answered: u64 = report.seconds.iter().filter(|tick| tick.phase == 0).map(|tick| tick.answered).sum();
    let goodput = (answered as f64 / over.as_secs_f64()) as u64;
    let least = (declared * percent(certification.goodput_percent)) as u64;
    trace.record("answered_per_second", goodput, Threshold::AtLeast(least));
    trace.criteria.push(judge::nothing_failed(Phase::Overload, &trace.figures));
    if run.profile == Profile::Full {
        // Only in the full profile: a growing queue takes longer than a quick phase to show, and a short one is allowed.
        for name in ["put_p99_us", "get_p99_us"] {
            let found = trace.figures.get(name).copied().unwrap_or(0);
            trace.require(name, found, Threshold::AtMost(OVERLOAD_P99_US_MAX));
        }
    }
    sound(trace, &report);

    recovery.figures = judge::figures(recovered, TENANTS);
    let found = judge::recovered_after_ms(&run.subject.blueprint, &report, 1);
    let most = (certification.recovery_seconds * 1_000).min(recovery.lasted_ms);
    recovery.record("recovered_after_ms", found, Threshold::AtMost(most));
    recovery.criteria.push(judge::nothing_failed(Phase::Recovery, &recovery.figures));
    Ok(())
}

/// Overwrites and deletes at the declared rate, so that garbage collection, compaction and scrub run beside the load.
pub async fn background(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let blueprint = &run.subject.blueprint;
    let (churn, _) = engine(run.subject, mix::churn(blueprint, CHURN_KEYS), &run.timetable, 5).await?;
    let stretch = Stretch::new(trace.phase.name(), run.lasts(Phase::Background), 1.0);
    let began = run.now_ms();
    let report = churn.run(&[stretch], |progress| run.view.tick(progress)).await?;
    trace.take(&report, began, |_| true);
    trace.figures = judge::figures(only(&report.phases)?, "churning");
    let storage = run.subject.storage().await?;
    let sum = |of: fn(&bulkhead_model::api::cell::NodeStorage) -> u64| storage.iter().map(of).sum::<u64>();
    let freed = sum(|node| node.freed_chunks);
    let read = sum(|node| node.scrub.read);
    trace.figures.insert("freed_chunks".into(), freed);
    trace.figures.insert("scrubbed_chunks".into(), read);
    trace.figures.insert("compacted_extents".into(), sum(|node| node.trash.removed_extents + node.trash.extents));
    run.require_objectives(trace, run.subject.blueprint.certification.degraded_percent);
    if run.profile == Profile::Full {
        // A quick phase is shorter than the grace period, during which deleted chunks are kept.
        trace.require("freed_chunks", freed, Threshold::AtLeast(1));
    }
    sound(trace, &report);
    run.others.push(churn);
    Ok(())
}
