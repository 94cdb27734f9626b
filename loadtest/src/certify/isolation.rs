//! The isolation phase: measures quiet accounts beside one that sends ten times its limit and, in the full profile, beside one that has
//! no limit and sends more than the cell can serve.

use super::{
    judge::{self, Figures},
    mix,
    record::PhaseTrace,
    run::{Run, engine},
};
use crate::load::Phase as Stretch;
use anyhow::Context as _;
use bulkhead_api::certificate::{Criterion, Threshold};
use bulkhead_model::{
    AccountLimits, Blueprint,
    certification::{Phase, Profile},
};
use std::time::Duration;

/// A noisy account may exceed its rate by this many seconds' worth of requests: its burst, and what the nodes lend each other of its limit.
const BURST_SECONDS: f64 = 2.0;
/// The share of the quiet accounts' requests that may be refused while another account overloads the cell.
const QUIET_REFUSED_PERCENT: f64 = 1.0;
const QUIET: &str = "quiet";
const NOISY: &str = "noisy";

/// Loads the quiet accounts alone for half of the time, then beside the noisy one. The full profile adds an account without a limit.
pub async fn run(run: &mut Run<'_>, trace: &mut PhaseTrace) -> anyhow::Result<()> {
    let (workload, limit) = mix::neighbours(&run.subject.blueprint);
    let (engine, made) = engine(run.subject, workload, &run.timetable, 3).await?;
    let noisy = made.last().context("the noisy one is the last")?;
    run.subject.limit(noisy.id, AccountLimits { write_requests: Some(limit), ..AccountLimits::default() }).await?;
    let lasts = run.lasts(Phase::Isolation) / 2;
    let stretches = [Stretch::new("alone", lasts, 1.0).only(QUIET), Stretch::new("beside", lasts, 1.0)];
    let began = run.now_ms();
    let report = engine.run(&stretches, |progress| run.view.tick(progress)).await?;
    trace.take(&report, began, |_| true);
    let noise_ms = began + u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX);
    trace.events.push(super::record::Event {
        at_ms: noise_ms,
        what: format!("an account with a limit of {limit} writes/s sends ten times as many"),
    });
    let [calm, noise] = report.phases.as_slice() else { anyhow::bail!("two stretches were asked for") };
    let alone = judge::figures(calm, QUIET);
    let beside = judge::figures(noise, QUIET);
    let noisy = judge::figures(noise, NOISY);
    let seconds = lasts.as_secs_f64();
    trace.criteria.extend(judged(&run.subject.blueprint, [&alone, &beside, &noisy], limit, seconds));
    trace.figures = all(&alone, beside, &noisy);
    run.others.push(engine);
    let mut wrong = judge::wrong(&report);
    if run.profile == Profile::Full {
        wrong += crowd(run, trace, lasts).await?;
    }
    trace.criteria.push(judge::nothing_wrong(Phase::Isolation, wrong));
    Ok(())
}

/// Overloads the cell with an account that has no limit, so that only the fair queue protects the others. Returns the number of wrong
/// answers.
async fn crowd(run: &mut Run<'_>, trace: &mut PhaseTrace, lasts: Duration) -> anyhow::Result<usize> {
    let per_second = run.knee * run.subject.blueprint.certification.overload_percent as f64 / 100.0;
    let workload = mix::crowded(&run.subject.blueprint, per_second);
    let (engine, _) = engine(run.subject, workload, &run.timetable, 5).await?;
    run.event(trace, format!("an account without a limit sends {per_second:.0} requests/s"));
    let began = run.now_ms();
    let report = engine.run(&[Stretch::new("crowded", lasts, 1.0)], |progress| run.view.tick(progress)).await?;
    trace.take(&report, began, |_| true);
    let quiet = judge::figures(report.phases.first().context("a run has its stretch")?, QUIET);
    trace.criteria.extend(served(&quiet, lasts.as_secs_f64()));
    let named = quiet.into_iter().map(|(name, value)| (format!("crowded_{name}"), value));
    trace.figures.extend(named);
    run.others.push(engine);
    Ok(judge::wrong(&report))
}

/// Criteria: at most [`QUIET_REFUSED_PERCENT`] of the quiet accounts' requests were refused, and none failed.
fn served(quiet: &Figures, seconds: f64) -> [Criterion; 2] {
    let figure = |name: &str| quiet.get(name).copied().unwrap_or(0);
    let most = figure("offered_per_second") as f64 * seconds * QUIET_REFUSED_PERCENT / 100.0;
    let at_most = |name: &str, most| {
        Criterion::new(Phase::Isolation, format!("crowded_quiet_{name}"), figure(name), Threshold::AtMost(most))
    };
    [at_most("refused", most as u64), at_most("failed", 0)]
}

/// Criteria: the quiet accounts' p99 may grow by the blueprint's factor or up to the objective, and the noisy one gets at most its limit.
fn judged(blueprint: &Blueprint, [alone, beside, noisy]: [&Figures; 3], limit: u64, seconds: f64) -> Vec<Criterion> {
    let slo = &blueprint.slo;
    let percent = blueprint.certification.neighbour_percent;
    let mut criteria = vec![judge::nothing_failed(Phase::Isolation, beside)];
    for (name, objective) in [("put_p99_us", slo.put_p99_ms), ("get_p99_us", slo.get_p99_ms)] {
        let (Some(before), Some(with)) = (alone.get(name), beside.get(name)) else { continue };
        let most = (before * percent / 100).max(objective * 1_000);
        criteria.push(Criterion::new(Phase::Isolation, format!("quiet_{name}"), *with, Threshold::AtMost(most)));
    }
    let done = noisy.get("done_per_second").copied().unwrap_or(0);
    let most = (limit as f64 * (seconds + BURST_SECONDS) / seconds) as u64;
    criteria.push(Criterion::new(Phase::Isolation, "noisy_done_per_second", done, Threshold::AtMost(most)));
    criteria
}

/// The quiet accounts' figures beside the noisy one; with the prefix `alone`, theirs without it, and with `noisy`, those of the noisy one.
fn all(alone: &Figures, beside: Figures, noisy: &Figures) -> Figures {
    let mut figures = beside;
    let prefixed =
        |prefix: &str, of: &Figures, name: &str| of.get(name).map(|value| (format!("{prefix}_{name}"), *value));
    figures.extend(["put_p99_us", "get_p99_us"].iter().filter_map(|name| prefixed("alone", alone, name)));
    let names = ["offered_per_second", "done_per_second", "refused"];
    figures.extend(names.iter().filter_map(|name| prefixed("noisy", noisy, name)));
    figures
}

#[cfg(test)]
mod tests {
    use super::*;

    fn dev() -> Blueprint {
        Blueprint::parse(include_str!("../../../blueprints/dev.toml")).expect("valid")
    }

    #[test]
    fn an_unfair_queue_shows_in_what_the_noisy_account_gets_and_in_what_the_quiet_ones_wait() {
        let dev = dev();
        let figures =
            |pairs: &[(&str, u64)]| pairs.iter().map(|(name, value)| ((*name).to_owned(), *value)).collect::<Figures>();
        let alone = figures(&[("put_p99_us", 5_000)]);
        let failed = |beside: u64, noisy: u64| {
            let beside = figures(&[("put_p99_us", beside)]);
            let noisy = figures(&[("done_per_second", noisy)]);
            let criteria = judged(&dev, [&alone, &beside, &noisy], 15, 2.0);
            criteria
                .iter()
                .filter(|criterion| !criterion.passed)
                .map(|criterion| criterion.what.clone())
                .collect::<Vec<_>>()
        };
        assert_eq!(failed(9_000, 30), Vec::<String>::new());
        assert_eq!(failed(dev.slo.put_p99_ms * 1_000 + 1, 30), ["quiet_put_p99_us"]);
        assert_eq!(failed(9_000, 31), ["noisy_done_per_second"]);
        let crowded = |refused, failed| {
            let quiet = figures(&[("offered_per_second", 100), ("refused", refused), ("failed", failed)]);
            served(&quiet, 5.0).map(|criterion| criterion.passed)
        };
        assert_eq!((crowded(5, 0), crowded(6, 0), crowded(0, 1)), ([true; 2], [false, true], [true, false]));
    }
}
