//! `graynode`: simulates a gray failure, in which a node is running but responds late or not at all. Pauses one node of
//! a cell for a while and then slows it down, first a follower and then the leader. Prints the clients' latencies and
//! errors every second.
//!
//! A paused process keeps its connections open, so its failure can be detected only by timeouts. A process is slowed by
//! pausing and resuming it repeatedly.

use super::{
    probe_clients::ProbeClients,
    runner::{Fixture, Scenario},
};
use crate::{
    faults::{ClusterOptions, VictimProcess, Victims},
    service_under_test::ServiceOptions,
};
use bulkhead_loadtest::{clock, limits::AVAILABILITY_TIMEOUT, report::RequestLatencySummary};
use clap::Args;
use std::time::{Duration, Instant};

/// The time within which latency must return to normal. The other processes need one second plus one health probe to
/// detect the unresponsive node.
const RECOVERY_TIME_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct GrayNodeOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Number of clients; each sends 50 requests per second
    #[arg(long, default_value_t = 8)]
    clients: u64,
    /// Seconds for which the node is paused
    #[arg(long, default_value_t = 20)]
    pause_seconds: u64,
    /// Seconds for which the node is slowed
    #[arg(long, default_value_t = 15)]
    slow_seconds: u64,
    /// Percentage of the time that a slowed node is stopped
    #[arg(long, default_value_t = 90)]
    slow_percent: u64,
    /// Fail only on request errors, not on high latency
    #[arg(long)]
    lenient: bool,
}

/// Runs the test.
///
/// # Errors
/// Fails if a request fails, or latency does not recover in time.
pub async fn run(options: &GrayNodeOptions) -> anyhow::Result<()> {
    let scenario = Scenario::on_any_fleet("graynode", ClusterOptions::default(), 0);
    scenario.run(&options.service, async |fixture| run_scenario(fixture, options).await).await
}

async fn run_scenario(fixture: &Fixture, options: &GrayNodeOptions) -> anyhow::Result<()> {
    let probe_clients = ProbeClients::start(&fixture.account, options.clients, Duration::from_millis(20));
    let mut violations = Vec::new();

    for victim in [Victims::Follower, Victims::Leader] {
        anyhow::ensure!(
            wait_until_steady(&probe_clients, options.clients).await,
            "the clients' requests did not become steady within {AVAILABILITY_TIMEOUT:?}"
        );

        let started_at = clock::now();
        let baseline = measure_phase(&probe_clients, "before", Duration::from_secs(6)).await;
        let node = VictimProcess::identify(&victim.find(&fixture.cluster, &fixture.cell).await?[0])?;
        println!("{} is {victim}", node.name);

        let paused_node = node.pause()?;
        let paused_at = clock::now();
        measure_phase(&probe_clients, "paused", Duration::from_secs(options.pause_seconds)).await;
        violations.extend(recovery_time_violation(&probe_clients, paused_at, options.pause_seconds, &baseline));
        drop(paused_node);
        measure_phase(&probe_clients, "back", Duration::from_secs(8)).await;

        let pause_duration = Duration::from_millis(options.slow_percent.min(99));
        let slowed_at = clock::now();
        tokio::select! {
            _ = measure_phase(&probe_clients, "slowed", Duration::from_secs(options.slow_seconds)) => {}
            Err(error) = pause_intermittently(&node, pause_duration) => return Err(error),
        }
        violations.extend(recovery_time_violation(&probe_clients, slowed_at, options.slow_seconds, &baseline));
        measure_phase(&probe_clients, "well", Duration::from_secs(6)).await;

        let total = probe_clients.stats_between(started_at, clock::now());
        println!("in all: {total}");
        if total.failed_count() > 0 {
            violations.push(format!("{} of {} requests failed", total.failed_count(), total.requests));
        }
    }

    probe_clients.stop().await?;
    if options.lenient {
        violations.retain(|violation| violation.contains("failed"));
    }

    anyhow::ensure!(violations.is_empty(), "{}", violations.join("; "));
    println!("graynode passed");
    Ok(())
}

/// Waits until the service is steady: in the last second, all clients kept their rate and no request failed or was
/// slow. Returns `false` on timeout.
async fn wait_until_steady(probe_clients: &ProbeClients, client_count: u64) -> bool {
    const WINDOW: Duration = Duration::from_secs(1);
    // Each client sends 50 requests per second, of which 10% may be late.
    let min_requests = client_count * 45;
    clock::wait_until(AVAILABILITY_TIMEOUT, async || {
        let now = clock::now();
        let Some(from) = now.checked_sub(WINDOW) else { return false };
        let stats = probe_clients.stats_between(from, now);
        stats.requests as u64 >= min_requests && stats.failed_count() == 0 && stats.max < WINDOW / 2
    })
    .await
}

/// Waits for `duration` and prints the stats of each second. Returns the stats of the whole phase.
async fn measure_phase(probe_clients: &ProbeClients, name: &str, duration: Duration) -> RequestLatencySummary {
    let started_at = clock::now();
    let mut interval_start = started_at;
    while interval_start < started_at + duration {
        let interval_end = interval_start + Duration::from_secs(1);
        tokio::time::sleep_until(interval_end.into()).await;
        println!(
            "  {name:7} {:3} s: {}",
            (interval_end - started_at).as_secs(),
            probe_clients.stats_between(interval_start, interval_end)
        );
        interval_start = interval_end;
    }

    probe_clients.stats_between(started_at, interval_start)
}

/// Pauses and resumes the node in a loop.
async fn pause_intermittently(node: &VictimProcess, pause_duration: Duration) -> anyhow::Result<()> {
    loop {
        let paused_node = node.pause()?;
        tokio::time::sleep(pause_duration).await;
        drop(paused_node);
        tokio::time::sleep(Duration::from_millis(100).saturating_sub(pause_duration)).await;
    }
}

/// Returns a violation if the p99 latency took too long to return to normal.
fn recovery_time_violation(
    probe_clients: &ProbeClients,
    started_at: Instant,
    fault_seconds: u64,
    baseline: &RequestLatencySummary,
) -> Option<String> {
    let p99_limit = (baseline.p99 * 3).max(Duration::from_millis(50));
    let last_slow_second = (0..fault_seconds).rev().find(|second| {
        let from = started_at + Duration::from_secs(*second);
        probe_clients.stats_between(from, from + Duration::from_secs(1)).p99 > p99_limit
    });

    let recovery_seconds = last_slow_second.map_or(0, |second| second + 1);
    println!("  p99 within {:.0} ms again after {recovery_seconds} s", p99_limit.as_secs_f64() * 1000.0);
    let is_late = Duration::from_secs(recovery_seconds) > RECOVERY_TIME_MAX;
    is_late.then(|| format!("p99 was above {} ms for {recovery_seconds} s", p99_limit.as_millis()))
}
