//! Puts requests into the accounts' queues at the times when they are due. The scheduler has its own thread, because
//! tokio's timers are a millisecond late, and more under load.

use super::{
    engine::LoadPhase,
    recorder::DueTime,
    workload::{AccountGroup, RequestKind},
};
use crate::limits::{QUEUE_MAX, SCHEDULER_SLEEP_MAX};
use crate::{clock, latency::LatencyHistogram, machine};
use parking_lot::Mutex;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{
    collections::{BinaryHeap, VecDeque},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::sync::Semaphore;

/// A request that is due.
#[derive(Debug, Clone, Copy)]
pub struct ScheduledRequest {
    pub due_at: Instant,
    pub due_time: DueTime,
    pub kind: RequestKind,
    /// Random bits that choose the key.
    pub random_bits: u64,
}

/// The requests of one account that wait for a connection.
pub struct RequestQueue {
    requests: Mutex<VecDeque<ScheduledRequest>>,
    ready: Semaphore,
    /// Connections that wait for requests.
    idle_connections: AtomicU64,
}

impl RequestQueue {
    pub fn new() -> Self {
        Self { requests: Mutex::default(), ready: Semaphore::new(0), idle_connections: AtomicU64::new(0) }
    }

    /// The next request; `None` when the run is over and none is left.
    pub async fn next(&self) -> Option<ScheduledRequest> {
        self.idle_connections.fetch_add(1, Ordering::Relaxed);
        let permit = self.ready.acquire().await;
        self.idle_connections.fetch_sub(1, Ordering::Relaxed);
        if let Ok(permit) = permit {
            permit.forget();
        }
        // A closed queue still hands out its remaining requests.
        self.requests.lock().pop_front()
    }

    fn push(&self, scheduled_request: ScheduledRequest) -> bool {
        let mut queue = self.requests.lock();
        if queue.len() >= QUEUE_MAX {
            return false;
        }
        queue.push_back(scheduled_request);
        drop(queue);
        self.ready.add_permits(1);
        true
    }

    fn close(&self) {
        self.ready.close();
    }

    /// Removes and returns all waiting requests.
    pub fn drain(&self) -> Vec<ScheduledRequest> {
        self.requests.lock().drain(..).collect()
    }
}

/// Statistics of the scheduler thread: how late it was, and how much load it offered.
#[derive(Debug)]
pub struct ScheduleStats {
    /// The time from when a request was due until it was put into its queue.
    pub lateness: LatencyHistogram,
    /// Requests that found no connection idle.
    pub waited_requests: u64,
    /// Requests due, by phase and group.
    pub offered: Vec<Vec<u64>>,
    /// Requests that found their queue full, by phase, group and kind.
    pub overflowed: Vec<(DueTime, usize, RequestKind)>,
}

/// One account's arrivals.
struct ArrivalStream {
    group_index: usize,
    queue: Arc<RequestQueue>,
    rng: StdRng,
    /// When the next request is due, counted from the beginning of the run; `None` after the last phase.
    next_due_offset: Option<Duration>,
}

/// The schedule of a run.
pub struct Scheduler<'a> {
    groups: &'a [AccountGroup],
    phases: &'a [LoadPhase],
    streams: Vec<ArrivalStream>,
    tick: Duration,
}

impl<'a> Scheduler<'a> {
    pub fn new(
        groups: &'a [AccountGroup],
        phases: &'a [LoadPhase],
        accounts: impl Iterator<Item = (usize, Arc<RequestQueue>)>,
        seed: u64,
        tick: Duration,
    ) -> Self {
        let mut streams = Vec::new();
        for (number, (group, queue)) in accounts.enumerate() {
            let mut rng = StdRng::seed_from_u64(seed ^ (number as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
            let next = next_arrival(&groups[group], phases, Duration::ZERO, &mut rng);
            streams.push(ArrivalStream { group_index: group, queue, rng, next_due_offset: next });
        }
        Self { groups, phases, streams, tick }
    }

    /// Runs until the last phase is over, or `stop` is set.
    pub fn run(mut self, started_at: Instant, stop: &AtomicBool) -> ScheduleStats {
        // Runs at a higher priority: this thread needs little CPU, and each delay here delays requests.
        let _priority = machine::HighPriorityGuard::raise();
        let mut stats = ScheduleStats {
            lateness: LatencyHistogram::coarse(),
            waited_requests: 0,
            offered: vec![vec![0; self.groups.len()]; self.phases.len()],
            overflowed: Vec::new(),
        };

        // A min-heap of each account's next arrival, so that the earliest is handled first.
        let mut heap: BinaryHeap<_> = self.upcoming().collect();
        while let Some((std::cmp::Reverse(offset), number)) = heap.pop() {
            let due_at = started_at + offset;
            sleep_until(due_at, stop);
            if stop.load(Ordering::Relaxed) {
                break;
            }

            self.enqueue(number, due_at, offset, &mut stats);
            if let Some(next) = self.streams[number].next_due_offset {
                heap.push((std::cmp::Reverse(next), number));
            }
        }

        self.streams.iter().for_each(|arrival_stream| arrival_stream.queue.close());
        stats
    }

    fn upcoming(&self) -> impl Iterator<Item = (std::cmp::Reverse<Duration>, usize)> {
        let next_due = |(number, arrival_stream): (usize, &ArrivalStream)| {
            Some((std::cmp::Reverse(arrival_stream.next_due_offset?), number))
        };
        self.streams.iter().enumerate().filter_map(next_due)
    }

    fn enqueue(&mut self, number: usize, due_at: Instant, offset: Duration, stats: &mut ScheduleStats) {
        let arrival_stream = &mut self.streams[number];
        let group = &self.groups[arrival_stream.group_index];
        let phase = phase_at(self.phases, offset).map_or(0, |(phase, _)| phase);
        let due_time = DueTime { phase, offset, tick: self.tick };
        let scheduled_request = ScheduledRequest {
            due_at,
            due_time,
            kind: random_kind(group, &mut arrival_stream.rng),
            random_bits: arrival_stream.rng.random(),
        };

        stats.offered[phase][arrival_stream.group_index] += 1;
        stats.waited_requests += u64::from(arrival_stream.queue.idle_connections.load(Ordering::Relaxed) == 0);
        let lateness = clock::now().saturating_duration_since(due_at);
        stats.lateness.record(lateness);
        if !arrival_stream.queue.push(scheduled_request) {
            stats.overflowed.push((due_time, arrival_stream.group_index, scheduled_request.kind));
        }
        arrival_stream.next_due_offset = next_arrival(group, self.phases, offset, &mut arrival_stream.rng);
    }
}

/// Returns the next arrival after the one at `offset`, at the rate of its phase. An arrival beyond the phase's end is
/// drawn again from that end at the next phase's rate. This is exact for Poisson arrivals, which are memoryless.
fn next_arrival(group: &AccountGroup, phases: &[LoadPhase], offset: Duration, rng: &mut StdRng) -> Option<Duration> {
    let mut from = offset;
    while let Some((phase, end)) = phase_at(phases, from) {
        let rate = group.rate * phases[phase].scale_for(&group.name);
        if rate > 0.0 {
            let next = from + group.arrivals.gap(rate, rng);
            if next < end {
                return Some(next);
            }
        }
        from = end;
    }

    None
}

/// The number of the phase at a time, and when that phase ends.
fn phase_at(phases: &[LoadPhase], offset: Duration) -> Option<(usize, Duration)> {
    let mut end = Duration::ZERO;
    phases.iter().enumerate().find_map(|(number, phase)| {
        end += phase.duration;
        (offset < end).then_some((number, end))
    })
}

fn random_kind(group: &AccountGroup, rng: &mut StdRng) -> RequestKind {
    let mut remaining = rng.random::<f64>() * group.operations.iter().map(|operation| operation.weight).sum::<f64>();
    for operation in &group.operations {
        if remaining < operation.weight {
            return operation.kind;
        }
        remaining -= operation.weight;
    }
    group.operations.last().map_or(RequestKind::Get, |operation| operation.kind)
}

#[expect(clippy::disallowed_methods, reason = "this thread does nothing but wait for moments")]
fn sleep_until(deadline: Instant, stop: &AtomicBool) {
    loop {
        let remaining = deadline.saturating_duration_since(clock::now());
        if remaining.is_zero() || stop.load(Ordering::Relaxed) {
            return;
        }
        std::thread::sleep(remaining.min(SCHEDULER_SLEEP_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Workload;

    fn phase(seconds: u64, scale: f64) -> LoadPhase {
        LoadPhase::new(format!("x{scale}"), Duration::from_secs(seconds), scale)
    }

    #[test]
    fn each_phase_has_its_rate_and_zero_scale_sends_nothing() {
        let workload = Workload::built_in("small").expect("the workload is built in");
        let group = &workload.groups[0];
        let phases = [phase(50, 1.0), phase(10, 0.0), phase(50, 2.0)];
        let mut rng = StdRng::seed_from_u64(4);
        let mut offset = Duration::ZERO;
        let mut counts = [0_u32; 3];

        while let Some(next) = next_arrival(group, &phases, offset, &mut rng) {
            assert!(next > offset);
            counts[phase_at(&phases, next).expect("within the run").0] += 1;
            offset = next;
        }

        let expected = group.rate * 50.0;
        assert!((f64::from(counts[0]) / expected - 1.0).abs() < 0.1, "{counts:?}");
        assert_eq!(counts[1], 0);
        assert!((f64::from(counts[2]) / expected - 2.0).abs() < 0.15, "{counts:?}");
    }

    #[tokio::test]
    async fn requests_are_queued_when_due_and_queue_closes_after_run() {
        let mut workload = Workload::built_in("small").expect("the workload is built in");
        workload.groups[0].rate = 500.0;
        let queue = Arc::new(RequestQueue::new());
        let started_at = clock::now();
        let scheduler_queue = queue.clone();

        let thread = std::thread::spawn(move || {
            let phases = [LoadPhase::new("only", Duration::from_millis(200), 1.0)];
            Scheduler::new(&workload.groups, &phases, [(0, scheduler_queue)].into_iter(), 1, Duration::from_secs(1))
                .run(started_at, &AtomicBool::new(false))
        });

        let mut received = 0;
        while let Some(scheduled_request) = queue.next().await {
            assert!(clock::now() >= scheduled_request.due_at);
            received += 1;
        }

        let stats = thread.join().expect("it does not panic");
        assert_eq!(stats.offered, [[received]]);
        assert!((50..200).contains(&received), "{received}");
        assert_eq!(stats.lateness.count(), received);
    }
}
