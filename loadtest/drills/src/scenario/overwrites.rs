//! `overwrites`: fills most of the usable space, and overwrites random objects as fast as the service accepts them.
//! No upload may be refused, and the rate must not collapse. The clients never retry.

use super::{
    performance_targets::PerformanceTargets,
    redundancy::node_reports,
    runner::{Fixture, Scenario},
};
use crate::{
    faults::{CapacityLimits, ClusterOptions, ServerOptions, StandaloneServer},
    limits::{OVERWRITE_INTERVALS, OVERWRITE_RATE_RATIO_MIN, SDK_TIMEOUT},
    service_under_test::ServiceOptions,
};
use anyhow::{Context as _, ensure};
use bulkhead_api::{CellStorage, hosts::protocol::standalone_cell};
use bulkhead_loadtest::{
    client::{Outcome, Session, WriteCondition},
    clock,
    closed_loop::{
        BackgroundWorkers, LoadWorker, OperationResult, WRONG_BYTES_ERROR, WindowStats, join_tasks, spawn_for_each,
    },
    fleet::{LocalCluster, TemporaryFleet},
    limits::{FILL_AND_VERIFY_CONNECTIONS, POLL_INTERVAL},
    load::{CheckedOutcome, LoadAccount, TrackedBucket},
    oracle::WriteLedger,
    report::{format_size, parse_size},
    workload::ObjectContent,
};
use bulkhead_model::CellId;
use clap::{Args, value_parser};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{
    sync::Arc,
    time::{Duration, Instant},
};

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    service: ServiceOptions,
    /// Use a temporary standalone server instead of three nodes
    #[arg(long, conflicts_with_all = ["private_cluster", "coded"])]
    standalone: bool,
    /// Use an erasure-coded cell
    #[arg(long)]
    coded: bool,
    /// Size of each disk, or the capacity of a coded cell [default: 4GiB for three nodes, otherwise 2GiB]
    #[arg(long, value_parser = parse_size)]
    disk: Option<u64>,
    /// Share of the usable space that the objects take
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u64).range(1..=100))]
    percent: u64,
    /// Size of each object
    #[arg(long, value_parser = parse_size, default_value = "1MiB")]
    size: u64,
    /// Number of concurrent uploads
    #[arg(long, default_value_t = 8, value_parser = value_parser!(u64).range(1..=1024))]
    clients: u64,
    /// Duration of the overwrites
    #[arg(long, default_value_t = 1200, value_parser = value_parser!(u64).range(1..))]
    seconds: u64,
    /// Stop once this much has been overwritten, and do not judge the rate
    #[arg(long, value_parser = parse_size)]
    until: Option<u64>,
    /// Seed for the choice of objects
    #[arg(long, default_value_t = 1)]
    seed: u64,
}

/// Runs the benchmark on a temporary server or cell.
///
/// # Errors
/// Fails if an upload fails, the rate falls too far, or an object is wrong or missing.
pub async fn run(options: &Options) -> anyhow::Result<()> {
    let disk_bytes = options.disk.unwrap_or(if options.standalone || options.coded { 2 << 30 } else { 4 << 30 });
    if options.standalone {
        let server_options = ServerOptions { disk_bytes: Some(disk_bytes), ..ServerOptions::default() };
        return StandaloneServer::run(server_options, async |server| {
            measure(options, &server.account()?, &server.cluster(), &standalone_cell(), None).await
        })
        .await;
    }

    // A coded cell keeps within a budget that it derives from its capacity, and requires disks that hold that budget.
    let objects = TemporaryFleet::blueprint()?.capacity.objects;
    let cluster_options = ClusterOptions {
        one_cell: true,
        erasure_coding: options.coded,
        capacity: options.coded.then_some(CapacityLimits { bytes: disk_bytes, objects }),
        disk_bytes: (!options.coded).then_some(disk_bytes),
        ..ClusterOptions::default()
    };

    let required_bytes = disk_bytes * if options.coded { 8 } else { 3 };
    let scenario = Scenario::new("overwrites", cluster_options, options.seed).requiring_bytes(required_bytes);
    let drill = async |fixture: &mut Fixture| {
        fixture.lift_rate_limits().await?;
        let capacity_bytes = options.coded.then_some(disk_bytes);
        measure(options, &fixture.account, &fixture.cluster, &fixture.cell, capacity_bytes).await
    };
    scenario.run(&options.service, drill).await
}

async fn measure(
    options: &Options,
    account: &LoadAccount,
    cluster: &LocalCluster,
    cell: &CellId,
    capacity_bytes: Option<u64>,
) -> anyhow::Result<()> {
    let read_free_bytes = async || free_bytes(&cluster.cell_details(cell).await?.storage);
    let usable_bytes = match capacity_bytes {
        Some(bytes) => bytes,
        None => read_free_bytes().await?,
    };
    let objects = OverwrittenObjects::fill(account, usable_bytes, options.percent, options.size).await?;
    let mut overwriters = objects.start_overwriting(options.clients, None, options.seed);

    let interval = Duration::from_secs(options.seconds) / OVERWRITE_INTERVALS;
    let started_at = clock::now();
    let mut total = WindowStats::default();
    let mut rates = Vec::new();
    for number in 1..=OVERWRITE_INTERVALS {
        let is_finished = || options.until.is_some_and(|bytes| total.bytes + overwriters.bytes() >= bytes);
        let time_left = (started_at + interval * number).saturating_duration_since(clock::now());
        let is_finished = clock::wait_until(time_left, async || is_finished()).await;

        let stats = overwriters.take_stats();
        let free = match read_free_bytes().await {
            // The disks of a coded cell are much larger than its capacity.
            Ok(_) if capacity_bytes.is_some() => String::new(),
            Ok(bytes) => format!("; {} MiB free", bytes >> 20),
            Err(error) => format!("; {error:#}"),
        };
        println!(
            "  {:5.0} s: {:7.1} uploads/s, p99 {:7.1} ms, max {:7.1} ms, {} failed{free}",
            total.seconds + stats.seconds,
            stats.per_second(),
            stats.latency.quantile_ms(0.99),
            stats.latency.max_ms(),
            stats.errors.values().sum::<u64>()
        );
        rates.push(stats.per_second());
        total.add(&stats);
        if is_finished {
            break;
        }
    }
    total.add(&overwriters.stop().await?);

    let mut targets = PerformanceTargets::default();
    targets.record_failures("uploads", total.successful_operations, &total.errors);
    let overwritten = format!("{} MiB were overwritten", total.bytes >> 20);
    if let Some(bytes) = options.until {
        targets.record(total.bytes >= bytes, format!("{overwritten} (target {})", format_size(bytes)));
    } else {
        let ratio = final_rate_ratio(&rates);
        let message = format!("{overwritten}; the last quarter had {ratio:.2} times the rate of the first interval");
        targets.record(ratio >= OVERWRITE_RATE_RATIO_MIN, format!("{message} (target {OVERWRITE_RATE_RATIO_MIN:.2})"));
    }

    objects.verify().await?;
    targets.ensure_all_met("overwrites")
}

/// The free space above the reserve on the fullest node. Before the first upload, this is the usable space.
pub fn free_bytes(storage: &CellStorage) -> anyhow::Result<u64> {
    let disks = node_reports(storage).map(|node| &node.disk_totals);
    let free_bytes = disks.filter_map(|disk| Some(disk.free_bytes?.saturating_sub(disk.reserve_bytes))).min();
    free_bytes.context("no node reports its free space")
}

/// The mean rate of the last quarter of the intervals, divided by the rate of the first. It is 0 if that was 0.
fn final_rate_ratio(rates: &[f64]) -> f64 {
    let last_quarter = &rates[rates.len() * 3 / 4..];
    let final_rate = last_quarter.iter().sum::<f64>() / last_quarter.len() as f64;
    rates.first().filter(|rate| **rate > 0.0).map_or(0.0, |first_rate| final_rate / first_rate)
}

/// Objects of one size, whose every version has different bytes.
pub struct OverwrittenObjects(Arc<TrackedBucket>);

/// Clients that overwrite objects until they are stopped.
pub struct Overwriters {
    workers: BackgroundWorkers,
    stats: Arc<Mutex<WindowStats>>,
    window_started_at: Instant,
}

impl OverwrittenObjects {
    /// Writes objects that take `percent` of `usable_bytes`. Fails at the first upload that fails.
    pub async fn fill(
        account: &LoadAccount,
        usable_bytes: u64,
        percent: u64,
        object_bytes: u64,
    ) -> anyhow::Result<Self> {
        let count = u32::try_from((usable_bytes * percent / 100).checked_div(object_bytes).unwrap_or(0))?;
        ensure!(count > 0, "no object fits into {percent}% of {usable_bytes} bytes");
        let keys = Arc::new(TrackedBucket {
            account: account.clone(),
            ledger: WriteLedger::new("overwritten/", count),
            content_for: Box::new(move |key, version| ObjectContent::new(key, version, object_bytes)),
            allows_only_temporary_failures: true,
        });

        let started_at = clock::now();
        println!("writing {count} objects of {}: {percent}% of {} MiB", format_size(object_bytes), usable_bytes >> 20);
        let writers = (0..FILL_AND_VERIFY_CONNECTIONS).map(|_| (keys.clone(), sdk_session(account))).collect();
        let tasks = spawn_for_each(writers, 0..count, |(keys, session), number| {
            Box::pin(async move {
                let error = put(keys, session, number).await.error;
                error.map_or(Ok(()), |error| Err(anyhow::anyhow!("first write of object {number}: {error}")))
            })
        });
        join_tasks(tasks).await?;

        println!("  written in {:.0?}", clock::now() - started_at);
        Ok(Self(keys))
    }

    /// Starts clients that overwrite random objects. With an `interval`, each client writes that often, and verifies
    /// an object before it overwrites it.
    pub fn start_overwriting(&self, clients: u64, interval: Option<Duration>, seed: u64) -> Overwriters {
        let mut workers = BackgroundWorkers::default();
        let stats = Arc::<Mutex<WindowStats>>::default();
        for number in 0..clients {
            let overwriter = Overwriter {
                keys: self.0.clone(),
                session: sdk_session(&self.0.account),
                rng: StdRng::seed_from_u64(seed ^ number << 32),
                verifies_first: interval.is_some(),
            };
            let stats = stats.clone();
            workers.spawn(overwriter, interval, move |operation| {
                let latency = operation.latency();
                stats.lock().record(operation.result, latency);
            });
        }
        Overwriters { workers, stats, window_started_at: clock::now() }
    }

    /// Checks that every object has the bytes of its last acknowledged write.
    pub async fn verify(&self) -> anyhow::Result<()> {
        let report = self.0.verify(LoadAccount::session).await?;
        ensure!(report.wrong + report.unreadable == 0, "{}", report.failure_examples.join("\n"));
        println!("verified: {report}");
        Ok(())
    }
}

impl Overwriters {
    fn bytes(&self) -> u64 {
        self.stats.lock().bytes
    }

    /// The results since the last call.
    pub fn take_stats(&mut self) -> WindowStats {
        let window_started_at = std::mem::replace(&mut self.window_started_at, clock::now());
        let seconds = (self.window_started_at - window_started_at).as_secs_f64();
        WindowStats { seconds, ..std::mem::take(&mut *self.stats.lock()) }
    }

    /// Lets the clients finish their uploads, and returns the remaining results.
    pub async fn stop(mut self) -> anyhow::Result<WindowStats> {
        self.workers.stop().await?;
        Ok(self.take_stats())
    }
}

struct Overwriter {
    keys: Arc<TrackedBucket>,
    session: Session,
    rng: StdRng,
    verifies_first: bool,
}

impl LoadWorker for Overwriter {
    async fn run_operation(&mut self) -> OperationResult {
        let number = self.rng.random_range(0..self.keys.ledger.key_count());
        if self.verifies_first {
            let outcome = self.keys.get(&mut self.session, number).await;
            let result = to_result(outcome.map(|read| read.map(Option::unwrap_or_default)));
            if result.error.is_some() {
                return result;
            }
        }

        let result = put(&self.keys, &mut self.session, number).await;
        if result.error.is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        result
    }
}

fn sdk_session(account: &LoadAccount) -> Session {
    account.session().with_timeout(SDK_TIMEOUT)
}

async fn put(keys: &TrackedBucket, session: &mut Session, number: u32) -> OperationResult {
    let outcome = keys.put(session, number, WriteCondition::Unconditional).await;
    to_result(outcome.unwrap_or_else(|| Outcome::Unsent("there are more clients than objects".to_owned())))
}

/// Keeps the message of a refusal, which names its cause.
fn to_result(outcome: CheckedOutcome<u64>) -> OperationResult {
    let result = match outcome {
        Outcome::Ok(checked) => checked.map_err(|violation| format!("{WRONG_BYTES_ERROR}: {violation}")),
        Outcome::Rejected(rejection) => Err(rejection.to_string()),
        Outcome::Unsent(reason) => Err(reason),
        Outcome::Unknown(error) => Err(error.to_string()),
    };
    OperationResult { bytes: result.clone().unwrap_or(0), error: result.err() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_store::{Defect, FakeStore};

    #[test]
    fn final_rate_is_that_of_the_last_five_of_twenty_intervals() {
        let rates = [[100.0].as_slice(), &[900.0; 14], &[50.0, 0.0, 0.0, 25.0, 50.0]].concat();
        assert_eq!(final_rate_ratio(&rates), 0.25);
        assert_eq!(final_rate_ratio(&[0.0; 20]), 0.0);
    }

    #[tokio::test]
    async fn overwritten_objects_are_verified() {
        for (defect, is_correct) in [(Defect::None, true), (Defect::LoseWrite, false), (Defect::CorruptRead, false)] {
            let store = FakeStore::start(defect).await;
            let objects =
                OverwrittenObjects::fill(&store.account(), 40_000, 50, 100).await.expect("nothing is refused");
            assert_eq!(objects.0.ledger.key_count(), 200);
            assert_eq!(objects.verify().await.is_ok(), is_correct, "{defect:?}");
        }
    }
}
