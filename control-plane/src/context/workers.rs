//! [Controllers](super::controller) whose work outlasts a step, such as a move. Their workers run only inside steps, so they stop with the controller.

use super::{Context, controller::Controller};
use crate::{
    directory::DirectoryError,
    limits::{RECONCILE_INTERVAL, TROUBLE_AFTER, WORKER_FAILURE_SHOWN},
};
use bulkhead_service::{
    env::Clock,
    jobs::{Job, Progress},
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

/// A controller that runs one worker for each piece of work. Start it with [`Context::control_pool`].
pub trait Pool: Send + 'static {
    const NAME: &'static str;
    /// See [`Controller::RUNS_ON_HOLD`].
    const RUNS_ON_HOLD: bool = false;
    type Work: Ord + Clone + Debug + Send + 'static;
    type Error: Display + 'static;

    /// The work that should be running. Work that is in `running` is not started again.
    fn due(&mut self, cx: &Context, running: &BTreeSet<Self::Work>) -> Result<Vec<Self::Work>, DirectoryError>;

    fn worker(&self, cx: Context, work: Self::Work) -> BoxFuture<'static, Result<(), Self::Error>>;

    /// Forgets what the pool knows. Called when its workers have been cancelled.
    fn reset(&mut self) {}
}

impl Context {
    pub fn control_pool(&self, pool: impl Pool) {
        self.control(PoolController { cx: self.clone(), pool, workers: Workers::default() });
    }
}

struct PoolController<P: Pool> {
    cx: Context,
    pool: P,
    workers: Workers<P::Work>,
}

impl<P: Pool> Job for PoolController<P> {
    const NAME: &'static str = P::NAME;
    /// A pause would stop all workers.
    const RETRY_MAX: Duration = Duration::ZERO;
    type Error = String;

    async fn step(&mut self) -> Result<Duration, String> {
        let due = self.pool.due(&self.cx, &self.workers.begun);
        for work in due.iter().flatten() {
            self.workers.start(work.clone(), |work| self.pool.worker(self.cx.clone(), work));
        }
        self.workers.run(&self.cx.env.clock, &self.cx.wake, RECONCILE_INTERVAL).await?;
        due.map(|_| Duration::ZERO).map_err(|error| error.to_string())
    }

    fn progress(&self) -> Progress {
        [("workers", self.workers.begun.len() as u64)].into()
    }
}

impl<P: Pool> Controller for PoolController<P> {
    const RUNS_ON_HOLD: bool = P::RUNS_ON_HOLD;

    fn suspend(&mut self) {
        self.workers = Workers::default();
        self.pool.reset();
    }
}

/// The consecutive failures of a worker that retries. Operators are told only about those that persist.
#[derive(Default)]
pub struct Failures(Option<Instant>);

impl Failures {
    /// Counts a failure. Returns whether the failures have lasted for [`TROUBLE_AFTER`].
    pub fn persist(&mut self, clock: &Clock) -> bool {
        clock.now() >= *self.0.get_or_insert(clock.now()) + TROUBLE_AFTER
    }

    /// Counts a success. Returns whether the attempt before it had failed.
    pub fn clear(&mut self) -> bool {
        self.0.take().is_some()
    }
}

/// At most one future for each piece of work `W`.
pub struct Workers<W> {
    begun: BTreeSet<W>,
    running: FuturesUnordered<BoxFuture<'static, (W, Result<(), String>)>>,
    last_failure: Option<(Instant, String)>,
}

impl<W> Default for Workers<W> {
    fn default() -> Self {
        Self { begun: BTreeSet::new(), running: FuturesUnordered::new(), last_failure: None }
    }
}

impl<W: Ord + Clone + Debug + Send + 'static> Workers<W> {
    /// Starts a piece of work unless it is running. Work that fails counts as running for one more interval, which paces its retries.
    pub fn start<E: Display, F>(&mut self, work: W, run: impl FnOnce(W) -> F)
    where
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        if !self.begun.insert(work.clone()) {
            return;
        }
        let running = run(work.clone()).map(|ended| ended.map_err(|error| error.to_string()));
        self.running.push(Box::pin(async move {
            let ended = running.await;
            if let Err(error) = &ended {
                tracing::warn!(?work, error, "background work failed; will retry");
                sleep(RECONCILE_INTERVAL).await;
            }
            (work, ended)
        }));
    }

    /// Runs the workers until one ends, `wake` is notified, or `interval` has passed.
    ///
    /// # Errors
    /// The last failure of a worker, while it is recent.
    pub async fn run(&mut self, clock: &Clock, wake: &Notify, interval: Duration) -> Result<(), String> {
        tokio::select! {
            Some((work, ended)) = self.running.next() => {
                self.begun.remove(&work);
                if let Err(error) = ended {
                    self.last_failure = Some((clock.now(), format!("{work:?}: {error}")));
                }
            }
            () = wake.notified() => {}
            () = clock.pause(interval) => {}
        }
        self.last_failure.take_if(|(at, _)| clock.now() - *at > WORKER_FAILURE_SHOWN);
        self.last_failure.as_ref().map_or(Ok(()), |(_, why)| Err(why.clone()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test(start_paused = true)]
    async fn work_runs_once_at_a_time_and_a_failure_is_reported_for_a_while() {
        let mut workers = Workers::default();
        let clock = Clock::system();
        let wake = Notify::new();
        workers.start(1, |_| pending::<Result<(), &str>>());
        workers.start(1, |_| ready(Err("started twice")));
        workers.start(2, |_| ready(Err("no answer")));
        let failed = Err("2: no answer".to_owned());
        assert_eq!(workers.run(&clock, &wake, WORKER_FAILURE_SHOWN).await, failed);
        assert_eq!(workers.begun, [1].into());
        assert_eq!(workers.run(&clock, &wake, RECONCILE_INTERVAL).await, failed);
        assert_eq!(workers.run(&clock, &wake, WORKER_FAILURE_SHOWN).await, Ok(()));
    }
}
