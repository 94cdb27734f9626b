//! Probe clients that read and write small objects at a steady rate and record every request. They measure how a fault
//! affects other tenants.

use crate::limits::PROBE_SAMPLES_MAX;
use bulkhead_loadtest::{
    clock,
    closed_loop::{BackgroundWorkers, LoadWorker, OperationResult, TimedResult},
    load::{BucketClient, LoadAccount, Request},
    report::RequestLatencySummary,
};
use parking_lot::Mutex;
use std::{
    ops::Range,
    sync::Arc,
    time::{Duration, Instant},
};

const OBJECT_BYTES: u64 = 4 << 10;
const KEYS_PER_CLIENT: u64 = 8;
/// The timeout of a client's request, which is longer than any timeout of a router.
const TIMEOUT: Duration = Duration::from_secs(40);

/// A group of running clients.
pub struct ProbeClients {
    results: Arc<Mutex<Vec<TimedResult>>>,
    workers: BackgroundWorkers,
}

impl ProbeClients {
    /// Starts `clients` clients. Each sends one request per `interval`, or as soon as its previous request has finished
    /// if that takes longer.
    pub fn start(account: &LoadAccount, clients: u64, interval: Duration) -> Self {
        let mut probes = Self { results: Arc::default(), workers: BackgroundWorkers::default() };
        for number in 0..clients {
            let client = BucketClient::new(vec![account.session().with_timeout(TIMEOUT)], &account.bucket);
            let results = probes.results.clone();
            probes.workers.spawn(Client { client, number, step_number: 0 }, Some(interval), move |result| {
                let mut results = results.lock();
                if results.len() < PROBE_SAMPLES_MAX {
                    results.push(result);
                }
            });
        }
        probes
    }

    /// Waits for `duration`, and returns the stats of the requests that finished meanwhile.
    pub async fn measure(&self, duration: Duration) -> RequestLatencySummary {
        let started_at = clock::now();
        tokio::time::sleep(duration).await;
        self.stats_between(started_at, clock::now())
    }

    /// Returns the stats of the requests that finished between `from` and `to`.
    pub fn stats_between(&self, from: Instant, to: Instant) -> RequestLatencySummary {
        self.stats_within(std::slice::from_ref(&(from..to)))
    }

    /// Returns the stats of the requests that finished in any of these periods.
    pub fn stats_within(&self, periods: &[Range<Instant>]) -> RequestLatencySummary {
        let results = self.results.lock();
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
        self.workers.stop().await
    }
}

/// The highest acceptable p99 latency during a fault. An increase of 20 ms is always allowed.
pub fn p99_limit(baseline: Duration, tolerance_percent: u32) -> Duration {
    baseline.mul_f64(1.0 + f64::from(tolerance_percent) / 100.0).max(baseline + Duration::from_millis(20))
}

/// A client that alternately writes an object and reads it back.
struct Client {
    client: BucketClient,
    number: u64,
    step_number: u64,
}

impl LoadWorker for Client {
    async fn run_operation(&mut self) -> OperationResult {
        let key = format!("pulse/{}/{}", self.number, self.step_number / 2 % KEYS_PER_CLIENT);
        let is_write = self.step_number.is_multiple_of(2);
        let bytes = OBJECT_BYTES;
        let request = if is_write { Request::Put { key, bytes } } else { Request::Get { key, bytes } };
        let result = OperationResult::from(self.client.send(&request).await);

        // After a failed write there is nothing to read, so skip the next step.
        self.step_number += if is_write && result.error.is_some() { 2 } else { 1 };
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_store::{Defect, FakeStore};

    #[tokio::test]
    async fn correct_store_causes_no_probe_errors() {
        let store = FakeStore::start(Defect::None).await;
        let started_at = clock::now();
        let probes = ProbeClients::start(&store.account(), 2, Duration::from_millis(1));
        assert!(
            clock::wait_until(TIMEOUT, async || probes.stats_between(started_at, clock::now()).requests > 20).await
        );
        assert_eq!(probes.stats_between(started_at, clock::now()).failed_count(), 0);
        probes.stop().await.expect("no client panicked");
    }
}
