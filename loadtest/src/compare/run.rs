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
    closed_loop::{LoadWorker as _, WindowStats, join_tasks, spawn_for_each},
    report::ResourceCost,
    resource_meter::ResourceMeter,
};
use futures::future::LocalBoxFuture;
use serde::Serialize;
use std::{collections::BTreeMap, time::Duration};

/// The results of one time window, in which one service was measured.
#[derive(Debug, Clone, Serialize)]
pub struct WindowResult {
    /// The rate of requests, keys or prefixes, depending on [`BenchmarkCase::unit`].
    pub per_second: f64,
    pub operations: u64,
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

async fn prepare(case: BenchmarkCase, service: &ComparedService) -> anyhow::Result<()> {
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
        let meter = ResourceMeter::for_pids(service.server_pids.clone(), service.data_dir.as_deref());
        let (stats, cost) = if let BenchmarkCase::Delete { bytes, clients } = case {
            service.fill(window_options.deletes_per_window, client::key_to_delete, bytes).await?;
            let before = meter.read();
            let stats = measure_deletes(service, case, clients, window_options.deletes_per_window).await?;
            let cost = meter.read().cost_since(&before, &stats);
            (stats, cost)
        } else {
            let clients = (0..case.clients()).map(|index| Client::new(service, case, index)).collect();
            meter.measure(clients, window_options.duration).await
        };

        let count = if case.unit() == "requests" { stats.successful_operations } else { stats.bytes };
        Ok(WindowResult {
            per_second: count as f64 / stats.seconds.max(f64::MIN_POSITIVE),
            operations: stats.successful_operations,
            p50_ms: stats.latency.quantile_ms(0.5),
            p99_ms: stats.latency.quantile_ms(0.99),
            errors: stats.errors,
            cost,
        })
    })
}

/// Deletes each key once. The returned stats cover the time until the last deletion finishes.
async fn measure_deletes(
    service: &ComparedService,
    case: BenchmarkCase,
    clients: usize,
    key_count: u64,
) -> anyhow::Result<WindowStats> {
    let started_at = clock::now();
    let workers: Vec<(Client, WindowStats)> =
        (0..clients).map(|_| (Client::new(service, case, 0), WindowStats::empty())).collect();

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
