//! `bench`: measures the throughput and latency of PUT and GET for several object sizes and numbers of clients, through
//! the router and directly to a node.
//!
//! The load is closed-loop: each client waits for a response before it sends its next request. Use it to compare
//! builds, not to predict the latency of requests that arrive at a fixed rate. Every GET is compared byte for byte.

use crate::service_under_test::{ServiceOptions, ServiceUnderTest};
use bulkhead_loadtest::{
    client::Outcome,
    closed_loop::{RunTiming, check_no_wrong_reads},
    fleet::{ProcessInfo, ProcessRole},
    load::{LoadAccount, Request, RequestLoop},
    report::{BenchmarkRow, parse_size, write_json},
    resource_meter::ResourceMeter,
};
use clap::Args;
use std::{path::PathBuf, time::Duration};

/// The number of keys that each client overwrites in rotation.
const KEYS_PER_CLIENT: u64 = 4;

#[derive(Debug, Args)]
pub struct BenchOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Object sizes
    #[arg(long, value_delimiter = ',', value_parser = parse_size, default_value = "4KiB,1MiB,16MiB")]
    sizes: Vec<u64>,
    /// Client counts to test
    #[arg(long, value_delimiter = ',', default_value = "1,16,64")]
    clients: Vec<usize>,
    /// Seconds per measurement; ramp-up adds another 25%
    #[arg(long, default_value_t = 4)]
    seconds: u64,
    /// Measure only direct requests to a node, bypassing the router
    #[arg(long, conflicts_with = "router_only")]
    direct: bool,
    /// Measure only through the router
    #[arg(long)]
    router_only: bool,
    /// Prefix of the benchmark's bucket name
    #[arg(long, default_value = "bench")]
    bucket_prefix: String,
    /// Also write the results to this file, as JSON
    #[arg(long)]
    json: Option<PathBuf>,
}

/// Runs the benchmark and prints its table.
///
/// # Errors
/// Fails if the service cannot be reached, the bucket cannot be created, or a read returned wrong bytes. Other failed
/// operations are only counted.
pub async fn run(options: &BenchOptions) -> anyhow::Result<()> {
    let service = options.service.connect_or_start().await?;
    let account = LoadAccount::with_new_bucket(&service.target, &options.bucket_prefix).await?;
    let processes = local_processes(&service).await;
    let request_paths = request_paths(options, &account, &processes).await?;
    let meter = ResourceMeter::new(&processes, service.cluster.data_dir());
    let timing = RunTiming::with_ramp_up(Duration::from_secs(options.seconds.max(1)));
    println!("{}", BenchmarkRow::header());

    let mut rows = Vec::new();
    for &bytes in &options.sizes {
        for &client_count in &options.clients {
            for (path, account) in &request_paths {
                // GET reads the objects that PUT has just written.
                for operation in ["PUT", "GET"] {
                    let mut workers = Vec::new();
                    for index in 0..client_count {
                        let prefix = format!("{path}/{bytes}/{client_count}/{index}");
                        workers.push(new_worker(account, prefix, bytes, operation == "GET").await?);
                    }

                    let (stats, cost) = meter.measure(workers, timing).await;
                    let row = BenchmarkRow::new(operation, path, bytes, client_count, &stats, cost);
                    println!("{}", row.to_table_line());
                    rows.push(row);
                }
            }
        }
    }

    write_json(options.json.as_deref(), &rows)?;
    for row in &rows {
        for (error, count) in &row.errors {
            eprintln!("{} {} {}: {count} times {error}", row.operation, row.request_path, row.clients);
        }
    }
    check_no_wrong_reads(rows.iter().flat_map(|row| &row.errors))
}

/// Returns the processes of the local cluster. If there is no local cluster, the list is empty and the results omit the
/// servers' CPU time and disk flushes.
pub(super) async fn local_processes(service: &ServiceUnderTest) -> Vec<ProcessInfo> {
    match service.cluster.all_processes().await {
        Ok(processes) => processes,
        Err(error) => {
            eprintln!("the servers' CPU time and flushes are unknown: {error:#}");
            Vec::new()
        }
    }
}

/// Returns the paths to the service with their names: through the router, and directly to a node.
async fn request_paths(
    options: &BenchOptions,
    account: &LoadAccount,
    processes: &[ProcessInfo],
) -> anyhow::Result<Vec<(&'static str, LoadAccount)>> {
    let mut request_paths = Vec::new();
    if !options.direct {
        request_paths.push(("router", account.clone()));
    }
    if options.router_only {
        return Ok(request_paths);
    }

    match find_serving_node(account, processes).await {
        Some(account_at_node) => request_paths.push(("direct", account_at_node)),
        None if options.direct => {
            anyhow::bail!("no node of the local cluster serves the bucket; is DATA the right one?")
        }
        None => eprintln!("no node of the account's cell is on this machine: measuring through the router only"),
    }

    Ok(request_paths)
}

/// Finds a node that serves the account. Only the nodes of the account's cell have its bucket.
pub(super) async fn find_serving_node(account: &LoadAccount, processes: &[ProcessInfo]) -> Option<LoadAccount> {
    for process in processes.iter().filter(|process| process.role == ProcessRole::Cell && process.alive) {
        let account = account.at_node(process).ok()?;
        if let Outcome::Ok(_) = account.client().send(&Request::ListFirstPage { prefix: "" }).await {
            return Some(account);
        }
    }

    None
}

/// Returns a worker with a few keys of its own. A reader first writes the objects that are missing.
async fn new_worker(account: &LoadAccount, prefix: String, bytes: u64, is_reader: bool) -> anyhow::Result<RequestLoop> {
    let key = move |number: u64| format!("{prefix}/{}", number % KEYS_PER_CLIENT);
    let mut client = account.client();
    if !is_reader {
        return Ok(client.into_worker(move |number| Request::Put { key: key(number), bytes }));
    }

    for key in (0..KEYS_PER_CLIENT).map(&key) {
        if !client.has_object(key.clone()).await {
            client.send(&Request::Put { key, bytes }).await.require_ok("preparing the objects to read")??;
        }
    }
    Ok(client.into_worker(move |number| Request::Get { key: key(number), bytes }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_store::{Defect, FakeStore};
    use bulkhead_loadtest::closed_loop::LoadWorker as _;

    async fn count_wrong_reads(defect: Defect) -> u64 {
        let store = FakeStore::start(defect).await;
        let mut client = new_worker(&store.account(), "key".into(), 4096, true).await.expect("the objects are written");

        let mut wrong_reads = 0;
        for _ in 0..100 {
            wrong_reads += u64::from(client.run_operation().await.error.is_some());
        }
        wrong_reads
    }

    #[tokio::test]
    async fn read_with_wrong_bytes_counts_as_an_error() {
        assert_eq!(count_wrong_reads(Defect::None).await, 0);
        assert!(count_wrong_reads(Defect::CorruptRead).await > 0);
    }
}
