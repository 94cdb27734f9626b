//! Counts the outcomes of requests: by group, phase and kind, and by the second in which each was due. Successful ones are also counted by the
//! second in which they were answered.

use super::{
    results::{GroupResult, KindResult, Quantiles, SecondResult},
    workload::Kind,
};
use crate::{latency::Latencies, limits::VIOLATIONS_MAX};
use parking_lot::Mutex;
use std::{collections::BTreeMap, ops::RangeBounds, time::Duration};

/// The outcome of a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// Success, with the bytes of object data transferred.
    Done { bytes: u64 },
    /// Refused with `503 SlowDown`.
    Shed,
    /// Any other error. Equal texts are counted together.
    Failed(String),
    /// Never sent, because all connections were busy for too long.
    Unsent,
    /// Never sent, because every key of the account had a write in progress. With two writes to a key, reads could not be checked.
    NoKey,
    /// An answer that is impossible for a correct store.
    Wrong(String),
}

/// When a request was due.
#[derive(Debug, Clone, Copy)]
pub struct When {
    pub phase: usize,
    /// Time since the beginning of the run.
    pub after: Duration,
    /// The interval in which requests are counted together; by default a second.
    pub tick: Duration,
}

impl When {
    /// The number of the tick in which the request was due.
    fn second(self) -> u32 {
        self.second_after(Duration::ZERO)
    }

    /// The number of the tick in which the request was answered, if it `took` this long.
    fn second_after(self, took: Duration) -> u32 {
        u32::try_from((self.after + took).as_nanos() / self.tick.as_nanos().max(1)).unwrap_or(u32::MAX)
    }
}

struct Tally {
    bytes: u64,
    latency: Latencies,
    shed: u64,
    unsent: u64,
    without_key: u64,
    failed: BTreeMap<String, u64>,
}

struct Second {
    phase: usize,
    bytes: u64,
    shed: u64,
    failed: u64,
    latency: Latencies,
}

#[derive(Default)]
struct Counts {
    kinds: BTreeMap<(usize, Kind), Tally>,
    seconds: BTreeMap<u32, Second>,
    /// Successful requests by the second in which they were answered.
    answered: BTreeMap<u32, u64>,
}

/// The counts of one group of accounts. Shared by its clients.
#[derive(Default)]
pub struct Recorder {
    counts: Mutex<Counts>,
    wrong: Mutex<Vec<String>>,
}

impl Recorder {
    /// Counts one request, which `took` this long from when it was due.
    pub fn record(&self, when: When, kind: Kind, end: End, took: Duration) {
        let mut counts = self.counts.lock();
        let Counts { kinds, seconds, answered } = &mut *counts;
        let tally = kinds.entry((when.phase, kind)).or_insert_with(|| Tally {
            bytes: 0,
            latency: Latencies::default(),
            shed: 0,
            unsent: 0,
            without_key: 0,
            failed: BTreeMap::new(),
        });
        let second = seconds.entry(when.second()).or_insert_with(|| Second {
            phase: when.phase,
            bytes: 0,
            shed: 0,
            failed: 0,
            latency: Latencies::coarse(),
        });
        match end {
            End::Done { bytes } => {
                tally.bytes += bytes;
                second.bytes += bytes;
                tally.latency.record(took);
                second.latency.record(took);
                *answered.entry(when.second_after(took)).or_default() += 1;
            }
            End::Shed => {
                tally.shed += 1;
                second.shed += 1;
            }
            End::Unsent => {
                tally.unsent += 1;
                second.failed += 1;
            }
            // A shortage of the load test, not a failure of the service.
            End::NoKey => tally.without_key += 1,
            End::Failed(what) => {
                *tally.failed.entry(what).or_default() += 1;
                second.failed += 1;
            }
            End::Wrong(what) => {
                *tally.failed.entry("wrong answer".into()).or_default() += 1;
                second.failed += 1;
                let mut wrong = self.wrong.lock();
                if wrong.len() < VIOLATIONS_MAX {
                    wrong.push(what);
                }
            }
        }
    }

    /// The first [`VIOLATIONS_MAX`] wrong answers.
    pub fn wrong(&self) -> Vec<String> {
        self.wrong.lock().clone()
    }

    /// The results of a phase that `lasted` this long.
    pub fn phase(&self, phase: usize, lasted: Duration, offered: u64) -> GroupResult {
        let counts = self.counts.lock();
        let mut all = Latencies::default();
        let mut kinds = BTreeMap::new();
        for ((_, kind), tally) in counts.kinds.iter().filter(|((of, _), _)| *of == phase) {
            all.add(&tally.latency);
            kinds.insert(*kind, result(tally, &tally.latency, lasted));
        }
        let sum = |of: fn(&KindResult) -> u64| kinds.values().map(of).sum::<u64>();
        let mut failures = BTreeMap::new();
        for (what, count) in kinds.values().flat_map(|kind| &kind.failures) {
            *failures.entry(what.clone()).or_default() += count;
        }
        let total = KindResult {
            done: sum(|kind| kind.done),
            per_second: kinds.values().map(|kind| kind.per_second).sum(),
            bytes: sum(|kind| kind.bytes),
            shed: sum(|kind| kind.shed),
            unsent: sum(|kind| kind.unsent),
            without_key: sum(|kind| kind.without_key),
            failures,
            latency: Quantiles::of(&all),
        };
        GroupResult { offered, total, kinds }
    }

    /// Adds the results of the seconds in `which` to those of other groups.
    pub fn seconds(
        &self,
        which: &impl RangeBounds<u32>,
        into: &mut BTreeMap<u32, SecondResult>,
        merged: &mut BTreeMap<u32, Latencies>,
    ) {
        let bounds = (which.start_bound().cloned(), which.end_bound().cloned());
        let counts = self.counts.lock();
        for (at, second) in counts.seconds.range(bounds) {
            let row = into.entry(*at).or_insert_with(|| SecondResult {
                second: *at,
                phase: second.phase,
                ..Default::default()
            });
            row.done += second.latency.count();
            row.answered += counts.answered.get(at).copied().unwrap_or_default();
            row.bytes += second.bytes;
            row.shed += second.shed;
            row.failed += second.failed;
            let all = merged.entry(*at).or_insert_with(Latencies::coarse);
            all.add(&second.latency);
        }
    }
}

fn result(tally: &Tally, latency: &Latencies, lasted: Duration) -> KindResult {
    KindResult {
        done: latency.count(),
        per_second: latency.count() as f64 / lasted.as_secs_f64().max(f64::MIN_POSITIVE),
        bytes: tally.bytes,
        shed: tally.shed,
        unsent: tally.unsent,
        without_key: tally.without_key,
        failures: tally.failed.clone(),
        latency: Quantiles::of(latency),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ends_are_counted_apart_and_only_what_was_done_has_a_latency() {
        let recorder = Recorder::default();
        let when = When { phase: 1, after: Duration::from_millis(3_985), tick: Duration::from_secs(1) };
        let took = Duration::from_millis(10);
        recorder.record(when, Kind::Get, End::Done { bytes: 7 }, took);
        recorder.record(when, Kind::Put, End::Done { bytes: 1 }, took * 3);
        recorder.record(when, Kind::Put, End::Shed, took);
        recorder.record(when, Kind::Put, End::Failed("500 InternalError".into()), took);
        recorder.record(when, Kind::Put, End::Unsent, took);
        recorder.record(when, Kind::Put, End::NoKey, took);
        recorder.record(when, Kind::Get, End::Wrong("a/b: another version".into()), took);
        let result = recorder.phase(1, Duration::from_secs(2), 6);
        assert_eq!((result.total.done, result.total.bytes, result.total.shed, result.total.unsent), (2, 8, 1, 1));
        assert_eq!(result.total.failures.values().sum::<u64>(), 2);
        assert_eq!(
            (result.total.without_key, result.total.failed()),
            (1, 3),
            "want of keys is no failure of the service"
        );
        assert!((result.kinds[&Kind::Get].latency.p50_ms - 10.0).abs() < 0.1);
        assert!((result.total.latency.max_ms - 30.0).abs() < 0.1);
        assert!((result.total.per_second - 1.0).abs() < 1e-9);
        assert_eq!(recorder.phase(0, took, 0).total.done, 0);
        assert_eq!(recorder.wrong().len(), 1);
        let mut seconds = BTreeMap::new();
        let mut merged = BTreeMap::new();
        recorder.seconds(&(..=2), &mut seconds, &mut merged);
        assert!(seconds.is_empty());
        recorder.seconds(&(..), &mut seconds, &mut merged);
        assert_eq!((seconds[&3].done, seconds[&3].shed, seconds[&3].failed), (2, 1, 3));
        assert_eq!(merged[&3].count(), 2);
        assert_eq!(seconds[&3].answered, 1, "the other answer came in the next second, in which nothing was due");
    }
}
