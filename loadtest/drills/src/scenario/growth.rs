//! `growth`: fills one bucket in steps, and measures PUT, GET, LIST and the nodes' memory at each step.
//!
//! Keys are written and read in random order, so that neither the index nor its cache gains from neighbouring keys.

use crate::settings::Service;
use anyhow::ensure;
use bulkhead_loadtest::{
    client::{Condition, ListQuery, PayloadHash, Put, Session, Target},
    clock,
    driver::{Done, Worker},
    fleet::{ListedProcess, Role},
    machine,
    meter::Meter,
    populate::populate,
    report::parse_size,
    workload::Content,
};
use clap::{Args, value_parser};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{sync::Arc, time::Duration};

/// Odd, so that multiplying by it gives every number another key.
const SCATTER: u64 = 0x9E37_79B9_7F4A_7C15;
/// Clients that fill the bucket: enough for large batches in the log.
const FILL_CLIENTS: u64 = 128;

#[derive(Debug, Args)]
pub struct Growth {
    #[command(flatten)]
    service: Service,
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
    /// Replaces an object by the same bytes.
    Put,
    Get,
    /// The next page of 1,000 keys.
    List,
}

/// The bucket, with the objects numbered from 0.
struct Bucket {
    target: Arc<Target>,
    name: String,
    object_bytes: u64,
}

impl Bucket {
    fn session(&self) -> Session {
        Session::new(self.target.clone(), PayloadHash::Unsigned)
    }
}

fn key(number: u64) -> String {
    format!("objects/{:016x}", number.wrapping_mul(SCATTER))
}

/// The key and the content of the object with this number.
pub fn object(number: u64, bytes: u64) -> (String, Content) {
    let key = key(number);
    let content = Content::of(&key, 1, bytes);
    (key, content)
}

/// Fills the bucket and prints a table. The bucket is kept.
///
/// # Errors
/// When a request fails, or a byte is wrong.
pub async fn run(growth: &Growth) -> anyhow::Result<()> {
    ensure!(growth.objects.is_sorted_by(|a, b| a < b), "--objects must be in ascending order, like 10000,100000");
    let mut held = growth.held;
    ensure!(
        growth.objects.iter().all(|objects| *objects >= held),
        "--objects must be at least --held, which is {held}"
    );
    let site = growth.service.open().await?;
    let name = growth.bucket.clone().unwrap_or_else(|| format!("growth-{}", clock::stamp()));
    super::first_bucket(&site.target, &name).await?;
    println!("The objects stay in the bucket {name}. LIST counts pages of up to 1,000 keys.");
    let bucket = Arc::new(Bucket { target: site.target.clone(), name, object_bytes: growth.size });
    let processes = site.cluster.list().await.unwrap_or_else(|error| {
        println!("CPU time and memory are not measured: {error:#}");
        Vec::new()
    });
    for &objects in &growth.objects {
        let begun = clock::now();
        let bytes = growth.size;
        populate(&bucket.target, &bucket.name, held..objects, FILL_CLIENTS, move |number| (key(number), bytes)).await?;
        println!("{objects} objects; {} were added in {:.0} s", objects - held, (clock::now() - begun).as_secs_f64());
        held = objects;
        for operation in [Operation::Put, Operation::Get, Operation::List] {
            measure(growth, &processes, &bucket, operation, objects).await?;
        }
    }
    Ok(())
}

/// Runs one window and prints its row.
async fn measure(
    growth: &Growth,
    processes: &[ListedProcess],
    bucket: &Arc<Bucket>,
    operation: Operation,
    objects: u64,
) -> anyhow::Result<()> {
    let meter = Meter::of(processes.iter().filter(|row| row.alive).filter_map(|row| row.pid).collect(), None);
    let clients = if operation == Operation::List { 1 } else { growth.clients };
    // Each window has other keys: those of an earlier run would still be in the caches.
    let seed = clock::stamp() << 16;
    let client = |number: u64| Client {
        bucket: Arc::clone(bucket),
        session: bucket.session(),
        operation,
        objects,
        rng: StdRng::seed_from_u64(seed + number),
        token: None,
    };
    let (sample, cost) = meter.measure((0..clients).map(client).collect(), Duration::from_secs(growth.seconds)).await;
    ensure!(sample.errors.is_empty(), "{operation:?} failed: {:?}", sample.errors);
    let cpu = cost.server_cpu_ms_per_operation;
    let nodes = processes.iter().filter(|row| row.role == Role::Cell);
    let resident = nodes.filter_map(|row| machine::resident_bytes(row.pid?)).max();
    println!(
        "  {:<4} {:>7.0}/s   p50 {:>6.1} ms   p99 {:>6.1} ms   CPU time {:>5} ms   largest node {:>4} MiB",
        format!("{operation:?}").to_uppercase(),
        sample.per_second(),
        sample.latency.quantile_ms(0.5),
        sample.latency.quantile_ms(0.99),
        cpu.map_or("-".to_owned(), |ms| format!("{ms:.2}")),
        resident.map_or("-".to_owned(), |bytes| (bytes >> 20).to_string()),
    );
    Ok(())
}

struct Client {
    bucket: Arc<Bucket>,
    session: Session,
    operation: Operation,
    objects: u64,
    rng: StdRng,
    /// Where the listing goes on. After its last page it begins again.
    token: Option<String>,
}

impl Client {
    async fn request(&mut self) -> anyhow::Result<()> {
        let (key, content) = object(self.rng.random_range(0..self.objects), self.bucket.object_bytes);
        let bucket = self.bucket.name.as_str();
        match self.operation {
            Operation::Put => {
                let put = Put { bucket, key: &key, version: 1, content, condition: Condition::Always };
                self.session.put(&put).await.required("writing")?;
            }
            Operation::Get => {
                let download = self.session.get(bucket, &key).await.required("reading")?;
                ensure!(download.length == content.len(), "an object has {} bytes", download.length);
                download.verify(content, 0).await.required("reading")??;
            }
            Operation::List => {
                let query = ListQuery { bucket, ..ListQuery::default() };
                self.token = self.session.list_page(&query, self.token.as_deref()).await.required("listing")?.next;
            }
        }
        Ok(())
    }
}

impl Worker for Client {
    async fn step(&mut self) -> Done {
        Done { bytes: 0, error: self.request().await.err().map(|error| format!("{error:#}")) }
    }
}
