//! Measures one case of a comparison, such as PUTs of one size, in time windows that alternate between two S3 services
//! (sides A and B).

use super::{
    WindowOptions,
    case::BenchmarkCase,
    side::ComparedService,
    stats::RateRatio,
    work::{self, Client},
};
use crate::{
    clock,
    driver::{LoadWorker as _, WindowStats, join_tasks, spawn_for_each},
    meter::CostMeter,
    report::ResourceCost,
};
use futures::future::LocalBoxFuture;
use serde::Serialize;
use std::{collections::BTreeMap, time::Duration};

/// The result of one window.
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

/// The results of a case on both sides.
#[derive(Debug, Clone, Serialize)]
pub struct Comparison {
    pub case: BenchmarkCase,
    pub unit: &'static str,
    pub object_bytes: Option<u64>,
    /// The windows of each side, in the order in which they ran. Windows with the same index in `windows_a` and
    /// `windows_b` form a pair.
    #[serde(rename = "a")]
    pub windows_a: Vec<WindowResult>,
    #[serde(rename = "b")]
    pub windows_b: Vec<WindowResult>,
    /// `None` if a window had no successful operation.
    pub ratio: Option<RateRatio>,
}

/// Prepares the objects of a case and measures both sides in the order A B B A, repeatedly.
///
/// # Errors
/// Fails if a side cannot be prepared.
pub async fn compare(
    case: BenchmarkCase,
    sides: [&ComparedService; 2],
    window_options: WindowOptions,
) -> anyhow::Result<Comparison> {
    for side in sides {
        prepare(case, side).await?;
    }

    let mut results: [Vec<WindowResult>; 2] = [Vec::new(), Vec::new()];
    for _ in 0..window_options.rounds {
        for side_index in [0, 1, 1, 0] {
            tokio::time::sleep(window_options.pause).await;
            results[side_index].push(measure_window(case, sides[side_index], window_options).await?);
        }
    }

    let [a, b] = results;
    let pairs: Vec<(f64, f64)> = a.iter().zip(&b).map(|(a, b)| (a.per_second, b.per_second)).collect();
    let ratio = RateRatio::from_pairs(&pairs);
    Ok(Comparison { case, unit: case.unit(), object_bytes: case.object_bytes(), windows_a: a, windows_b: b, ratio })
}

async fn prepare(case: BenchmarkCase, side: &ComparedService) -> anyhow::Result<()> {
    match case {
        BenchmarkCase::Get { bytes, .. } | BenchmarkCase::Head { bytes, .. } | BenchmarkCase::Mixed { bytes, .. } => {
            let key_count = work::read_key_count(bytes);
            let last_key = work::read_key(bytes, key_count - 1);
            if !side.has_object(&last_key).await {
                side.fill(key_count, move |number| work::read_key(bytes, number), bytes).await?;
            }
            Ok(())
        }
        BenchmarkCase::List { keys, .. } => {
            if !side.has_object(&work::listed_key(keys, keys - 1)).await {
                side.fill(keys, move |number| work::listed_key(keys, number), 0).await?;
            }
            Ok(())
        }
        BenchmarkCase::Put { .. } | BenchmarkCase::Delete { .. } => Ok(()),
    }
}

/// Measures one window on a side that is prepared for the case.
///
/// # Errors
/// Fails if the objects to delete cannot be written.
pub fn measure_window(
    case: BenchmarkCase,
    side: &ComparedService,
    window_options: WindowOptions,
) -> LocalBoxFuture<'_, anyhow::Result<WindowResult>> {
    Box::pin(async move {
        let meter = CostMeter::for_pids(side.server_pids.clone(), side.data_dir.as_deref());
        let (sample, cost) = if let BenchmarkCase::Delete { clients } = case {
            side.fill(window_options.deletes_per_window, work::delete_key, 64).await?;
            let before = meter.read();
            let sample = delete_all(side, case, clients, window_options.deletes_per_window).await?;
            let cost = meter.read().cost_since(&before, &sample);
            (sample, cost)
        } else {
            let clients = (0..case.clients()).map(|index| Client::new(side, case, index)).collect();
            meter.measure(clients, window_options.duration).await
        };

        let count = if case.unit() == "requests" { sample.operations } else { sample.bytes };
        Ok(WindowResult {
            per_second: count as f64 / sample.seconds.max(f64::MIN_POSITIVE),
            operations: sample.operations,
            p50_ms: sample.latency.quantile_ms(0.5),
            p99_ms: sample.latency.quantile_ms(0.99),
            errors: sample.errors,
            cost,
        })
    })
}

/// Deletes each key once. The sample covers the time until the last deletion finishes.
async fn delete_all(
    side: &ComparedService,
    case: BenchmarkCase,
    clients: usize,
    key_count: u64,
) -> anyhow::Result<WindowStats> {
    let started_at = clock::now();
    let workers: Vec<(Client, WindowStats)> =
        (0..clients).map(|_| (Client::new(side, case, 0), WindowStats::empty())).collect();

    let tasks = spawn_for_each(workers, 0..key_count, |(client, sample), number| {
        Box::pin(async move {
            let sent_at = clock::now();
            let result = client.with_key_number(number).step().await;
            sample.record(result, clock::now() - sent_at);
            anyhow::Ok(())
        })
    });

    let mut total = WindowStats::empty();
    for (_, sample) in join_tasks(tasks).await? {
        total.add(&sample);
    }

    total.seconds = (clock::now() - started_at).max(Duration::from_micros(1)).as_secs_f64();
    Ok(total)
}
