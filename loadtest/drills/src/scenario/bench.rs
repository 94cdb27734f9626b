//! `bench`: throughput and latency of PUT and GET for several sizes and numbers of clients, through the router and straight to a node.
//!
//! The loop is closed: use it to compare builds, not to predict latency under an open load. Every GET is compared byte for byte.

use crate::settings::{Service, Site};
use anyhow::Context;
use bulkhead_loadtest::{
    client::{Outcome, PayloadHash, Put, Session, Target},
    driver::{Done, WRONG_BYTES, Worker},
    fleet::{ListedProcess, Role},
    meter::Meter,
    report::{Point, parse_size},
    workload::{Content, content::Mismatch},
};
use clap::Args;
use std::{path::PathBuf, sync::Arc, time::Duration};

/// Objects each client writes in turn, over and over.
const KEYS_PER_CLIENT: u64 = 4;

#[derive(Debug, Args)]
pub struct Bench {
    #[command(flatten)]
    service: Service,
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

/// A way to the service: through the router, or direct.
struct Route {
    name: &'static str,
    target: Arc<Target>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Put,
    Get,
}

/// Runs the benchmark and prints its table.
///
/// # Errors
/// When the service cannot be reached, the bucket cannot be made, or a read returned wrong bytes. Other failing operations
/// are counted.
pub async fn run(bench: &Bench) -> anyhow::Result<()> {
    let site = bench.service.open().await?;
    let target = site.target.clone();
    let bucket = super::new_bucket(&target, &bench.bucket_prefix).await?;
    let processes = local_processes(&site).await;
    let routes = routes(bench, &target, &bucket, &processes).await?;
    let meter = Meter::new(&processes, site.cluster.data());
    println!("{}", Point::head());
    let mut points = Vec::new();
    for &object_bytes in &bench.sizes {
        for &clients in &bench.clients {
            for route in &routes {
                // GET reads the objects that PUT has just written.
                for operation in [Operation::Put, Operation::Get] {
                    let point = measure(bench, &bucket, route, operation, object_bytes, clients, &meter).await?;
                    println!("{}", point.line());
                    points.push(point);
                }
            }
        }
    }
    if let Some(path) = &bench.json {
        std::fs::write(path, serde_json::to_vec_pretty(&points)?)
            .with_context(|| format!("writing {}", path.display()))?;
    }
    report_errors(&points)
}

/// The processes of a local cluster. Without one the list is empty, and the cost columns are missing.
pub(super) async fn local_processes(site: &Site) -> Vec<ListedProcess> {
    match site.cluster.list().await {
        Ok(processes) => processes,
        Err(error) => {
            eprintln!("the servers' CPU time and flushes are unknown: {error:#}");
            Vec::new()
        }
    }
}

async fn routes(
    bench: &Bench,
    target: &Arc<Target>,
    bucket: &str,
    processes: &[ListedProcess],
) -> anyhow::Result<Vec<Route>> {
    let mut routes = Vec::new();
    if !bench.direct {
        routes.push(Route { name: "router", target: target.clone() });
    }
    if bench.router_only {
        return Ok(routes);
    }
    match serving_node(target, bucket, processes).await {
        Some(node) => routes.push(Route { name: "direct", target: node }),
        None if bench.direct => anyhow::bail!("no node of the local cluster serves the bucket; is DATA the right one?"),
        None => eprintln!("no node of the account's cell is on this machine: measuring through the router only"),
    }
    Ok(routes)
}

/// Finds a node that serves the account: only nodes of its cell know its bucket.
pub(super) async fn serving_node(
    target: &Arc<Target>,
    bucket: &str,
    processes: &[ListedProcess],
) -> Option<Arc<Target>> {
    for row in processes.iter().filter(|row| row.role == Role::Cell && row.alive) {
        let node = Arc::new(target.at(row.address("s3").ok()?).over(row.tls().ok()?));
        let mut session = Session::new(node.clone(), PayloadHash::Unsigned);
        let query = bulkhead_loadtest::client::ListQuery { bucket, ..Default::default() };
        if let Outcome::Ok(_) = session.list_page(&query, None).await {
            return Some(node);
        }
    }
    None
}

async fn measure(
    bench: &Bench,
    bucket: &str,
    route: &Route,
    operation: Operation,
    object_bytes: u64,
    clients: usize,
    meter: &Meter,
) -> anyhow::Result<Point> {
    let window = Duration::from_secs(bench.seconds.max(1));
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
    Ok(Point::new(name, route.name, object_bytes, clients, &sample, cost))
}

/// One client of the benchmark: a connection and a few keys of its own.
struct Client {
    session: Session,
    operation: Operation,
    bucket: String,
    prefix: String,
    object_bytes: u64,
    turn: u64,
}

impl Client {
    fn new(route: &Route, operation: Operation, bucket: &str, object_bytes: u64, clients: usize, index: usize) -> Self {
        Self {
            session: Session::new(route.target.clone(), PayloadHash::Unsigned),
            operation,
            bucket: bucket.to_owned(),
            prefix: format!("{}/{object_bytes}/{clients}/{index}", route.name),
            object_bytes,
            turn: 0,
        }
    }

    fn key(&self, turn: u64) -> String {
        format!("{}/{}", self.prefix, turn % KEYS_PER_CLIENT)
    }

    /// Writes the objects that the PUT window did not reach.
    async fn prepare(&mut self) -> anyhow::Result<()> {
        for turn in 0..KEYS_PER_CLIENT {
            let key = self.key(turn);
            if !matches!(self.session.head(&self.bucket, &key).await, Outcome::Ok(_)) {
                self.put(&key).await.required("preparing the objects to read")?;
            }
        }
        Ok(())
    }

    async fn put(&mut self, key: &str) -> Outcome<u64> {
        let put = Put::generated(&self.bucket, key, 1, self.object_bytes);
        self.session.put(&put).await.map(|_| self.object_bytes)
    }

    async fn get(&mut self, key: &str) -> Outcome<Result<u64, Mismatch>> {
        let expected = Content::of(key, 1, self.object_bytes);
        self.session.get_verified(&self.bucket, key, expected).await
    }
}

impl Worker for Client {
    async fn step(&mut self) -> Done {
        let key = self.key(self.turn);
        self.turn += 1;
        let outcome = match self.operation {
            Operation::Put => self.put(&key).await.map(Ok),
            Operation::Get => self.get(&key).await,
        };
        outcome.into()
    }
}

fn report_errors(points: &[Point]) -> anyhow::Result<()> {
    let mut wrong = 0;
    for point in points {
        for (error, count) in &point.errors {
            eprintln!("{} {} {}: {count} times {error}", point.operation, point.through, point.clients);
            wrong += if error.starts_with(WRONG_BYTES) { *count } else { 0 };
        }
    }
    anyhow::ensure!(wrong == 0, "{wrong} reads returned wrong bytes");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Defect, Fake};

    async fn wrong_bytes(sin: Defect) -> u64 {
        let fake = Fake::start(sin).await;
        let route = Route { name: "fake", target: fake.target.clone() };
        let mut reader = Client::new(&route, Operation::Get, "b", 4096, 1, 0);
        reader.prepare().await.expect("the fake stores");
        let mut wrong = 0;
        for _ in 0..100 {
            wrong += u64::from(reader.step().await.error.is_some());
        }
        wrong
    }

    #[tokio::test]
    async fn a_read_of_wrong_bytes_is_an_error_and_not_an_operation() {
        assert_eq!(wrong_bytes(Defect::None).await, 0);
        assert!(wrong_bytes(Defect::Corrupt).await > 0);
    }
}
