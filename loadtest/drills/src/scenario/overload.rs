//! `overload`: offers more than a cell can serve, from all of its accounts alike. Measures goodput, latency and recovery.
//!
//! The test first finds the highest load that meets the latency objective, by raising the load step by step. Then it offers 80% of it,
//! 150%, 300% and 80% again in an open loop: latency counts from when a request was due, and a request counts in the second of its answer.
//! Before and after the overload the objective is checked over five seconds at a time.
//!
//! There are enough connections, from several addresses, that hardly any request waits for one; otherwise the run is invalid and fails. On
//! one machine the load test competes with the cell for CPU, so it can be given its own cores, and the nodes a smaller share.

use super::{load, peaks::Peaks};
use crate::{
    cpu_share::CpuShare,
    limits::{OVERLOAD_P99_MS, OVERLOAD_WAITED_MAX},
    settings::{Service, Site},
};
use anyhow::Context as _;
use bulkhead_loadtest::{
    fleet::{ListedProcess, Role},
    load::{Engine, Phase, PhaseResult, Report, View},
    machine,
};
use clap::Args;
use std::{collections::BTreeMap, path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub struct Overload {
    #[command(flatten)]
    service: Service,
    /// A built-in workload (writes, mixed, small, large, neighbours) or the path of a .toml file
    #[arg(long, default_value = "writes")]
    workload: String,
    /// Connections per account
    #[arg(long, default_value_t = 400)]
    connections: u16,
    /// Connections per source address
    #[arg(long, default_value_t = 500)]
    per_source: u32,
    /// Cores reserved for the load test, router and control plane; nodes use the rest. 0 reserves none
    #[arg(long, default_value_t = 0)]
    own_cores: usize,
    /// Total CPU limit for all nodes, in percent of one core; 0 means no limit. Use it to leave the load test enough CPU to overload the cell.
    /// Requires root
    #[arg(long, default_value_t = 0)]
    nodes_cpu: u32,
    /// Seconds per load level
    #[arg(long, default_value_t = 20)]
    seconds: u64,
    /// Initial requests per second when searching for the maximum load
    #[arg(long, default_value_t = 300.0)]
    from: f64,
    /// p99 latency objective in milliseconds; doubled during overload
    #[arg(long, default_value_t = OVERLOAD_P99_MS)]
    slo_p99_ms: f64,
    /// Required rate of successful requests under overload, in percent of the highest load that meets the latency objective
    #[arg(long, default_value_t = 90.0)]
    goodput_percent: f64,
    /// Seconds allowed for latency to meet the objective again after the overload ends
    #[arg(long, default_value_t = 10)]
    recovery_seconds: u32,
    /// Report results without enforcing limits
    #[arg(long)]
    report_only: bool,
    /// Also write the results of overload and recovery to this file, as JSON; `report` plots them
    #[arg(long)]
    json: Option<PathBuf>,
}

/// Load levels in percent of the highest load: before and after the overload, and during it.
const CALM: f64 = 80.0;
const OVER: [f64; 2] = [150.0, 300.0];
/// The search raises the load by this factor, at most this many times.
const STEP: f64 = 1.2;
const STEPS_MAX: usize = 32;
/// Seconds over which the objective is judged.
const JUDGED_SECONDS: u64 = 5;
/// If less than this part of the load is served, the highest load has been passed.
const BEHIND: f64 = 0.95;
/// Memory may grow by half plus this much while queues are full. Bytes.
const MEMORY_SLACK: u64 = 64 << 20;
/// Open files of this program besides its connections.
const FILES: usize = 256;

/// Runs the test.
///
/// # Errors
/// When goodput, latency, recovery or memory is worse than allowed, or an answer was wrong.
pub async fn run(overload: &Overload) -> anyhow::Result<()> {
    let mut workload = load::read(&overload.workload)?;
    workload.groups.iter_mut().for_each(|group| group.connections = overload.connections);
    let count = |group: &bulkhead_loadtest::load::Group| group.accounts as usize * usize::from(group.connections);
    let connections = workload.groups.iter().map(count).sum::<usize>();
    machine::raise_open_files(connections + FILES)?;
    let base: f64 = workload.groups.iter().map(|group| group.rate * f64::from(group.accounts)).sum();
    let site = overload.service.open().await?;
    let accounts = load::accounts(&site, &workload, load::Whose::OfOneCell).await?;
    eprintln!("filling {} accounts", accounts.len());
    let engine = Engine::prepare(workload, accounts, 1).await?.from_sources(overload.per_source);
    if overload.own_cores > 0 {
        part(&site, overload.own_cores).await?;
    }
    let _share = share(&site, overload.nodes_cpu).await?;
    let most = find(&engine, base, overload).await?;
    println!("highest load within the objective: {most:.0} requests/s");
    let peaks = Peaks::watch(&site.cluster).await?;
    let mut reports = Vec::new();
    let mut memory = Vec::new();
    // The first run measures memory without overload. Overload and recovery are one run, without a pause in between.
    let load = |percent: f64, seconds| phase(percent, most / base, seconds);
    let calm = overload.seconds.max(until_all_are_used(connections, most * CALM / 100.0));
    let under = OVER.map(|percent| load(percent, overload.seconds));
    let after = (0..overload.seconds.div_ceil(JUDGED_SECONDS)).map(|_| load(CALM, JUDGED_SECONDS));
    for phases in [vec![load(CALM, calm)], under.into_iter().chain(after).collect()] {
        let before = Used::read(&site).await?;
        let mut view = View::new();
        let report = engine.run(&phases, |progress| view.tick(progress)).await?;
        view.end();
        println!("{}", report.text());
        println!("CPU: {}", Used::read(&site).await?.since(&before));
        reports.push(report);
        memory.push(peaks.take());
    }
    let [_, report] = reports.as_slice() else { anyhow::bail!("two runs were made") };
    if let Some(path) = &overload.json {
        std::fs::write(path, serde_json::to_vec_pretty(report)?)
            .with_context(|| format!("writing {}", path.display()))?;
    }
    let mut complaints = judge(overload, most, report);
    complaints.extend(grown(&memory[0], &memory[1]));
    if overload.report_only {
        return Ok(());
    }
    anyhow::ensure!(complaints.is_empty(), "{}", complaints.join("; "));
    println!("overload passed");
    Ok(())
}

/// Reserves the first cores of the machine for this program, router and control plane; the nodes get the others.
async fn part(site: &Site, own: usize) -> anyhow::Result<()> {
    let cores = machine::cores();
    anyhow::ensure!(own < cores, "the machine has {cores} cores, and {own} of them leave the cells none");
    machine::run_on(std::process::id(), 0..own)?;
    for ListedProcess { role, pid, .. } in site.cluster.list().await?.into_iter().filter(|row| row.alive) {
        let Some(pid) = pid else { continue };
        match role {
            Role::Router | Role::Dns | Role::Worker | Role::ControlPlane => machine::run_on(pid, 0..own)?,
            Role::Cell => machine::run_on(pid, own..cores)?,
        }
    }
    Ok(())
}

/// Limits the nodes to `percent` of one core, unless it is 0.
async fn share(site: &Site, percent: u32) -> anyhow::Result<Option<CpuShare>> {
    let nodes = site.cluster.list().await?.into_iter().filter(|row| row.alive && row.role == Role::Cell);
    let pids: Vec<u32> = nodes.filter_map(|row| row.pid).collect();
    (percent > 0).then(|| CpuShare::of(&pids, percent)).transpose()
}

/// CPU time used so far, in milliseconds by kind of process.
struct Used(BTreeMap<&'static str, u64>);

impl Used {
    async fn read(site: &Site) -> anyhow::Result<Self> {
        let millis = |pid: u32| machine::process(pid).map_or(0, |process| process.cpu_millis);
        let mut used = BTreeMap::from([("load test", millis(std::process::id()))]);
        for ListedProcess { role, pid, .. } in site.cluster.list().await? {
            let who = match role {
                Role::Router => "router",
                Role::Dns => "dns",
                Role::Cell => "nodes",
                Role::Worker | Role::ControlPlane => "control plane",
            };
            *used.entry(who).or_default() += pid.map_or(0, millis);
        }
        Ok(Self(used))
    }

    fn since(&self, before: &Self) -> String {
        let used = |who: &str, now: &u64| now.saturating_sub(before.0.get(who).copied().unwrap_or(0)) as f64 / 1_000.0;
        self.0.iter().map(|(who, now)| format!("{who} {:.1} s", used(who, now))).collect::<Vec<_>>().join(", ")
    }
}

/// Seconds until nearly every connection was used. A request goes to the connection of its account that was idle the longest. Without this
/// the memory of unused connections would be attributed to the overload. Arrivals are random, so a fifth is added.
fn until_all_are_used(connections: usize, per_second: f64) -> u64 {
    (connections as f64 * 1.2 / per_second).ceil() as u64
}

fn phase(percent: f64, scale_of_all: f64, seconds: u64) -> Phase {
    Phase::new(format!("{percent:.0}%"), Duration::from_secs(seconds), scale_of_all * percent / 100.0)
}

/// Raises the load until the objective is missed twice in a row; one miss may be the machine's fault. If it was never met, the load is
/// halved. Returns the highest throughput within the objective, per second.
async fn find(engine: &Engine, base: f64, overload: &Overload) -> anyhow::Result<f64> {
    let mut most = 0.0_f64;
    let mut offered = overload.from;
    let mut has_missed = false;
    for _ in 0..STEPS_MAX {
        let step = Phase::new(format!("{offered:.0}/s"), Duration::from_secs(JUDGED_SECONDS), offered / base);
        let report = engine.run(&[step], |_| {}).await?;
        let Some(seen) = report.phases.first() else { anyhow::bail!("the run had no phase") };
        let done = done(seen);
        let p99 = p99_ms(seen);
        println!("  offered {offered:8.0}/s: done {done:8.0}/s, p99 {p99:8.1} ms");
        if !is_kept(overload, seen) {
            if has_missed && most > 0.0 {
                break;
            }
            if has_missed {
                offered /= 2.0;
            }
            has_missed = !has_missed;
            continue;
        }
        has_missed = false;
        if let Some(why) = no_measure(overload, &report) {
            anyhow::bail!("the load test was the bottleneck: {why}");
        }
        most = most.max(done);
        offered *= STEP;
    }
    anyhow::ensure!(most > 0.0, "p99 was above {} ms at every load", overload.slo_p99_ms);
    Ok(most)
}

fn done(phase: &PhaseResult) -> f64 {
    phase.groups.values().map(|group| group.total.per_second).sum()
}

/// Whether nearly all requests were served within the objective.
fn is_kept(overload: &Overload, phase: &PhaseResult) -> bool {
    let offered = phase.groups.values().map(|group| group.offered).sum::<u64>() as f64 / phase.seconds;
    done(phase) >= offered * BEHIND && p99_ms(phase) <= overload.slo_p99_ms
}

fn p99_ms(phase: &PhaseResult) -> f64 {
    phase.groups.values().map(|group| group.total.latency.p99_ms).fold(0.0, f64::max)
}

/// The reason if the load test was the bottleneck: requests waited for a connection, or were sent late by more than a twentieth of the
/// objective. Latency counts from when a request was due, so it is never underestimated.
fn no_measure(overload: &Overload, report: &Report) -> Option<String> {
    let waited = report.client.waited;
    let waits =
        (waited > OVERLOAD_WAITED_MAX).then(|| format!("{:.1}% of requests waited for a connection", waited * 100.0));
    waits.or_else(|| report.client.bottleneck_beyond(overload.slo_p99_ms / 20.0))
}

/// Requests answered per second during a phase.
fn goodput(report: &Report, phase: usize) -> f64 {
    let seconds: Vec<_> = report.seconds.iter().filter(|second| second.phase == phase).collect();
    seconds.iter().map(|second| second.answered).sum::<u64>() as f64 / seconds.len().max(1) as f64
}

/// All violations. Pure. The report's phases are those of [`OVER`] and the recovery after them.
fn judge(overload: &Overload, most: f64, report: &Report) -> Vec<String> {
    let mut complaints: Vec<String> = report.wrong.iter().map(|what| format!("wrong: {what}")).collect();
    complaints.extend(no_measure(overload, report));
    for (number, phase) in report.phases.iter().enumerate().take(OVER.len()) {
        let done = goodput(report, number);
        let least = most * overload.goodput_percent / 100.0;
        println!(
            "at {}: {done:.0}/s, {:.0}% of the highest load; p99 {:.0} ms",
            phase.name,
            done * 100.0 / most,
            p99_ms(phase)
        );
        if done < least {
            complaints.push(format!("at {} goodput was {done:.0}/s, {least:.0}/s are required", phase.name));
        }
        let p99 = p99_ms(phase);
        let allowed = overload.slo_p99_ms * 2.0;
        if p99 > allowed {
            complaints.push(format!("at {} p99 was {p99:.0} ms, {allowed:.0} ms are allowed", phase.name));
        }
    }
    for phase in &report.phases {
        for (what, count) in phase.groups.values().flat_map(|group| &group.total.failures) {
            complaints.push(format!("at {} {count} requests failed other than by a refusal: {what}", phase.name));
        }
    }
    complaints.extend(late(overload, report));
    complaints
}

/// A violation if the objective was met too late after the load fell.
fn late(overload: &Overload, report: &Report) -> Option<String> {
    let after = report.phases.get(OVER.len()..)?;
    let until = after.iter().rposition(|phase| !is_kept(overload, phase)).map_or(0, |last| last + 1);
    let took = after[..until].iter().map(|phase| phase.seconds).fold(0.0, |all, one| all + one);
    println!("the objective was met again {took:.0} s after the load fell");
    (took > f64::from(overload.recovery_seconds))
        .then(|| format!("recovery took {took:.0} s, {} are allowed", overload.recovery_seconds))
}

/// Processes whose memory grew more than full queues explain.
fn grown(before: &BTreeMap<String, u64>, during: &BTreeMap<String, u64>) -> Vec<String> {
    let mib = |bytes: u64| bytes >> 20;
    for (name, bytes) in before {
        let most = during.get(name).copied().unwrap_or_default();
        println!("memory of {name}: {} MiB, under overload {} MiB", mib(*bytes), mib(most));
    }
    let over = before.iter().filter_map(|(name, bytes)| {
        let allowed = bytes * 3 / 2 + MEMORY_SLACK;
        let most = during.get(name).copied().unwrap_or_default();
        (most > allowed).then(|| format!("{name} grew to {} MiB, {} are allowed", mib(most), mib(allowed)))
    });
    over.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_loadtest::load::{ClientFigures, GroupResult, KindResult, Quantiles, SecondResult};

    fn overload() -> Overload {
        #[derive(clap::Parser)]
        struct Program {
            #[command(flatten)]
            overload: Overload,
        }
        <Program as clap::Parser>::parse_from(["overload"]).overload
    }

    /// A phase in which a thousand requests were due each second.
    fn seen(seconds: u64, per_second: f64, p99_ms: f64, failures: &[(&str, u64)]) -> PhaseResult {
        let total = KindResult {
            done: 1,
            per_second,
            bytes: 0,
            shed: 9,
            unsent: 0,
            without_key: 0,
            failures: failures.iter().map(|(what, count)| ((*what).to_owned(), *count)).collect(),
            latency: Quantiles { p99_ms, ..Quantiles::default() },
        };
        let group = GroupResult { offered: seconds * 1_000, total, kinds: BTreeMap::new() };
        PhaseResult {
            name: "150%".into(),
            seconds: seconds as f64,
            scale: 1.0,
            groups: BTreeMap::from([("g".into(), group)]),
        }
    }

    /// A report: 150% and 300% with `answered` requests per second, then 20 s of recovery that are slow for `slow_after` seconds.
    fn report(over: [PhaseResult; 2], answered: [u64; 2], slow_after: u64) -> Report {
        let second = |second: u32| SecondResult {
            second,
            phase: second as usize / 20,
            answered: answered[second as usize / 20],
            ..SecondResult::default()
        };
        let after = (0..20 / JUDGED_SECONDS).map(|number| {
            let p99 = if number * JUDGED_SECONDS < slow_after { 251.0 } else { 249.0 };
            seen(JUDGED_SECONDS, 1_000.0, p99, &[])
        });
        Report {
            workload: "mixed".into(),
            seed: 1,
            phases: over.into_iter().chain(after).collect(),
            tick_seconds: 1.0,
            seconds: (0..40).map(second).collect(),
            client: ClientFigures::default(),
            wrong: Vec::new(),
            doubtful_keys: 0,
        }
    }

    #[test]
    fn less_goodput_slow_answers_failures_and_a_late_recovery_are_found() {
        let good = || seen(20, 950.0, 400.0, &[]);
        let complaints = |first, answered, slow| judge(&overload(), 1_000.0, &report([first, good()], answered, slow));
        let enough = [950, 950];
        assert_eq!(complaints(good(), enough, 10), Vec::<String>::new());
        assert_eq!(complaints(good(), [950, 899], 0).len(), 1, "counted when the answers came");
        assert_eq!(complaints(seen(20, 950.0, 501.0, &[]), enough, 0).len(), 1);
        assert_eq!(complaints(seen(20, 950.0, 400.0, &[("500 InternalError", 1)]), enough, 0).len(), 1);
        assert_eq!(complaints(good(), enough, 11).len(), 1);
    }

    #[test]
    fn a_promise_is_kept_when_nearly_all_is_done_and_soon() {
        let kept = |done, p99_ms| is_kept(&overload(), &seen(20, done, p99_ms, &[]));
        assert!(kept(950.0, 250.0));
        assert!(!kept(949.0, 1.0) && !kept(1_000.0, 251.0));
    }

    #[test]
    fn a_run_in_which_requests_waited_for_the_load_test_is_no_measure() {
        let mut report = report([seen(20, 1.0, 1.0, &[]), seen(20, 1.0, 1.0, &[])], [0; 2], 0);
        assert_eq!(no_measure(&overload(), &report), None);
        report.client.waited = OVERLOAD_WAITED_MAX * 2.0;
        assert!(no_measure(&overload(), &report).is_some());
        report.client = ClientFigures { late_p99_ms: 50.0, ..ClientFigures::default() };
        assert!(no_measure(&overload(), &report).is_some());
    }

    #[test]
    fn memory_that_grows_with_the_queues_is_found() {
        let of = |mib: u64| BTreeMap::from([("router".to_owned(), mib << 20)]);
        assert!(grown(&of(100), &of(214)).is_empty());
        assert_eq!(grown(&of(100), &of(215)).len(), 1);
    }
}
