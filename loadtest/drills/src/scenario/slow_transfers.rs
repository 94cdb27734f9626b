//! `slow-transfers`: thousands of clients download and upload slowly, on a standalone server with a memory cap. No
//! transfer may fail, and a fast client of the same account must stay fast. No client retries.

use super::{objects::ObjectSet, performance_targets::PerformanceTargets};
use crate::{
    faults::{ServerOptions, SlowLink, StandaloneServer},
    limits::{FAST_GET_BYTES, FAST_GET_INTERVAL, FAST_GET_P99_MAX, SDK_TIMEOUT},
};
use anyhow::Context as _;
use bulkhead_loadtest::{
    clock,
    closed_loop::{OperationResult, WindowStats, check_no_wrong_reads, run_worker},
    load::{BucketClient, LoadAccount, Request},
    machine,
    report::{milliseconds, parse_size},
};
use clap::{Args, value_parser};
use std::{sync::Arc, time::Duration};
use tokio::{sync::oneshot, task::JoinSet, time::timeout};

const SLOW_KEY: &str = "film";
const FAST_KEY: &str = "photo";

#[derive(Debug, Args)]
pub struct Options {
    /// Number of slow downloads
    #[arg(long, default_value_t = 2000, value_parser = value_parser!(u32).range(..=100_000))]
    downloads: u32,
    /// Number of slow uploads
    #[arg(long, default_value_t = 2000, value_parser = value_parser!(u32).range(..=100_000))]
    uploads: u32,
    /// Bytes per second of each transfer
    #[arg(long, value_parser = parse_size, default_value = "64000")]
    rate: u64,
    /// Duration of each transfer at that rate; all of them start within a tenth of it
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=86_400))]
    seconds: u64,
    /// The server's memory cap
    #[arg(long, value_parser = parse_size, default_value = "1GiB")]
    memory: u64,
    /// Do not judge latency, or how long the transfers take
    #[arg(long)]
    any_speed: bool,
}

/// Runs the benchmark on a temporary server.
///
/// # Errors
/// Fails if a request fails or is too slow, an object is wrong, or the server exits.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    anyhow::ensure!(options.rate > 0, "--rate must not be 0");
    machine::raise_open_file_limit((options.downloads + options.uploads) as usize + 256)?;
    let server_options = ServerOptions {
        memory_bytes: Some(options.memory),
        required_bytes: options.object_bytes().saturating_mul(options.uploads.into()),
        ..ServerOptions::default()
    };
    StandaloneServer::run(server_options, async |server| measure(options, server).await).await
}

impl Options {
    fn object_bytes(&self) -> u64 {
        self.rate.saturating_mul(self.seconds)
    }
}

async fn measure(options: &Options, server: &mut StandaloneServer) -> anyhow::Result<()> {
    let account = server.account()?;
    let bytes = options.object_bytes();
    let mut objects = ObjectSet::new(&account);
    objects.write_keys(vec![(SLOW_KEY.into(), bytes), (FAST_KEY.into(), FAST_GET_BYTES)]).await?;
    println!(
        "{} downloads and {} uploads of {bytes} bytes, at {} bytes/s",
        options.downloads, options.uploads, options.rate
    );

    let (is_stopped, stop) = oneshot::channel();
    let fast_client = tokio::task::spawn_blocking({
        let account = account.clone();
        move || run_fast_client(&account, &is_stopped)
    });

    let downloads = (0..options.downloads).map(|_| Request::Get { key: SLOW_KEY.into(), bytes });
    let uploads = (0..options.uploads).map(|number| Request::Put { key: format!("upload/{number}"), bytes });
    let downloads = start_transfers(options, &account, 0, downloads);
    let uploads = start_transfers(options, &account, options.downloads, uploads);

    let mut download_stats = WindowStats::default();
    let mut upload_stats = WindowStats::default();
    for (request, result, duration) in [downloads.join_all().await, uploads.join_all().await].concat() {
        match request {
            Request::Put { key, bytes } => {
                objects.length_by_key.extend(result.error.is_none().then_some((key, bytes)));
                upload_stats.record(result, duration);
            }
            _ => download_stats.record(result, duration),
        }
    }

    drop(stop);
    let fast_stats = fast_client.await?.context("starting the fast client")?;
    let mut targets = PerformanceTargets::default();
    for (name, stats) in
        [("slow downloads", &download_stats), ("slow uploads", &upload_stats), ("fast GETs", &fast_stats)]
    {
        check_no_wrong_reads(&stats.errors)?;
        targets.record_failures(name, stats.successful_operations, &stats.errors);
        println!("       median {:.1} ms, longest {:.1} ms", stats.latency.quantile_ms(0.5), stats.latency.max_ms());
    }

    if !options.any_speed {
        let p99 = fast_stats.latency.quantile_ms(0.99);
        let p99_max = milliseconds(FAST_GET_P99_MAX);
        targets.record(p99 < p99_max, format!("fast GETs: p99 {p99:.1} ms (target under {p99_max} ms)"));
    }

    println!("the server had at most {} MiB resident", server.peak_resident_bytes()? >> 20);
    println!("verified: {}", objects.verify().await?);
    targets.ensure_all_met("slow-transfers")
}

/// Sends each request on a slow link of its own. Each task returns its request, result and duration.
fn start_transfers(
    options: &Options,
    account: &LoadAccount,
    first_client_number: u32,
    requests: impl ExactSizeIterator<Item = Request>,
) -> JoinSet<(Request, OperationResult, Duration)> {
    let duration = Duration::from_secs(options.seconds);
    // A server that serves the clients one after another must not pass.
    let time_limit = if options.any_speed { duration + SDK_TIMEOUT * 2 } else { duration * 3 / 2 };
    let count = requests.len() as u32;

    let mut tasks = JoinSet::new();
    for (number, request) in (0..).zip(requests) {
        let link = SlowLink { client_number: first_client_number + number, bytes_per_second: options.rate };
        let session = account.session().with_network(Arc::new(link)).with_timeout(time_limit * 2);
        let mut client = BucketClient::new(vec![session], &account.bucket);
        tasks.spawn(async move {
            tokio::time::sleep(duration / 10 * number / count).await;
            let started_at = clock::now();
            let result = match timeout(time_limit, client.send(&request)).await {
                Ok(outcome) => outcome.into(),
                Err(_) => OperationResult { bytes: 0, error: Some(format!("not finished after {time_limit:?}")) },
            };
            (request, result, clock::now() - started_at)
        });
    }
    tasks
}

/// Downloads an object at intervals, until the other end of `is_stopped` is dropped. It has a runtime of its own, so
/// that it does not wait behind the tasks of the slow clients.
fn run_fast_client(account: &LoadAccount, is_stopped: &oneshot::Sender<()>) -> std::io::Result<WindowStats> {
    let client = BucketClient::new(vec![account.session().with_timeout(SDK_TIMEOUT)], &account.bucket);
    let worker = client.into_worker(|_| Request::Get { key: FAST_KEY.into(), bytes: FAST_GET_BYTES });
    let mut stats = WindowStats::default();
    let requests = run_worker(
        worker,
        Some(FAST_GET_INTERVAL),
        |_| is_stopped.is_closed(),
        |operation| {
            let latency = operation.latency();
            stats.record(operation.result, latency);
        },
    );

    tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(requests);
    Ok(stats)
}
