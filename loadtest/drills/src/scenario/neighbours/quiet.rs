//! The quiet (well-behaved) accounts of the `neighbours` test. Each sends a few small requests per second on a fixed
//! schedule and records the results.

use super::tenants::{QUIET_READ_KEY, SMALL_OBJECT_BYTES, Tenant};
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::Outcome,
    clock,
    latency::LatencyHistogram,
    load::open_loop::{Queue, StopOnDrop, dispatch_when_due},
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

/// Results of the quiet accounts. Latencies count from when a request was due.
#[derive(Clone)]
pub struct QuietStats {
    reads: LatencyHistogram,
    writes: LatencyHistogram,
    pub rejected_count: u64,
    pub errors: BTreeMap<String, u64>,
}

/// Kinds of requests of a quiet account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    Read,
    Write,
}

/// The requests of one account that are due but not yet sent. Each entry has the time at which the request was due, and
/// its sequence number.
type RequestQueue = Queue<(Instant, u32)>;

impl QuietStats {
    pub fn new() -> Self {
        Self {
            reads: LatencyHistogram::default(),
            writes: LatencyHistogram::default(),
            rejected_count: 0,
            errors: BTreeMap::new(),
        }
    }

    pub fn add(&mut self, other: &Self) {
        self.reads.merge(&other.reads);
        self.writes.merge(&other.writes);
        self.rejected_count += other.rejected_count;
        for (error, count) in &other.errors {
            *self.errors.entry(error.clone()).or_default() += count;
        }
    }

    /// Returns the sum of `self` and `other`.
    pub fn merged_with(&self, other: &Self) -> Self {
        let mut sum = self.clone();
        sum.add(other);
        sum
    }

    fn record_outcome(&mut self, operation: Operation, latency: Duration, outcome: Outcome<()>) {
        // Record the latency of failed requests too, so that failures cannot improve the percentiles.
        self.record(operation, latency);
        self.rejected_count += u64::from(matches!(&outcome, Outcome::Rejected(rejection) if rejection.status == 503));
        if let Err(error) = outcome.into_result() {
            *self.errors.entry(error).or_default() += 1;
        }
    }

    pub fn record(&mut self, operation: Operation, latency: Duration) {
        match operation {
            Operation::Read => self.reads.record(latency),
            Operation::Write => self.writes.record(latency),
        }
    }

    /// A latency quantile of one kind of request, in milliseconds.
    pub fn operation_latency_ms(&self, operation: Operation, quantile: f64) -> f64 {
        let histogram = match operation {
            Operation::Read => &self.reads,
            Operation::Write => &self.writes,
        };
        histogram.quantile_ms(quantile)
    }

    /// A latency quantile of all requests, in milliseconds.
    pub fn latency_ms(&self, quantile: f64) -> f64 {
        let mut combined = self.reads.clone();
        combined.merge(&self.writes);
        combined.quantile_ms(quantile)
    }

    /// Number of requests.
    pub fn count(&self) -> u64 {
        self.reads.count() + self.writes.count()
    }
}

/// Runs all quiet accounts for `window_duration`, each with `rate` requests per second.
///
/// # Errors
/// Fails if a client panics.
pub async fn measure(tenants: &[Tenant], rate: u32, window_duration: Duration) -> anyhow::Result<QuietStats> {
    let tenants = tenants.to_vec();
    let interval = Duration::from_secs(1) / rate.max(1);
    let stats = Arc::new(Mutex::new(QuietStats::new()));
    let stop = StopOnDrop(Arc::default());

    let scheduler = tokio::task::spawn_blocking({
        let stats = stats.clone();
        let stop = stop.0.clone();
        move || schedule_requests(&tenants, interval, window_duration, &stats, &stop)
    });

    let mut connections = scheduler.await?;
    while let Some(result) = connections.join_next().await {
        result.context("a quiet account broke")?;
    }
    Ok(stats.lock().clone())
}

/// Queues one request per `interval` for each account, and returns the tasks of the connections. An account opens
/// another connection whenever all of its connections are busy.
fn schedule_requests(
    tenants: &[Tenant],
    interval: Duration,
    window_duration: Duration,
    stats: &Arc<Mutex<QuietStats>>,
    stop: &AtomicBool,
) -> JoinSet<()> {
    let started_at = clock::now();
    let queues: Vec<Arc<RequestQueue>> = tenants.iter().map(|_| Arc::default()).collect();

    // The accounts' requests are spread evenly over each interval.
    let account_count = u32::try_from(tenants.len()).unwrap_or(u32::MAX);
    let schedule = (0..u32::MAX)
        .map_while(|index| Some((started_at + (interval * index).checked_div(account_count)?, index)))
        .take_while(|(due_at, _)| *due_at < started_at + window_duration);

    let mut connections = JoinSet::new();
    dispatch_when_due(schedule, stop, |due_at, index: u32| {
        let account_index = (index % account_count) as usize;
        let queue = &queues[account_index];
        if !queue.has_idle_connection() {
            connections.spawn(run_connection(tenants[account_index].clone(), queue.clone(), stats.clone()));
        }
        queue.push((due_at, index / account_count));
    });

    queues.iter().for_each(|queue| queue.close());
    connections
}

/// Sends requests from an account's queue until the run is over. The account alternately writes and reads.
async fn run_connection(tenant: Tenant, queue: Arc<RequestQueue>, stats: Arc<Mutex<QuietStats>>) {
    let mut session = tenant.session();
    while let Some((due_at, number)) = queue.next().await {
        let operation = if number % 2 == 1 { Operation::Read } else { Operation::Write };
        let outcome = match operation {
            Operation::Read => tenant.get(&mut session, QUIET_READ_KEY).await,
            Operation::Write => tenant.put(&mut session, &format!("quiet/{}", number % 8), SMALL_OBJECT_BYTES).await,
        };

        let latency = clock::now() - due_at;
        stats.lock().record_outcome(operation, latency, outcome);
    }
}
