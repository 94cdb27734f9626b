//! Runs background jobs. Each is a task that works in steps, with a pause after each step, until the process stops.
//!
//! The runner does what all jobs have in common: pauses, wake-ups, exponential backoff after failures, priorities, stopping, and the status that
//! `bulkhead cell jobs` and `bulkhead control-plane jobs` show.

use crate::{
    Env,
    limits::{JOB_RETRY_MAX, JOB_RETRY_MIN},
};
use bulkhead_model::api::cell::{JobFailure, JobState, JobStatus};
use futures::future::OptionFuture;
use parking_lot::Mutex;
use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// Background work, cut into steps. When the process stops, a step ends at whatever it awaits, so it must leave nothing half done there.
pub trait Job: Send + 'static {
    /// The name in the list of jobs, in logs and in metrics.
    const NAME: &'static str;
    /// Whether tenants come first: while they use much of the node, the pause after a step is at least as long as the step.
    const YIELDS: bool = false;
    /// The longest pause after a failed step.
    const RETRY_MAX: Duration = JOB_RETRY_MAX;
    type Error: Display + Send;

    /// Does the next piece of work. Returns the pause before the one after it. After an error the runner chooses the pause.
    fn step(&mut self) -> impl Future<Output = Result<Duration, Self::Error>> + Send;

    /// What the job is at, and how far it is. Asked after each step.
    fn progress(&self) -> Progress {
        Progress::default()
    }

    /// A notification that ends the pause early. One that arrives during a step counts too.
    fn woken_by(&self) -> Option<Arc<Notify>> {
        None
    }

    /// Whether no further step is needed. Asked after each step.
    fn is_finished(&self) -> bool {
        false
    }
}

/// What a job is at, and counts that say how far it is.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Progress {
    pub doing: String,
    pub counts: Vec<(&'static str, u64)>,
}

impl<const N: usize> From<[(&'static str, u64); N]> for Progress {
    fn from(counts: [(&'static str, u64); N]) -> Self {
        Self { doing: String::new(), counts: counts.into() }
    }
}

/// Starts jobs and knows their status. Cheap to clone.
#[derive(Clone)]
pub struct Runner {
    is_busy: Arc<dyn Fn() -> bool + Send + Sync>,
    env: Env,
    jobs: Arc<Mutex<BTreeMap<&'static str, JobStatus>>>,
}

impl Runner {
    pub fn new(env: Env) -> Self {
        Self { is_busy: Arc::new(|| false), env, jobs: Arc::default() }
    }

    /// Slows down the jobs that [yield](Job::YIELDS) while `is_busy` returns true.
    #[must_use]
    pub fn yielding_while(self, is_busy: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_busy: Arc::new(is_busy), ..self }
    }

    /// Starts a job. Its first step begins at once.
    pub fn start<J: Job>(&self, job: J) {
        let new = JobStatus {
            job: J::NAME.to_owned(),
            state: JobState::Waiting,
            doing: String::new(),
            progress: BTreeMap::new(),
            last_step: None,
            last_step_ms: None,
            next_step: None,
            failures: 0,
            last_error: None,
        };
        self.jobs.lock().insert(J::NAME, new);
        let this = self.clone();
        let stopping = self.env.tasks.stopping();
        self.env.tasks.spawn(J::NAME, async move {
            stopping.run_until_cancelled(this.repeat(job)).await;
        });
    }

    /// The status of all jobs, in the order of their names.
    pub fn list(&self) -> Vec<JobStatus> {
        self.jobs.lock().values().cloned().collect()
    }

    async fn repeat<J: Job>(&self, mut job: J) {
        let _ended = Ended { runner: self, job: J::NAME };
        let wake = job.woken_by();
        while !job.is_finished() {
            let woken = OptionFuture::from(wake.as_deref().map(Notify::notified));
            let pause = self.step(&mut job).await;
            tokio::select! {
                biased;
                () = self.env.clock.pause(pause) => {}
                Some(()) = woken => {}
            }
        }
    }

    /// Runs one step. Returns the pause after it.
    async fn step<J: Job>(&self, job: &mut J) -> Duration {
        let clock = &self.env.clock;
        let began = self.env.clock.now();
        self.note(J::NAME, |status| {
            status.state = JobState::Working;
            status.last_step = Some(clock.wall());
            status.next_step = None;
        });
        let outcome = job.step().await;
        let took = clock.now().saturating_duration_since(began);
        let pause = match outcome {
            Ok(pause) => {
                self.note(J::NAME, |status| status.failures = 0);
                if J::YIELDS && (self.is_busy)() { pause.max(took) } else { pause }
            }
            Err(error) => self.failed(J::NAME, &error).min(J::RETRY_MAX),
        };
        let Progress { doing, counts } = job.progress();
        self.note(J::NAME, |status| {
            status.state = JobState::Waiting;
            status.next_step = Some(clock.wall().plus(pause));
            status.last_step_ms = u64::try_from(took.as_millis()).ok();
            status.doing = doing;
            status.progress = counts.into_iter().map(|(of, n)| (of.to_owned(), n)).collect();
        });
        pause
    }

    /// Records a failure. Returns the pause before the next try.
    fn failed(&self, job: &'static str, error: &dyn Display) -> Duration {
        let at = self.env.clock.wall();
        let why = error.to_string();
        let failures = self.note(job, |status| {
            status.failures = status.failures.saturating_add(1);
            status.last_error = Some(JobFailure { at, why: why.clone() });
            status.failures
        });
        metrics::counter!("bulkhead_job_failures_total", "job" => job).increment(1);
        // A job that fails for hours must not fill the log.
        if failures == Some(1) {
            tracing::warn!(job, why, "a background job failed and will be retried");
        } else {
            tracing::debug!(job, why, ?failures, "a background job failed again");
        }
        backoff(failures.unwrap_or(1), &self.env)
    }

    fn note<T>(&self, job: &'static str, change: impl FnOnce(&mut JobStatus) -> T) -> Option<T> {
        self.jobs.lock().get_mut(job).map(change)
    }
}

/// Exponential backoff: the pause after this many failures in a row. It doubles each time, up to a bound, and half of it is random.
fn backoff(failures: u32, env: &Env) -> Duration {
    let whole = JOB_RETRY_MIN.saturating_mul(1 << failures.min(16)).min(JOB_RETRY_MAX);
    whole / 2 + env.rng.jitter(whole / 2)
}

/// Marks a job as ended when its task ends: at shutdown, when it is finished, or because it panicked.
struct Ended<'r> {
    runner: &'r Runner,
    job: &'static str,
}

impl Drop for Ended<'_> {
    fn drop(&mut self) {
        let at = self.runner.env.clock.wall();
        self.runner.note(self.job, |status| {
            status.state = JobState::Ended;
            status.next_step = None;
            if std::thread::panicking() {
                let why = "the job panicked; check the node's log, then restart the node to resume the job".to_owned();
                status.failures = status.failures.saturating_add(1);
                status.last_error = Some(JobFailure { at, why });
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::VecDeque, convert::Infallible};
    use tokio::time::sleep;

    /// What the next steps do: wait, fail or panic.
    enum Next {
        Waits(Duration),
        Fails(&'static str),
        Panics,
    }

    struct Scripted(VecDeque<Next>);

    impl Job for Scripted {
        const NAME: &'static str = "scripted";
        type Error = &'static str;

        async fn step(&mut self) -> Result<Duration, Self::Error> {
            match self.0.pop_front() {
                Some(Next::Waits(pause)) => Ok(pause),
                Some(Next::Fails(why)) => Err(why),
                Some(Next::Panics) => panic!("on purpose"),
                None => std::future::pending().await,
            }
        }

        fn progress(&self) -> Progress {
            [("left", self.0.len() as u64)].into()
        }
    }

    fn runner() -> Runner {
        Runner::new(Env::for_tests(1))
    }

    fn only(runner: &Runner) -> JobStatus {
        runner.list().pop().expect("one was started")
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_fails_is_listed_with_its_error_and_tries_again() {
        let runner = runner();
        let minute = Duration::from_secs(60);
        runner.start(Scripted([Next::Fails("the disk is gone"), Next::Waits(minute)].into()));
        tokio::task::yield_now().await;
        let status = only(&runner);
        let why = status.last_error.as_ref().map(|error| error.why.as_str());
        assert_eq!((status.state, status.failures, why), (JobState::Waiting, 1, Some("the disk is gone")));
        assert_eq!(status.progress, [("left".to_owned(), 1)].into());
        sleep(JOB_RETRY_MAX).await;
        let again = only(&runner);
        assert_eq!((again.state, again.failures, again.last_error), (JobState::Waiting, 0, status.last_error));
        assert_eq!(again.next_step, again.last_step.map(|began| began.plus(minute)));
    }

    #[tokio::test(start_paused = true)]
    async fn a_job_that_panics_is_listed_as_ended() {
        let runner = runner();
        runner.start(Scripted([Next::Panics].into()));
        tokio::task::yield_now().await;
        let status = only(&runner);
        assert_eq!((status.state, status.failures), (JobState::Ended, 1));
        assert!(status.last_error.is_some_and(|error| error.why.contains("panicked")));
    }

    #[tokio::test(start_paused = true)]
    async fn stopping_ends_all_jobs_at_once_whether_they_work_or_wait() {
        struct Waits;
        impl Job for Waits {
            const NAME: &'static str = "waits";
            type Error = Infallible;
            async fn step(&mut self) -> Result<Duration, Infallible> {
                Ok(Duration::from_secs(3_600))
            }
        }
        let runner = runner();
        runner.start(Waits);
        // Its first step never ends.
        runner.start(Scripted(VecDeque::new()));
        tokio::task::yield_now().await;
        let states: Vec<_> = runner.list().iter().map(|job| job.state).collect();
        assert_eq!(states, [JobState::Working, JobState::Waiting]);
        let began = runner.env.clock.now();
        assert!(runner.env.tasks.shutdown(Duration::from_secs(60)).await, "a job goes on");
        assert_eq!(runner.env.clock.now(), began, "stopping took time");
        assert!(runner.list().iter().all(|job| job.state == JobState::Ended));
    }

    #[tokio::test(start_paused = true)]
    async fn a_notification_during_a_step_ends_the_next_pause_and_a_finished_job_ends() {
        struct Twice(Arc<Notify>, u64);
        impl Job for Twice {
            const NAME: &'static str = "twice";
            type Error = Infallible;
            async fn step(&mut self) -> Result<Duration, Infallible> {
                self.0.notify_waiters();
                self.1 += 1;
                sleep(Duration::from_millis(30)).await;
                Ok(Duration::from_secs(3_600))
            }
            fn woken_by(&self) -> Option<Arc<Notify>> {
                Some(Arc::clone(&self.0))
            }
            fn is_finished(&self) -> bool {
                self.1 == 2
            }
        }
        let runner = runner();
        runner.start(Twice(Arc::default(), 0));
        sleep(Duration::from_secs(1)).await;
        let status = only(&runner);
        assert_eq!((status.state, status.last_step_ms), (JobState::Ended, Some(30)));
    }

    #[test]
    fn the_pause_grows_with_failures_up_to_a_bound() {
        let env = Env::for_tests(1);
        for failures in 1..40 {
            let bound = JOB_RETRY_MIN.saturating_mul(1 << failures.min(16)).min(JOB_RETRY_MAX);
            let pause = backoff(failures, &env);
            assert!((bound / 2..=bound).contains(&pause), "{failures}: {pause:?}");
        }
    }
}
