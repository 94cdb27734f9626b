//! The quiet accounts of the `neighbours` test. Each sends a few small requests per second on a fixed schedule and
//! records the results.

use super::tenants::{READ_KEY, SMALL_OBJECT_BYTES, Tenant};
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Outcome, Session},
    clock,
    latency::LatencyHistogram,
};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::Arc,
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

/// The result of one request. Kept small, so that the load test's own allocations do not disturb the measurement.
struct RequestResult {
    operation: Operation,
    latency: Duration,
    is_rejected: bool,
    error: Option<String>,
}

impl RequestResult {
    /// Creates the result of a request that has just finished.
    fn from_outcome<T>(operation: Operation, due_at: Instant, outcome: Outcome<T>) -> Self {
        let latency = clock::now() - due_at;
        let is_rejected = matches!(&outcome, Outcome::Rejected(rejection) if rejection.status == 503);
        Self { operation, latency, is_rejected, error: outcome.into_result().err() }
    }
}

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

    fn record_result(&mut self, result: RequestResult) {
        // Record the latency of failed requests too, so that failures cannot improve the percentiles.
        self.record(result.operation, result.latency);
        self.rejected_count += u64::from(result.is_rejected);
        if let Some(error) = result.error {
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

/// Runs all quiet accounts for `window`, each with `rate` requests per second.
///
/// # Errors
/// Fails if a client panics.
pub async fn measure(tenants: &[Tenant], rate: u32, window: Duration) -> anyhow::Result<QuietStats> {
    let end = clock::now() + window;
    let interval = Duration::from_secs(1) / rate.max(1);
    let mut tasks = JoinSet::new();
    for (index, tenant) in tenants.iter().enumerate() {
        // The accounts start at different moments.
        let first_due_at =
            clock::now() + interval * u32::try_from(index).unwrap_or(0) / u32::try_from(tenants.len()).unwrap_or(1);
        tasks.spawn(run_account(tenant.clone(), first_due_at, interval, end));
    }

    let mut stats = QuietStats::new();
    while let Some(result) = tasks.join_next().await {
        stats.add(&result.context("a quiet account broke")?);
    }
    Ok(stats)
}

/// Runs one quiet account, sending each request when it is due.
async fn run_account(tenant: Tenant, first_due_at: Instant, interval: Duration, end: Instant) -> QuietStats {
    let mut stats = QuietStats::new();
    let mut due_at = first_due_at;
    let mut request_number = 0_u64;
    let idle_sessions: Arc<Mutex<Vec<Session>>> = Arc::default();
    let mut tasks = JoinSet::new();

    while due_at < end {
        tokio::time::sleep_until(due_at.into()).await;
        let tenant = tenant.clone();
        let idle_sessions = Arc::clone(&idle_sessions);
        let request_due_at = due_at;
        let operation = if request_number % 2 == 1 { Operation::Read } else { Operation::Write };

        tasks.spawn(async move {
            let mut session = idle_sessions.lock().pop().unwrap_or_else(|| tenant.session());
            let outcome = match operation {
                Operation::Read => tenant.get(&mut session, READ_KEY).await,
                Operation::Write => {
                    tenant.put(&mut session, &format!("quiet/{}", request_number % 8), SMALL_OBJECT_BYTES).await
                }
            };

            idle_sessions.lock().push(session);
            RequestResult::from_outcome(operation, request_due_at, outcome)
        });

        due_at += interval;
        request_number += 1;
    }

    while let Some(result) = tasks.join_next().await {
        stats.record_result(result.expect("a request does not panic and is not aborted"));
    }
    stats
}
