//! Counts the outcomes of requests by group, phase and kind, and by the second in which each was due. Successful
//! requests are also counted by the second in which they completed.

use super::{
    results::{GroupResult, LatencyQuantiles, RequestStats, TickResult},
    workload::RequestKind,
};
use crate::{latency::LatencyHistogram, limits::VIOLATIONS_MAX};
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::RangeBounds, time::Duration};

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestResult {
    /// Success, with the bytes of object data transferred.
    Success { bytes: u64 },
    /// Rejected with `503 SlowDown`.
    Shed,
    /// Any other error. Equal texts are counted together.
    Failed(String),
    /// Never sent, because all connections were busy for too long.
    Unsent,
    /// Never sent, because every key of the account had a write in progress. With two writes to a key, reads could not
    /// be checked.
    NoKey,
    /// A response that is impossible for a correct store.
    WrongResponse(String),
}

/// The time at which a request was scheduled to be sent.
#[derive(Debug, Clone, Copy)]
pub struct DueTime {
    pub phase: usize,
    /// Time since the beginning of the run.
    pub offset: Duration,
    /// The interval in which requests are counted together; by default a second.
    pub tick: Duration,
}

impl DueTime {
    /// The number of the tick in which the request was due.
    fn due_tick(self) -> u32 {
        self.tick_after(Duration::ZERO)
    }

    /// Returns the number of the tick in which the request completed, given its latency `elapsed`.
    fn tick_after(self, elapsed: Duration) -> u32 {
        u32::try_from((self.offset + elapsed).as_nanos() / self.tick.as_nanos().max(1)).unwrap_or(u32::MAX)
    }
}

struct Tally {
    bytes: u64,
    latency: LatencyHistogram,
    shed: u64,
    unsent: u64,
    without_key: u64,
    failed: BTreeMap<String, u64>,
}

struct TickCounts {
    phase: usize,
    bytes: u64,
    shed: u64,
    failed: u64,
    latency: LatencyHistogram,
}

#[derive(Default)]
struct Counts {
    kinds: BTreeMap<(usize, RequestKind), Tally>,
    ticks: BTreeMap<u32, TickCounts>,
    /// The number of successful requests by the tick in which they completed.
    completed: BTreeMap<u32, u64>,
}

/// The counts of one group of accounts. Shared by its clients.
#[derive(Default)]
pub struct Recorder {
    counts: Mutex<Counts>,
    wrong_responses: Mutex<Vec<String>>,
}

impl Recorder {
    /// Counts one request. `elapsed` is measured from the time when it was due.
    pub fn record(&self, due_time: DueTime, kind: RequestKind, outcome: RequestResult, elapsed: Duration) {
        let mut counts = self.counts.lock();
        let Counts { kinds, ticks, completed } = &mut *counts;
        let tally = kinds.entry((due_time.phase, kind)).or_insert_with(|| Tally {
            bytes: 0,
            latency: LatencyHistogram::default(),
            shed: 0,
            unsent: 0,
            without_key: 0,
            failed: BTreeMap::new(),
        });

        let tick_counts = ticks.entry(due_time.due_tick()).or_insert_with(|| TickCounts {
            phase: due_time.phase,
            bytes: 0,
            shed: 0,
            failed: 0,
            latency: LatencyHistogram::coarse(),
        });

        match outcome {
            RequestResult::Success { bytes } => {
                tally.bytes += bytes;
                tick_counts.bytes += bytes;
                tally.latency.record(elapsed);
                tick_counts.latency.record(elapsed);
                *completed.entry(due_time.tick_after(elapsed)).or_default() += 1;
            }
            RequestResult::Shed => {
                tally.shed += 1;
                tick_counts.shed += 1;
            }
            RequestResult::Unsent => {
                tally.unsent += 1;
                tick_counts.failed += 1;
            }
            // This is a limitation of the load test, not a failure of the service.
            RequestResult::NoKey => tally.without_key += 1,
            RequestResult::Failed(message) => {
                *tally.failed.entry(message).or_default() += 1;
                tick_counts.failed += 1;
            }
            RequestResult::WrongResponse(message) => {
                *tally.failed.entry("wrong answer".into()).or_default() += 1;
                tick_counts.failed += 1;
                let mut wrong_responses = self.wrong_responses.lock();
                if wrong_responses.len() < VIOLATIONS_MAX {
                    wrong_responses.push(message);
                }
            }
        }
    }

    /// Returns the first [`VIOLATIONS_MAX`] wrong responses.
    pub fn wrong_responses(&self) -> Vec<String> {
        self.wrong_responses.lock().clone()
    }

    /// Returns the results of a phase that ran for `duration`.
    pub fn phase(&self, phase: usize, duration: Duration, offered: u64) -> GroupResult {
        let counts = self.counts.lock();
        let mut total_latency = LatencyHistogram::default();
        let mut kinds = BTreeMap::new();
        for ((_, kind), tally) in counts.kinds.iter().filter(|((phase_index, _), _)| *phase_index == phase) {
            total_latency.merge(&tally.latency);
            kinds.insert(*kind, kind_result(tally, &tally.latency, duration));
        }

        let sum = |selector: fn(&RequestStats) -> u64| kinds.values().map(selector).sum::<u64>();
        let mut failures = BTreeMap::new();
        for (message, count) in kinds.values().flat_map(|kind| &kind.failures) {
            *failures.entry(message.clone()).or_default() += count;
        }

        let total = RequestStats {
            succeeded: sum(|kind| kind.succeeded),
            per_second: kinds.values().map(|kind| kind.per_second).sum(),
            bytes: sum(|kind| kind.bytes),
            shed: sum(|kind| kind.shed),
            unsent: sum(|kind| kind.unsent),
            skipped_without_key: sum(|kind| kind.skipped_without_key),
            failures,
            latency: LatencyQuantiles::from_histogram(&total_latency),
        };

        GroupResult { offered, total, kinds }
    }

    /// Adds this group's results for the ticks in `range` to `rows` and `latencies`, which accumulate the results of
    /// all groups.
    pub fn merge_ticks(
        &self,
        range: &impl RangeBounds<u32>,
        rows: &mut BTreeMap<u32, TickResult>,
        latencies: &mut BTreeMap<u32, LatencyHistogram>,
    ) {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        let counts = self.counts.lock();
        for (tick_number, tick_counts) in counts.ticks.range(bounds) {
            let row = rows.entry(*tick_number).or_insert_with(|| TickResult {
                tick_number: *tick_number,
                phase: tick_counts.phase,
                ..Default::default()
            });

            row.succeeded += tick_counts.latency.count();
            row.completed += counts.completed.get(tick_number).copied().unwrap_or_default();
            row.bytes += tick_counts.bytes;
            row.shed += tick_counts.shed;
            row.failed += tick_counts.failed;

            let total_latency = latencies.entry(*tick_number).or_insert_with(LatencyHistogram::coarse);
            total_latency.merge(&tick_counts.latency);
        }
    }
}

fn kind_result(tally: &Tally, latency: &LatencyHistogram, duration: Duration) -> RequestStats {
    RequestStats {
        succeeded: latency.count(),
        per_second: latency.count() as f64 / duration.as_secs_f64().max(f64::MIN_POSITIVE),
        bytes: tally.bytes,
        shed: tally.shed,
        unsent: tally.unsent,
        skipped_without_key: tally.without_key,
        failures: tally.failed.clone(),
        latency: LatencyQuantiles::from_histogram(latency),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_counted_separately_and_only_successes_have_latency() {
        let recorder = Recorder::default();
        let due_time = DueTime { phase: 1, offset: Duration::from_millis(3_985), tick: Duration::from_secs(1) };
        let elapsed = Duration::from_millis(10);
        recorder.record(due_time, RequestKind::Get, RequestResult::Success { bytes: 7 }, elapsed);
        recorder.record(due_time, RequestKind::Put, RequestResult::Success { bytes: 1 }, elapsed * 3);
        recorder.record(due_time, RequestKind::Put, RequestResult::Shed, elapsed);
        recorder.record(due_time, RequestKind::Put, RequestResult::Failed("500 InternalError".into()), elapsed);
        recorder.record(due_time, RequestKind::Put, RequestResult::Unsent, elapsed);
        recorder.record(due_time, RequestKind::Put, RequestResult::NoKey, elapsed);
        recorder.record(
            due_time,
            RequestKind::Get,
            RequestResult::WrongResponse("a/b: another version".into()),
            elapsed,
        );

        let result = recorder.phase(1, Duration::from_secs(2), 6);
        assert_eq!((result.total.succeeded, result.total.bytes, result.total.shed, result.total.unsent), (2, 8, 1, 1));
        assert_eq!(result.total.failures.values().sum::<u64>(), 2);
        assert_eq!(
            (result.total.skipped_without_key, result.total.failed()),
            (1, 3),
            "a request without a free key does not count as a failure"
        );

        assert!((result.kinds[&RequestKind::Get].latency.p50_ms - 10.0).abs() < 0.1);
        assert!((result.total.latency.max_ms - 30.0).abs() < 0.1);
        assert!((result.total.per_second - 1.0).abs() < 1e-9);
        assert_eq!(recorder.phase(0, elapsed, 0).total.succeeded, 0);
        assert_eq!(recorder.wrong_responses().len(), 1);

        let mut ticks = BTreeMap::new();
        let mut latencies = BTreeMap::new();
        recorder.merge_ticks(&(..=2), &mut ticks, &mut latencies);
        assert!(ticks.is_empty());
        recorder.merge_ticks(&(..), &mut ticks, &mut latencies);
        assert_eq!((ticks[&3].succeeded, ticks[&3].shed, ticks[&3].failed), (2, 1, 3));
        assert_eq!(latencies[&3].count(), 2);
        assert_eq!(
            ticks[&3].completed, 1,
            "the second success completed in the next tick, which has no row because no request was due in it"
        );
    }
}
