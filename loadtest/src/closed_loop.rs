//! A closed-loop load generator: each worker sends its next request after it has received the previous response.
//!
//! Operations during ramp-up are not counted. Latency is measured from when a request is sent, so it omits the queueing
//! delay that an open-loop load (requests on a fixed schedule) would show.

use crate::{client::Outcome, clock, latency::LatencyHistogram, workload::content::ContentMismatch};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// The length of a run: a ramp-up, followed by the window in which operations are measured.
#[derive(Debug, Clone, Copy)]
pub struct RunTiming {
    pub ramp_up: Duration,
    pub measuring_window: Duration,
}

impl RunTiming {
    /// A window that follows a ramp-up of a quarter of its length.
    pub fn with_ramp_up(measuring_window: Duration) -> Self {
        Self { ramp_up: measuring_window / 4, measuring_window }
    }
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

/// Checks counted errors for reads with unexpected content.
///
/// # Errors
/// Fails if there was such a read.
pub fn check_no_wrong_reads<'a>(errors: impl IntoIterator<Item = (&'a String, &'a u64)>) -> anyhow::Result<()> {
    let wrong_reads: u64 =
        errors.into_iter().filter(|(error, _)| error.starts_with(WRONG_BYTES_ERROR)).map(|(_, count)| count).sum();
    anyhow::ensure!(wrong_reads == 0, "{wrong_reads} reads returned wrong bytes");
    Ok(())
}

/// Adds the counts of errors in `other` to `total`.
pub fn add_error_counts(total: &mut BTreeMap<String, u64>, other: &BTreeMap<String, u64>) {
    for (error, count) in other {
        *total.entry(error.clone()).or_default() += count;
    }
}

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
#[derive(Debug, Clone, Default)]
pub struct WindowStats {
    pub successful_operations: u64,
    pub bytes: u64,
    pub seconds: f64,
    pub latency: LatencyHistogram,
    pub errors: BTreeMap<String, u64>,
    /// The errors of operations that finished before or after the window.
    pub errors_outside_window: BTreeMap<String, u64>,
    /// The latencies of all operations that ran during the window, including those that finished after it.
    pub overlapping_latency: LatencyHistogram,
}

impl WindowStats {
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

    fn record_timed(&mut self, operation: TimedResult, window: &Range<Instant>) {
        let latency = operation.latency();
        if operation.ended_at >= window.start {
            self.overlapping_latency.record(latency);
        }

        if window.contains(&operation.ended_at) {
            self.record(operation.result, latency);
        } else if let Some(error) = operation.result.error {
            *self.errors_outside_window.entry(error).or_default() += 1;
        }
    }

    /// Counts the errors before and after the window as errors of the window.
    pub fn with_all_errors(mut self) -> Self {
        add_error_counts(&mut self.errors, &std::mem::take(&mut self.errors_outside_window));
        self
    }

    /// Adds the counts and the time of `other`.
    pub fn add(&mut self, other: &Self) {
        self.successful_operations += other.successful_operations;
        self.bytes += other.bytes;
        self.seconds += other.seconds;
        self.latency.merge(&other.latency);
        self.overlapping_latency.merge(&other.overlapping_latency);
        add_error_counts(&mut self.errors, &other.errors);
        add_error_counts(&mut self.errors_outside_window, &other.errors_outside_window);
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
        spawn_worker(&mut tasks, Box::pin(run_worker_in_window(worker, window_start..window_end)));
    }

    tokio::time::sleep_until(window_start.into()).await;
    on_window_boundary();
    tokio::time::sleep_until(window_end.into()).await;
    on_window_boundary();

    let mut total = WindowStats::default();
    while let Some(stats) = tasks.join_next().await {
        total.add(&stats.expect("a worker does not panic and is not aborted"));
    }

    total.seconds = timing.measuring_window.as_secs_f64();
    total
}

/// Workers that run until they are stopped or dropped.
#[derive(Default)]
pub struct BackgroundWorkers {
    stop: Arc<AtomicBool>,
    tasks: JoinSet<()>,
}

impl BackgroundWorkers {
    /// Starts a worker. See [`run_worker`].
    pub fn spawn<R: Send + 'static>(
        &mut self,
        worker: impl LoadWorker<R>,
        interval: Option<Duration>,
        record: impl FnMut(TimedResult<R>) + Send + 'static,
    ) {
        let stop = self.stop.clone();
        self.tasks.spawn(run_worker(worker, interval, move |_| stop.load(Ordering::Relaxed), record));
    }

    /// Lets every worker finish its operation.
    ///
    /// # Errors
    /// Fails if a worker panicked.
    pub async fn stop(&mut self) -> anyhow::Result<()> {
        self.stop.store(true, Ordering::Relaxed);
        while let Some(result) = self.tasks.join_next().await {
            result?;
        }
        Ok(())
    }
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

async fn run_worker_in_window<W: LoadWorker>(worker: W, window: Range<Instant>) -> WindowStats {
    let mut stats = WindowStats::default();
    run_worker(worker, None, |now| now >= window.end, |operation| stats.record_timed(operation, &window)).await;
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

    #[test]
    fn request_that_outlasts_the_window_counts_for_latency_and_errors_but_not_for_the_rate() {
        let origin = clock::now();
        let at = |seconds| origin + Duration::from_secs(seconds);
        let request = |start, end, error: Option<&str>| TimedResult {
            started_at: at(start),
            ended_at: at(end),
            result: OperationResult { bytes: 0, error: error.map(str::to_owned) },
        };

        let mut stats = WindowStats::default();
        for request in [request(0, 1, None), request(2, 3, None), request(3, 14, None), request(4, 6, Some("503"))] {
            stats.record_timed(request, &(at(2)..at(5)));
        }

        assert_eq!(stats.successful_operations, 1);
        assert!(stats.errors.is_empty());
        let stats = stats.with_all_errors();
        assert_eq!(stats.errors, BTreeMap::from([("503".to_owned(), 1)]));
        assert_eq!(stats.overlapping_latency.count(), 3);
        assert!(stats.overlapping_latency.max_ms() >= 11_000.0);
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
