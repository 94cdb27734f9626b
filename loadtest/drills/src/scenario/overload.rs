//! `overload`: offers more load than a cell can serve, equally from all of its accounts. Measures goodput, latency and
//! recovery.
//!
//! The test first finds the highest load that meets the latency objective, by raising the load step by step. Then it
//! offers 80% of that load, 150%, 300% and 80% again in an open loop: latency is measured from the time a request was
//! scheduled, and a request is counted in the second in which its response arrives. Before and after the overload, the
//! objective is checked in windows of five seconds.
//!
//! The test uses enough connections, from several addresses, that hardly any request waits for one; otherwise the run
//! is invalid and fails. On a single machine the load test competes with the cell for CPU, so options can reserve cores
//! for the test and limit the nodes' CPU time.

use super::{load, peak_memory::PeakMemoryMonitor};
use crate::{
    cpu_quota::CpuQuota,
    limits::{CONNECTION_WAIT_FRACTION_MAX, OVERLOAD_P99_MS},
    service_under_test::{ServiceOptions, ServiceUnderTest},
};
use bulkhead_loadtest::{
    fleet::{ProcessInfo, ProcessRole},
    load::{LoadEngine, LoadPhase, LoadReport, PhaseResult, ProgressDisplay},
    machine,
    report::write_json,
};
use clap::Args;
use std::{collections::BTreeMap, path::PathBuf, time::Duration};

#[derive(Debug, Args)]
pub struct OverloadOptions {
    #[command(flatten)]
    service: ServiceOptions,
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
    /// Total CPU limit for all nodes, in percent of one core; 0 means no limit. Use it to leave the load test enough
    /// CPU to overload the cell. Requires root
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
    /// Required rate of successful requests under overload, in percent of the highest load that meets the latency
    /// objective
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

/// The load before and after the overload, and the loads during it, in percent of the highest load that meets the
/// latency objective.
const NORMAL_LOAD_PERCENT: f64 = 80.0;
const OVERLOAD_PERCENTS: [f64; 2] = [150.0, 300.0];
/// The search for the highest load multiplies the load by `SEARCH_STEP_FACTOR` in each step, for at most
/// `SEARCH_STEPS_MAX` steps.
const SEARCH_STEP_FACTOR: f64 = 1.2;
const SEARCH_STEPS_MAX: usize = 32;
/// The length of the time window over which the latency objective is evaluated.
const EVALUATION_WINDOW_SECONDS: u64 = 5;
/// If less than this fraction of the load is served, the load exceeds the cell's capacity.
const SERVED_FRACTION_MIN: f64 = 0.95;
/// Under overload, a process's memory may grow by 50% plus this many bytes, because its queues are full.
const MEMORY_SLACK_BYTES: u64 = 64 << 20;
/// The number of file descriptors that this program needs in addition to its connections.
const EXTRA_OPEN_FILES: usize = 256;

/// Runs the test.
///
/// # Errors
/// Fails if goodput, latency, recovery time or memory use is worse than allowed, or a response is wrong.
pub async fn run(options: &OverloadOptions) -> anyhow::Result<()> {
    let mut workload = load::read_workload(&options.workload)?;
    workload.groups.iter_mut().for_each(|group| group.connections_per_account = options.connections);
    let accounts: usize = workload.groups.iter().map(|group| group.account_count as usize).sum();
    let connections = accounts * usize::from(options.connections);
    machine::raise_open_file_limit(connections + EXTRA_OPEN_FILES)?;

    let service = options.service.connect_or_start().await?;
    let engine = load::prepare_engine(&service, workload, load::AccountSource::NewInOneCell, 1).await?;
    let engine = engine.with_source_addresses(options.per_source);
    if options.own_cores > 0 {
        pin_processes_to_cores(&service, options.own_cores).await?;
    }

    let _cpu_limit = limit_node_cpu(&service, options.nodes_cpu).await?;
    let max_rate = find_max_rate(&engine, options).await?;
    println!("highest load within the objective: {max_rate:.0} requests/s");

    let memory_monitor = PeakMemoryMonitor::start(&service.cluster).await?;
    let run_phases = async |phases: Vec<LoadPhase>| {
        let before = CpuUsage::read(&service).await?;
        let report = load::run_and_print(&engine, &phases, ProgressDisplay::new()).await?;
        println!("CPU: {}", CpuUsage::read(&service).await?.format_since(&before));
        anyhow::Ok((report, memory_monitor.take_peaks()))
    };

    // The first run measures memory without overload. Overload and recovery are one run, without a pause in between.
    let phase_at = |percent: f64, seconds| phase_at_percent(percent, max_rate / engine.rate(), seconds);
    let normal_seconds =
        options.seconds.max(seconds_to_use_all_connections(connections, max_rate * NORMAL_LOAD_PERCENT / 100.0));
    let overload_phases = OVERLOAD_PERCENTS.map(|percent| phase_at(percent, options.seconds));
    let recovery_phases = (0..options.seconds.div_ceil(EVALUATION_WINDOW_SECONDS))
        .map(|_| phase_at(NORMAL_LOAD_PERCENT, EVALUATION_WINDOW_SECONDS));

    let (_, baseline_peaks) = run_phases(vec![phase_at(NORMAL_LOAD_PERCENT, normal_seconds)]).await?;
    let (report, overload_peaks) = run_phases(overload_phases.into_iter().chain(recovery_phases).collect()).await?;
    write_json(options.json.as_deref(), &report)?;

    let mut violations = find_violations(options, max_rate, &report);
    violations.extend(memory_growth_violations(&baseline_peaks, &overload_peaks));
    if options.report_only {
        return Ok(());
    }

    anyhow::ensure!(violations.is_empty(), "{}", violations.join("; "));
    println!("overload passed");
    Ok(())
}

/// Reserves the first cores of the machine for this program, router and control plane; the nodes get the others.
async fn pin_processes_to_cores(service: &ServiceUnderTest, reserved_cores: usize) -> anyhow::Result<()> {
    let cores = machine::core_count();
    anyhow::ensure!(
        reserved_cores < cores,
        "the machine has {cores} cores, and {reserved_cores} of them leave the cells none"
    );
    machine::pin_to_cores(std::process::id(), 0..reserved_cores)?;
    for ProcessInfo { role, pid, .. } in
        service.cluster.all_processes().await?.into_iter().filter(|process| process.alive)
    {
        let Some(pid) = pid else { continue };
        match role {
            ProcessRole::Router | ProcessRole::Dns | ProcessRole::Worker | ProcessRole::ControlPlane => {
                machine::pin_to_cores(pid, 0..reserved_cores)?
            }
            ProcessRole::Cell => machine::pin_to_cores(pid, reserved_cores..cores)?,
        }
    }

    Ok(())
}

/// Limits the nodes to `percent` of one core, unless it is 0.
async fn limit_node_cpu(service: &ServiceUnderTest, percent: u32) -> anyhow::Result<Option<CpuQuota>> {
    let nodes = service.cluster.processes_with_role(ProcessRole::Cell, None).await?;
    let pids: Vec<u32> = nodes.iter().filter(|node| node.alive).filter_map(|node| node.pid).collect();
    (percent > 0).then(|| CpuQuota::new(&pids, percent)).transpose()
}

/// CPU time used so far, in milliseconds by kind of process.
struct CpuUsage(BTreeMap<&'static str, u64>);

impl CpuUsage {
    async fn read(service: &ServiceUnderTest) -> anyhow::Result<Self> {
        let cpu_millis = |pid: u32| machine::process_stats(pid).map_or(0, |process| process.cpu_millis);
        let mut millis_by_role = BTreeMap::from([("load test", cpu_millis(std::process::id()))]);
        for ProcessInfo { role, pid, .. } in service.cluster.all_processes().await? {
            let role_name = match role {
                ProcessRole::Router => "router",
                ProcessRole::Dns => "dns",
                ProcessRole::Cell => "nodes",
                ProcessRole::Worker | ProcessRole::ControlPlane => "control plane",
            };
            *millis_by_role.entry(role_name).or_default() += pid.map_or(0, cpu_millis);
        }

        Ok(Self(millis_by_role))
    }

    fn format_since(&self, before: &Self) -> String {
        let seconds_used = |role_name: &str, current_millis: &u64| {
            current_millis.saturating_sub(before.0.get(role_name).copied().unwrap_or(0)) as f64 / 1_000.0
        };
        self.0
            .iter()
            .map(|(role_name, current_millis)| format!("{role_name} {:.1} s", seconds_used(role_name, current_millis)))
            .collect::<Vec<_>>()
            .join(", ")
    }
}

/// Returns the length of the warm-up, in seconds, after which nearly every connection has been used once. Each request
/// uses the connection of its account that has been idle the longest. Without the warm-up, the server memory for
/// connections that are first used during the overload would be attributed to the overload. Arrivals are random, so 20%
/// is added.
fn seconds_to_use_all_connections(connections: usize, per_second: f64) -> u64 {
    (connections as f64 * 1.2 / per_second).ceil() as u64
}

fn phase_at_percent(percent: f64, full_load_scale: f64, seconds: u64) -> LoadPhase {
    LoadPhase::new(format!("{percent:.0}%"), Duration::from_secs(seconds), full_load_scale * percent / 100.0)
}

/// Returns the highest request rate that meets the latency objective. Raises the load until the objective is missed
/// twice in a row, because a single miss may be caused by other activity on the machine. If the objective has not been
/// met at any load yet, two misses halve the load instead.
async fn find_max_rate(engine: &LoadEngine, options: &OverloadOptions) -> anyhow::Result<f64> {
    let mut max_rate = 0.0_f64;
    let mut offered_rate = options.from;
    let mut previous_step_missed_objective = false;
    for _ in 0..SEARCH_STEPS_MAX {
        let step = LoadPhase::new(
            format!("{offered_rate:.0}/s"),
            Duration::from_secs(EVALUATION_WINDOW_SECONDS),
            offered_rate / engine.rate(),
        );

        let report = engine.run(&[step], |_| {}).await?;
        let Some(result) = report.phases.first() else { anyhow::bail!("the run had no phase") };
        let served_rate = served_per_second(result);
        let p99 = p99_ms(result);
        println!("  offered {offered_rate:8.0}/s: done {served_rate:8.0}/s, p99 {p99:8.1} ms");

        if !meets_objective(options, result) {
            if previous_step_missed_objective && max_rate > 0.0 {
                break;
            }
            if previous_step_missed_objective {
                offered_rate /= 2.0;
            }
            previous_step_missed_objective = !previous_step_missed_objective;
            continue;
        }

        previous_step_missed_objective = false;
        if let Some(reason) = load_generator_bottleneck(options, &report) {
            anyhow::bail!("the load test was the bottleneck: {reason}");
        }

        max_rate = max_rate.max(served_rate);
        offered_rate *= SEARCH_STEP_FACTOR;
    }

    anyhow::ensure!(max_rate > 0.0, "p99 was above {} ms at every load", options.slo_p99_ms);
    Ok(max_rate)
}

fn served_per_second(phase: &PhaseResult) -> f64 {
    phase.groups.values().map(|group| group.total.per_second).sum()
}

/// Whether nearly all requests were served within the objective.
fn meets_objective(options: &OverloadOptions, phase: &PhaseResult) -> bool {
    let offered_rate = phase.groups.values().map(|group| group.offered).sum::<u64>() as f64 / phase.seconds;
    served_per_second(phase) >= offered_rate * SERVED_FRACTION_MIN && p99_ms(phase) <= options.slo_p99_ms
}

fn p99_ms(phase: &PhaseResult) -> f64 {
    phase.groups.values().map(|group| group.total.latency.p99_ms).fold(0.0, f64::max)
}

/// Returns the reason if the load generator itself was the bottleneck: requests waited for a connection, or were sent
/// late by more than 5% of the latency objective. Latency counts from when a request was due, so it is never
/// underestimated.
fn load_generator_bottleneck(options: &OverloadOptions, report: &LoadReport) -> Option<String> {
    let connection_wait_fraction = report.client_stats.connection_wait_share;
    let wait_reason = (connection_wait_fraction > CONNECTION_WAIT_FRACTION_MAX)
        .then(|| format!("{:.1}% of requests waited for a connection", connection_wait_fraction * 100.0));
    wait_reason.or_else(|| report.client_stats.bottleneck_reason_with_delay_limit(options.slo_p99_ms / 20.0))
}

/// Returns the requests served per second during the phase with this index.
fn goodput(report: &LoadReport, phase_index: usize) -> f64 {
    let ticks: Vec<_> = report.ticks.iter().filter(|tick| tick.phase == phase_index).collect();
    ticks.iter().map(|tick| tick.successes_completed_in_tick).sum::<u64>() as f64 / ticks.len().max(1) as f64
}

/// Returns all violations. The report's phases are those of [`OVERLOAD_PERCENTS`], followed by the recovery phases.
fn find_violations(options: &OverloadOptions, max_rate: f64, report: &LoadReport) -> Vec<String> {
    let mut violations: Vec<String> =
        report.wrong_responses.iter().map(|description| format!("wrong: {description}")).collect();
    violations.extend(load_generator_bottleneck(options, report));
    for (number, phase) in report.phases.iter().enumerate().take(OVERLOAD_PERCENTS.len()) {
        let served_rate = goodput(report, number);
        let min_rate = max_rate * options.goodput_percent / 100.0;
        println!(
            "at {}: {served_rate:.0}/s, {:.0}% of the highest load; p99 {:.0} ms",
            phase.name,
            served_rate * 100.0 / max_rate,
            p99_ms(phase)
        );

        if served_rate < min_rate {
            violations.push(format!("at {} goodput was {served_rate:.0}/s, {min_rate:.0}/s are required", phase.name));
        }

        let p99 = p99_ms(phase);
        let max_p99_ms = options.slo_p99_ms * 2.0;
        if p99 > max_p99_ms {
            violations.push(format!("at {} p99 was {p99:.0} ms, {max_p99_ms:.0} ms are allowed", phase.name));
        }
    }

    for phase in &report.phases {
        for (description, count) in phase.groups.values().flat_map(|group| &group.total.failures) {
            violations
                .push(format!("at {} {count} requests failed other than by a refusal: {description}", phase.name));
        }
    }

    violations.extend(recovery_time_violation(options, report));
    violations
}

/// Returns a violation if the objective was met too late after the overload ended.
fn recovery_time_violation(options: &OverloadOptions, report: &LoadReport) -> Option<String> {
    let recovery_phases = report.phases.get(OVERLOAD_PERCENTS.len()..)?;
    let first_recovered_index =
        recovery_phases.iter().rposition(|phase| !meets_objective(options, phase)).map_or(0, |last| last + 1);
    let recovery_seconds = recovery_phases[..first_recovered_index]
        .iter()
        .map(|phase| phase.seconds)
        .fold(0.0, |sum, seconds| sum + seconds);
    println!("the objective was met again {recovery_seconds:.0} s after the load fell");
    (recovery_seconds > f64::from(options.recovery_seconds))
        .then(|| format!("recovery took {recovery_seconds:.0} s, {} are allowed", options.recovery_seconds))
}

/// Returns a violation for each process whose memory grew more than full queues can explain.
fn memory_growth_violations(
    baseline_peaks: &BTreeMap<String, u64>,
    overload_peaks: &BTreeMap<String, u64>,
) -> Vec<String> {
    let mib = |bytes: u64| bytes >> 20;
    for (name, bytes) in baseline_peaks {
        let peak_bytes = overload_peaks.get(name).copied().unwrap_or_default();
        println!("memory of {name}: {} MiB, under overload {} MiB", mib(*bytes), mib(peak_bytes));
    }

    let violations = baseline_peaks.iter().filter_map(|(name, bytes)| {
        let max_bytes = bytes * 3 / 2 + MEMORY_SLACK_BYTES;
        let peak_bytes = overload_peaks.get(name).copied().unwrap_or_default();
        (peak_bytes > max_bytes)
            .then(|| format!("{name} grew to {} MiB, {} are allowed", mib(peak_bytes), mib(max_bytes)))
    });

    violations.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_loadtest::load::{ClientStats, GroupResult, LatencyQuantiles, RequestStats, TickResult};

    fn default_options() -> OverloadOptions {
        #[derive(clap::Parser)]
        struct Program {
            #[command(flatten)]
            overload: OverloadOptions,
        }
        <Program as clap::Parser>::parse_from(["overload"]).overload
    }

    /// A phase in which a thousand requests were due each second.
    fn phase_result(seconds: u64, per_second: f64, p99_ms: f64, failures: &[(&str, u64)]) -> PhaseResult {
        let total = RequestStats {
            succeeded: 1,
            per_second,
            bytes: 0,
            shed: 9,
            unsent: 0,
            skipped_no_free_key: 0,
            failures: failures.iter().map(|(description, count)| ((*description).to_owned(), *count)).collect(),
            latency: LatencyQuantiles { p99_ms, ..LatencyQuantiles::default() },
        };

        let group = GroupResult { offered: seconds * 1_000, total, kinds: BTreeMap::new() };
        PhaseResult {
            name: "150%".into(),
            seconds: seconds as f64,
            scale: 1.0,
            groups: BTreeMap::from([("g".into(), group)]),
        }
    }

    /// Builds a report with phases at 150% and 300% of the highest load, which serve `served_rates` requests per
    /// second. They are followed by 20 s of recovery, of which the first `slow_seconds` miss the latency objective.
    fn report(overload_phases: [PhaseResult; 2], served_rates: [u64; 2], slow_seconds: u64) -> LoadReport {
        let tick_at = |second: u32| TickResult {
            tick_number: second,
            phase: second as usize / 20,
            successes_completed_in_tick: served_rates[second as usize / 20],
            ..TickResult::default()
        };

        let recovery_phases = (0..20 / EVALUATION_WINDOW_SECONDS).map(|number| {
            let p99 = if number * EVALUATION_WINDOW_SECONDS < slow_seconds { 251.0 } else { 249.0 };
            phase_result(EVALUATION_WINDOW_SECONDS, 1_000.0, p99, &[])
        });

        LoadReport {
            workload: "mixed".into(),
            seed: 1,
            phases: overload_phases.into_iter().chain(recovery_phases).collect(),
            tick_seconds: 1.0,
            ticks: (0..40).map(tick_at).collect(),
            client_stats: ClientStats::default(),
            wrong_responses: Vec::new(),
            uncertain_keys: 0,
        }
    }

    #[test]
    fn low_goodput_high_latency_failures_and_late_recovery_are_violations() {
        let good_phase = || phase_result(20, 950.0, 400.0, &[]);
        let violations = |first, served_rates, slow_seconds| {
            find_violations(&default_options(), 1_000.0, &report([first, good_phase()], served_rates, slow_seconds))
        };
        let sufficient_rates = [950, 950];
        assert_eq!(violations(good_phase(), sufficient_rates, 10), Vec::<String>::new());
        assert_eq!(violations(good_phase(), [950, 899], 0).len(), 1, "goodput is counted by the time of the responses");
        assert_eq!(violations(phase_result(20, 950.0, 501.0, &[]), sufficient_rates, 0).len(), 1);
        assert_eq!(
            violations(phase_result(20, 950.0, 400.0, &[("500 InternalError", 1)]), sufficient_rates, 0).len(),
            1
        );
        assert_eq!(violations(good_phase(), sufficient_rates, 11).len(), 1);
    }

    #[test]
    fn objective_requires_nearly_all_requests_served_in_time() {
        let is_met =
            |served_rate, p99_ms| meets_objective(&default_options(), &phase_result(20, served_rate, p99_ms, &[]));
        assert!(is_met(950.0, 250.0));
        assert!(!is_met(949.0, 1.0) && !is_met(1_000.0, 251.0));
    }

    #[test]
    fn client_side_waiting_invalidates_the_run() {
        let mut report = report([phase_result(20, 1.0, 1.0, &[]), phase_result(20, 1.0, 1.0, &[])], [0; 2], 0);
        assert_eq!(load_generator_bottleneck(&default_options(), &report), None);
        report.client_stats.connection_wait_share = CONNECTION_WAIT_FRACTION_MAX * 2.0;
        assert!(load_generator_bottleneck(&default_options(), &report).is_some());
        report.client_stats = ClientStats { scheduling_delay_p99_ms: 50.0, ..ClientStats::default() };
        assert!(load_generator_bottleneck(&default_options(), &report).is_some());
    }

    #[test]
    fn excessive_memory_growth_is_a_violation() {
        let router_memory = |mib: u64| BTreeMap::from([("router".to_owned(), mib << 20)]);
        assert!(memory_growth_violations(&router_memory(100), &router_memory(214)).is_empty());
        assert_eq!(memory_growth_violations(&router_memory(100), &router_memory(215)).len(), 1);
    }
}
