//! Runs one job's steps on all disks concurrently, so that a slow, hung or failing disk delays no other.

use bulkhead_cell_chunks::{DiskStore, LocalStore};
use bulkhead_cell_limits::DISK_JOBS_INTERVAL;
use bulkhead_service::env::Clock;
use futures::{FutureExt as _, future::BoxFuture};
use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};
use tokio::time::{Instant, timeout_at};

/// The part of a job that works on one disk.
pub trait DiskJob: Send + 'static {
    /// Does the next piece of work. Returns the pause before the one after it.
    fn step(&mut self) -> impl Future<Output = Result<Duration, String>> + Send;

    /// Whether to end the current pause early. Checked at least every [`DISK_JOBS_INTERVAL`].
    fn is_woken(&self) -> bool {
        false
    }
}

struct Worker<J> {
    disk: Arc<DiskStore>,
    state: State<J>,
    is_failing: bool,
}

enum State<J> {
    Pausing(J, Instant),
    Working(BoxFuture<'static, (J, Result<Duration, String>)>),
}

/// A worker for each disk in service. Workers run only during [`Self::step`], so the job must retry without a pause.
pub struct PerDisk<J> {
    local: Arc<LocalStore>,
    clock: Clock,
    workers: Vec<Worker<J>>,
}

impl<J: DiskJob> PerDisk<J> {
    pub fn new(local: Arc<LocalStore>, clock: Clock) -> Self {
        Self { local, clock, workers: Vec::new() }
    }

    /// Runs the workers until one finishes a step. `create` makes the worker for a new disk.
    ///
    /// While a disk is failing only errors end the call, so that other disks do not reset the job's failure count.
    pub async fn step(&mut self, create: impl Fn(Arc<DiskStore>) -> J) -> Result<Duration, String> {
        loop {
            self.follow_disks(&create);
            let now = self.clock.now();
            self.workers = self.workers.drain(..).map(|worker| worker.start_if_due(now)).collect();
            if self.is_working() || self.is_failing() {
                timeout_at(self.next_due(), self.finish_one()).await.unwrap_or(Ok(()))?;
            }
            if !self.is_failing() {
                let pause = self.next_due().saturating_duration_since(self.clock.now());
                return Ok(if self.is_working() { Duration::ZERO } else { pause });
            }
        }
    }

    fn follow_disks(&mut self, create: impl Fn(Arc<DiskStore>) -> J) {
        let mut disks = self.local.disks();
        disks.retain(|disk| disk.is_in_service());
        // A step is never cancelled. It returns by itself when its disk leaves service.
        self.workers
            .retain(|worker| worker.due().is_none() || disks.iter().any(|disk| Arc::ptr_eq(disk, &worker.disk)));
        for disk in disks {
            if !self.workers.iter().any(|worker| Arc::ptr_eq(&disk, &worker.disk)) {
                let state = State::Pausing(create(Arc::clone(&disk)), self.clock.now());
                self.workers.push(Worker { disk, state, is_failing: false });
            }
        }
    }

    async fn finish_one(&mut self) -> Result<(), String> {
        poll_fn(|cx| {
            let mut finished = Poll::Pending;
            for worker in &mut self.workers {
                let State::Working(step) = &mut worker.state else { continue };
                let Poll::Ready((job, outcome)) = step.poll_unpin(cx) else { continue };
                worker.is_failing = outcome.is_err();
                worker.state = State::Pausing(job, self.clock.now() + *outcome.as_ref().unwrap_or(&DISK_JOBS_INTERVAL));
                outcome.map_err(|why| format!("{}: {why}", worker.disk.path().display()))?;
                finished = Poll::Ready(Ok(()));
            }
            finished
        })
        .await
    }

    fn next_due(&self) -> Instant {
        self.workers.iter().filter_map(Worker::due).fold(self.clock.now() + DISK_JOBS_INTERVAL, Instant::min)
    }

    fn is_working(&self) -> bool {
        self.workers.iter().any(|worker| worker.due().is_none())
    }

    fn is_failing(&self) -> bool {
        self.workers.iter().any(|worker| worker.is_failing)
    }
}

impl<J: DiskJob> Worker<J> {
    /// When the next step starts, or `None` during a step.
    fn due(&self) -> Option<Instant> {
        match self.state {
            State::Pausing(_, due) => Some(due),
            State::Working(_) => None,
        }
    }

    fn start_if_due(self, now: Instant) -> Self {
        let state = match self.state {
            State::Pausing(mut job, due) if due <= now || job.is_woken() => {
                let step = async move {
                    let outcome = job.step().await;
                    (job, outcome)
                };
                State::Working(step.boxed())
            }
            state @ (State::Pausing(..) | State::Working(_)) => state,
        };
        Self { state, ..self }
    }
}
