//! Counts the outcomes of requests by group, phase and kind, and by the tick (sampling interval) in which each was due.
//! Successful requests are also counted by the tick in which they completed.

use super::{
    results::{GroupResult, LatencyQuantiles, RequestStats, TickResult},
    workload::RequestKind,
};
use crate::{closed_loop::add_error_counts, latency::LatencyHistogram, limits::REPORTED_VIOLATIONS_MAX};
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
    /// Never sent, because every key of the account had a write in progress. With two concurrent writes to a key, reads
    /// could not be checked.
    NoFreeKey,
    /// A response that a correct S3 service could not have sent.
    WrongResponse(String),
}

/// A request's position in the schedule of a run: its phase, and when it is due.
#[derive(Debug, Clone, Copy)]
pub struct SchedulePosition {
    pub phase: usize,
    /// Time since the beginning of the run.
    pub offset: Duration,
    /// The length of a tick, which is one second by default.
    pub tick_duration: Duration,
}

impl SchedulePosition {
    /// The number of the tick in which the request was due.
    fn due_tick(self) -> u32 {
        self.completion_tick(Duration::ZERO)
    }

    /// Returns the number of the tick in which the request completed, given its latency.
    fn completion_tick(self, latency: Duration) -> u32 {
        u32::try_from((self.offset + latency).as_nanos() / self.tick_duration.as_nanos().max(1)).unwrap_or(u32::MAX)
    }
}

#[derive(Default)]
struct KindCounts {
    /// The fields that depend on the latencies are set by [`Self::to_stats`].
    stats: RequestStats,
    latency: LatencyHistogram,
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
    by_phase_and_kind: BTreeMap<(usize, RequestKind), KindCounts>,
    by_due_tick: BTreeMap<u32, TickCounts>,
    /// The number of successful requests by the tick in which they completed.
    successes_by_completion_tick: BTreeMap<u32, u64>,
}

/// The counts of one group of accounts. Shared by its clients.
#[derive(Default)]
pub struct Recorder {
    counts: Mutex<Counts>,
    wrong_responses: Mutex<Vec<String>>,
}

impl Recorder {
    /// Counts one request. `latency` is measured from the time when it was due.
    pub fn record(
        &self,
        schedule_position: SchedulePosition,
        kind: RequestKind,
        outcome: RequestResult,
        latency: Duration,
    ) {
        let mut counts = self.counts.lock();
        let Counts { by_phase_and_kind: kinds, by_due_tick: ticks, successes_by_completion_tick: completed } =
            &mut *counts;
        let kind_counts = kinds.entry((schedule_position.phase, kind)).or_default();
        let tick_counts = ticks.entry(schedule_position.due_tick()).or_insert_with(|| TickCounts {
            phase: schedule_position.phase,
            bytes: 0,
            shed: 0,
            failed: 0,
            latency: LatencyHistogram::coarse(),
        });

        match outcome {
            RequestResult::Success { bytes } => {
                kind_counts.stats.bytes += bytes;
                tick_counts.bytes += bytes;
                kind_counts.latency.record(latency);
                tick_counts.latency.record(latency);
                *completed.entry(schedule_position.completion_tick(latency)).or_default() += 1;
            }
            RequestResult::Shed => {
                kind_counts.stats.shed += 1;
                tick_counts.shed += 1;
            }
            RequestResult::Unsent => {
                kind_counts.stats.unsent += 1;
                tick_counts.failed += 1;
            }
            // This is a limitation of the load test, not a failure of the service.
            RequestResult::NoFreeKey => kind_counts.stats.skipped_no_free_key += 1,
            RequestResult::Failed(message) => {
                *kind_counts.stats.failures.entry(message).or_default() += 1;
                tick_counts.failed += 1;
            }
            RequestResult::WrongResponse(message) => {
                *kind_counts.stats.failures.entry("wrong answer".into()).or_default() += 1;
                tick_counts.failed += 1;
                let mut wrong_responses = self.wrong_responses.lock();
                if wrong_responses.len() < REPORTED_VIOLATIONS_MAX {
                    wrong_responses.push(message);
                }
            }
        }
    }

    /// Returns the first [`REPORTED_VIOLATIONS_MAX`] wrong responses.
    pub fn wrong_responses(&self) -> Vec<String> {
        self.wrong_responses.lock().clone()
    }

    /// Returns the results of a phase that ran for `duration`.
    pub fn phase_result(&self, phase: usize, duration: Duration, offered: u64) -> GroupResult {
        let counts = self.counts.lock();
        let mut total = KindCounts::default();
        let mut kinds = BTreeMap::new();
        for ((_, kind), kind_counts) in counts.by_phase_and_kind.iter().filter(|((index, _), _)| *index == phase) {
            total.add(kind_counts);
            kinds.insert(*kind, kind_counts.to_stats(duration));
        }

        let per_second = kinds.values().map(|kind| kind.per_second).sum();
        GroupResult { offered, total: RequestStats { per_second, ..total.to_stats(duration) }, kinds }
    }

    /// Adds this group's results for the ticks in `range` to `results_by_tick` and `latencies`, which accumulate the
    /// results of all groups.
    pub fn merge_ticks(
        &self,
        range: &impl RangeBounds<u32>,
        results_by_tick: &mut BTreeMap<u32, TickResult>,
        latencies: &mut BTreeMap<u32, LatencyHistogram>,
    ) {
        let bounds = (range.start_bound().cloned(), range.end_bound().cloned());
        let counts = self.counts.lock();
        for (tick_number, tick_counts) in counts.by_due_tick.range(bounds) {
            let row = results_by_tick.entry(*tick_number).or_insert_with(|| TickResult {
                tick_number: *tick_number,
                phase: tick_counts.phase,
                ..Default::default()
            });

            row.succeeded += tick_counts.latency.count();
            row.successes_completed_in_tick +=
                counts.successes_by_completion_tick.get(tick_number).copied().unwrap_or_default();
            row.bytes += tick_counts.bytes;
            row.shed += tick_counts.shed;
            row.failed += tick_counts.failed;

            let total_latency = latencies.entry(*tick_number).or_insert_with(LatencyHistogram::coarse);
            total_latency.merge(&tick_counts.latency);
        }
    }
}

impl KindCounts {
    fn add(&mut self, other: &Self) {
        self.stats.bytes += other.stats.bytes;
        self.stats.shed += other.stats.shed;
        self.stats.unsent += other.stats.unsent;
        self.stats.skipped_no_free_key += other.stats.skipped_no_free_key;
        add_error_counts(&mut self.stats.failures, &other.stats.failures);
        self.latency.merge(&other.latency);
    }

    fn to_stats(&self, duration: Duration) -> RequestStats {
        RequestStats {
            succeeded: self.latency.count(),
            per_second: self.latency.count() as f64 / duration.as_secs_f64().max(f64::MIN_POSITIVE),
            latency: LatencyQuantiles::from_histogram(&self.latency),
            ..self.stats.clone()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_are_counted_separately_and_only_successes_have_latency() {
        let recorder = Recorder::default();
        let schedule_position =
            SchedulePosition { phase: 1, offset: Duration::from_millis(3_985), tick_duration: Duration::from_secs(1) };
        let latency = Duration::from_millis(10);
        let record = |kind, result, latency| recorder.record(schedule_position, kind, result, latency);
        record(RequestKind::Get, RequestResult::Success { bytes: 7 }, latency);
        record(RequestKind::Put, RequestResult::Success { bytes: 1 }, latency * 3);
        record(RequestKind::Put, RequestResult::Shed, latency);
        record(RequestKind::Put, RequestResult::Failed("500 InternalError".into()), latency);
        record(RequestKind::Put, RequestResult::Unsent, latency);
        record(RequestKind::Put, RequestResult::NoFreeKey, latency);
        record(RequestKind::Get, RequestResult::WrongResponse("a/b: another version".into()), latency);

        let result = recorder.phase_result(1, Duration::from_secs(2), 6);
        assert_eq!((result.total.succeeded, result.total.bytes, result.total.shed, result.total.unsent), (2, 8, 1, 1));
        assert_eq!(result.total.failures.values().sum::<u64>(), 2);
        assert_eq!(
            (result.total.skipped_no_free_key, result.total.failed()),
            (1, 3),
            "a request without a free key does not count as a failure"
        );

        assert!((result.kinds[&RequestKind::Get].latency.p50_ms - 10.0).abs() < 0.1);
        assert!((result.total.latency.max_ms - 30.0).abs() < 0.1);
        assert!((result.total.per_second - 1.0).abs() < 1e-9);
        assert_eq!(recorder.phase_result(0, latency, 0).total.succeeded, 0);
        assert_eq!(recorder.wrong_responses().len(), 1);

        let mut ticks = BTreeMap::new();
        let mut latencies = BTreeMap::new();
        recorder.merge_ticks(&(..=2), &mut ticks, &mut latencies);
        assert!(ticks.is_empty());
        recorder.merge_ticks(&(..), &mut ticks, &mut latencies);
        assert_eq!((ticks[&3].succeeded, ticks[&3].shed, ticks[&3].failed), (2, 1, 3));
        assert_eq!(latencies[&3].count(), 2);
        assert_eq!(
            ticks[&3].successes_completed_in_tick, 1,
            "the second success completed in the next tick, which has no row because no request was due in it"
        );
    }
}
