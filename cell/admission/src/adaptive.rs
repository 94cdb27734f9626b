//! The adaptive concurrency limit: how many units may be executed at once. Finds the knee of the latency curve by itself. Pure:
//! the caller passes the time.
//!
//! The limit measures the cell's own time for one stage (a view, a commit, a chunk), never time spent waiting for a client. A
//! sample is slow if it takes several times the lowest recent latency of its kind. If most samples of any kind are slow, the
//! limit shrinks, so many fast reads do not hide slow commits. Otherwise it grows while work waits for it. Under constant load
//! the lowest latency would be forgotten, so a probe lowers the limit for a moment now and then to measure it again. A probe
//! never goes below the smallest limit, so a knee below that is not found.

use super::cost::Cost;
use bulkhead_cell_limits::{
    COST_CHUNK_SAMPLED_MIN, COST_COMMIT, COST_PIECE_READ, COST_SAMPLED_MAX, DEFAULT_LATENCY_OBJECTIVE, LATENCY_PROBE,
    LATENCY_PROBE_EVERY, LATENCY_TARGET_MAX, LATENCY_TARGET_MIN, LATENCY_TOLERANCE, LIMIT_FIRST, LIMIT_MAX, LIMIT_MIN,
    LIMIT_SAMPLES, LIMIT_WINDOW,
    moves::{BUSY_PERIOD, BUSY_SLOW_STAGES},
};
use bulkhead_s3::Class;
use std::time::Duration;
use tokio::time::Instant;

/// The kind of stage that is timed. Stages of one kind are alike, so their lowest latency is that of a stage that did not queue.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Signal {
    /// A view and the small reads in it.
    View,
    /// A commit.
    Commit,
    /// A full slice of an object, read.
    ChunkRead,
    /// A chunk, or most of one, made durable.
    ChunkWrite,
}

/// How many signals there are.
const SIGNALS: usize = 4;

impl Signal {
    fn index(self) -> usize {
        match self {
            Self::View => 0,
            Self::Commit => 1,
            Self::ChunkRead => 2,
            Self::ChunkWrite => 3,
        }
    }

    /// The signal that the duration of a whole request feeds, if all of that time was the cell's.
    pub fn of_request(class: Class, cost: Cost) -> Option<Self> {
        if cost.units() > COST_SAMPLED_MAX {
            return None;
        }
        match class {
            Class::Read => Some(Self::View),
            Class::Write | Class::Delete => Some(Self::Commit),
            Class::List => None,
        }
    }

    /// The signal that the duration of a stage feeds. Short reads of a write feed none: a copy reads in such slices.
    pub fn of_piece(class: Class, cost: Cost) -> Option<Self> {
        match class {
            Class::Read if cost.units() == COST_PIECE_READ => Some(Self::ChunkRead),
            Class::Write if cost.units() >= COST_CHUNK_SAMPLED_MIN => Some(Self::ChunkWrite),
            Class::Read | Class::Write | Class::List | Class::Delete => None,
        }
    }
}

/// The limit, in units.
#[derive(Debug)]
pub struct ConcurrencyLimit {
    limit: u64,
    least: [Least; SIGNALS],
    window: Window,
    /// When the next probe begins, and when the current one ends.
    probe_at: Instant,
    probing_until: Option<Instant>,
    tail: Tail,
}

/// Counts the slow samples that take over half the default latency objective. Tenants notice these long before most samples are slow.
#[derive(Debug)]
struct Tail {
    began: Instant,
    samples: u64,
    slow: u64,
    slow_until: Instant,
}

impl Tail {
    fn sample(&mut self, now: Instant, is_slow: bool) {
        if now >= self.began + BUSY_PERIOD {
            self.began = now;
            self.samples = 0;
            self.slow = 0;
        }
        self.samples += 1;
        self.slow += u64::from(is_slow);
        if is_slow && self.slow >= BUSY_SLOW_STAGES && self.slow * 100 > self.samples {
            self.slow_until = now + BUSY_PERIOD;
        }
    }
}

/// Samples since the last decision on the limit.
#[derive(Debug)]
struct Window {
    began: Instant,
    seen: [Seen; SIGNALS],
    /// Work had to wait because of the limit.
    limited: bool,
}

/// Samples of one signal.
#[derive(Debug, Clone, Copy, Default)]
struct Seen {
    samples: u32,
    slow: u32,
}

/// The lowest latency of the current period and the one before, so that old values are forgotten.
#[derive(Debug, Clone, Copy)]
struct Least {
    before: Option<Duration>,
    now: Option<Duration>,
}

impl Window {
    fn new(began: Instant) -> Self {
        Self { began, seen: [Seen::default(); SIGNALS], limited: false }
    }

    fn samples(&self) -> u32 {
        self.seen.iter().map(|seen| seen.samples).sum()
    }

    /// Whether most samples of any signal were slow, and there were enough to tell.
    fn slow(&self) -> bool {
        self.seen.iter().any(|seen| seen.samples >= LIMIT_SAMPLES / 4 && seen.slow * 2 > seen.samples)
    }
}

impl Least {
    fn take(&mut self, seen: Duration) {
        self.now = Some(self.now.map_or(seen, |least| least.min(seen)));
    }

    fn get(&self) -> Option<Duration> {
        self.before.into_iter().chain(self.now).min()
    }

    /// The latency above which a sample is slow.
    fn target(&self) -> Duration {
        let least = self.get().unwrap_or_default();
        (least * LATENCY_TOLERANCE).clamp(LATENCY_TARGET_MIN, LATENCY_TARGET_MAX)
    }
}

impl ConcurrencyLimit {
    pub fn new(now: Instant) -> Self {
        Self {
            limit: LIMIT_FIRST,
            least: [Least { before: None, now: None }; SIGNALS],
            window: Window::new(now),
            probe_at: now + LATENCY_PROBE_EVERY,
            probing_until: None,
            tail: Tail { began: now, samples: 0, slow: 0, slow_until: now },
        }
    }

    /// Whether tenants' tail latency has recently been high.
    pub fn is_slow(&self, now: Instant) -> bool {
        now < self.tail.slow_until
    }

    /// Units that may be executed at once now.
    pub fn limit(&self, now: Instant) -> u64 {
        // Time ends a probe too: without samples it would never end.
        let is_probing = self.probing_until.is_some_and(|until| now < until);
        if is_probing { (self.limit / 4).max(LIMIT_MIN) } else { self.limit }
    }

    /// Whether there are no samples since the last decision.
    #[cfg(test)]
    pub fn is_untold(&self) -> bool {
        self.window.samples() == 0
    }

    /// Records that work waits because of the limit.
    pub fn held_back(&mut self) {
        self.window.limited = true;
    }

    /// Records how long a stage took.
    pub fn sample(&mut self, now: Instant, signal: Signal, took: Duration) {
        let least = &mut self.least[signal.index()];
        let seen = &mut self.window.seen[signal.index()];
        least.take(took);
        seen.samples += 1;
        seen.slow += u32::from(took > least.target());
        self.tail.sample(now, took > least.target().max(DEFAULT_LATENCY_OBJECTIVE / 2));
        self.probe(now);
        if self.window.samples() >= LIMIT_SAMPLES && now >= self.window.began + LIMIT_WINDOW {
            self.decide();
            self.window = Window::new(now);
        }
    }

    fn decide(&mut self) {
        if self.probing_until.is_some() {
            return;
        }
        if self.window.slow() {
            self.limit = (self.limit - self.limit / 8).max(LIMIT_MIN);
        } else if self.window.limited {
            self.limit = (self.limit + (self.limit / 16).max(COST_COMMIT)).min(LIMIT_MAX);
        }
    }

    /// Begins a probe when one is due, or ends the current one. Latencies from before the previous period are forgotten.
    fn probe(&mut self, now: Instant) {
        match self.probing_until {
            Some(until) if now >= until => {
                self.probing_until = None;
                self.window = Window::new(now);
            }
            Some(_) => {}
            None if now >= self.probe_at => {
                self.probe_at = now + LATENCY_PROBE_EVERY;
                for least in &mut self.least {
                    least.before = least.now;
                    least.now = None;
                }
                // Without a queue, the lowest latency is measured anyway.
                self.probing_until = self.window.limited.then(|| now + LATENCY_PROBE);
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

    /// A server in virtual time: its workers take `each` for a stage; further work queues inside.
    struct Server {
        each: Duration,
        /// When each worker is free.
        free: BinaryHeap<Reverse<Instant>>,
        /// When each stage in progress ends, its number, and when it was admitted.
        busy: BTreeSet<(Instant, u64, Instant)>,
        /// Stages admitted so far.
        count: u64,
        now: Instant,
        adaptive: ConcurrencyLimit,
        /// Latencies of the current run.
        seen: Vec<Duration>,
    }

    #[test]
    fn a_node_is_slow_only_while_its_tail_latency_is_unusually_high() {
        for (usual_ms, slow_one_in, expected) in [(5, 20, true), (5, 200, false), (150, 20, false)] {
            let now = Env::system().clock.now();
            let mut adaptive = ConcurrencyLimit::new(now);
            for sample in 1..=4_000 {
                let took = if sample % slow_one_in == 0 { 200 } else { usual_ms };
                adaptive.sample(now, Signal::Commit, Duration::from_millis(took));
            }
            assert_eq!(adaptive.is_slow(now), expected, "usually {usual_ms} ms, one in {slow_one_in} slow");
            assert!(!adaptive.is_slow(now + BUSY_PERIOD));
        }
    }

    const COST: u64 = 4;

    impl Server {
        fn new(workers: usize, each: Duration) -> Self {
            let now = Env::system().clock.now();
            let adaptive = ConcurrencyLimit::new(now);
            let free = vec![Reverse(now); workers].into();
            Self { each, free, busy: BTreeSet::new(), count: 0, now, adaptive, seen: Vec::new() }
        }

        fn set_workers(&mut self, workers: usize) {
            self.free = vec![Reverse(self.now); workers].into();
        }

        /// Admits as much as the limit allows, from an endless backlog.
        fn fill(&mut self) {
            while (self.busy.len() as u64 + 1) * COST <= self.adaptive.limit(self.now) {
                let Reverse(free) = self.free.pop().expect("there is a worker");
                let ends = free.max(self.now) + self.each;
                self.free.push(Reverse(ends));
                self.busy.insert((ends, self.count, self.now));
                self.count += 1;
            }
            self.adaptive.held_back();
        }

        fn run(&mut self, time: Duration) -> (f64, Duration) {
            let until = self.now + time;
            let mut done = 0_u32;
            self.seen.clear();
            while self.now < until {
                self.fill();
                let (ends, _, began) = self.busy.pop_first().expect("filled");
                self.now = ends;
                done += 1;
                self.seen.push(ends - began);
                self.adaptive.sample(self.now, Signal::Commit, ends - began);
            }
            self.seen.sort_unstable();
            (f64::from(done) / time.as_secs_f64(), self.seen[self.seen.len() / 2])
        }
    }

    #[test]
    fn the_knee_is_found_from_below_and_from_above() {
        for (workers, each) in [(400, 20), (16, 5), (100, 50), (64, 200)] {
            let mut server = Server::new(workers, Duration::from_millis(each));
            server.run(Duration::from_secs(20));
            let (rate, median) = server.run(Duration::from_secs(60));
            let most = workers as f64 * 1_000.0 / each as f64;
            assert!(rate > most * 0.9, "{workers} workers: {rate} of {most} a second");
            // The lowest latency that can be measured is that under the smallest limit. A probe shorter than that latency does
            // not measure it; then only the largest target bounds the latency.
            let least = Duration::from_millis(each * (LIMIT_MIN / COST).div_ceil(workers as u64));
            let bound = (least * LATENCY_TOLERANCE).max(LATENCY_TARGET_MIN);
            let bound = if bound <= LATENCY_PROBE { bound } else { LATENCY_TARGET_MAX };
            // Latency grows by whole rounds of all workers, and a slow round is seen late.
            assert!(median <= bound * 3 / 2, "{workers} workers of {each} ms: {median:?}");
        }
    }

    #[test]
    fn under_a_load_that_never_ends_the_limit_does_not_creep_up() {
        let mut server = Server::new(32, Duration::from_millis(20));
        server.run(Duration::from_secs(30));
        let (_, early) = server.run(Duration::from_secs(30));
        server.run(Duration::from_secs(900));
        let (_, late) = server.run(Duration::from_secs(30));
        assert!(late <= early * 3 / 2, "{early:?}, and a quarter of an hour later {late:?}");
    }

    #[test]
    fn a_server_that_becomes_slow_gets_less_and_one_that_recovers_more() {
        let mut server = Server::new(200, Duration::from_millis(20));
        server.run(Duration::from_secs(30));
        let fast = server.adaptive.limit;
        server.set_workers(20);
        server.run(Duration::from_secs(20));
        let slow = server.adaptive.limit;
        assert!(slow < fast / 2, "{fast}, then {slow}");
        server.set_workers(200);
        server.run(Duration::from_secs(20));
        assert!(server.adaptive.limit > slow * 2, "{slow}, then {}", server.adaptive.limit);
    }

    #[test]
    fn two_seconds_after_an_overload_there_is_room_for_twice_as_much() {
        let mut now = Env::system().clock.now();
        let mut adaptive = ConcurrencyLimit::new(now);
        adaptive.limit = LIMIT_MIN;
        for _ in 0..400 {
            now += Duration::from_millis(5);
            adaptive.held_back();
            adaptive.sample(now, Signal::Commit, Duration::from_millis(5));
        }
        assert!(adaptive.limit >= LIMIT_MIN * 2, "{}", adaptive.limit);
    }

    #[test]
    fn commits_that_are_slow_are_not_hidden_by_many_reads_that_are_fast() {
        let mut now = Env::system().clock.now();
        let mut adaptive = ConcurrencyLimit::new(now);
        adaptive.sample(now, Signal::Commit, LATENCY_TARGET_MIN / LATENCY_TOLERANCE);
        for at in 0..1_000_u32 {
            now += Duration::from_millis(2);
            adaptive.held_back();
            if at % 10 == 0 {
                adaptive.sample(now, Signal::Commit, LATENCY_TARGET_MIN * 2);
            } else {
                adaptive.sample(now, Signal::View, Duration::from_micros(100));
            }
        }
        assert!(adaptive.limit < LIMIT_FIRST, "{}", adaptive.limit);
    }

    #[test]
    fn a_probe_ends_though_nothing_is_sampled() {
        let mut now = Env::system().clock.now();
        let mut adaptive = ConcurrencyLimit::new(now);
        while adaptive.probing_until.is_none() {
            now += Duration::from_millis(5);
            adaptive.held_back();
            adaptive.sample(now, Signal::View, Duration::from_millis(1));
        }
        assert!(adaptive.limit(now) < adaptive.limit);
        assert_eq!(adaptive.limit(now + LATENCY_PROBE), adaptive.limit);
    }

    #[test]
    fn without_pressure_the_limit_stays_and_it_never_leaves_its_bounds() {
        let mut now = Env::system().clock.now();
        let mut adaptive = ConcurrencyLimit::new(now);
        for _ in 0..10_000 {
            now += Duration::from_millis(5);
            adaptive.sample(now, Signal::View, Duration::from_millis(1));
        }
        assert_eq!(adaptive.limit(now), LIMIT_FIRST);
        for _ in 0..100_000 {
            now += Duration::from_millis(5);
            adaptive.held_back();
            adaptive.sample(now, Signal::View, Duration::from_millis(1));
            assert!(adaptive.limit(now) <= LIMIT_MAX);
        }
        assert!(adaptive.limit > LIMIT_MAX / 2);
        for _ in 0..100_000 {
            now += Duration::from_millis(5);
            adaptive.sample(now, Signal::View, Duration::from_secs(9));
            assert!(adaptive.limit(now) >= LIMIT_MIN);
        }
        assert_eq!(adaptive.limit, LIMIT_MIN);
    }
}
