//! The adaptive concurrency limit: the number of cost units that may execute at once. One unit is the cost of a 4 KiB
//! GET. The limit converges to the knee of the latency curve, where more concurrency only adds queueing. This module
//! reads no clock; the caller passes the time.
//!
//! The limit is based on the time that the cell spends on one stage of a request (an index read, a commit or a chunk
//! transfer), and never on time spent waiting for a client. A sample is slow if it takes several times the lowest
//! recent latency of its kind. If most samples of any one kind are slow, the limit shrinks, so many fast reads cannot
//! hide slow commits. Otherwise the limit grows while work is queued behind it.
//!
//! The lowest latency expires after a while, and under constant load every new sample includes queueing time. A
//! periodic *calibration* therefore lowers the limit for a short time, to measure the lowest latency again. It never
//! goes below the minimum limit, so a knee below the minimum is not found.

use super::cost::Cost;
use bulkhead_cell_limits::{
    CHUNK_SAMPLE_COST_MIN, COMMIT_TARGET_FACTOR, COMMIT_TARGET_MIN, CONCURRENCY_ADJUST_INTERVAL,
    CONCURRENCY_ADJUST_SAMPLES_MIN, CONCURRENCY_LIMIT_INITIAL, CONCURRENCY_LIMIT_MAX, CONCURRENCY_LIMIT_MIN,
    COST_COMMIT, COST_SLICE_READ, DEFAULT_LATENCY_OBJECTIVE, LATENCY_CALIBRATION_DURATION,
    LATENCY_CALIBRATION_INTERVAL, LATENCY_SAMPLE_COST_MAX, LATENCY_TARGET_MAX, LATENCY_TARGET_MIN, SLOW_LATENCY_FACTOR,
    moves::{TAIL_LATENCY_SLOW_STAGES_MIN, TAIL_LATENCY_WINDOW},
};
use bulkhead_s3::CallClass;
use std::time::Duration;
use tokio::time::Instant;

/// The kind of stage that is timed. Stages of one kind do a similar amount of work, so their lowest latency is the
/// latency without queueing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StageKind {
    /// Obtaining a read view of the index, and the small reads in it.
    IndexRead,
    /// Committing a change to the index.
    Commit,
    /// Reading a full-size slice. A slice is the amount of an object that is read in one step.
    ChunkRead,
    /// Durably writing a full or nearly full chunk.
    ChunkWrite,
}

/// The number of stage kinds.
const STAGE_KIND_COUNT: usize = 4;

impl StageKind {
    fn index(self) -> usize {
        match self {
            Self::IndexRead => 0,
            Self::Commit => 1,
            Self::ChunkRead => 2,
            Self::ChunkWrite => 3,
        }
    }

    /// Returns the kind under which the duration of a whole request is sampled, provided that none of that time was
    /// spent waiting for the client.
    pub fn for_request(class: CallClass, cost: Cost) -> Option<Self> {
        if cost.units() > LATENCY_SAMPLE_COST_MAX {
            return None;
        }
        match class {
            CallClass::Read => Some(Self::IndexRead),
            CallClass::Write | CallClass::Delete => Some(Self::Commit),
            CallClass::List => None,
        }
    }

    /// Returns the kind under which the duration of a stage is sampled. The read stages of a write request are not
    /// sampled, because a CopyObject reads short slices whose latency is not comparable.
    pub fn for_stage(class: CallClass, cost: Cost) -> Option<Self> {
        match class {
            CallClass::Read if cost.units() == COST_SLICE_READ => Some(Self::ChunkRead),
            CallClass::Write if cost.units() >= CHUNK_SAMPLE_COST_MIN => Some(Self::ChunkWrite),
            CallClass::Read | CallClass::Write | CallClass::List | CallClass::Delete => None,
        }
    }
}

/// The adaptive concurrency limit, in cost units, and the latency statistics that drive it.
#[derive(Debug)]
pub struct ConcurrencyLimit {
    limit: u64,
    min_latency: [MinLatency; STAGE_KIND_COUNT],
    window: SampleWindow,
    /// When the next calibration starts, and when the current one ends.
    next_calibration_at: Instant,
    calibrating_until: Option<Instant>,
    tail_latency: TailLatencyDetector,
    /// One bit for each of the last commits, which is set if it was delayed: it took over twice the target latency.
    delayed_commit_bits: u32,
    last_commit_at: Instant,
}

/// Detects high tail latency, by counting the slow samples that also exceed half the default latency objective. Tenants
/// notice these long before most samples are slow.
#[derive(Debug)]
struct TailLatencyDetector {
    started_at: Instant,
    samples: u64,
    slow_samples: u64,
    high_until: Instant,
}

impl TailLatencyDetector {
    fn record_sample(&mut self, now: Instant, is_slow: bool) {
        if now >= self.started_at + TAIL_LATENCY_WINDOW {
            self.started_at = now;
            self.samples = 0;
            self.slow_samples = 0;
        }

        self.samples += 1;
        self.slow_samples += u64::from(is_slow);
        if is_slow && self.slow_samples >= TAIL_LATENCY_SLOW_STAGES_MIN && self.slow_samples * 100 > self.samples {
            self.high_until = now + TAIL_LATENCY_WINDOW;
        }
    }
}

/// The samples since the limit was last adjusted.
#[derive(Debug)]
struct SampleWindow {
    started_at: Instant,
    counts: [SampleCounts; STAGE_KIND_COUNT],
    /// Whether work had to wait because of the concurrency limit.
    had_queued_work: bool,
}

/// The sample counts of one stage kind.
#[derive(Debug, Clone, Copy, Default)]
struct SampleCounts {
    samples: u32,
    slow_samples: u32,
}

/// The lowest latency in the current and the previous calibration interval. Older values are discarded.
#[derive(Debug, Clone, Copy)]
struct MinLatency {
    previous: Option<Duration>,
    current: Option<Duration>,
}

impl SampleWindow {
    fn new(started_at: Instant) -> Self {
        Self { started_at, counts: [SampleCounts::default(); STAGE_KIND_COUNT], had_queued_work: false }
    }

    fn samples(&self) -> u32 {
        self.counts.iter().map(|counts| counts.samples).sum()
    }

    /// Whether most samples were slow for at least one stage kind. Kinds with too few samples to be significant are
    /// ignored.
    fn has_mostly_slow_stage_kind(&self) -> bool {
        self.counts.iter().any(|counts| {
            counts.samples >= CONCURRENCY_ADJUST_SAMPLES_MIN / 4 && counts.slow_samples * 2 > counts.samples
        })
    }
}

impl MinLatency {
    fn record(&mut self, latency: Duration) {
        self.current = Some(self.current.map_or(latency, |min_latency| min_latency.min(latency)));
    }

    fn get(&self) -> Option<Duration> {
        self.previous.into_iter().chain(self.current).min()
    }

    /// The latency above which a sample is slow.
    fn slow_threshold(&self) -> Duration {
        let min_latency = self.get().unwrap_or_default();
        (min_latency * SLOW_LATENCY_FACTOR).clamp(LATENCY_TARGET_MIN, LATENCY_TARGET_MAX)
    }
}

impl ConcurrencyLimit {
    pub fn new(now: Instant) -> Self {
        Self {
            limit: CONCURRENCY_LIMIT_INITIAL,
            min_latency: [MinLatency { previous: None, current: None }; STAGE_KIND_COUNT],
            window: SampleWindow::new(now),
            next_calibration_at: now + LATENCY_CALIBRATION_INTERVAL,
            calibrating_until: None,
            tail_latency: TailLatencyDetector { started_at: now, samples: 0, slow_samples: 0, high_until: now },
            delayed_commit_bits: 0,
            last_commit_at: now,
        }
    }

    /// Whether tenants' tail latency has recently been high.
    pub fn has_high_tail_latency(&self, now: Instant) -> bool {
        now < self.tail_latency.high_until
    }

    /// Returns the latency of a commit that shares its syncs with others, but does not wait in long queues. It is
    /// stricter than the threshold that shrinks the limit.
    pub fn commit_latency_target(&self) -> Duration {
        let min_latency = self.min_latency[StageKind::Commit.index()].get().unwrap_or_default();
        (min_latency * COMMIT_TARGET_FACTOR).max(COMMIT_TARGET_MIN)
    }

    /// Whether a quarter of the last 32 commits were delayed, and the last of them finished recently.
    pub fn are_commits_delayed(&self, now: Instant) -> bool {
        self.delayed_commit_bits.count_ones() >= u32::BITS / 4 && now < self.last_commit_at + TAIL_LATENCY_WINDOW
    }

    /// Returns the number of units that may currently execute at once.
    pub fn limit(&self, now: Instant) -> u64 {
        // Check the calibration's end time here too. `update_calibration` runs only when a sample arrives, so without
        // samples the limit would stay lowered.
        let is_calibrating = self.calibrating_until.is_some_and(|until| now < until);
        if is_calibrating { (self.limit / 4).max(CONCURRENCY_LIMIT_MIN) } else { self.limit }
    }

    /// Whether there have been no samples since the limit was last adjusted.
    #[cfg(test)]
    pub fn has_no_samples(&self) -> bool {
        self.window.samples() == 0
    }

    /// Records that work is waiting because of the limit.
    pub fn record_queued_work(&mut self) {
        self.window.had_queued_work = true;
    }

    /// Records how long a stage took.
    pub fn record_sample(&mut self, now: Instant, kind: StageKind, latency: Duration) {
        let min_latency = &mut self.min_latency[kind.index()];
        let counts = &mut self.window.counts[kind.index()];
        min_latency.record(latency);
        counts.samples += 1;
        counts.slow_samples += u32::from(latency > min_latency.slow_threshold());
        self.tail_latency.record_sample(now, latency > min_latency.slow_threshold().max(DEFAULT_LATENCY_OBJECTIVE / 2));
        if kind == StageKind::Commit {
            self.delayed_commit_bits =
                (self.delayed_commit_bits << 1) | u32::from(latency > 2 * self.commit_latency_target());
            self.last_commit_at = now;
        }

        self.update_calibration(now);
        if self.window.samples() >= CONCURRENCY_ADJUST_SAMPLES_MIN
            && now >= self.window.started_at + CONCURRENCY_ADJUST_INTERVAL
        {
            self.adjust_limit();
            self.window = SampleWindow::new(now);
        }
    }

    fn adjust_limit(&mut self) {
        if self.calibrating_until.is_some() {
            return;
        }
        if self.window.has_mostly_slow_stage_kind() {
            self.limit = (self.limit - self.limit / 8).max(CONCURRENCY_LIMIT_MIN);
        } else if self.window.had_queued_work {
            self.limit = (self.limit + (self.limit / 16).max(COST_COMMIT)).min(CONCURRENCY_LIMIT_MAX);
        }
    }

    /// Starts a calibration if one is due, or ends the current one. The lowest latency is kept for two calibration
    /// intervals, and starting a calibration discards the older of the two values.
    fn update_calibration(&mut self, now: Instant) {
        match self.calibrating_until {
            Some(until) if now >= until => {
                self.calibrating_until = None;
                self.window = SampleWindow::new(now);
            }
            Some(_) => {}
            None if now >= self.next_calibration_at => {
                self.next_calibration_at = now + LATENCY_CALIBRATION_INTERVAL;
                for min_latency in &mut self.min_latency {
                    min_latency.previous = min_latency.current;
                    min_latency.current = None;
                }
                // Lower the limit only if work has been queued. Otherwise the ordinary samples already show the latency
                // without queueing.
                self.calibrating_until = self.window.had_queued_work.then(|| now + LATENCY_CALIBRATION_DURATION);
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;
    use std::{
        cmp::Reverse,
        collections::{BTreeSet, BinaryHeap},
    };

    /// A simulated server in virtual time. A worker takes `stage_time` for each stage, and admitted stages queue inside
    /// the server until a worker is free.
    struct SimulatedServer {
        stage_time: Duration,
        /// The time at which each worker becomes free.
        worker_free_times: BinaryHeap<Reverse<Instant>>,
        /// For each stage in progress: its end time, its sequence number, and its admission time.
        in_progress: BTreeSet<(Instant, u64, Instant)>,
        /// The number of stages admitted so far.
        admitted_count: u64,
        now: Instant,
        concurrency_limit: ConcurrencyLimit,
        /// The latencies measured by the current call to `run`.
        latencies: Vec<Duration>,
    }

    #[test]
    fn high_tail_latency_is_reported_only_if_unusual_and_recent() {
        for (usual_ms, slow_sample_interval, expected) in [(5, 20, true), (5, 200, false), (150, 20, false)] {
            let now = Env::system().clock.now();
            let mut concurrency_limit = ConcurrencyLimit::new(now);
            for sample in 1..=4_000 {
                let latency = if sample % slow_sample_interval == 0 { 200 } else { usual_ms };
                concurrency_limit.record_sample(now, StageKind::Commit, Duration::from_millis(latency));
            }
            assert_eq!(
                concurrency_limit.has_high_tail_latency(now),
                expected,
                "usually {usual_ms} ms, one in {slow_sample_interval} slow"
            );
            assert!(!concurrency_limit.has_high_tail_latency(now + TAIL_LATENCY_WINDOW));
        }
    }

    const STAGE_COST: u64 = 4;

    impl SimulatedServer {
        fn new(workers: usize, stage_time: Duration) -> Self {
            let now = Env::system().clock.now();
            let concurrency_limit = ConcurrencyLimit::new(now);
            let worker_free_times = vec![Reverse(now); workers].into();
            Self {
                stage_time,
                worker_free_times,
                in_progress: BTreeSet::new(),
                admitted_count: 0,
                now,
                concurrency_limit,
                latencies: Vec::new(),
            }
        }

        fn set_workers(&mut self, workers: usize) {
            self.worker_free_times = vec![Reverse(self.now); workers].into();
        }

        /// Admits as many stages as the limit allows, from an endless backlog.
        fn admit_up_to_limit(&mut self) {
            while (self.in_progress.len() as u64 + 1) * STAGE_COST <= self.concurrency_limit.limit(self.now) {
                let Reverse(free_at) = self.worker_free_times.pop().expect("there is a worker");
                let ends_at = free_at.max(self.now) + self.stage_time;
                self.worker_free_times.push(Reverse(ends_at));
                self.in_progress.insert((ends_at, self.admitted_count, self.now));
                self.admitted_count += 1;
            }
            self.concurrency_limit.record_queued_work();
        }

        fn run(&mut self, duration: Duration) -> (f64, Duration) {
            let until = self.now + duration;
            let mut completed_count = 0_u32;
            self.latencies.clear();
            while self.now < until {
                self.admit_up_to_limit();
                let (ends_at, _, started_at) = self.in_progress.pop_first().expect("at least one stage is in progress");
                self.now = ends_at;
                completed_count += 1;
                self.latencies.push(ends_at - started_at);
                self.concurrency_limit.record_sample(self.now, StageKind::Commit, ends_at - started_at);
            }

            self.latencies.sort_unstable();
            (f64::from(completed_count) / duration.as_secs_f64(), self.latencies[self.latencies.len() / 2])
        }
    }

    #[test]
    fn limit_converges_to_knee_from_below_and_above() {
        for (workers, stage_time_ms) in [(400, 20), (16, 5), (100, 50), (64, 200)] {
            let mut server = SimulatedServer::new(workers, Duration::from_millis(stage_time_ms));
            server.run(Duration::from_secs(20));
            let (rate, median) = server.run(Duration::from_secs(60));
            let max_rate = workers as f64 * 1_000.0 / stage_time_ms as f64;
            assert!(rate > max_rate * 0.9, "{workers} workers: {rate} of {max_rate} a second");

            // The lowest measurable latency is the latency at the minimum limit. A calibration that is shorter than
            // that latency cannot measure it, and then only `LATENCY_TARGET_MAX` bounds the latency.
            let min_latency =
                Duration::from_millis(stage_time_ms * (CONCURRENCY_LIMIT_MIN / STAGE_COST).div_ceil(workers as u64));
            let bound = (min_latency * SLOW_LATENCY_FACTOR).max(LATENCY_TARGET_MIN);
            let bound = if bound <= LATENCY_CALIBRATION_DURATION { bound } else { LATENCY_TARGET_MAX };

            // Allow 50% over the bound, because latency grows in steps of one stage time and the limit reacts only
            // after the slow stages have finished.
            assert!(median <= bound * 3 / 2, "{workers} workers of {stage_time_ms} ms: {median:?}");
        }
    }

    #[test]
    fn latency_does_not_grow_under_sustained_load() {
        let mut server = SimulatedServer::new(32, Duration::from_millis(20));
        server.run(Duration::from_secs(30));
        let (_, early_median) = server.run(Duration::from_secs(30));
        server.run(Duration::from_secs(900));

        let (_, late_median) = server.run(Duration::from_secs(30));
        assert!(
            late_median <= early_median * 3 / 2,
            "{early_median:?}, and a quarter of an hour later {late_median:?}"
        );
    }

    #[test]
    fn limit_shrinks_when_server_slows_and_grows_when_it_recovers() {
        let mut server = SimulatedServer::new(200, Duration::from_millis(20));
        server.run(Duration::from_secs(30));
        let limit_when_fast = server.concurrency_limit.limit;
        server.set_workers(20);
        server.run(Duration::from_secs(20));

        let limit_when_slow = server.concurrency_limit.limit;
        assert!(limit_when_slow < limit_when_fast / 2, "{limit_when_fast}, then {limit_when_slow}");
        server.set_workers(200);
        server.run(Duration::from_secs(20));
        assert!(
            server.concurrency_limit.limit > limit_when_slow * 2,
            "{limit_when_slow}, then {}",
            server.concurrency_limit.limit
        );
    }

    #[test]
    fn limit_doubles_within_two_seconds_after_overload() {
        let mut now = Env::system().clock.now();
        let mut concurrency_limit = ConcurrencyLimit::new(now);
        concurrency_limit.limit = CONCURRENCY_LIMIT_MIN;
        for _ in 0..400 {
            now += Duration::from_millis(5);
            concurrency_limit.record_queued_work();
            concurrency_limit.record_sample(now, StageKind::Commit, Duration::from_millis(5));
        }

        assert!(concurrency_limit.limit >= CONCURRENCY_LIMIT_MIN * 2, "{}", concurrency_limit.limit);
    }

    #[test]
    fn slow_commits_are_not_hidden_by_many_fast_reads() {
        let mut now = Env::system().clock.now();
        let mut concurrency_limit = ConcurrencyLimit::new(now);
        concurrency_limit.record_sample(now, StageKind::Commit, LATENCY_TARGET_MIN / SLOW_LATENCY_FACTOR);
        for step in 0..1_000_u32 {
            now += Duration::from_millis(2);
            concurrency_limit.record_queued_work();
            if step % 10 == 0 {
                concurrency_limit.record_sample(now, StageKind::Commit, LATENCY_TARGET_MIN * 2);
            } else {
                concurrency_limit.record_sample(now, StageKind::IndexRead, Duration::from_micros(100));
            }
        }

        assert!(concurrency_limit.limit < CONCURRENCY_LIMIT_INITIAL, "{}", concurrency_limit.limit);
    }

    #[test]
    fn calibration_ends_without_samples() {
        let mut now = Env::system().clock.now();
        let mut concurrency_limit = ConcurrencyLimit::new(now);
        while concurrency_limit.calibrating_until.is_none() {
            now += Duration::from_millis(5);
            concurrency_limit.record_queued_work();
            concurrency_limit.record_sample(now, StageKind::IndexRead, Duration::from_millis(1));
        }

        assert!(concurrency_limit.limit(now) < concurrency_limit.limit);
        assert_eq!(concurrency_limit.limit(now + LATENCY_CALIBRATION_DURATION), concurrency_limit.limit);
    }

    #[test]
    fn limit_is_stable_without_queueing_and_stays_within_bounds() {
        let mut now = Env::system().clock.now();
        let mut concurrency_limit = ConcurrencyLimit::new(now);
        for _ in 0..10_000 {
            now += Duration::from_millis(5);
            concurrency_limit.record_sample(now, StageKind::IndexRead, Duration::from_millis(1));
        }

        assert_eq!(concurrency_limit.limit(now), CONCURRENCY_LIMIT_INITIAL);
        for _ in 0..100_000 {
            now += Duration::from_millis(5);
            concurrency_limit.record_queued_work();
            concurrency_limit.record_sample(now, StageKind::IndexRead, Duration::from_millis(1));
            assert!(concurrency_limit.limit(now) <= CONCURRENCY_LIMIT_MAX);
        }

        assert!(concurrency_limit.limit > CONCURRENCY_LIMIT_MAX / 2);
        for _ in 0..100_000 {
            now += Duration::from_millis(5);
            concurrency_limit.record_sample(now, StageKind::IndexRead, Duration::from_secs(9));
            assert!(concurrency_limit.limit(now) >= CONCURRENCY_LIMIT_MIN);
        }

        assert_eq!(concurrency_limit.limit, CONCURRENCY_LIMIT_MIN);
    }
}
