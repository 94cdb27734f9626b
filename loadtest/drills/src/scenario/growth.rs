//! `growth`: fills one bucket in steps, and measures PUT, GET, LIST and the nodes' memory at each step.
//!
//! Keys are written and read in random order, so that neither the index nor its cache benefits from locality.

use crate::service_under_test::ServiceOptions;
use anyhow::ensure;
use bulkhead_loadtest::{
    client::{ListQuery, PayloadSigning, PutRequest, S3Target, Session, WriteCondition},
    clock,
    closed_loop::{LoadWorker, OperationResult},
    fleet::{ProcessInfo, ProcessRole},
    machine,
    populate::populate,
    report::parse_size,
    resource_meter::ResourceMeter,
    workload::ObjectContent,
};
use clap::{Args, value_parser};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};

/// The multiplier that turns consecutive object numbers into pseudo-random keys. It is odd, so different numbers give
/// different keys.
const KEY_MULTIPLIER: u64 = 0x9E37_79B9_7F4A_7C15;
/// The number of clients that fill the bucket. It is high, so that the cell can commit their writes to its Raft log in
/// large batches.
const FILL_CLIENTS: u64 = 128;

#[derive(Debug, Args)]
pub struct GrowthOptions {
    #[command(flatten)]
    service: ServiceOptions,
    /// Object counts at which to measure, in ascending order; the largest must fit the account's quota
    #[arg(long, value_delimiter = ',', default_value = "10000,100000", value_parser = value_parser!(u64).range(1..))]
    objects: Vec<u64>,
    /// The bucket to fill [default: a new one]
    #[arg(long)]
    bucket: Option<String>,
    /// Number of objects of the same size left in the bucket by an earlier run; these are verified instead of written
    #[arg(long, default_value_t = 0, requires = "bucket")]
    held: u64,
    /// The size of each object
    #[arg(long, value_parser = parse_size, default_value = "1KiB")]
    size: u64,
    /// Clients that send PUTs and GETs; one client lists
    #[arg(long, default_value_t = 16, value_parser = value_parser!(u64).range(1..=1024))]
    clients: u64,
    /// Seconds per measurement window; ramp-up adds another 25%
    #[arg(long, default_value_t = 10, value_parser = value_parser!(u64).range(1..=3600))]
    seconds: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    /// Overwrites an object with the same bytes.
    Put,
    Get,
    /// Lists the next page of 1,000 keys.
    List,
}

/// The test bucket. Its objects are numbered from 0, and each key is derived from the number.
struct Bucket {
    target: Arc<S3Target>,
    name: String,
    object_bytes: u64,
}

impl Bucket {
    fn session(&self) -> Session {
        Session::new(self.target.clone(), PayloadSigning::Unsigned)
    }
}

fn key(number: u64) -> String {
    format!("objects/{:016x}", number.wrapping_mul(KEY_MULTIPLIER))
}

/// The key and the content of the object with this number.
pub fn key_and_content(number: u64, bytes: u64) -> (String, ObjectContent) {
    let key = key(number);
    let content = ObjectContent::new(&key, 1, bytes);
    (key, content)
}

/// Fills the bucket and prints a table. The bucket is kept.
///
/// # Errors
/// Fails if a request fails or returns wrong data.
pub async fn run(options: &GrowthOptions) -> anyhow::Result<()> {
    ensure!(options.objects.is_sorted_by(|a, b| a < b), "--objects must be in ascending order, like 10000,100000");
    let mut stored_count = options.held;
    ensure!(
        options.objects.iter().all(|objects| *objects >= stored_count),
        "--objects must be at least --held, which is {stored_count}"
    );

    let service = options.service.connect_or_start().await?;
    let name = options.bucket.clone().unwrap_or_else(|| format!("growth-{}", clock::unix_millis()));
    super::create_first_bucket(&service.target, &name).await?;
    println!("The objects stay in the bucket {name}. LIST counts pages of up to 1,000 keys.");

    let bucket = Arc::new(Bucket { target: service.target.clone(), name, object_bytes: options.size });
    let processes = service.cluster.all_processes().await.unwrap_or_else(|error| {
        println!("CPU time and memory are not measured: {error:#}");
        Vec::new()
    });

    for &object_count in &options.objects {
        let started_at = clock::now();
        let bytes = options.size;
        populate(&bucket.target, &bucket.name, stored_count..object_count, FILL_CLIENTS, move |number| {
            (key(number), bytes)
        })
        .await?;

        println!(
            "{object_count} objects; {} were added in {:.0} s",
            object_count - stored_count,
            (clock::now() - started_at).as_secs_f64()
        );

        stored_count = object_count;
        for operation in [Operation::Put, Operation::Get, Operation::List] {
            measure(options, &processes, &bucket, operation, object_count).await?;
        }
    }

    Ok(())
}

/// Runs one measurement window and prints its row of the table.
async fn measure(
    options: &GrowthOptions,
    processes: &[ProcessInfo],
    bucket: &Arc<Bucket>,
    operation: Operation,
    object_count: u64,
) -> anyhow::Result<()> {
    let resource_meter = ResourceMeter::for_pids(
        processes.iter().filter(|process| process.alive).filter_map(|process| process.pid).collect(),
        None,
    );

    let clients = if operation == Operation::List { 1 } else { options.clients };
    // Seed from the clock, so that each measurement chooses different keys. Keys from an earlier measurement or run
    // might still be cached.
    let seed = clock::unix_millis() << 16;
    let new_client = |number: u64| Client {
        bucket: Arc::clone(bucket),
        session: bucket.session(),
        operation,
        object_count,
        rng: StdRng::seed_from_u64(seed + number),
        continuation_token: None,
    };

    let (window_stats, resource_usage) =
        resource_meter.measure((0..clients).map(new_client).collect(), Duration::from_secs(options.seconds)).await;
    ensure!(window_stats.errors.is_empty(), "{operation:?} failed: {:?}", window_stats.errors);

    let cpu_ms = resource_usage.server_cpu_ms_per_operation;
    let nodes = processes.iter().filter(|process| process.role == ProcessRole::Cell);
    let max_resident_bytes = nodes.filter_map(|process| machine::resident_bytes(process.pid?)).max();
    println!(
        "  {:<4} {:>7.0}/s   p50 {:>6.1} ms   p99 {:>6.1} ms   CPU time {:>5} ms   largest node {:>4} MiB",
        format!("{operation:?}").to_uppercase(),
        window_stats.per_second(),
        window_stats.latency.quantile_ms(0.5),
        window_stats.latency.quantile_ms(0.99),
        cpu_ms.map_or("-".to_owned(), |ms| format!("{ms:.2}")),
        max_resident_bytes.map_or("-".to_owned(), |bytes| (bytes >> 20).to_string()),
    );

    Ok(())
}

struct Client {
    bucket: Arc<Bucket>,
    session: Session,
    operation: Operation,
    object_count: u64,
    rng: StdRng,
    /// The continuation token of the listing, which restarts after its last page.
    continuation_token: Option<String>,
}

impl Client {
    async fn request(&mut self) -> anyhow::Result<()> {
        let (key, content) = key_and_content(self.rng.random_range(0..self.object_count), self.bucket.object_bytes);
        let bucket = self.bucket.name.as_str();
        match self.operation {
            Operation::Put => {
                let put = PutRequest {
                    bucket,
                    key: &key,
                    content_version: 1,
                    content,
                    condition: WriteCondition::Unconditional,
                };
                self.session.put(&put).await.require_ok("writing")?;
            }
            Operation::Get => {
                let download = self.session.get(bucket, &key).await.require_ok("reading")?;
                ensure!(download.length == content.len(), "an object has {} bytes", download.length);
                download.verify(content, 0).await.require_ok("reading")??;
            }
            Operation::List => {
                let query = ListQuery { bucket, ..ListQuery::default() };
                self.continuation_token = self
                    .session
                    .list_page(&query, self.continuation_token.as_deref())
                    .await
                    .require_ok("listing")?
                    .next_continuation_token;
            }
        }

        Ok(())
    }
}

impl LoadWorker for Client {
    async fn run_operation(&mut self) -> OperationResult {
        OperationResult { bytes: 0, error: self.request().await.err().map(|error| format!("{error:#}")) }
    }
}
