//! Measures how a busy account and a quiet account of the same S3 service affect each other.
//!
//! Each round has three windows: the quiet account alone, the busy account alone, and both together. The requests of
//! all rounds are pooled.
//!
//! The quiet account sends mixed requests on a fixed schedule. A real tenant would not share a machine with the busy
//! clients, so it has its own threads and runtime, with real-time priority where the system permits it.

use super::{
    ComparedService, WindowOptions,
    case::{BenchmarkCase, Operation},
    requests::request,
    run::{prepare, run_clients},
};
use crate::{
    closed_loop::{RunTiming, WindowStats},
    latency::LatencyHistogram,
    load::{FixedRateLoad, StopOnDrop},
    machine,
};
use futures::future::join;
use serde::Serialize;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::oneshot;

const QUIET_CASE: BenchmarkCase = BenchmarkCase::new(Operation::Mixed, 64 << 10, 1);
/// The time between two requests of the quiet account: 100 requests per second.
const QUIET_REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// The results for one load of the busy account.
#[derive(Debug, Clone, Serialize)]
pub struct Fairness {
    pub load: BenchmarkCase,
    pub rounds: u32,
    /// The duration of each window.
    pub seconds: f64,
    pub quiet_alone: QuietResult,
    pub quiet_together: QuietResult,
    pub busy_alone: BusyResult,
    pub busy_together: BusyResult,
    /// The failed and refused requests of all windows, by account and error.
    pub errors: BTreeMap<String, u64>,
    /// The quiet account's p50 beside the busy account, divided by its p50 alone. All ratios are `None` if a request
    /// failed, or if an account finished no request.
    pub quiet_p50_ratio: Option<f64>,
    pub quiet_p99_ratio: Option<f64>,
    /// The busy account's rate beside the quiet account, divided by its rate alone.
    pub busy_rate_ratio: Option<f64>,
    /// The busy account's slowest request beside the quiet account, divided by its median.
    pub busy_max_to_p50_ratio: Option<f64>,
}

/// The latency of the quiet account, from the times at which its requests were scheduled.
#[derive(Debug, Clone, Serialize)]
pub struct QuietResult {
    pub requests: u64,
    pub p50_ms: f64,
    pub p99_ms: f64,
    /// How late the load generator started the requests.
    pub start_delay_p99_ms: f64,
}

/// The rate and latency of the busy account. The latency includes requests that finished after their window.
#[derive(Debug, Clone, Serialize)]
pub struct BusyResult {
    pub per_second: f64,
    pub p50_ms: f64,
    pub max_ms: f64,
}

#[derive(Clone, Copy)]
enum Window {
    QuietAlone,
    BusyAlone,
    Together,
}

#[derive(Default)]
struct QuietStats {
    requests: WindowStats,
    /// How long after their scheduled time the requests were started, which is the load generator's fault.
    start_delay: LatencyHistogram,
}

/// The pooled requests of all rounds.
#[derive(Default)]
struct Samples {
    quiet_alone: QuietStats,
    quiet_together: QuietStats,
    busy_alone: WindowStats,
    busy_together: WindowStats,
}

/// Prepares the objects of both accounts, and measures them alone and together.
///
/// # Errors
/// Fails if the objects cannot be written. Errors of measured requests are part of the result.
pub async fn measure_fairness(
    load: BenchmarkCase,
    quiet: &ComparedService,
    busy: &ComparedService,
    window_options: WindowOptions,
) -> anyhow::Result<Fairness> {
    prepare(QUIET_CASE, quiet).await?;
    prepare(load, busy).await?;

    let timing = window_options.timing();
    let mut samples = Samples::default();
    for round in 0..window_options.rounds {
        // The order changes, so that work left over from the busy account's first window slows both kinds equally.
        let mut windows = [Window::QuietAlone, Window::Together, Window::BusyAlone];
        if round % 2 == 1 {
            windows.swap(1, 2);
        }

        for window in windows {
            tokio::time::sleep(window_options.pause).await;
            match window {
                Window::QuietAlone => run_quiet_account(quiet, timing, &mut samples.quiet_alone).await?,
                Window::BusyAlone => samples.busy_alone.add(&run_clients(load, busy, timing).await.0),
                Window::Together => {
                    let quiet_load = run_quiet_account(quiet, timing, &mut samples.quiet_together);
                    let (quiet_result, (busy_stats, _)) = join(quiet_load, run_clients(load, busy, timing)).await;
                    quiet_result?;
                    samples.busy_together.add(&busy_stats);
                }
            }
        }
    }

    Ok(samples.summarise(load, window_options))
}

/// Runs the quiet account for one window, and adds its requests to `stats`. Requests of the ramp-up count only if they
/// fail.
async fn run_quiet_account(service: &ComparedService, timing: RunTiming, stats: &mut QuietStats) -> anyhow::Result<()> {
    let load = FixedRateLoad {
        accounts: vec![service.account.clone()],
        interval: QUIET_REQUEST_INTERVAL,
        duration: timing.ramp_up + timing.measuring_window,
        request_for_number: |number| request(QUIET_CASE, 0, number),
    };
    let stop = StopOnDrop(Arc::default());
    let stop_flag = stop.0.clone();
    let (result_sender, result_receiver) = oneshot::channel();

    std::thread::Builder::new().spawn(move || {
        // The runtime's thread inherits the priority.
        if let Err(error) = machine::set_realtime_priority() {
            eprintln!("the quiet account's requests may start late, because its priority cannot be raised: {error}");
        }
        let runtime =
            tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("quiet").enable_all().build();
        // The receiver has been dropped if the run was cancelled.
        drop(result_sender.send(runtime.map(|runtime| load.run(runtime.handle(), &stop_flag))));
    })?;

    for sent in result_receiver.await?? {
        if QUIET_REQUEST_INTERVAL * sent.number >= timing.ramp_up || sent.result.error.is_some() {
            stats.requests.record(sent.result, sent.latency);
            stats.start_delay.record(sent.start_delay);
        }
    }
    Ok(())
}

impl Samples {
    fn summarise(&self, load: BenchmarkCase, window_options: WindowOptions) -> Fairness {
        let stats_by_label = [
            ("quiet account alone", &self.quiet_alone.requests),
            ("quiet account together", &self.quiet_together.requests),
            ("busy account alone", &self.busy_alone),
            ("busy account together", &self.busy_together),
        ];
        let errors: BTreeMap<String, u64> = stats_by_label
            .into_iter()
            .flat_map(|(label, stats)| {
                stats.errors.iter().map(move |(error, count)| (format!("{label}: {error}"), *count))
            })
            .collect();
        let is_valid = errors.is_empty() && stats_by_label.iter().all(|(_, stats)| stats.successful_operations > 0);
        let ratio = |value: f64, baseline: f64| is_valid.then_some(value / baseline);

        let [quiet_alone, quiet_together] = [&self.quiet_alone, &self.quiet_together].map(QuietResult::new);
        let [busy_alone, busy_together] = [&self.busy_alone, &self.busy_together].map(BusyResult::new);
        Fairness {
            load,
            rounds: window_options.rounds,
            seconds: window_options.duration.as_secs_f64(),
            errors,
            quiet_p50_ratio: ratio(quiet_together.p50_ms, quiet_alone.p50_ms),
            quiet_p99_ratio: ratio(quiet_together.p99_ms, quiet_alone.p99_ms),
            busy_rate_ratio: ratio(busy_together.per_second, busy_alone.per_second),
            busy_max_to_p50_ratio: ratio(busy_together.max_ms, busy_together.p50_ms),
            quiet_alone,
            quiet_together,
            busy_alone,
            busy_together,
        }
    }
}

impl QuietResult {
    fn new(stats: &QuietStats) -> Self {
        Self {
            requests: stats.requests.successful_operations,
            p50_ms: stats.requests.latency.quantile_ms(0.5),
            p99_ms: stats.requests.latency.quantile_ms(0.99),
            start_delay_p99_ms: stats.start_delay.quantile_ms(0.99),
        }
    }
}

impl BusyResult {
    fn new(stats: &WindowStats) -> Self {
        Self {
            per_second: stats.per_second(),
            p50_ms: stats.overlapping_latency.quantile_ms(0.5),
            max_ms: stats.overlapping_latency.max_ms(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::closed_loop::OperationResult;

    #[test]
    fn one_refused_request_removes_the_ratios() {
        let success = OperationResult { bytes: 0, error: None };
        let refusal = OperationResult { bytes: 0, error: Some("503 SlowDown".to_owned()) };
        let latency = Duration::from_millis(1);
        let load = BenchmarkCase::new(Operation::Put, 1, 1);
        let options = WindowOptions { duration: latency, rounds: 1, pause: latency, deletes_per_window: None };

        let mut samples = Samples::default();
        samples.quiet_alone.requests.record(success.clone(), latency);
        samples.quiet_together.requests.record(success.clone(), latency * 2);
        samples.busy_alone.record(success.clone(), latency);
        samples.busy_together.record(success, latency);
        assert_eq!(samples.summarise(load, options).quiet_p99_ratio, Some(2.0));

        samples.busy_alone.record(refusal, latency);
        let fairness = samples.summarise(load, options);
        assert_eq!(fairness.quiet_p99_ratio, None);
        assert_eq!(fairness.errors["busy account alone: 503 SlowDown"], 1);
    }
}
