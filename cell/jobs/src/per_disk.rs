//! Runs one job's steps on all disks concurrently, so that a slow, hung or failing disk delays no other.

use bulkhead_cell_chunks::{DiskStore, LocalStore};
use bulkhead_cell_limits::DISK_JOB_POLL_INTERVAL;
use bulkhead_service::env::Clock;
use futures::{FutureExt as _, future::BoxFuture};
use std::{future::poll_fn, sync::Arc, task::Poll, time::Duration};
use tokio::time::{Instant, timeout_at};

/// The part of a job that works on one disk.
pub trait DiskJob: Send + 'static {
    /// Does the next piece of work. Returns the pause before the following step.
    fn step(&mut self) -> impl Future<Output = Result<Duration, String>> + Send;

    /// Returns whether the next step should start before the current pause has ended. Checked at least every
    /// [`DISK_JOB_POLL_INTERVAL`].
    fn should_wake(&self) -> bool {
        false
    }
}

struct Worker<J> {
    disk: Arc<DiskStore>,
    state: WorkerState<J>,
    is_failing: bool,
}

enum WorkerState<J> {
    Pausing(J, Instant),
    Running(BoxFuture<'static, (J, Result<Duration, String>)>),
}

/// A worker for each disk in service. Workers run only during [`Self::step`], so the job must call it again without a
/// pause, even after an error.
pub struct PerDiskWorkers<J> {
    local_store: Arc<LocalStore>,
    clock: Clock,
    workers: Vec<Worker<J>>,
}

impl<J: DiskJob> PerDiskWorkers<J> {
    pub fn new(local_store: Arc<LocalStore>, clock: Clock) -> Self {
        Self { local_store, clock, workers: Vec::new() }
    }

    /// Runs the workers until one finishes a step. `create_job` creates the job for a new disk.
    ///
    /// While any disk is failing, this returns only errors. Otherwise a successful step on another disk would reset the
    /// job's failure count.
    pub async fn step(&mut self, create_job: impl Fn(Arc<DiskStore>) -> J) -> Result<Duration, String> {
        loop {
            self.sync_workers_with_disks(&create_job);
            let now = self.clock.now();
            self.workers = self.workers.drain(..).map(|worker| worker.start_if_due(now)).collect();
            if self.is_any_step_running() || self.is_any_disk_failing() {
                timeout_at(self.next_due_at(), self.wait_for_finished_step()).await.unwrap_or(Ok(()))?;
            }

            if !self.is_any_disk_failing() {
                let pause = self.next_due_at().saturating_duration_since(self.clock.now());
                return Ok(if self.is_any_step_running() { Duration::ZERO } else { pause });
            }
        }
    }

    fn sync_workers_with_disks(&mut self, create_job: impl Fn(Arc<DiskStore>) -> J) {
        let mut disks = self.local_store.disks();
        disks.retain(|disk| disk.is_in_service());
        // Remove the workers of disks that have left service, but never in the middle of a step. A running step returns
        // by itself when its disk leaves service.
        self.workers
            .retain(|worker| worker.due_at().is_none() || disks.iter().any(|disk| Arc::ptr_eq(disk, &worker.disk)));

        for disk in disks {
            if !self.workers.iter().any(|worker| Arc::ptr_eq(&disk, &worker.disk)) {
                let state = WorkerState::Pausing(create_job(Arc::clone(&disk)), self.clock.now());
                self.workers.push(Worker { disk, state, is_failing: false });
            }
        }
    }

    async fn wait_for_finished_step(&mut self) -> Result<(), String> {
        poll_fn(|cx| {
            let mut poll_result = Poll::Pending;
            for worker in &mut self.workers {
                let WorkerState::Running(step) = &mut worker.state else { continue };
                let Poll::Ready((job, outcome)) = step.poll_unpin(cx) else { continue };
                worker.is_failing = outcome.is_err();
                worker.state =
                    WorkerState::Pausing(job, self.clock.now() + *outcome.as_ref().unwrap_or(&DISK_JOB_POLL_INTERVAL));
                outcome.map_err(|error| format!("{}: {error}", worker.disk.path().display()))?;
                poll_result = Poll::Ready(Ok(()));
            }

            poll_result
        })
        .await
    }

    fn next_due_at(&self) -> Instant {
        self.workers.iter().filter_map(Worker::due_at).fold(self.clock.now() + DISK_JOB_POLL_INTERVAL, Instant::min)
    }

    fn is_any_step_running(&self) -> bool {
        self.workers.iter().any(|worker| worker.due_at().is_none())
    }

    fn is_any_disk_failing(&self) -> bool {
        self.workers.iter().any(|worker| worker.is_failing)
    }
}

impl<J: DiskJob> Worker<J> {
    /// When the next step starts, or `None` during a step.
    fn due_at(&self) -> Option<Instant> {
        match self.state {
            WorkerState::Pausing(_, due_at) => Some(due_at),
            WorkerState::Running(_) => None,
        }
    }

    fn start_if_due(self, now: Instant) -> Self {
        let state = match self.state {
            WorkerState::Pausing(mut job, due_at) if due_at <= now || job.should_wake() => {
                let step = async move {
                    let outcome = job.step().await;
                    (job, outcome)
                };
                WorkerState::Running(step.boxed())
            }
            state @ (WorkerState::Pausing(..) | WorkerState::Running(_)) => state,
        };

        Self { state, ..self }
    }
}
