//! `sickcell`: makes one cell stop, hang and return invalid responses in turn, while the tenants of another cell send
//! requests. Prints the tenants' latencies and errors before, during and after each fault, and the request rate at the
//! faulty cell when it recovers.

use super::{
    probe_clients::{ProbeClients, p99_limit},
    runner::{Fixture, Scenario},
};
use crate::{
    faults::{ClusterOptions, PausedProcess, VictimProcess, outage},
    service_under_test::ServiceOptions,
};
use anyhow::Context;
use bulkhead_loadtest::{
    clock,
    fleet::{Listener, LocalCluster, ProcessInfo},
    limits::{AVAILABILITY_TIMEOUT, RESTART_TIMEOUT},
    report::RequestLatencySummary,
};
use clap::Args;
use futures::future::{join, join_all};
use std::{fmt, time::Duration};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    task::JoinSet,
    time::timeout,
};

/// Interval over which requests to a cell are counted.
const RATE_SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// To detect retry storms, the request rate at a recovering cell may be at most the earlier rate times this factor,
/// plus [`RETRY_STORM_SLACK_PER_SECOND`].
const RETRY_STORM_FACTOR: f64 = 2.0;
const RETRY_STORM_SLACK_PER_SECOND: f64 = 50.0;

#[derive(Debug, Args)]
pub struct SickCellOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Clients of the healthy cell; each sends fifty requests per second
    #[arg(long, default_value_t = 8)]
    clients: u64,
    /// Clients of the faulty cell; each sends a hundred requests per second
    #[arg(long, default_value_t = 32)]
    sick_clients: u64,
    /// Seconds measured before and after the fault
    #[arg(long, default_value_t = 8)]
    seconds: u64,
    /// Duration of each fault in seconds
    #[arg(long, default_value_t = 15)]
    sick_seconds: u64,
    /// Allowed increase in the healthy cell's p99 latency, in percent; an increase of 20 ms is always allowed
    #[arg(long, default_value_t = 50)]
    tolerance_percent: u32,
}

/// The fault of the cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FaultKind {
    Stopped,
    Hung,
    InvalidResponses,
}

impl fmt::Display for FaultKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Stopped => "stopped",
            Self::Hung => "hung",
            Self::InvalidResponses => "garbled",
        })
    }
}

/// Runs all faults.
///
/// # Errors
/// Fails if tenants of the healthy cell see errors or a higher p99, or the faulty cell does not recover, or it receives
/// too many requests when it recovers.
pub async fn run(options: &SickCellOptions) -> anyhow::Result<()> {
    let scenario = Scenario::on_any_fleet("sick", ClusterOptions::default(), 0);
    scenario.run(&options.service, async |fixture| run_scenario(fixture, options).await).await
}

async fn run_scenario(fixture: &Fixture, options: &SickCellOptions) -> anyhow::Result<()> {
    let healthy_tenant = fixture.service.create_tenant_in("well", |cell| *cell != fixture.cell).await?;
    println!("cell {} stays healthy, cell {} gets the faults", healthy_tenant.cell, fixture.cell);

    let healthy = ProbeClients::start(&healthy_tenant.account, options.clients, Duration::from_millis(20));
    let faulty = ProbeClients::start(&fixture.account, options.sick_clients, Duration::from_millis(10));
    let mut violations = Vec::new();
    for fault_kind in [FaultKind::Stopped, FaultKind::Hung, FaultKind::InvalidResponses] {
        tokio::time::sleep(Duration::from_secs(3)).await;
        violations.extend(run_round(options, fixture, &healthy, &faulty, fault_kind).await?);
    }

    healthy.stop().await?;
    faulty.stop().await?;
    anyhow::ensure!(violations.is_empty(), "{}", violations.join("; "));
    println!("sickcell passed");
    Ok(())
}

async fn run_round(
    options: &SickCellOptions,
    fixture: &Fixture,
    healthy: &ProbeClients,
    faulty: &ProbeClients,
    fault_kind: FaultKind,
) -> anyhow::Result<Vec<String>> {
    let phase_duration = Duration::from_secs(options.seconds);
    let before = measure_phase(healthy, faulty, &format!("before {fault_kind}"), phase_duration).await;
    let nodes = fixture.nodes().await?;
    let mut counter = RequestCounter::new(&nodes).await?;
    let baseline_rate = counter.measure_rate(Duration::from_secs(1)).await;
    let cell_fault = CellFault::inject(&fixture.cluster, &nodes, fault_kind).await?;
    let during =
        measure_phase(healthy, faulty, &fault_kind.to_string(), Duration::from_secs(options.sick_seconds)).await;
    let name = format!("after {fault_kind}");
    let mut peak_rate = 0.0;
    let recovery = async {
        cell_fault.clear(&fixture.cluster).await?;
        anyhow::Ok(measure_phase(healthy, faulty, &name, phase_duration).await)
    };

    let after = tokio::select! {
        after = recovery => after?,
        () = counter.track_peak_rate(&mut peak_rate) => anyhow::bail!("counting ended before the cell was back"),
    };

    println!(
        "  requests at cell {}: {baseline_rate:.0}/s before, at most {peak_rate:.0}/s when it came back",
        fixture.cell
    );

    let has_recovered = clock::wait_until(AVAILABILITY_TIMEOUT, async || {
        let stats = faulty.measure(Duration::from_secs(1)).await;
        stats.requests > 0 && stats.failed_count() == 0
    })
    .await;

    anyhow::ensure!(has_recovered, "cell {} did not come back after it was {fault_kind}", fixture.cell);
    let max_p99 = p99_limit(before.p99, options.tolerance_percent);

    let mut violations = Vec::new();
    if peak_rate > baseline_rate * RETRY_STORM_FACTOR + RETRY_STORM_SLACK_PER_SECOND {
        violations.push(format!(
            "{fault_kind}: the recovering cell got {peak_rate:.0} requests/s, {baseline_rate:.0} before"
        ));
    }

    for (phase_name, stats) in [("during", &during), ("after", &after)] {
        if stats.failed_count() > 0 {
            violations
                .push(format!("{fault_kind}: {} requests to the other cell failed {phase_name}", stats.failed_count()));
        }

        if stats.p99 > max_p99 {
            violations.push(format!(
                "{fault_kind}: p99 of the other cell was {:?} {phase_name}, {:?} before",
                stats.p99, before.p99
            ));
        }
    }

    Ok(violations)
}

async fn measure_phase(
    healthy: &ProbeClients,
    faulty: &ProbeClients,
    name: &str,
    duration: Duration,
) -> RequestLatencySummary {
    let (healthy_stats, faulty_stats) = join(healthy.measure(duration), faulty.measure(duration)).await;
    println!("  {name:16} well: {healthy_stats}\n  {:16} sick: {faulty_stats}", "");
    healthy_stats
}

/// Counts the S3 requests that a cell's nodes have served.
struct RequestCounter {
    admin_apis: Vec<Listener>,
    /// The last known count of each node.
    last_counts: Vec<f64>,
}

impl RequestCounter {
    async fn new(nodes: &[ProcessInfo]) -> anyhow::Result<Self> {
        let admin_apis =
            nodes.iter().map(|process| process.listener("admin")).collect::<anyhow::Result<Vec<Listener>>>()?;
        let mut counter = Self { last_counts: vec![0.0; admin_apis.len()], admin_apis };
        counter.poll().await;
        Ok(counter)
    }

    /// Returns the number of requests that the nodes have served since the last poll that reached them.
    async fn poll(&mut self) -> f64 {
        let counts = join_all(self.admin_apis.iter().map(fetch_request_count)).await;
        let mut new_requests = 0.0;
        for (last_count, count) in self.last_counts.iter_mut().zip(counts) {
            // The requests of an unreachable node are counted when it responds again.
            let Some(count) = count else { continue };
            // A restarted node counts from zero.
            new_requests += if count < *last_count { count } else { count - *last_count };
            *last_count = count;
        }

        new_requests
    }

    /// Waits for `duration`, and returns the requests per second since the last poll.
    async fn measure_rate(&mut self, duration: Duration) -> f64 {
        let started_at = clock::now();
        tokio::time::sleep(duration).await;
        let new_requests = self.poll().await;
        new_requests / (clock::now() - started_at).as_secs_f64()
    }

    /// Records the highest rate of any half second, until cancelled.
    async fn track_peak_rate(&mut self, max_rate: &mut f64) {
        loop {
            *max_rate = f64::max(*max_rate, self.measure_rate(RATE_SAMPLE_INTERVAL).await);
        }
    }
}

/// Returns the request count of one node, or `None` if the node does not respond.
async fn fetch_request_count(admin_api: &Listener) -> Option<f64> {
    let text = timeout(RATE_SAMPLE_INTERVAL / 2, admin_api.get("/metrics")).await.ok()??;
    let counts = text.lines().filter(|line| line.starts_with("bulkhead_s3_requests_total"));
    Some(counts.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
}

/// A cell with a fault. Dropping it resumes paused processes.
#[derive(Default)]
struct CellFault<'n> {
    paused_nodes: Vec<PausedProcess>,
    killed_nodes: Vec<&'n str>,
    invalid_response_servers: JoinSet<()>,
}

impl<'n> CellFault<'n> {
    async fn inject(cluster: &LocalCluster, nodes: &'n [ProcessInfo], fault_kind: FaultKind) -> anyhow::Result<Self> {
        let mut cell_fault = Self::default();
        match fault_kind {
            FaultKind::Hung => {
                for process in nodes {
                    cell_fault.paused_nodes.push(VictimProcess::identify(process)?.pause()?);
                }
            }
            FaultKind::Stopped | FaultKind::InvalidResponses => {
                cell_fault.killed_nodes = outage::names(nodes);
                cluster.kill(&cell_fault.killed_nodes).await?;
            }
        }

        if fault_kind == FaultKind::InvalidResponses {
            for process in nodes {
                let address = process.address("s3")?;
                // A killed process releases its port only after its memory is freed.
                let listener = clock::retry(RESTART_TIMEOUT, async || TcpListener::bind(address).await).await.ok();
                cell_fault
                    .invalid_response_servers
                    .spawn(serve_invalid_responses(listener.with_context(|| format!("{address} stays in use"))?));
            }
        }

        Ok(cell_fault)
    }

    async fn clear(mut self, cluster: &LocalCluster) -> anyhow::Result<()> {
        self.invalid_response_servers.shutdown().await;
        self.paused_nodes.clear();
        outage::restart(cluster, &self.killed_nodes).await
    }
}

/// Responds to every connection with bytes that are not HTTP.
async fn serve_invalid_responses(listener: TcpListener) {
    let mut connections = JoinSet::new();
    while let Ok((stream, _)) = listener.accept().await {
        connections.spawn(send_invalid_response(stream));
        while connections.try_join_next().is_some() {}
    }
}

async fn send_invalid_response(mut stream: TcpStream) {
    let mut request = [0; 4096];
    // Errors do not matter, because the response is invalid anyway.
    if stream.read(&mut request).await.is_ok() {
        let _ = stream.write_all(b"\x16\x03\x01\x02\x00 this is not HTTP\r\n\r\n").await;
    }
}
