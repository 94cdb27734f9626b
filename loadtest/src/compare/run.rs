//! Measures one case of a comparison, such as PUTs of one size, in time windows that alternate between two S3 services,
//! A and B.

use super::{
    WindowOptions,
    case::BenchmarkCase,
    client::{self, Client},
    service::ComparedService,
    stats::RateRatio,
};
use crate::{
    clock,
    closed_loop::{LoadWorker as _, RunTiming, TimedResult, WindowStats, join_tasks, run_worker, spawn_for_each},
    latency::LatencyHistogram,
    limits::{COMPARE_DELETE_BATCH_KEYS_MAX, COMPARE_FIRST_DELETE_BATCH_KEYS},
    report::ResourceCost,
    resource_meter::ResourceMeter,
};
use futures::future::LocalBoxFuture;
use serde::Serialize;
use std::{
    collections::BTreeMap,
    ops::Range,
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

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

/// The results of closed-loop clients.
pub(super) struct LoadStats {
    /// The requests that succeeded within the window, and all errors, including those before and after it.
    pub window: WindowStats,
    /// The latencies of all requests that ran during the window, including those that finished after it.
    pub overlapping_latency: LatencyHistogram,
}

impl LoadStats {
    pub fn empty() -> Self {
        Self { window: WindowStats::empty(), overlapping_latency: LatencyHistogram::default() }
    }

    /// Adds the requests and the time of `other`.
    pub fn add(&mut self, other: &Self) {
        self.window.add(&other.window);
        self.window.seconds += other.window.seconds;
        self.overlapping_latency.merge(&other.overlapping_latency);
    }

    fn record(&mut self, request: TimedResult, window: &Range<Instant>) {
        let latency = request.latency();
        if request.ended_at >= window.start {
            self.overlapping_latency.record(latency);
        }
        if window.contains(&request.ended_at) || request.result.error.is_some() {
            self.window.record(request.result, latency);
        }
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
    match case {
        BenchmarkCase::Get { bytes, .. } | BenchmarkCase::Head { bytes, .. } | BenchmarkCase::Mixed { bytes, .. } => {
            let key_count = client::read_key_count(bytes);
            let last_key = client::key_to_read(bytes, key_count - 1);
            if !service.has_object(&last_key).await {
                service.fill(key_count, move |number| client::key_to_read(bytes, number), bytes).await?;
            }
            Ok(())
        }
        BenchmarkCase::List { bytes, key_count, .. } => {
            if !service.has_object(&client::listed_key(key_count, key_count - 1)).await {
                service.fill(key_count, move |number| client::listed_key(key_count, number), bytes).await?;
            }
            Ok(())
        }
        BenchmarkCase::Put { .. } | BenchmarkCase::Delete { .. } => Ok(()),
    }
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
        let (stats, cost) = if let BenchmarkCase::Delete { bytes, clients } = case {
            measure_deletes(service, bytes, clients, window_options).await?
        } else {
            let (stats, cost) = run_clients(case, service, window_options.timing()).await?;
            (stats.window, cost)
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
) -> anyhow::Result<(LoadStats, ResourceCost)> {
    let window_start = clock::now() + timing.ramp_up;
    let window_end = window_start + timing.measuring_window;
    let mut tasks = JoinSet::new();
    for index in 0..case.clients() {
        let client = Client::new(service, case, index);
        tasks.spawn(async move {
            let window = window_start..window_end;
            let mut stats = LoadStats::empty();
            run_worker(client, None, |now| now >= window_end, |request| stats.record(request, &window)).await;
            anyhow::Ok(stats)
        });
    }

    let meter = ResourceMeter::for_pids(service.server_pids.clone(), service.data_dir.as_deref());
    tokio::time::sleep_until(window_start.into()).await;
    let before = meter.read();
    tokio::time::sleep_until(window_end.into()).await;
    let after = meter.read();

    let mut total = LoadStats::empty();
    for stats in join_tasks(tasks).await? {
        total.add(&stats);
    }

    total.window.seconds = timing.measuring_window.as_secs_f64();
    let cost = after.cost_since(&before, &total.window);
    Ok((total, cost))
}

/// Writes and deletes batches of keys until the deletions have taken the window's duration, or deletes one batch of
/// the requested size. Writing is not measured. The returned cost is that of the largest batch.
async fn measure_deletes(
    service: &ComparedService,
    bytes: u64,
    clients: usize,
    window_options: WindowOptions,
) -> anyhow::Result<(WindowStats, ResourceCost)> {
    let meter = ResourceMeter::for_pids(service.server_pids.clone(), service.data_dir.as_deref());
    let mut key_count = window_options.deletes_per_window.unwrap_or(COMPARE_FIRST_DELETE_BATCH_KEYS);
    let mut total = WindowStats::empty();
    let mut cost = ResourceCost::default();
    let mut largest_key_count = 0;

    loop {
        service.fill(key_count, client::key_to_delete, bytes).await?;
        let before = meter.read();
        let batch = delete_batch(service, BenchmarkCase::Delete { bytes, clients }, key_count).await?;
        if key_count >= largest_key_count {
            largest_key_count = key_count;
            cost = meter.read().cost_since(&before, &batch);
        }

        total.add(&batch);
        total.seconds += batch.seconds;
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
    let workers: Vec<(Client, WindowStats)> =
        (0..case.clients()).map(|index| (Client::new(service, case, index), WindowStats::empty())).collect();

    let tasks = spawn_for_each(workers, 0..key_count, |(client, stats), number| {
        Box::pin(async move {
            let sent_at = clock::now();
            let result = client.set_key_to_delete(number).run_operation().await;
            stats.record(result, clock::now() - sent_at);
            anyhow::Ok(())
        })
    });

    let mut total = WindowStats::empty();
    for (_, stats) in join_tasks(tasks).await? {
        total.add(&stats);
    }

    total.seconds = (clock::now() - started_at).max(Duration::from_micros(1)).as_secs_f64();
    Ok(total)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::closed_loop::OperationResult;

    #[test]
    fn request_that_outlasts_the_window_counts_for_latency_and_errors_but_not_for_the_rate() {
        let origin = clock::now();
        let at = |seconds| origin + Duration::from_secs(seconds);
        let request = |start, end, error: Option<&str>| TimedResult {
            started_at: at(start),
            ended_at: at(end),
            result: OperationResult { bytes: 0, error: error.map(str::to_owned) },
        };

        let mut stats = LoadStats::empty();
        for request in [request(0, 1, None), request(2, 3, None), request(3, 14, None), request(4, 6, Some("503"))] {
            stats.record(request, &(at(2)..at(5)));
        }

        assert_eq!(stats.window.successful_operations, 1);
        assert_eq!(stats.window.errors, BTreeMap::from([("503".to_owned(), 1)]));
        assert_eq!(stats.overlapping_latency.count(), 3);
        assert!(stats.overlapping_latency.max_ms() >= 11_000.0);
    }
}
