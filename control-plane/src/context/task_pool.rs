//! [Controllers](super::controller) whose work, such as an account move, takes longer than one step. Each piece of work
//! is done by a task, which is a future. Tasks are polled only inside the controller's steps, so they stop when the
//! controller stops.

use super::{Context, controller::Controller};
use crate::{
    directory::DirectoryError,
    limits::{RECONCILE_INTERVAL, STALL_REPORT_AFTER, TASK_FAILURE_REPORT_DURATION},
};
use bulkhead_service::{
    env::Clock,
    jobs::{Job, JobProgress},
};
use futures::{FutureExt as _, StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use std::{
    collections::BTreeSet,
    fmt::{Debug, Display},
    time::Duration,
};
use tokio::{
    sync::Notify,
    time::{Instant, sleep},
};

/// A controller that runs one task for each piece of work. Start it with [`Context::start_pool_controller`].
pub trait TaskPool: Send + 'static {
    const NAME: &'static str;
    /// See [`Controller::RUNS_ON_HOLD`].
    const RUNS_ON_HOLD: bool = false;
    type Work: Ord + Clone + Debug + Send + 'static;
    type Error: Display + 'static;

    /// Returns the work that should be running. Work that is in `running` is not started again.
    fn due_work(&mut self, cx: &Context, running: &BTreeSet<Self::Work>) -> Result<Vec<Self::Work>, DirectoryError>;

    fn create_task(&self, cx: Context, work: Self::Work) -> BoxFuture<'static, Result<(), Self::Error>>;

    /// Discards the pool's in-memory state. Called after its tasks have been cancelled.
    fn reset(&mut self) {}
}

impl Context {
    pub fn start_pool_controller(&self, pool: impl TaskPool) {
        self.start_controller(PoolController { cx: self.clone(), pool, tasks: RunningTasks::default() });
    }
}

struct PoolController<P: TaskPool> {
    cx: Context,
    pool: P,
    tasks: RunningTasks<P::Work>,
}

impl<P: TaskPool> Job for PoolController<P> {
    const NAME: &'static str = P::NAME;
    /// There is no delay after a failure, because no task would make progress during it.
    const RETRY_DELAY_MAX: Duration = Duration::ZERO;
    type Error = String;

    async fn step(&mut self) -> Result<Duration, String> {
        let due_work = self.pool.due_work(&self.cx, &self.tasks.active_work);
        for work in due_work.iter().flatten() {
            self.tasks.start(work.clone(), |work| self.pool.create_task(self.cx.clone(), work));
        }
        self.tasks.run(&self.cx.env.clock, &self.cx.controller_wakeup, RECONCILE_INTERVAL).await?;
        due_work.map(|_| Duration::ZERO).map_err(|error| error.to_string())
    }

    fn progress(&self) -> JobProgress {
        [("workers", self.tasks.active_work.len() as u64)].into()
    }
}

impl<P: TaskPool> Controller for PoolController<P> {
    const RUNS_ON_HOLD: bool = P::RUNS_ON_HOLD;

    fn suspend(&mut self) {
        self.tasks = RunningTasks::default();
        self.pool.reset();
    }
}

/// The consecutive failures of a task that retries. Only persistent failures are reported to operators.
#[derive(Default)]
pub struct FailureStreak(Option<Instant>);

impl FailureStreak {
    /// Records a failure. Returns whether the failures have lasted for [`STALL_REPORT_AFTER`].
    pub fn record_failure(&mut self, clock: &Clock) -> bool {
        clock.now() >= *self.0.get_or_insert(clock.now()) + STALL_REPORT_AFTER
    }

    /// Records a success. Returns whether the previous attempt had failed.
    pub fn record_success(&mut self) -> bool {
        self.0.take().is_some()
    }
}

/// The running tasks: at most one future for each piece of work `W`.
pub struct RunningTasks<W> {
    active_work: BTreeSet<W>,
    futures: FuturesUnordered<BoxFuture<'static, (W, Result<(), String>)>>,
    last_failure: Option<(Instant, String)>,
}

impl<W> Default for RunningTasks<W> {
    fn default() -> Self {
        Self { active_work: BTreeSet::new(), futures: FuturesUnordered::new(), last_failure: None }
    }
}

impl<W: Ord + Clone + Debug + Send + 'static> RunningTasks<W> {
    /// Starts a piece of work unless it is running. Work that fails counts as running for another
    /// [`RECONCILE_INTERVAL`], which delays its retry.
    pub fn start<E: Display, F>(&mut self, work: W, run: impl FnOnce(W) -> F)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        if !self.active_work.insert(work.clone()) {
            return;
        }

        let future = run(work.clone()).map(|result| result.map_err(|error| error.to_string()));
        self.futures.push(Box::pin(async move {
            let result = future.await;
            if let Err(error) = &result {
                tracing::warn!(?work, error, "background work failed; will retry");
                sleep(RECONCILE_INTERVAL).await;
            }
            (work, result)
        }));
    }

    /// Runs the tasks until one finishes, `wake` is notified, or `interval` has passed.
    ///
    /// # Errors
    /// Returns the last failure of a task, as long as it is recent.
    pub async fn run(&mut self, clock: &Clock, wake: &Notify, interval: Duration) -> Result<(), String> {
        tokio::select! {
            Some((work, result)) = self.futures.next() => {
                self.active_work.remove(&work);
                if let Err(error) = result {
                    self.last_failure = Some((clock.now(), format!("{work:?}: {error}")));
                }
            }
            () = wake.notified() => {}
            () = clock.sleep_coarse(interval) => {}
        }

        self.last_failure.take_if(|(failed_at, _)| clock.now() - *failed_at > TASK_FAILURE_REPORT_DURATION);
        self.last_failure.as_ref().map_or(Ok(()), |(_, reason)| Err(reason.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test(start_paused = true)]
    async fn work_is_not_started_twice_and_failure_is_reported_temporarily() {
        let mut tasks = RunningTasks::default();
        let clock = Clock::system();
        let wake = Notify::new();
        tasks.start(1, |_| pending::<Result<(), &str>>());
        tasks.start(1, |_| ready(Err("started twice")));
        tasks.start(2, |_| ready(Err("no answer")));

        let expected_error = Err("2: no answer".to_owned());
        assert_eq!(tasks.run(&clock, &wake, TASK_FAILURE_REPORT_DURATION).await, expected_error);
        assert_eq!(tasks.active_work, [1].into());
        assert_eq!(tasks.run(&clock, &wake, RECONCILE_INTERVAL).await, expected_error);
        assert_eq!(tasks.run(&clock, &wake, TASK_FAILURE_REPORT_DURATION).await, Ok(()));
    }
}
