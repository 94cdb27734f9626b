//! Probe clients that read and write small objects at a steady rate and record every request. They measure how a fault
//! affects other tenants.

use super::objects::put;
use crate::limits::PROBE_SAMPLES_MAX;
use bulkhead_loadtest::{
    client::{Outcome, PayloadSigning, S3Target, Session},
    closed_loop::{LoadWorker, OperationResult, TimedResult, WRONG_BYTES_ERROR, run_worker},
    report::RequestLatencySummary,
    workload::ObjectContent,
};
use parking_lot::Mutex;
use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

const OBJECT_BYTES: u64 = 4 << 10;
const KEYS_PER_CLIENT: u64 = 8;
/// The timeout of a client's request, which is longer than any timeout of a router.
const TIMEOUT: Duration = Duration::from_secs(40);

/// A group of running clients.
pub struct ProbeClients {
    client_count: u64,
    shared: Arc<SharedState>,
    tasks: JoinSet<()>,
}

#[derive(Default)]
struct SharedState {
    stop: AtomicBool,
    results: Mutex<Vec<TimedResult>>,
}

impl SharedState {
    fn record(&self, result: TimedResult) {
        let mut results = self.results.lock();
        if results.len() < PROBE_SAMPLES_MAX {
            results.push(result);
        }
    }
}

impl ProbeClients {
    /// Starts `clients` clients on `bucket`. Each sends one request per `interval`, or as soon as its previous request
    /// has finished if that takes longer.
    pub fn start(target: &Arc<S3Target>, bucket: &str, clients: u64, interval: Duration) -> Self {
        let shared = Arc::<SharedState>::default();
        let mut tasks = JoinSet::new();
        for number in 0..clients {
            let session = Session::new(target.clone(), PayloadSigning::Unsigned).with_timeout(TIMEOUT);
            let client = Client { session, bucket: bucket.to_owned(), number, step_number: 0 };
            let shared = shared.clone();
            tasks.spawn(async move {
                let is_stopped = |_| shared.stop.load(Ordering::Relaxed);
                run_worker(client, Some(interval), is_stopped, |request| shared.record(request)).await;
            });
        }

        Self { client_count: clients, shared, tasks }
    }

    /// Number of clients.
    pub fn client_count(&self) -> u64 {
        self.client_count
    }

    /// Returns the stats of the requests that finished between `from` and `to`.
    pub fn stats_between(&self, from: Instant, to: Instant) -> RequestLatencySummary {
        self.stats_within(std::slice::from_ref(&(from..to)))
    }

    /// Returns the stats of the requests that finished in any of these periods.
    pub fn stats_within(&self, periods: &[Range<Instant>]) -> RequestLatencySummary {
        let results = self.shared.results.lock();
        let is_within = |result: &&TimedResult| periods.iter().any(|period| period.contains(&result.ended_at));
        let matching: Vec<TimedResult> = results.iter().filter(is_within).cloned().collect();
        drop(results);
        RequestLatencySummary::new(matching.iter().map(|request| (&request.result, request.latency())))
    }

    /// Stops the clients.
    ///
    /// # Errors
    /// Fails if a client panicked.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.shared.stop.store(true, Ordering::Relaxed);
        while let Some(join_result) = self.tasks.join_next().await {
            join_result?;
        }
        Ok(())
    }
}

/// A client that alternately writes an object and reads it back.
struct Client {
    session: Session,
    bucket: String,
    number: u64,
    step_number: u64,
}

impl LoadWorker for Client {
    async fn run_operation(&mut self) -> OperationResult {
        let key = format!("pulse/{}/{}", self.number, self.step_number / 2 % KEYS_PER_CLIENT);
        let is_write = self.step_number.is_multiple_of(2);
        let error = if is_write {
            put(&mut self.session, &self.bucket, &key, OBJECT_BYTES).await.failure_label()
        } else {
            read_error_if_any(&mut self.session, &self.bucket, &key).await
        };

        // After a failed write there is nothing to read, so skip the next step.
        self.step_number += if is_write && error.is_some() { 2 } else { 1 };
        OperationResult { bytes: OBJECT_BYTES, error }
    }
}

async fn read_error_if_any(session: &mut Session, bucket: &str, key: &str) -> Option<String> {
    let expected = ObjectContent::new(key, 1, OBJECT_BYTES);
    match session.get_verified(bucket, key, expected).await {
        Outcome::Ok(Err(mismatch)) => Some(format!("{WRONG_BYTES_ERROR}: {mismatch}")),
        other => other.failure_label(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_store::{Defect, FakeStore};
    use bulkhead_loadtest::clock;

    #[tokio::test]
    async fn correct_store_causes_no_probe_errors() {
        let store = FakeStore::start(Defect::None).await;
        let started_at = clock::now();
        let probes = ProbeClients::start(&store.target, "b", 2, Duration::from_millis(1));
        assert!(
            clock::wait_until(TIMEOUT, async || probes.stats_between(started_at, clock::now()).requests > 20).await
        );
        assert_eq!(probes.stats_between(started_at, clock::now()).failed_count(), 0);
        probes.stop().await.expect("no client panicked");
    }
}
