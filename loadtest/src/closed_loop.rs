//! A closed-loop load generator: each worker sends its next request after it has received the previous response.
//!
//! Operations during ramp-up are not counted. Latency is measured from when a request is sent, so it omits the queueing
//! delay that an open-loop load (requests on a fixed schedule) would show.

use crate::{client::Outcome, clock, latency::LatencyHistogram, workload::content::ContentMismatch};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::Arc,
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// The length of a run: a ramp-up, followed by the window in which operations are measured.
#[derive(Debug, Clone, Copy)]
pub struct RunTiming {
    pub ramp_up: Duration,
    pub measuring_window: Duration,
}

/// The result of one operation.
#[derive(Debug, Clone)]
pub struct OperationResult {
    /// Transferred bytes of object data.
    pub bytes: u64,
    /// A short error text. Equal texts are counted together.
    pub error: Option<String>,
}

/// The prefix of the error of a read that returned unexpected content.
pub const WRONG_BYTES_ERROR: &str = "wrong bytes";

impl From<Outcome<Result<u64, ContentMismatch>>> for OperationResult {
    fn from(outcome: Outcome<Result<u64, ContentMismatch>>) -> Self {
        match outcome.into_result() {
            Ok(Ok(bytes)) => Self { bytes, error: None },
            Ok(Err(mismatch)) => Self { bytes: 0, error: Some(format!("{WRONG_BYTES_ERROR}: {mismatch}")) },
            Err(error) => Self { bytes: 0, error: Some(error) },
        }
    }
}

/// A client that performs one operation after the other. Each operation has a result of type `R`.
pub trait LoadWorker<R = OperationResult>: Send + 'static {
    /// Performs the next operation.
    fn run_operation(&mut self) -> impl Future<Output = R> + Send;
}

/// The result of an operation, and when the operation ran.
#[derive(Debug, Clone)]
pub struct TimedResult<R = OperationResult> {
    pub started_at: Instant,
    pub ended_at: Instant,
    pub result: R,
}

impl<R> TimedResult<R> {
    pub fn latency(&self) -> Duration {
        self.ended_at - self.started_at
    }
}

/// Results of the measuring window.
#[derive(Debug, Clone)]
pub struct WindowStats {
    pub successful_operations: u64,
    pub bytes: u64,
    pub seconds: f64,
    pub latency: LatencyHistogram,
    pub errors: BTreeMap<String, u64>,
}

impl WindowStats {
    /// Returns stats in which no operation has been recorded.
    pub fn empty() -> Self {
        Self {
            successful_operations: 0,
            bytes: 0,
            seconds: 0.0,
            latency: LatencyHistogram::default(),
            errors: BTreeMap::new(),
        }
    }

    /// Successful operations per second.
    pub fn per_second(&self) -> f64 {
        if self.seconds > 0.0 { self.successful_operations as f64 / self.seconds } else { 0.0 }
    }

    /// Adds the result of an operation.
    pub fn record(&mut self, result: OperationResult, latency: Duration) {
        match result.error {
            Some(error) => *self.errors.entry(error).or_default() += 1,
            None => {
                self.successful_operations += 1;
                self.bytes += result.bytes;
                self.latency.record(latency);
            }
        }
    }

    /// Adds the counts of `other`. `seconds` stays the same.
    pub fn add(&mut self, other: &Self) {
        self.successful_operations += other.successful_operations;
        self.bytes += other.bytes;
        self.latency.merge(&other.latency);
        for (error, count) in &other.errors {
            *self.errors.entry(error.clone()).or_default() += count;
        }
    }
}

/// Runs all `workers` concurrently. `on_window_boundary` is called at the start and at the end of the measuring window.
/// Only operations that finish within the window count.
pub async fn run_closed_loop<W: LoadWorker>(
    workers: Vec<W>,
    timing: RunTiming,
    mut on_window_boundary: impl FnMut(),
) -> WindowStats {
    let window_start = clock::now() + timing.ramp_up;
    let window_end = window_start + timing.measuring_window;
    let mut tasks = JoinSet::new();
    for worker in workers {
        spawn_worker(&mut tasks, Box::pin(run_worker_in_window(worker, window_start, window_end)));
    }

    tokio::time::sleep_until(window_start.into()).await;
    on_window_boundary();
    tokio::time::sleep_until(window_end.into()).await;
    on_window_boundary();

    let mut total = WindowStats::empty();
    while let Some(stats) = tasks.join_next().await {
        total.add(&stats.expect("a worker does not panic and is not aborted"));
    }

    total.seconds = timing.measuring_window.as_secs_f64();
    total
}

/// Starts a task for each worker. The tasks share `items`: each calls `process` for one item after the other, and
/// returns its worker when no item is left.
pub fn spawn_for_each<W: Send + 'static, T: Send + 'static>(
    workers: Vec<W>,
    items: impl Iterator<Item = T> + Send + 'static,
    process: impl Fn(&mut W, T) -> BoxFuture<'_, anyhow::Result<()>> + Copy + Send + 'static,
) -> JoinSet<anyhow::Result<W>> {
    let items = Arc::new(Mutex::new(items));
    let mut tasks = JoinSet::new();
    for mut worker in workers {
        let items = items.clone();
        tasks.spawn(async move {
            loop {
                let item = items.lock().next();
                let Some(item) = item else { return anyhow::Ok(worker) };
                let operation = process(&mut worker, item);
                operation.await?;
            }
        });
    }

    tasks
}

/// Waits for all tasks and collects their results. The first failure aborts the remaining tasks.
pub async fn join_tasks<T: 'static>(mut tasks: JoinSet<anyhow::Result<T>>) -> anyhow::Result<Vec<T>> {
    let mut results = Vec::new();
    while let Some(result) = tasks.join_next().await {
        results.push(result??);
    }
    Ok(results)
}

/// Spawns a worker. This function is not generic, so that Tokio's task code is compiled in this crate, which is
/// optimised even in development builds.
fn spawn_worker(tasks: &mut JoinSet<WindowStats>, worker: BoxFuture<'static, WindowStats>) {
    tasks.spawn(worker);
}

async fn run_worker_in_window<W: LoadWorker>(worker: W, window_start: Instant, window_end: Instant) -> WindowStats {
    let mut stats = WindowStats::empty();
    let record = |operation: TimedResult| {
        if (window_start..window_end).contains(&operation.ended_at) {
            let latency = operation.latency();
            stats.record(operation.result, latency);
        }
    };

    run_worker(worker, None, |now| now >= window_end, record).await;
    stats
}

/// Runs one operation after the other until `is_finished` returns true for the current time, and records each.
///
/// With an `interval`, operations start at least that far apart. The wait is not part of their latency.
pub async fn run_worker<R>(
    mut worker: impl LoadWorker<R>,
    interval: Option<Duration>,
    is_finished: impl Fn(Instant) -> bool,
    mut record: impl FnMut(TimedResult<R>),
) {
    loop {
        let started_at = clock::now();
        if is_finished(started_at) {
            return;
        }

        let result = worker.run_operation().await;
        record(TimedResult { started_at, ended_at: clock::now(), result });

        if let Some(interval) = interval {
            tokio::time::sleep_until((started_at + interval).into()).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct SleepingWorker {
        should_fail: bool,
    }

    impl LoadWorker for SleepingWorker {
        async fn run_operation(&mut self) -> OperationResult {
            tokio::time::sleep(Duration::from_millis(10)).await;
            OperationResult { bytes: 4, error: self.should_fail.then(|| "503 SlowDown".to_owned()) }
        }
    }

    #[tokio::test]
    async fn closed_loop_counts_window_operations_and_errors_separately() {
        let timing = RunTiming { ramp_up: Duration::from_millis(50), measuring_window: Duration::from_millis(200) };
        let mut boundary_calls = 0;
        let workers = vec![SleepingWorker { should_fail: false }, SleepingWorker { should_fail: true }];
        let stats = run_closed_loop(workers, timing, || boundary_calls += 1).await;
        assert!((5..=21).contains(&stats.successful_operations), "{} operations", stats.successful_operations);
        assert_eq!(stats.bytes, stats.successful_operations * 4);
        assert!(stats.errors["503 SlowDown"] > 0);
        assert!(stats.latency.quantile_ms(0.0) >= 10.0, "{} ms", stats.latency.quantile_ms(0.0));
        assert_eq!(boundary_calls, 2);
    }

    #[tokio::test]
    async fn workers_process_each_item_once() {
        let tasks = spawn_for_each(vec![Vec::<u64>::new(); 3], 0..10_u64, |processed, item| {
            Box::pin(async move {
                tokio::task::yield_now().await;
                processed.push(item);
                anyhow::Ok(())
            })
        });

        let mut processed = join_tasks(tasks).await.expect("no worker fails").concat();
        processed.sort_unstable();
        assert_eq!(processed, Vec::from_iter(0..10_u64));
    }

    struct Counter(u64);

    impl LoadWorker<u64> for Counter {
        async fn run_operation(&mut self) -> u64 {
            self.0 += 1;
            self.0
        }
    }

    #[tokio::test]
    async fn worker_with_interval_records_every_operation_and_keeps_interval() {
        let interval = Duration::from_millis(2);
        let operations = std::cell::RefCell::new(Vec::new());
        let is_finished = |_| operations.borrow().len() == 3;

        run_worker(Counter(0), Some(interval), is_finished, |operation| operations.borrow_mut().push(operation)).await;

        let operations = operations.into_inner();
        assert_eq!(operations.iter().map(|operation| operation.result).collect::<Vec<_>>(), [1, 2, 3]);
        assert!(operations.windows(2).all(|pair| pair[1].started_at >= pair[0].started_at + interval));
    }
}
