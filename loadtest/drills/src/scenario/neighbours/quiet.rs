//! The quiet accounts: each sends a few small requests per second on schedule, and records the results.

use super::tenants::{KEY, QUIET_BYTES, Tenant};
use anyhow::Context as _;
use bulkhead_loadtest::{
    client::{Outcome, Session},
    clock,
    latency::Latencies,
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
pub struct Seen {
    reads: Latencies,
    writes: Latencies,
    pub refused: u64,
    pub errors: BTreeMap<String, u64>,
}

/// Kinds of requests of a quiet account.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ask {
    Read,
    Write,
}

/// The result of one request. Kept small, so that the load test's own allocations do not disturb the measurement.
struct One {
    ask: Ask,
    took: Duration,
    refused: bool,
    failed: Option<String>,
}

impl One {
    /// The result of a request that has just ended.
    fn ended<T>(ask: Ask, due: Instant, outcome: Outcome<T>) -> Self {
        let took = clock::now() - due;
        let refused = matches!(&outcome, Outcome::Refused(refusal) if refusal.status == 503);
        Self { ask, took, refused, failed: outcome.into_result().err() }
    }
}

impl Seen {
    pub fn new() -> Self {
        Self { reads: Latencies::default(), writes: Latencies::default(), refused: 0, errors: BTreeMap::new() }
    }

    pub fn add(&mut self, other: &Self) {
        self.reads.add(&other.reads);
        self.writes.add(&other.writes);
        self.refused += other.refused;
        for (error, count) in &other.errors {
            *self.errors.entry(error.clone()).or_default() += count;
        }
    }

    /// The sum of both.
    pub fn with(&self, other: &Self) -> Self {
        let mut both = self.clone();
        both.add(other);
        both
    }

    fn take(&mut self, one: One) {
        // Failed requests count with their latency too: they are no better than slow ones.
        self.record(one.ask, one.took);
        self.refused += u64::from(one.refused);
        if let Some(error) = one.failed {
            *self.errors.entry(error).or_default() += 1;
        }
    }

    pub fn record(&mut self, ask: Ask, took: Duration) {
        match ask {
            Ask::Read => self.reads.record(took),
            Ask::Write => self.writes.record(took),
        }
    }

    /// A latency quantile of one kind of request, in milliseconds.
    pub fn of(&self, ask: Ask, quantile: f64) -> f64 {
        let latency = match ask {
            Ask::Read => &self.reads,
            Ask::Write => &self.writes,
        };
        latency.quantile_ms(quantile)
    }

    /// A latency quantile of all requests, in milliseconds.
    pub fn milliseconds(&self, quantile: f64) -> f64 {
        let mut all = self.reads.clone();
        all.add(&self.writes);
        all.quantile_ms(quantile)
    }

    /// Number of requests.
    pub fn count(&self) -> u64 {
        self.reads.count() + self.writes.count()
    }
}

/// Runs all quiet accounts for a while, each with `rate` requests per second.
///
/// # Errors
/// When a client panics.
pub async fn listen(quiet: &[Tenant], rate: u32, window: Duration) -> anyhow::Result<Seen> {
    let end = clock::now() + window;
    let every = Duration::from_secs(1) / rate.max(1);
    let mut tasks = JoinSet::new();
    for (at, tenant) in quiet.iter().enumerate() {
        // The accounts start at different moments.
        let first = clock::now() + every * u32::try_from(at).unwrap_or(0) / u32::try_from(quiet.len()).unwrap_or(1);
        tasks.spawn(arrivals(tenant.clone(), first, every, end));
    }
    let mut seen = Seen::new();
    while let Some(one) = tasks.join_next().await {
        seen.add(&one.context("a quiet account broke")?);
    }
    Ok(seen)
}

/// One quiet account: sends each request when it is due.
async fn arrivals(tenant: Tenant, first: Instant, every: Duration, end: Instant) -> Seen {
    let mut seen = Seen::new();
    let mut due = first;
    let mut turn = 0_u64;
    let idle: Arc<Mutex<Vec<Session>>> = Arc::default();
    let mut tasks = JoinSet::new();
    while due < end {
        tokio::time::sleep_until(due.into()).await;
        let tenant = tenant.clone();
        let idle = Arc::clone(&idle);
        let at = due;
        let ask = if turn % 2 == 1 { Ask::Read } else { Ask::Write };
        tasks.spawn(async move {
            let mut session = idle.lock().pop().unwrap_or_else(|| tenant.session());
            let outcome = match ask {
                Ask::Read => tenant.get(&mut session, KEY).await,
                Ask::Write => tenant.put(&mut session, &format!("quiet/{}", turn % 8), QUIET_BYTES).await,
            };
            idle.lock().push(session);
            One::ended(ask, at, outcome)
        });
        due = due + every;
        turn = turn + 1;
    }
    while let Some(one) = tasks.join_next().await {
        seen.take(one.expect("a request does not panic and is not aborted"));
    }
    seen
}
