//! `refusal`: compares the CPU time that a cell's nodes need to reject a PUT with the time that they need to serve it.
//!
//! Requests go straight to a node. Two kinds of rejection are measured: by admission control, and by an account's rate
//! limit. The first is triggered with an expired deadline, which costs the same as a rejection because of a full queue.
//! The run fails if either costs more than a tenth of serving the PUT.

use super::bench::{find_serving_node, local_processes};
use crate::settings::{NewAccount, ServiceOptions};
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Outcome, Payload, PayloadSigning, RawRequest, S3Target, Session},
    clock,
    driver::{LoadWorker, OperationResult},
    limits::AVAILABILITY_TIMEOUT,
    meter::CostMeter,
    report::parse_size,
    workload::ObjectContent,
};
use bulkhead_model::headers;
use clap::Args;
use http::Method;
use std::{sync::Arc, time::Duration};

/// The highest allowed cost of rejecting a PUT, as a share of the cost of serving it.
const REJECTION_COST_SHARE_MAX: f64 = 0.1;
/// The default limit, which one machine cannot reach.
const NO_LIMIT: &str = "default";
/// Writes per second, far fewer than the clients send.
const LOW_LIMIT: &str = "1";
/// Part of the error message of a request that exceeds the account's limit.
const OVER_LIMIT_MESSAGE: &str = "over its limit";

/// The expected result of a PUT.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ExpectedOutcome {
    Served,
    RejectedByAdmission,
    RejectedByLimit,
}

impl ExpectedOutcome {
    const ALL: [Self; 3] = [Self::Served, Self::RejectedByAdmission, Self::RejectedByLimit];

    fn name(self) -> &'static str {
        match self {
            Self::Served => "served",
            Self::RejectedByAdmission => "refused by the gate",
            Self::RejectedByLimit => "refused by a limit",
        }
    }

    /// The account's limit of writes per second during the measurement.
    fn limit(self) -> &'static str {
        match self {
            Self::Served | Self::RejectedByAdmission => NO_LIMIT,
            Self::RejectedByLimit => LOW_LIMIT,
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
    let site = options.service.connect_or_start().await?;
    let NewAccount { id, target, .. } = site.create_account("refusal").await?;
    let bucket = super::create_unique_bucket(&target, "refusal").await?;
    let processes = local_processes(&site).await;
    let node =
        find_serving_node(&target, &bucket, &processes).await.context("no node of the cell is on this machine")?;
    let meter = CostMeter::new(&processes, site.cluster.data_dir());
    let mut costs = Vec::new();

    for expected in ExpectedOutcome::ALL {
        site.cluster.set_account_limits(id, &["--write-requests", expected.limit()]).await?;
        let new_client = |index| Client::new(&node, &bucket, options.size, index, expected);
        let mut first_client = new_client(0);
        let limit_applied =
            clock::wait_until(AVAILABILITY_TIMEOUT, async || first_client.step().await.error.is_none()).await;
        anyhow::ensure!(limit_applied, "no PUT was {}", expected.name());

        let workers = (0..options.clients).map(new_client).collect();
        let window = Duration::from_secs(options.seconds.max(1));
        let (sample, cost) = meter.measure(workers, window).await;
        sample.errors.iter().for_each(|(error, count)| eprintln!("{count} times {error}"));

        let cost = cost.server_cpu_ms_per_operation.context("the servers' CPU is not known")?;
        println!("{:20} {:>9.0} a second {cost:>8.3} ms of CPU each", expected.name(), sample.per_second());
        costs.push(cost);
    }

    let shares = [
        (ExpectedOutcome::RejectedByAdmission, costs[1] / costs[0]),
        (ExpectedOutcome::RejectedByLimit, costs[2] / costs[0]),
    ];

    for (expected, share) in shares {
        println!("a PUT {} costs {:.1}% of one that is served", expected.name(), share * 100.0);
    }

    let max_share = shares.iter().map(|(_, share)| *share).fold(0.0, f64::max);
    anyhow::ensure!(
        max_share <= REJECTION_COST_SHARE_MAX || options.report_only,
        "a refusal may cost at most {:.0}%",
        REJECTION_COST_SHARE_MAX * 100.0
    );

    Ok(())
}

struct Client {
    session: Session,
    bucket: String,
    key: String,
    bytes: u64,
    expected: ExpectedOutcome,
}

impl Client {
    fn new(node: &Arc<S3Target>, bucket: &str, bytes: u64, index: usize, expected: ExpectedOutcome) -> Self {
        let session = Session::new(node.clone(), PayloadSigning::Unsigned);
        Self { session, bucket: bucket.to_owned(), key: format!("key/{index}"), bytes, expected }
    }
}

impl LoadWorker for Client {
    async fn step(&mut self) -> OperationResult {
        let payload = Payload::from_content(ObjectContent::new(&self.key, 1, self.bytes));
        let mut call = RawRequest::new(Method::PUT, &self.bucket, &self.key).with_payload(payload);
        if self.expected == ExpectedOutcome::RejectedByAdmission {
            call = call.with_header(headers::DEADLINE_MS, "0");
        }
        let outcome = self.session.send(call).await;
        OperationResult { bytes: self.bytes, error: describe_mismatch(self.expected, outcome.map(drop)) }
    }
}

/// Returns an error message if the outcome is not the expected one.
fn describe_mismatch(expected: ExpectedOutcome, outcome: Outcome<()>) -> Option<String> {
    match outcome {
        Outcome::Ok(()) => (expected != ExpectedOutcome::Served).then(|| "it was not refused".to_owned()),
        Outcome::Rejected(rejection) => {
            let is_expected = match expected {
                ExpectedOutcome::Served => false,
                ExpectedOutcome::RejectedByAdmission => {
                    rejection.status == 503 && !rejection.message.contains(OVER_LIMIT_MESSAGE)
                }
                ExpectedOutcome::RejectedByLimit => {
                    rejection.status == 503 && rejection.message.contains(OVER_LIMIT_MESSAGE)
                }
            };

            (!is_expected).then(|| rejection.to_string())
        }
        Outcome::Unsent(reason) => Some(reason),
        Outcome::Unknown(response_error) => Some(response_error.to_string()),
    }
}
