//! Runs background jobs. Each job is a task that works in steps, with a pause after each step, until the process stops.
//!
//! The runner provides what all jobs have in common: pauses, wake-ups, exponential backoff after failures, priorities,
//! stopping, and the status that `bulkhead cell jobs` and `bulkhead control-plane jobs` show.

use crate::{
    Env,
    limits::{JOB_RETRY_DELAY_MAX, JOB_RETRY_DELAY_MIN},
};
use bulkhead_model::{
    api::cell::{JobFailure, JobState, JobStatus},
    backoff,
};
use futures::future::{BoxFuture, FutureExt as _, OptionFuture, Shared};
use parking_lot::Mutex;
use std::{collections::BTreeMap, fmt::Display, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// Background work that is divided into steps. When the process stops, a step is cancelled at any await point, so it
/// must be cancellation safe.
pub trait Job: Send + 'static {
    /// The name in the list of jobs, in logs and in metrics.
    const NAME: &'static str;
    /// Whether the job yields to tenant traffic. If so, then while the node is busy, each pause lasts at least as long
    /// as the step before it took.
    const YIELDS_TO_TRAFFIC: bool = false;
    /// The longest pause after a failed step.
    const RETRY_DELAY_MAX: Duration = JOB_RETRY_DELAY_MAX;
    type Error: Display + Send;

    /// Runs one step, and returns the pause before the next one. After an error, the runner chooses the pause.
    fn step(&mut self) -> impl Future<Output = Result<Duration, Self::Error>> + Send;

    /// Returns the job's current activity and progress. Called after each step.
    fn progress(&self) -> JobProgress {
        JobProgress::default()
    }

    /// Returns a notification that ends the pause early. A notification that arrives during a step ends the following
    /// pause.
    fn wake_signal(&self) -> Option<Arc<Notify>> {
        None
    }

    /// Returns whether no further step is needed. Called after each step.
    fn is_finished(&self) -> bool {
        false
    }
}

/// A job's current activity and its progress counters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct JobProgress {
    pub activity: String,
    pub counts: Vec<(&'static str, u64)>,
}

impl<const N: usize> From<[(&'static str, u64); N]> for JobProgress {
    fn from(counts: [(&'static str, u64); N]) -> Self {
        Self { activity: String::new(), counts: counts.into() }
    }
}

/// Starts jobs and tracks their status. Cheap to clone.
#[derive(Clone)]
pub struct JobRunner {
    is_busy: Arc<dyn Fn() -> bool + Send + Sync>,
    start_condition: Option<Shared<BoxFuture<'static, ()>>>,
    env: Env,
    statuses: Arc<Mutex<BTreeMap<&'static str, JobStatus>>>,
}

impl JobRunner {
    pub fn new(env: Env) -> Self {
        Self { is_busy: Arc::new(|| false), start_condition: None, env, statuses: Arc::default() }
    }

    /// Slows down the jobs that [yield to tenant traffic](Job::YIELDS_TO_TRAFFIC) while `is_busy` returns true.
    #[must_use]
    pub fn with_busy_check(self, is_busy: impl Fn() -> bool + Send + Sync + 'static) -> Self {
        Self { is_busy: Arc::new(is_busy), ..self }
    }

    /// Returns a runner whose jobs take their first step when `condition` has resolved. Both runners list all jobs.
    #[must_use]
    pub fn after(&self, condition: impl Future<Output = ()> + Send + 'static) -> Self {
        Self { start_condition: Some(condition.boxed().shared()), ..self.clone() }
    }

    /// Starts a job.
    pub fn start<J: Job>(&self, job: J) {
        let status = JobStatus {
            job: J::NAME.to_owned(),
            state: JobState::Waiting,
            activity: String::new(),
            progress: BTreeMap::new(),
            last_step_at: None,
            last_step_ms: None,
            next_step_at: None,
            consecutive_failures: 0,
            last_error: None,
        };

        self.statuses.lock().insert(J::NAME, status);
        let runner = self.clone();
        let stop_token = self.env.tasks.stop_token();
        self.env.tasks.spawn(J::NAME, async move {
            stop_token.run_until_cancelled(runner.run_job(job)).await;
        });
    }

    /// The status of all jobs, in the order of their names.
    pub fn list(&self) -> Vec<JobStatus> {
        self.statuses.lock().values().cloned().collect()
    }

    async fn run_job<J: Job>(&self, mut job: J) {
        let _exit_guard = ExitGuard { runner: self, job_name: J::NAME };
        OptionFuture::from(self.start_condition.clone()).await;

        let wake_signal = job.wake_signal();
        while !job.is_finished() {
            let notified = OptionFuture::from(wake_signal.as_deref().map(Notify::notified));
            let pause = self.step(&mut job).await;
            tokio::select! {
                biased;
                () = self.env.clock.sleep_coarse(pause) => {}
                Some(()) = notified => {}
            }
        }
    }

    /// Runs one step. Returns the pause after it.
    async fn step<J: Job>(&self, job: &mut J) -> Duration {
        let clock = &self.env.clock;
        let started_at = self.env.clock.now();
        self.update_status(J::NAME, |status| {
            status.state = JobState::Working;
            status.last_step_at = Some(clock.wall_time());
            status.next_step_at = None;
        });

        let outcome = job.step().await;
        let elapsed = clock.now().saturating_duration_since(started_at);
        let pause = match outcome {
            Ok(pause) => {
                self.update_status(J::NAME, |status| status.consecutive_failures = 0);
                if J::YIELDS_TO_TRAFFIC && (self.is_busy)() { pause.max(elapsed) } else { pause }
            }
            Err(error) => self.record_failure(J::NAME, &error).min(J::RETRY_DELAY_MAX),
        };

        let JobProgress { activity, counts } = job.progress();
        self.update_status(J::NAME, |status| {
            status.state = JobState::Waiting;
            status.next_step_at = Some(clock.wall_time().plus(pause));
            status.last_step_ms = u64::try_from(elapsed.as_millis()).ok();
            status.activity = activity;
            status.progress = counts.into_iter().map(|(name, count)| (name.to_owned(), count)).collect();
        });

        pause
    }

    /// Records a failure. Returns the pause before the next attempt.
    fn record_failure(&self, job: &'static str, error: &dyn Display) -> Duration {
        let now = self.env.clock.wall_time();
        let reason = error.to_string();
        let failures = self.update_status(job, |status| {
            status.consecutive_failures = status.consecutive_failures.saturating_add(1);
            status.last_error = Some(JobFailure { at: now, reason: reason.clone() });
            status.consecutive_failures
        });

        metrics::counter!("bulkhead_job_failures_total", "job" => job).increment(1);
        // Warn only about the first failure in a row, so that a job that fails for hours does not fill the log.
        if failures == Some(1) {
            tracing::warn!(job, why = reason, "a background job failed and will be retried");
        } else {
            tracing::debug!(job, why = reason, ?failures, "a background job failed again");
        }

        retry_pause(failures.unwrap_or(1), &self.env)
    }

    fn update_status<T>(&self, job: &'static str, change: impl FnOnce(&mut JobStatus) -> T) -> Option<T> {
        self.statuses.lock().get_mut(job).map(change)
    }
}

/// Returns the pause after this many consecutive failures. Its upper bound doubles with each failure, up to a maximum,
/// and the pause is a random value between half of that bound and the bound.
fn retry_pause(failures: u32, env: &Env) -> Duration {
    let max_pause = backoff::exponential(JOB_RETRY_DELAY_MIN, failures, JOB_RETRY_DELAY_MAX);
    max_pause / 2 + env.rng.jitter(max_pause / 2)
}

/// Marks a job as ended when its task exits, whether at shutdown, on completion or because of a panic.
struct ExitGuard<'r> {
    runner: &'r JobRunner,
    job_name: &'static str,
}

impl Drop for ExitGuard<'_> {
    fn drop(&mut self) {
        let now = self.runner.env.clock.wall_time();
        self.runner.update_status(self.job_name, |status| {
            status.state = JobState::Ended;
            status.next_step_at = None;
            if std::thread::panicking() {
                let reason =
                    "the job panicked; check the node's log, then restart the node to resume the job".to_owned();
                status.consecutive_failures = status.consecutive_failures.saturating_add(1);
                status.last_error = Some(JobFailure { at: now, reason });
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::{collections::VecDeque, convert::Infallible};
    use tokio::time::sleep;

    /// The behaviour of one step of a scripted job.
    enum ScriptedStep {
        Wait(Duration),
        Fail(&'static str),
        Panic,
    }

    struct ScriptedJob(VecDeque<ScriptedStep>);

    impl Job for ScriptedJob {
        const NAME: &'static str = "scripted";
        type Error = &'static str;

        async fn step(&mut self) -> Result<Duration, Self::Error> {
            match self.0.pop_front() {
                Some(ScriptedStep::Wait(pause)) => Ok(pause),
                Some(ScriptedStep::Fail(reason)) => Err(reason),
                Some(ScriptedStep::Panic) => panic!("on purpose"),
                None => std::future::pending().await,
            }
        }

        fn progress(&self) -> JobProgress {
            [("left", self.0.len() as u64)].into()
        }
    }

    fn runner() -> JobRunner {
        JobRunner::new(Env::for_tests(1))
    }

    fn only_job_status(runner: &JobRunner) -> JobStatus {
        runner.list().pop().expect("a job was started")
    }

    #[tokio::test(start_paused = true)]
    async fn failed_job_reports_its_error_and_is_retried() {
        let runner = runner();
        let minute = Duration::from_secs(60);
        runner.start(ScriptedJob([ScriptedStep::Fail("the disk is gone"), ScriptedStep::Wait(minute)].into()));
        tokio::task::yield_now().await;

        let status = only_job_status(&runner);
        let reason = status.last_error.as_ref().map(|error| error.reason.as_str());
        assert_eq!(
            (status.state, status.consecutive_failures, reason),
            (JobState::Waiting, 1, Some("the disk is gone"))
        );
        assert_eq!(status.progress, [("left".to_owned(), 1)].into());
        sleep(JOB_RETRY_DELAY_MAX).await;

        let status_after_retry = only_job_status(&runner);
        assert_eq!(
            (status_after_retry.state, status_after_retry.consecutive_failures, status_after_retry.last_error),
            (JobState::Waiting, 0, status.last_error)
        );

        assert_eq!(
            status_after_retry.next_step_at,
            status_after_retry.last_step_at.map(|started_at| started_at.plus(minute))
        );
    }

    #[tokio::test(start_paused = true)]
    async fn panicked_job_is_listed_as_ended() {
        let runner = runner();
        runner.start(ScriptedJob([ScriptedStep::Panic].into()));
        tokio::task::yield_now().await;
        let status = only_job_status(&runner);
        assert_eq!((status.state, status.consecutive_failures), (JobState::Ended, 1));
        assert!(status.last_error.is_some_and(|error| error.reason.contains("panicked")));
    }

    #[tokio::test(start_paused = true)]
    async fn shutdown_stops_working_and_waiting_jobs_immediately() {
        struct IdleJob;
        impl Job for IdleJob {
            const NAME: &'static str = "waits";
            type Error = Infallible;
            async fn step(&mut self) -> Result<Duration, Infallible> {
                Ok(Duration::from_secs(3_600))
            }
        }

        let runner = runner();
        runner.start(IdleJob);
        // This job's first step never finishes.
        runner.start(ScriptedJob(VecDeque::new()));
        tokio::task::yield_now().await;

        let states: Vec<_> = runner.list().iter().map(|job| job.state).collect();
        assert_eq!(states, [JobState::Working, JobState::Waiting]);
        let started_at = runner.env.clock.now();
        assert!(runner.env.tasks.shutdown(Duration::from_secs(60)).await, "a job is still running");
        assert_eq!(runner.env.clock.now(), started_at, "stopping must not take any time");
        assert!(runner.list().iter().all(|job| job.state == JobState::Ended));
    }

    #[tokio::test(start_paused = true)]
    async fn notification_during_step_skips_the_pause_and_finished_job_exits() {
        struct TwoStepJob(Arc<Notify>, u64);
        impl Job for TwoStepJob {
            const NAME: &'static str = "twice";
            type Error = Infallible;
            async fn step(&mut self) -> Result<Duration, Infallible> {
                self.0.notify_waiters();
                self.1 += 1;
                sleep(Duration::from_millis(30)).await;
                Ok(Duration::from_secs(3_600))
            }
            fn wake_signal(&self) -> Option<Arc<Notify>> {
                Some(Arc::clone(&self.0))
            }
            fn is_finished(&self) -> bool {
                self.1 == 2
            }
        }

        let runner = runner();
        runner.start(TwoStepJob(Arc::default(), 0));
        sleep(Duration::from_secs(1)).await;

        let status = only_job_status(&runner);
        assert_eq!((status.state, status.last_step_ms), (JobState::Ended, Some(30)));
    }

    #[test]
    fn backoff_grows_with_failures_up_to_a_maximum() {
        let env = Env::for_tests(1);
        for failures in 1..40 {
            let bound = JOB_RETRY_DELAY_MIN.saturating_mul(1 << failures.min(16)).min(JOB_RETRY_DELAY_MAX);
            let pause = retry_pause(failures, &env);
            assert!((bound / 2..=bound).contains(&pause), "{failures}: {pause:?}");
        }
    }
}
