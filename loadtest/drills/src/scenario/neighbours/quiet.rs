//! The quiet (well-behaved) accounts of the `neighbours` test. Each sends a few small requests per second on a fixed
//! schedule, and alternately writes and reads.

use super::SMALL_OBJECT_BYTES;
use crate::scenario::runner::Fixture;
use bulkhead_loadtest::{
    closed_loop::add_error_counts,
    latency::LatencyHistogram,
    load::{FixedRateLoad, LoadAccount, Request, StopOnDrop},
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::runtime::Handle;

const READ_KEY: &str = "quiet/read";

/// Results of the quiet accounts. Latencies count from when a request was due. They include failed requests, so that
/// failures cannot improve the percentiles.
#[derive(Clone, Default)]
pub struct QuietStats {
    pub reads: LatencyHistogram,
    pub writes: LatencyHistogram,
    pub errors: BTreeMap<String, u64>,
}

impl QuietStats {
    /// Returns the sum of `self` and `other`.
    pub fn merged_with(mut self, other: &Self) -> Self {
        self.reads.merge(&other.reads);
        self.writes.merge(&other.writes);
        add_error_counts(&mut self.errors, &other.errors);
        self
    }

    /// The latencies of all requests.
    pub fn latency(&self) -> LatencyHistogram {
        let mut combined = self.reads.clone();
        combined.merge(&self.writes);
        combined
    }
}

/// Creates `count` accounts in the fixture's cell, each with the object that it reads.
pub async fn create_accounts(fixture: &Fixture, count: usize) -> anyhow::Result<Vec<LoadAccount>> {
    let mut accounts = Vec::new();
    for _ in 0..count {
        let account = fixture.create_neighbour().await?;
        account.populate(0..1, SMALL_OBJECT_BYTES, 1, |_| READ_KEY.into()).await?;
        accounts.push(account);
    }
    Ok(accounts)
}

/// Runs all quiet accounts for `duration`, each with `rate` requests per second.
pub async fn measure(accounts: &[LoadAccount], rate: u32, duration: Duration) -> anyhow::Result<QuietStats> {
    let interval = Duration::from_secs(1) / rate.max(1);
    let load = FixedRateLoad { accounts: accounts.to_vec(), interval, duration, request_for_number };
    let stop = StopOnDrop(Arc::default());
    let stop_flag = stop.0.clone();

    let mut stats = QuietStats::default();
    for sent in tokio::task::spawn_blocking(move || load.run(&Handle::current(), &stop_flag)).await? {
        let latencies = if sent.number.is_multiple_of(2) { &mut stats.writes } else { &mut stats.reads };
        latencies.record(sent.latency);
        if let Some(error) = sent.result.error {
            *stats.errors.entry(error).or_default() += 1;
        }
    }
    Ok(stats)
}

fn request_for_number(number: u64) -> Request {
    if number.is_multiple_of(2) {
        Request::Put { key: format!("quiet/{}", number % 8), bytes: SMALL_OBJECT_BYTES }
    } else {
        Request::Get { key: READ_KEY.into(), bytes: SMALL_OBJECT_BYTES }
    }
}
