//! The workers of a [controller](super::controller) whose work outlasts a step, such as a move. They run only inside its steps, so they stop with it.

use crate::limits::{RECONCILE_INTERVAL, WORKER_FAILURE_SHOWN};
use bulkhead_service::{env::Clock, jobs::Progress};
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

/// At most one future for each piece of work `W`. A controller that has workers must not pause between steps, not even after a failure.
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
    /// The work that is running.
    pub fn begun(&self) -> &BTreeSet<W> {
        &self.begun
    }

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
                tracing::warn!(?work, error, "will be retried");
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

    pub fn progress(&self) -> Progress {
        [("workers", self.begun.len() as u64)].into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::future::{pending, ready};

    #[tokio::test(start_paused = true)]
    async fn work_runs_once_at_a_time_and_a_failure_is_reported_for_a_while() {
        let (mut workers, clock, wake) = (Workers::default(), Clock::system(), Notify::new());
        workers.start(1, |_| pending::<Result<(), &str>>());
        workers.start(1, |_| ready(Err("started twice")));
        workers.start(2, |_| ready(Err("no answer")));
        let failed = Err("2: no answer".to_owned());
        assert_eq!(workers.run(&clock, &wake, WORKER_FAILURE_SHOWN).await, failed);
        assert_eq!(workers.begun(), &[1].into());
        assert_eq!(workers.run(&clock, &wake, RECONCILE_INTERVAL).await, failed);
        assert_eq!(workers.run(&clock, &wake, WORKER_FAILURE_SHOWN).await, Ok(()));
    }
}
