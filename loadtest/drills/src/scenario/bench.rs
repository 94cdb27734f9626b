//! `bench`: measures the throughput and latency of PUT and GET for several sizes and numbers of clients, through the
//! router and directly to a node.
//!
//! The load is closed-loop: use it to compare builds, not to predict latency under an open-loop load. Every GET is
//! compared byte for byte.

use crate::settings::{ServiceOptions, ServiceUnderTest};
use anyhow::Context;
use bulkhead_loadtest::{
    client::{Outcome, PayloadSigning, PutRequest, S3Target, Session},
    driver::{LoadWorker, OperationResult, WRONG_BYTES_ERROR},
    fleet::{ProcessInfo, ProcessRole},
    meter::CostMeter,
    report::{BenchmarkRow, parse_size},
    workload::{ObjectContent, content::ContentMismatch},
};
use clap::Args;
use std::{path::PathBuf, sync::Arc, time::Duration};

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

/// A path to the service: through the router, or directly to a node.
struct Route {
    name: &'static str,
    target: Arc<S3Target>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Put,
    Get,
}

/// Runs the benchmark and prints its table.
///
/// # Errors
/// Fails if the service cannot be reached, the bucket cannot be created, or a read returned wrong bytes. Other failed
/// operations are only counted.
pub async fn run(options: &BenchOptions) -> anyhow::Result<()> {
    let site = options.service.connect_or_start().await?;
    let target = site.target.clone();
    let bucket = super::create_unique_bucket(&target, &options.bucket_prefix).await?;
    let processes = local_processes(&site).await;
    let routes = routes(options, &target, &bucket, &processes).await?;
    let meter = CostMeter::new(&processes, site.cluster.data_dir());
    println!("{}", BenchmarkRow::header());

    let mut rows = Vec::new();
    for &object_bytes in &options.sizes {
        for &clients in &options.clients {
            for route in &routes {
                // GET reads the objects that PUT has just written.
                for operation in [Operation::Put, Operation::Get] {
                    let benchmark_row =
                        measure(options, &bucket, route, operation, object_bytes, clients, &meter).await?;
                    println!("{}", benchmark_row.line());
                    rows.push(benchmark_row);
                }
            }
        }
    }

    if let Some(path) = &options.json {
        std::fs::write(path, serde_json::to_vec_pretty(&rows)?)
            .with_context(|| format!("writing {}", path.display()))?;
    }
    report_errors(&rows)
}

/// Returns the processes of the local cluster. If there is no local cluster, the list is empty and the results omit the
/// servers' CPU time and flushes.
pub(super) async fn local_processes(site: &ServiceUnderTest) -> Vec<ProcessInfo> {
    match site.cluster.all_processes().await {
        Ok(processes) => processes,
        Err(error) => {
            eprintln!("the servers' CPU time and flushes are unknown: {error:#}");
            Vec::new()
        }
    }
}

async fn routes(
    options: &BenchOptions,
    target: &Arc<S3Target>,
    bucket: &str,
    processes: &[ProcessInfo],
) -> anyhow::Result<Vec<Route>> {
    let mut routes = Vec::new();
    if !options.direct {
        routes.push(Route { name: "router", target: target.clone() });
    }
    if options.router_only {
        return Ok(routes);
    }

    match find_serving_node(target, bucket, processes).await {
        Some(node) => routes.push(Route { name: "direct", target: node }),
        None if options.direct => {
            anyhow::bail!("no node of the local cluster serves the bucket; is DATA the right one?")
        }
        None => eprintln!("no node of the account's cell is on this machine: measuring through the router only"),
    }

    Ok(routes)
}

/// Finds a node that serves the account. Only the nodes of the account's cell have its bucket.
pub(super) async fn find_serving_node(
    target: &Arc<S3Target>,
    bucket: &str,
    processes: &[ProcessInfo],
) -> Option<Arc<S3Target>> {
    for process in processes.iter().filter(|process| process.role == ProcessRole::Cell && process.alive) {
        let node = Arc::new(target.with_address(process.address("s3").ok()?).with_tls(process.tls().ok()?));
        let mut session = Session::new(node.clone(), PayloadSigning::Unsigned);
        let query = bulkhead_loadtest::client::ListQuery { bucket, ..Default::default() };
        if let Outcome::Ok(_) = session.list_page(&query, None).await {
            return Some(node);
        }
    }

    None
}

async fn measure(
    options: &BenchOptions,
    bucket: &str,
    route: &Route,
    operation: Operation,
    object_bytes: u64,
    clients: usize,
    meter: &CostMeter,
) -> anyhow::Result<BenchmarkRow> {
    let window = Duration::from_secs(options.seconds.max(1));
    let mut workers: Vec<Client> =
        (0..clients).map(|index| Client::new(route, operation, bucket, object_bytes, clients, index)).collect();
    if operation == Operation::Get {
        for worker in &mut workers {
            worker.prepare().await?;
        }
    }

    let (sample, cost) = meter.measure(workers, window).await;
    let name = match operation {
        Operation::Put => "PUT",
        Operation::Get => "GET",
    };
    Ok(BenchmarkRow::new(name, route.name, object_bytes, clients, &sample, cost))
}

/// One client of the benchmark: a connection and a few keys of its own.
struct Client {
    session: Session,
    operation: Operation,
    bucket: String,
    prefix: String,
    object_bytes: u64,
    request_number: u64,
}

impl Client {
    fn new(route: &Route, operation: Operation, bucket: &str, object_bytes: u64, clients: usize, index: usize) -> Self {
        Self {
            session: Session::new(route.target.clone(), PayloadSigning::Unsigned),
            operation,
            bucket: bucket.to_owned(),
            prefix: format!("{}/{object_bytes}/{clients}/{index}", route.name),
            object_bytes,
            request_number: 0,
        }
    }

    fn key(&self, request_number: u64) -> String {
        format!("{}/{}", self.prefix, request_number % KEYS_PER_CLIENT)
    }

    /// Writes the objects that this client will read, if the PUT measurement finished before writing them.
    async fn prepare(&mut self) -> anyhow::Result<()> {
        for request_number in 0..KEYS_PER_CLIENT {
            let key = self.key(request_number);
            if !matches!(self.session.head(&self.bucket, &key).await, Outcome::Ok(_)) {
                self.put(&key).await.require_ok("preparing the objects to read")?;
            }
        }
        Ok(())
    }

    async fn put(&mut self, key: &str) -> Outcome<u64> {
        let put = PutRequest::with_generated_content(&self.bucket, key, 1, self.object_bytes);
        self.session.put(&put).await.map(|_| self.object_bytes)
    }

    async fn get(&mut self, key: &str) -> Outcome<Result<u64, ContentMismatch>> {
        let expected = ObjectContent::new(key, 1, self.object_bytes);
        self.session.get_verified(&self.bucket, key, expected).await
    }
}

impl LoadWorker for Client {
    async fn step(&mut self) -> OperationResult {
        let key = self.key(self.request_number);
        self.request_number += 1;
        let outcome = match self.operation {
            Operation::Put => self.put(&key).await.map(Ok),
            Operation::Get => self.get(&key).await,
        };
        outcome.into()
    }
}

fn report_errors(rows: &[BenchmarkRow]) -> anyhow::Result<()> {
    let mut wrong_reads = 0;
    for benchmark_row in rows {
        for (error, count) in &benchmark_row.errors {
            eprintln!(
                "{} {} {}: {count} times {error}",
                benchmark_row.operation, benchmark_row.via, benchmark_row.clients
            );
            wrong_reads += if error.starts_with(WRONG_BYTES_ERROR) { *count } else { 0 };
        }
    }

    anyhow::ensure!(wrong_reads == 0, "{wrong_reads} reads returned wrong bytes");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Defect, FakeStore};

    async fn count_wrong_reads(defect: Defect) -> u64 {
        let fake = FakeStore::start(defect).await;
        let route = Route { name: "fake", target: fake.target.clone() };
        let mut reader = Client::new(&route, Operation::Get, "b", 4096, 1, 0);
        reader.prepare().await.expect("the fake store accepts the objects");

        let mut wrong_reads = 0;
        for _ in 0..100 {
            wrong_reads += u64::from(reader.step().await.error.is_some());
        }
        wrong_reads
    }

    #[tokio::test]
    async fn read_with_wrong_bytes_counts_as_an_error() {
        assert_eq!(count_wrong_reads(Defect::None).await, 0);
        assert!(count_wrong_reads(Defect::Corrupt).await > 0);
    }
}
