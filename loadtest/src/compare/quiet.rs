//! The quiet account of the fairness benchmark. It sends mixed requests on a fixed schedule, to all nodes in turn, and
//! measures latency from the scheduled time.
//!
//! A real tenant would not share a machine with the busy clients. The quiet account therefore has its own threads and
//! runtime, with real-time priority where the system permits it.

use super::{case::BenchmarkCase, client::Client, service::ComparedService};
use crate::{
    clock,
    closed_loop::{LoadWorker as _, RunTiming, WindowStats},
    latency::LatencyHistogram,
    load::open_loop::{StopOnDrop, dispatch_when_due},
    machine,
};
use parking_lot::Mutex;
use std::{
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};
use tokio::{sync::oneshot, task::JoinSet};

pub const QUIET_CASE: BenchmarkCase = BenchmarkCase::Mixed { bytes: 64 << 10, clients: 1 };
/// The time between two requests: 100 requests per second.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

/// The results of all windows in which the quiet account ran under the same conditions.
pub struct QuietStats {
    pub requests: WindowStats,
    /// How long after their scheduled time the requests were started, which is the load generator's fault.
    pub start_delay: LatencyHistogram,
}

impl QuietStats {
    pub fn empty() -> Self {
        Self { requests: WindowStats::empty(), start_delay: LatencyHistogram::default() }
    }

    pub fn add(&mut self, other: &Self) {
        self.requests.add(&other.requests);
        self.start_delay.merge(&other.start_delay);
    }
}

/// The state that the requests of one window share.
struct QuietWindow {
    service: ComparedService,
    /// Requests that are due earlier belong to the ramp-up, and count only if they fail.
    measured_from: Instant,
    /// A request that finds no idle client creates another, so it never waits for an earlier request.
    idle_clients: Mutex<Vec<Client>>,
    stats: Mutex<QuietStats>,
}

/// Runs the quiet account for one window, and waits for all of its requests.
pub async fn run_quiet_account(service: &ComparedService, timing: RunTiming) -> anyhow::Result<QuietStats> {
    let service = service.clone();
    let stop = StopOnDrop(Arc::default());
    let stop_flag = stop.0.clone();
    let (result_sender, result_receiver) = oneshot::channel();
    // The receiver has been dropped if the run was cancelled.
    std::thread::Builder::new()
        .spawn(move || drop(result_sender.send(send_on_schedule(service, timing, &stop_flag))))?;
    result_receiver.await?
}

fn send_on_schedule(service: ComparedService, timing: RunTiming, stop: &AtomicBool) -> anyhow::Result<QuietStats> {
    // The runtime's thread inherits the priority.
    if let Err(error) = machine::set_realtime_priority() {
        eprintln!("the quiet account's requests may start late, because its priority cannot be raised: {error}");
    }
    let runtime =
        tokio::runtime::Builder::new_multi_thread().worker_threads(1).thread_name("quiet").enable_all().build()?;

    let started_at = clock::now();
    let measured_from = started_at + timing.ramp_up;
    let schedule = (0..u32::MAX)
        .map(|number| (started_at + REQUEST_INTERVAL * number, number))
        .take_while(|(due_at, _)| *due_at < measured_from + timing.measuring_window);
    let stats = Mutex::new(QuietStats::empty());
    let window = Arc::new(QuietWindow { service, measured_from, idle_clients: Mutex::default(), stats });

    let mut requests = JoinSet::new();
    dispatch_when_due(schedule, stop, |due_at, number| {
        requests.spawn_on(window.clone().send(due_at, number), runtime.handle());
    });
    runtime.block_on(requests.join_all());

    Ok(std::mem::replace(&mut *window.stats.lock(), QuietStats::empty()))
}

impl QuietWindow {
    async fn send(self: Arc<Self>, due_at: Instant, number: u32) {
        let start_delay = clock::now() - due_at;
        let idle_client = self.idle_clients.lock().pop();
        let mut client = idle_client.unwrap_or_else(|| Client::new(&self.service, QUIET_CASE, 0));
        let result = client.set_request_number(number.into()).run_operation().await;
        let latency = clock::now() - due_at;
        self.idle_clients.lock().push(client);

        if due_at >= self.measured_from || result.error.is_some() {
            let mut stats = self.stats.lock();
            stats.requests.record(result, latency);
            stats.start_delay.record(start_delay);
        }
    }
}
