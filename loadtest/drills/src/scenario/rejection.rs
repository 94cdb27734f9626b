//! The `refusal` command: compares the CPU time that a cell's nodes need to reject a PUT with the time that they need
//! to serve it.
//!
//! Requests go straight to a node. Two kinds of rejection are measured: by admission control, and by an account's rate
//! limit. The first is triggered with an expired deadline, which costs the same as a rejection because of a full queue.
//! The run fails if either costs more than a tenth of serving the PUT.

use super::{
    bench::{find_serving_node, local_processes},
    runner::{Fixture, Scenario},
};
use crate::{faults::ClusterOptions, service_under_test::ServiceOptions};
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::Outcome,
    clock,
    closed_loop::{LoadWorker, OperationResult, RunTiming},
    limits::AVAILABILITY_TIMEOUT,
    load::{BucketClient, Request},
    report::parse_size,
    resource_meter::ResourceMeter,
};
use clap::Args;
use std::time::Duration;

/// The highest allowed cost of rejecting a PUT, as a fraction of the cost of serving it.
const REJECTION_COST_RATIO_MAX: f64 = 0.1;
/// The default limit of writes per second, which is too high for the clients on one machine to reach.
const DEFAULT_WRITE_RATE_LIMIT: &str = "default";
/// Writes per second, far fewer than the clients send.
const LOW_WRITE_RATE_LIMIT: &str = "1";
/// Part of the error message of a request that exceeds the account's limit.
const OVER_LIMIT_MESSAGE: &str = "over its limit";

/// The expected result of a PUT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedOutcome {
    Served,
    RejectedByAdmission,
    RejectedByRateLimit,
}

impl ExpectedOutcome {
    const ALL: [Self; 3] = [Self::Served, Self::RejectedByAdmission, Self::RejectedByRateLimit];

    fn name(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::RejectedByAdmission => "refused by the gate",
            Self::RejectedByRateLimit => "refused by a limit",
        }
    }

    /// The account's limit of writes per second during the measurement.
    fn write_rate_limit(self) -> &'static str {
        match self {
            Self::Served | Self::RejectedByAdmission => DEFAULT_WRITE_RATE_LIMIT,
            Self::RejectedByRateLimit => LOW_WRITE_RATE_LIMIT,
        }
    }

    fn request(self, key: String, bytes: u64) -> Request {
        match self {
            Self::Served | Self::RejectedByRateLimit => Request::Put { key, bytes },
            Self::RejectedByAdmission => Request::ExpiredPut { key, bytes },
        }
    }
}

#[derive(Debug, Args)]
pub struct RejectionOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Size of the PUTs
    #[arg(long, value_parser = parse_size, default_value = "4KiB")]
    size: u64,
    #[arg(long, default_value_t = 16)]
    clients: usize,
    /// Duration of each measurement in seconds
    #[arg(long, default_value_t = 5)]
    seconds: u64,
    /// Report results without enforcing limits
    #[arg(long)]
    report_only: bool,
}

/// Runs the test.
///
/// # Errors
/// Fails if a rejection costs too much, or the service is not on this machine.
pub async fn run(options: &RejectionOptions) -> anyhow::Result<()> {
    let scenario = Scenario::on_any_fleet("refusal", ClusterOptions::default(), 0);
    scenario.run(&options.service, async |fixture| run_scenario(fixture, options).await).await
}

async fn run_scenario(fixture: &Fixture, options: &RejectionOptions) -> anyhow::Result<()> {
    let processes = local_processes(&fixture.service).await;
    let node =
        find_serving_node(&fixture.account, &processes).await.context("no node of the cell is on this machine")?;
    let resource_meter = ResourceMeter::new(&processes, fixture.cluster.data_dir());
    let mut cpu_ms_per_put: Vec<f64> = Vec::new();

    for expected in ExpectedOutcome::ALL {
        fixture
            .cluster
            .set_account_limits(fixture.account_id, &["--write-requests", expected.write_rate_limit()])
            .await?;
        let new_client = |index: usize| {
            let request = expected.request(format!("key/{index}"), options.size);
            Client { client: node.client(), request, expected }
        };
        let mut first_client = new_client(0);
        let is_limit_applied =
            clock::wait_until(AVAILABILITY_TIMEOUT, async || first_client.run_operation().await.error.is_none()).await;
        anyhow::ensure!(is_limit_applied, "no PUT was {}", expected.name());

        let workers = (0..options.clients).map(new_client).collect();
        let window = Duration::from_secs(options.seconds.max(1));
        let (window_stats, resource_usage) = resource_meter.measure(workers, RunTiming::with_ramp_up(window)).await;
        window_stats.errors.iter().for_each(|(error, count)| eprintln!("{count} times {error}"));

        let cpu_ms = resource_usage.server_cpu_ms_per_operation.context("the servers' CPU is not known")?;
        println!("{:20} {:>9.0} a second {cpu_ms:>8.3} ms of CPU each", expected.name(), window_stats.per_second());
        cpu_ms_per_put.push(cpu_ms);
    }

    let mut max_cost_ratio = 0.0_f64;
    for (expected, cpu_ms) in ExpectedOutcome::ALL.into_iter().zip(&cpu_ms_per_put).skip(1) {
        let cost_ratio = cpu_ms / cpu_ms_per_put[0];
        println!("a PUT {} costs {:.1}% of one that is served", expected.name(), cost_ratio * 100.0);
        max_cost_ratio = max_cost_ratio.max(cost_ratio);
    }

    anyhow::ensure!(
        max_cost_ratio <= REJECTION_COST_RATIO_MAX || options.report_only,
        "a refusal may cost at most {:.0}%",
        REJECTION_COST_RATIO_MAX * 100.0
    );

    Ok(())
}

struct Client {
    client: BucketClient,
    request: Request,
    expected: ExpectedOutcome,
}

impl LoadWorker for Client {
    async fn run_operation(&mut self) -> OperationResult {
        let outcome = self.client.send(&self.request).await;
        OperationResult { bytes: 0, error: describe_mismatch(self.expected, outcome.map(drop)) }
    }
}

/// Returns an error message if the outcome is not the expected one.
fn describe_mismatch(expected: ExpectedOutcome, outcome: Outcome<()>) -> Option<String> {
    match outcome {
        Outcome::Ok(()) => (expected != ExpectedOutcome::Served).then(|| "it was not refused".to_owned()),
        Outcome::Rejected(rejection) => {
            let actual = if rejection.message.contains(OVER_LIMIT_MESSAGE) {
                ExpectedOutcome::RejectedByRateLimit
            } else {
                ExpectedOutcome::RejectedByAdmission
            };
            (rejection.status != 503 || actual != expected).then(|| rejection.to_string())
        }
        Outcome::Unsent(reason) => Some(reason),
        Outcome::Unknown(response_error) => Some(response_error.to_string()),
    }
}
