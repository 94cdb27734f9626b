//! Measures one case of a comparison, such as PUTs of one size, in time windows that alternate between two S3 services,
//! A and B.

use super::{ComparedService, Operation, WindowOptions, case::BenchmarkCase, requests, stats::RateRatio};
use crate::{
    clock,
    closed_loop::{RunTiming, WindowStats, join_tasks, spawn_for_each},
    limits::{COMPARE_DELETE_BATCH_KEYS_MAX, COMPARE_FILL_CONNECTIONS, COMPARE_FIRST_DELETE_BATCH_KEYS},
    load::BucketClient,
    report::ResourceCost,
};
use futures::future::LocalBoxFuture;
use serde::Serialize;
use std::{collections::BTreeMap, time::Duration};

/// A DELETE benchmark writes this many times the keys that it expects to need, so that one batch is usually enough.
const DELETE_BATCH_MARGIN: f64 = 1.15;

/// The results of one time window, in which one service was measured.
#[derive(Debug, Clone, Serialize)]
pub struct WindowResult {
    /// The rate of requests, keys or prefixes, depending on [`BenchmarkCase::unit`].
    pub per_second: f64,
    pub operations: u64,
    /// The measured time.
    pub seconds: f64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    pub errors: BTreeMap<String, u64>,
    #[serde(flatten)]
    pub cost: ResourceCost,
}

/// The results of a case on both services.
#[derive(Debug, Clone, Serialize)]
pub struct Comparison {
    pub case: BenchmarkCase,
    pub unit: &'static str,
    pub object_bytes: Option<u64>,
    /// The windows of each service, in the order in which they ran. Windows with the same index in `windows_a` and
    /// `windows_b` form a pair.
    #[serde(rename = "a")]
    pub windows_a: Vec<WindowResult>,
    #[serde(rename = "b")]
    pub windows_b: Vec<WindowResult>,
    /// `None` if a window had no successful operation.
    pub ratio: Option<RateRatio>,
}

impl Comparison {
    /// Whether a request failed or was refused. The rates then do not show how fast the services are.
    pub fn has_errors(&self) -> bool {
        self.windows_a.iter().chain(&self.windows_b).any(|window| !window.errors.is_empty())
    }
}

/// Prepares the objects of a case, and repeatedly measures the two services in the order A, B, B, A.
///
/// # Errors
/// Fails if a service cannot be prepared.
pub async fn compare(
    case: BenchmarkCase,
    services: [&ComparedService; 2],
    window_options: WindowOptions,
) -> anyhow::Result<Comparison> {
    for service in services {
        prepare(case, service).await?;
    }

    let mut results: [Vec<WindowResult>; 2] = [Vec::new(), Vec::new()];
    for _ in 0..window_options.rounds {
        for service_index in [0, 1, 1, 0] {
            tokio::time::sleep(window_options.pause).await;
            results[service_index].push(measure_window(case, services[service_index], window_options).await?);
        }
    }

    let [a, b] = results;
    let pairs: Vec<(f64, f64)> = a.iter().zip(&b).map(|(a, b)| (a.per_second, b.per_second)).collect();
    let ratio = RateRatio::from_pairs(&pairs);
    Ok(Comparison { case, unit: case.unit(), object_bytes: case.object_bytes(), windows_a: a, windows_b: b, ratio })
}

/// Writes the objects that a case reads, unless they exist.
///
/// # Errors
/// Fails if an object cannot be written.
pub async fn prepare(case: BenchmarkCase, service: &ComparedService) -> anyhow::Result<()> {
    let BenchmarkCase { operation, bytes, key_count, .. } = case;
    let (key_count, key_for_number): (u64, Box<dyn Fn(u64) -> String + Send>) = match operation {
        Operation::Get | Operation::Head | Operation::Mixed => {
            (requests::read_key_count(bytes), Box::new(move |number| requests::key_to_read(bytes, number)))
        }
        Operation::List | Operation::Prefixes => {
            (key_count, Box::new(move |number| requests::listed_key(key_count, number)))
        }
        Operation::Put | Operation::Delete => return Ok(()),
    };

    if service.account.client().has_object(key_for_number(key_count - 1)).await {
        return Ok(());
    }
    service.account.populate(0..key_count, bytes, COMPARE_FILL_CONNECTIONS, key_for_number).await
}

/// Measures one window on a service that is prepared for the case.
///
/// # Errors
/// Fails if the objects to delete cannot be written.
pub fn measure_window(
    case: BenchmarkCase,
    service: &ComparedService,
    window_options: WindowOptions,
) -> LocalBoxFuture<'_, anyhow::Result<WindowResult>> {
    Box::pin(async move {
        let (stats, cost) = if case.operation == Operation::Delete {
            measure_deletes(service, case, window_options).await?
        } else {
            run_clients(case, service, window_options.timing()).await
        };

        let count = if case.unit() == "requests" { stats.successful_operations } else { stats.bytes };
        Ok(WindowResult {
            per_second: count as f64 / stats.seconds.max(f64::MIN_POSITIVE),
            operations: stats.successful_operations,
            seconds: stats.seconds,
            p50_ms: stats.latency.quantile_ms(0.5),
            p99_ms: stats.latency.quantile_ms(0.99),
            errors: stats.errors,
            cost,
        })
    })
}

/// Runs the clients of a case for one window, and waits for the requests that are still running at its end.
pub(super) async fn run_clients(
    case: BenchmarkCase,
    service: &ComparedService,
    timing: RunTiming,
) -> (WindowStats, ResourceCost) {
    let workers = new_clients(case, service)
        .zip(0..)
        .map(|(client, index)| client.into_worker(move |number| requests::request(case, index, number)));
    let (stats, cost) = service.meter.measure(workers.collect(), timing).await;
    (stats.with_all_errors(), cost)
}

/// Spreads the clients over the service's nodes. If the case has fewer clients than there are nodes, each client uses
/// all nodes in turn, so that the result does not depend on which node it has got.
fn new_clients(case: BenchmarkCase, service: &ComparedService) -> impl Iterator<Item = BucketClient> {
    let node_count = service.account.target.address_count();
    let nodes_per_client = if case.clients < node_count { node_count } else { 1 };
    (0..case.clients).map(move |index| service.account.client_for_addresses(index..index + nodes_per_client))
}

/// Writes and deletes batches of keys until the deletions have taken the window's duration, or deletes one batch of
/// the requested size. Writing is not measured. The returned cost is that of the largest batch.
async fn measure_deletes(
    service: &ComparedService,
    case: BenchmarkCase,
    window_options: WindowOptions,
) -> anyhow::Result<(WindowStats, ResourceCost)> {
    let mut key_count = window_options.deletes_per_window.unwrap_or(COMPARE_FIRST_DELETE_BATCH_KEYS);
    let mut total = WindowStats::default();
    let mut cost = ResourceCost::default();
    let mut largest_key_count = 0;

    loop {
        service.account.populate(0..key_count, case.bytes, COMPARE_FILL_CONNECTIONS, requests::key_to_delete).await?;
        let before = service.meter.read();
        let batch = delete_batch(service, case, key_count).await?;
        if key_count >= largest_key_count {
            largest_key_count = key_count;
            cost = service.meter.read().cost_since(&before, &batch);
        }

        total.add(&batch);
        let remaining_seconds = window_options.duration.as_secs_f64() - total.seconds;
        if window_options.deletes_per_window.is_some() || remaining_seconds <= 0.0 || !total.errors.is_empty() {
            return Ok((total, cost));
        }

        let needed_keys = (batch.per_second() * remaining_seconds * DELETE_BATCH_MARGIN) as u64;
        key_count = needed_keys.clamp(COMPARE_FIRST_DELETE_BATCH_KEYS, COMPARE_DELETE_BATCH_KEYS_MAX);
    }
}

/// Deletes each key once. The returned stats cover the time until the last deletion finishes.
async fn delete_batch(service: &ComparedService, case: BenchmarkCase, key_count: u64) -> anyhow::Result<WindowStats> {
    let started_at = clock::now();
    let workers = new_clients(case, service).map(|client| (client, WindowStats::default())).collect();

    let tasks = spawn_for_each(workers, 0..key_count, move |(client, stats), number| {
        Box::pin(async move {
            let sent_at = clock::now();
            let result = client.send(&requests::request(case, 0, number)).await.into();
            stats.record(result, clock::now() - sent_at);
            anyhow::Ok(())
        })
    });

    let mut total = WindowStats::default();
    for (_, stats) in join_tasks(tasks).await? {
        total.add(&stats);
    }

    total.seconds = (clock::now() - started_at).max(Duration::from_micros(1)).as_secs_f64();
    Ok(total)
}
