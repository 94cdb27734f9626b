//! `bench`: measures the throughput and latency of PUT and GET for several object sizes and numbers of clients, through
//! the router and directly to a node.
//!
//! The load is closed-loop: each client waits for a response before it sends its next request. Use it to compare
//! builds, not to predict the latency of requests that arrive at a fixed rate. Every GET is compared byte for byte.

use crate::service_under_test::{ServiceOptions, ServiceUnderTest};
use anyhow::Context;
use bulkhead_loadtest::{
    client::{Outcome, PayloadSigning, PutRequest, S3Target, Session},
    closed_loop::{LoadWorker, OperationResult, WRONG_BYTES_ERROR},
    fleet::{ProcessInfo, ProcessRole},
    report::{BenchmarkRow, parse_size},
    resource_meter::ResourceMeter,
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
struct RequestPath {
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
    let service = options.service.connect_or_start().await?;
    let target = service.target.clone();
    let bucket = super::create_unique_bucket(&target, &options.bucket_prefix).await?;
    let processes = local_processes(&service).await;
    let request_paths = request_paths(options, &target, &bucket, &processes).await?;
    let resource_meter = ResourceMeter::new(&processes, service.cluster.data_dir());
    println!("{}", BenchmarkRow::header());

    let mut rows = Vec::new();
    for &object_bytes in &options.sizes {
        for &client_count in &options.clients {
            for request_path in &request_paths {
                // GET reads the objects that PUT has just written.
                for operation in [Operation::Put, Operation::Get] {
                    let benchmark_row =
                        measure(options, &bucket, request_path, operation, object_bytes, client_count, &resource_meter)
                            .await?;
                    println!("{}", benchmark_row.to_table_line());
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

async fn request_paths(
    options: &BenchOptions,
    target: &Arc<S3Target>,
    bucket: &str,
    processes: &[ProcessInfo],
) -> anyhow::Result<Vec<RequestPath>> {
    let mut request_paths = Vec::new();
    if !options.direct {
        request_paths.push(RequestPath { name: "router", target: target.clone() });
    }
    if options.router_only {
        return Ok(request_paths);
    }

    match find_serving_node(target, bucket, processes).await {
        Some(node) => request_paths.push(RequestPath { name: "direct", target: node }),
        None if options.direct => {
            anyhow::bail!("no node of the local cluster serves the bucket; is DATA the right one?")
        }
        None => eprintln!("no node of the account's cell is on this machine: measuring through the router only"),
    }

    Ok(request_paths)
}

/// Finds a node that serves the account. Only the nodes of the account's cell have its bucket.
pub(super) async fn find_serving_node(
    target: &Arc<S3Target>,
    bucket: &str,
    processes: &[ProcessInfo],
) -> Option<Arc<S3Target>> {
    for process in processes.iter().filter(|process| process.role == ProcessRole::Cell && process.alive) {
        let node = Arc::new(target.with_address(process.address("s3").ok()?).with_tls(process.tls_client().ok()?));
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
    request_path: &RequestPath,
    operation: Operation,
    object_bytes: u64,
    client_count: usize,
    resource_meter: &ResourceMeter,
) -> anyhow::Result<BenchmarkRow> {
    let window_duration = Duration::from_secs(options.seconds.max(1));
    let mut bench_clients: Vec<Client> = (0..client_count)
        .map(|index| Client::new(request_path, operation, bucket, object_bytes, client_count, index))
        .collect();
    if operation == Operation::Get {
        for client in &mut bench_clients {
            client.write_missing_objects().await?;
        }
    }

    let (window_stats, resource_usage) = resource_meter.measure(bench_clients, window_duration).await;
    let name = match operation {
        Operation::Put => "PUT",
        Operation::Get => "GET",
    };
    Ok(BenchmarkRow::new(name, request_path.name, object_bytes, client_count, &window_stats, resource_usage))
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
    fn new(
        request_path: &RequestPath,
        operation: Operation,
        bucket: &str,
        object_bytes: u64,
        client_count: usize,
        client_index: usize,
    ) -> Self {
        Self {
            session: Session::new(request_path.target.clone(), PayloadSigning::Unsigned),
            operation,
            bucket: bucket.to_owned(),
            prefix: format!("{}/{object_bytes}/{client_count}/{client_index}", request_path.name),
            object_bytes,
            request_number: 0,
        }
    }

    fn key(&self, request_number: u64) -> String {
        format!("{}/{}", self.prefix, request_number % KEYS_PER_CLIENT)
    }

    /// Writes the objects that this client will read, if the PUT measurement finished before writing them.
    async fn write_missing_objects(&mut self) -> anyhow::Result<()> {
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
    async fn run_operation(&mut self) -> OperationResult {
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
                benchmark_row.operation, benchmark_row.request_path, benchmark_row.clients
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
    use crate::fake_store::{Defect, FakeStore};

    async fn count_wrong_reads(defect: Defect) -> u64 {
        let store = FakeStore::start(defect).await;
        let request_path = RequestPath { name: "fake", target: store.target.clone() };
        let mut client = Client::new(&request_path, Operation::Get, "b", 4096, 1, 0);
        client.write_missing_objects().await.expect("the fake store accepts the objects");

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
