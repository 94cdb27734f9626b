//! `growth`: fills one bucket in steps, and measures PUT, GET, LIST and the nodes' memory at each step.
//!
//! Keys are written and read in random order, so that neither the index nor its cache benefits from locality.

use super::bench::local_processes;
use crate::service_under_test::ServiceOptions;
use anyhow::ensure;
use bulkhead_loadtest::{
    client::create_first_bucket,
    clock,
    closed_loop::RunTiming,
    fleet::{ProcessInfo, ProcessRole},
    load::{LoadAccount, Request},
    machine,
    report::parse_size,
    resource_meter::ResourceMeter,
};
use clap::{Args, value_parser};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::time::Duration;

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

/// The objects are numbered from 0, and each key is derived from the number.
fn key(number: u64) -> String {
    format!("objects/{:016x}", number.wrapping_mul(KEY_MULTIPLIER))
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
    create_first_bucket(&service.target, &name).await?;
    println!("The objects stay in the bucket {name}. LIST counts pages of up to 1,000 keys.");

    let account = LoadAccount { target: service.target.clone(), bucket: name };
    let processes = local_processes(&service).await;
    let meter = ResourceMeter::new(&processes, service.cluster.data_dir());

    for &object_count in &options.objects {
        let started_at = clock::now();
        account.populate(stored_count..object_count, options.size, FILL_CLIENTS, key).await?;
        println!(
            "{object_count} objects; {} were added in {:.0} s",
            object_count - stored_count,
            (clock::now() - started_at).as_secs_f64()
        );

        stored_count = object_count;
        for operation in [Operation::Put, Operation::Get, Operation::List] {
            measure(options, &meter, &processes, &account, operation, object_count).await?;
        }
    }

    Ok(())
}

/// Runs one measurement window and prints its row of the table.
async fn measure(
    options: &GrowthOptions,
    meter: &ResourceMeter,
    processes: &[ProcessInfo],
    account: &LoadAccount,
    operation: Operation,
    object_count: u64,
) -> anyhow::Result<()> {
    let clients = if operation == Operation::List { 1 } else { options.clients };
    // Seed from the clock, so that each measurement chooses different keys. Keys from an earlier measurement or run
    // might still be cached.
    let seed = clock::unix_millis() << 16;
    let bytes = options.size;
    let workers = (0..clients).map(|index| {
        let mut rng = StdRng::seed_from_u64(seed + index);
        account.client().into_worker(move |_| {
            let key = key(rng.random_range(0..object_count));
            match operation {
                Operation::Put => Request::Put { key, bytes },
                Operation::Get => Request::Get { key, bytes },
                Operation::List => Request::ListNextPage { prefix: String::new(), delimiter: None },
            }
        })
    });

    let timing = RunTiming::with_ramp_up(Duration::from_secs(options.seconds));
    let (window_stats, resource_usage) = meter.measure(workers.collect(), timing).await;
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
