//! Generates the requests of a workload, and puts each into its account's queue when it is due.

use super::{
    engine::LoadPhase,
    open_loop::{Queue, dispatch_when_due},
    recorder::SchedulePosition,
    sizes::choose_weighted,
    workload::{AccountGroup, RequestKind},
};
use crate::{clock, latency::LatencyHistogram};
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use std::{
    cmp::Reverse,
    collections::BinaryHeap,
    sync::{Arc, atomic::AtomicBool},
    time::{Duration, Instant},
};

/// A request that is due.
#[derive(Debug, Clone, Copy)]
pub struct ScheduledRequest {
    pub due_at: Instant,
    pub schedule_position: SchedulePosition,
    pub kind: RequestKind,
    /// Random bits that choose the key.
    pub random_bits: u64,
}

pub type RequestQueue = Queue<ScheduledRequest>;

/// Statistics of the scheduler thread: how late it was, and how much load it offered.
#[derive(Debug)]
pub struct ScheduleStats {
    /// The time from when a request was due until it was put into its queue.
    pub scheduling_delay: LatencyHistogram,
    /// Requests that found no connection idle.
    pub requests_without_idle_connection: u64,
    /// The number of requests that were scheduled, indexed by phase and then by group of accounts.
    pub offered: Vec<Vec<u64>>,
    /// The schedule position, group index and kind of each request that found its queue full.
    pub dropped_by_full_queue: Vec<(SchedulePosition, usize, RequestKind)>,
}

/// A scheduled request, preceded by the group index and the queue of its account.
type Arrival = (usize, Arc<RequestQueue>, ScheduledRequest);

/// The state from which one account's request arrivals are generated.
struct ArrivalStream {
    group_index: usize,
    queue: Arc<RequestQueue>,
    rng: StdRng,
}

/// The schedule of a run.
pub struct Scheduler<'a> {
    groups: &'a [AccountGroup],
    phases: &'a [LoadPhase],
    streams: Vec<ArrivalStream>,
    /// The next arrival of each stream, earliest first: its offset in the run, and the stream's index.
    upcoming: BinaryHeap<(Reverse<Duration>, usize)>,
    tick_duration: Duration,
}

impl<'a> Scheduler<'a> {
    pub fn new(
        groups: &'a [AccountGroup],
        phases: &'a [LoadPhase],
        accounts: impl Iterator<Item = (usize, Arc<RequestQueue>)>,
        seed: u64,
        tick_duration: Duration,
    ) -> Self {
        let mut streams = Vec::new();
        let mut upcoming = BinaryHeap::new();
        for (stream_index, (group_index, queue)) in accounts.enumerate() {
            let mut rng = StdRng::seed_from_u64(seed ^ (stream_index as u64 + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15));
            let next = next_arrival(&groups[group_index], phases, Duration::ZERO, &mut rng);
            upcoming.extend(next.map(|offset| (Reverse(offset), stream_index)));
            streams.push(ArrivalStream { group_index, queue, rng });
        }
        Self { groups, phases, streams, upcoming, tick_duration }
    }

    /// Runs until the last phase is over, or `stop` is set.
    pub fn run(mut self, started_at: Instant, stop: &AtomicBool) -> ScheduleStats {
        let mut stats = ScheduleStats {
            scheduling_delay: LatencyHistogram::coarse(),
            requests_without_idle_connection: 0,
            offered: vec![vec![0; self.groups.len()]; self.phases.len()],
            dropped_by_full_queue: Vec::new(),
        };

        let schedule = std::iter::from_fn(|| self.next_request(started_at));
        dispatch_when_due(schedule, stop, |due_at, (group_index, queue, request): Arrival| {
            stats.offered[request.schedule_position.phase][group_index] += 1;
            stats.requests_without_idle_connection += u64::from(!queue.has_idle_connection());
            stats.scheduling_delay.record(clock::now().saturating_duration_since(due_at));
            if !queue.push(request) {
                stats.dropped_by_full_queue.push((request.schedule_position, group_index, request.kind));
            }
        });

        self.streams.iter().for_each(|arrival_stream| arrival_stream.queue.close());
        stats
    }

    /// Generates the earliest request of all accounts.
    fn next_request(&mut self, started_at: Instant) -> Option<(Instant, Arrival)> {
        let (Reverse(offset), stream_index) = self.upcoming.pop()?;
        let arrival_stream = &mut self.streams[stream_index];
        let group = &self.groups[arrival_stream.group_index];
        let phase = phase_at(self.phases, offset).map_or(0, |(phase, _)| phase);
        let request = ScheduledRequest {
            due_at: started_at + offset,
            schedule_position: SchedulePosition { phase, offset, tick_duration: self.tick_duration },
            kind: random_kind(group, &mut arrival_stream.rng),
            random_bits: arrival_stream.rng.random(),
        };

        if let Some(next) = next_arrival(group, self.phases, offset, &mut arrival_stream.rng) {
            self.upcoming.push((Reverse(next), stream_index));
        }
        Some((request.due_at, (arrival_stream.group_index, arrival_stream.queue.clone(), request)))
    }
}

/// Returns the next arrival after the one at `offset`, at the rate of its phase. An arrival beyond the phase's end is
/// drawn again from that end at the next phase's rate. This is exact for Poisson arrivals, which are memoryless.
fn next_arrival(group: &AccountGroup, phases: &[LoadPhase], offset: Duration, rng: &mut StdRng) -> Option<Duration> {
    let mut from = offset;
    while let Some((phase, end)) = phase_at(phases, from) {
        let rate = group.rate * phases[phase].scale_for(&group.name);
        if rate > 0.0 {
            let next = from + group.arrivals.next_interval(rate, rng);
            if next < end {
                return Some(next);
            }
        }
        from = end;
    }

    None
}

/// Returns the index of the phase that is running at `offset` from the start of the run, and the offset at which that
/// phase ends.
fn phase_at(phases: &[LoadPhase], offset: Duration) -> Option<(usize, Duration)> {
    let mut end = Duration::ZERO;
    phases.iter().enumerate().find_map(|(number, phase)| {
        end += phase.duration;
        (offset < end).then_some((number, end))
    })
}

fn random_kind(group: &AccountGroup, rng: &mut StdRng) -> RequestKind {
    let kinds = group.operations.iter().map(|operation| (operation.kind, operation.weight));
    choose_weighted(kinds, rng.random()).unwrap_or(RequestKind::Get)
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
        let queue = Arc::new(RequestQueue::default());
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

        let stats = thread.join().expect("the scheduler thread does not panic");
        assert_eq!(stats.offered, [[received]]);
        assert!((50..200).contains(&received), "{received}");
        assert_eq!(stats.scheduling_delay.count(), received);
    }
}
