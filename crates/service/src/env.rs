//! Clock, randomness and tasks. Code gets them from here and nowhere else, so that tests and simulations can replace
//! them.
//!
//! Code that needs the time takes a [`Clock`]; background work is started through [`Tasks`], which joins it at
//! shutdown.

use crate::{budgets::Budgets, isolation::Isolation, limits::TIMER_GRANULARITY};
use bulkhead_model::{
    Timestamp,
    clock::{ClockJump, ClockReport, limit_stored_time},
};
use futures::{FutureExt as _, future::BoxFuture};
use parking_lot::Mutex;
use rand::{Rng as _, SeedableRng, rngs::StdRng};
use std::{
    any::Any,
    future::Future,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};
use tokio::time::{Instant, Sleep, sleep_until};
use tokio_util::{
    sync::CancellationToken,
    task::{AbortOnDropHandle, TaskTracker},
};
use tracing::Instrument as _;

/// Clock, randomness and tasks. Cheap to clone.
#[derive(Debug, Clone)]
pub struct Env {
    pub clock: Clock,
    pub rng: Rng,
    pub tasks: Tasks,
    pub isolation: Arc<Isolation>,
    pub budgets: Arc<Budgets>,
}

impl Env {
    /// The machine's clock and randomness.
    pub fn system() -> Self {
        Self::new(Clock::system(), Rng::from_os(), Tasks::default())
    }

    /// Returns an environment for tests: wall time does not advance until it is set, and randomness comes from `seed`.
    pub fn for_tests(seed: u64) -> Self {
        let clock = Clock::manual(Timestamp(1_750_000_000_000));
        Self::new(clock, Rng::from_seed(seed), Tasks::default())
    }

    /// Returns an environment for simulations. It uses no other threads, and blocking work takes simulated time.
    pub fn simulated(clock: Clock, rng: Rng, delay: SimulatedDiskDelay) -> Self {
        let tasks = Tasks { blocking_mode: BlockingMode::Simulated(delay), ..Tasks::default() };
        Self::new(clock, rng, tasks)
    }

    fn new(clock: Clock, rng: Rng, tasks: Tasks) -> Self {
        Self { clock, rng, tasks, isolation: Arc::default(), budgets: Arc::default() }
    }
}

/// Wall time and monotonic time. Monotonic time is tokio's, so a paused or simulated runtime controls it.
#[derive(Debug, Clone)]
pub struct Clock {
    manual_time: Option<Arc<Mutex<Timestamp>>>,
    references: Arc<ReferenceTimes>,
    /// Whether this node has peers but has not yet agreed on the time with them.
    is_unconfirmed: Arc<AtomicBool>,
    /// The instant from which [`Clock::sleep_coarse`] counts multiples of [`TIMER_GRANULARITY`]. It is set by the first
    /// sleep that is rounded.
    rounding_origin: Arc<OnceLock<Instant>>,
}

/// The times that advance by the monotonic clock, and replace or check the machine's clock.
#[derive(Debug, Default)]
struct ReferenceTimes {
    /// The wall time that was agreed with other nodes, and the monotonic instant at which it was set.
    agreed: Mutex<Option<(Timestamp, Instant)>>,
    /// `None` in a process that keeps no trusted time, and so follows its clock wherever it goes.
    trusted: Mutex<Option<TrustedTime>>,
}

/// The [trusted time](bulkhead_model::clock) at the monotonic instant `set_at`.
#[derive(Debug, Clone, Copy)]
struct TrustedTime {
    time: Timestamp,
    set_at: Instant,
    tracked_since: Timestamp,
}

impl Clock {
    /// The machine's clock.
    pub fn system() -> Self {
        crate::simulated_machine::current_machine().map_or_else(|| Self::new(None), |machine| machine.clock())
    }

    fn new(manual_time: Option<Arc<Mutex<Timestamp>>>) -> Self {
        Self {
            manual_time,
            references: Arc::default(),
            is_unconfirmed: Arc::default(),
            rounding_origin: Arc::default(),
        }
    }

    /// Returns a clock whose wall time stays at `start` until [`Clock::set_manual_time`] changes it.
    pub fn manual(start: Timestamp) -> Self {
        Self::new(Some(Arc::new(Mutex::new(start))))
    }

    /// Returns the monotonic time, for timeouts and durations.
    #[expect(clippy::disallowed_methods, reason = "this is the one place that reads the monotonic clock")]
    pub fn now(&self) -> Instant {
        crate::simulated_wait::virtual_now().unwrap_or_else(Instant::now)
    }

    /// Sleeps between two rounds of periodic work. The end of the sleep is rounded to the nearest multiple of
    /// [`TIMER_GRANULARITY`], so that periodic tasks wake up together: waking a thread costs more than most of their
    /// work. A duration shorter than [`TIMER_GRANULARITY`] is not rounded.
    pub fn sleep_coarse(&self, duration: Duration) -> Sleep {
        let now = self.now();
        if duration < TIMER_GRANULARITY {
            return sleep_until(now + duration);
        }
        let origin = *self.rounding_origin.get_or_init(|| now);
        let target = now + duration + TIMER_GRANULARITY / 2;
        let remainder_nanos = target.saturating_duration_since(origin).as_nanos() % TIMER_GRANULARITY.as_nanos();
        sleep_until(target - Duration::from_nanos_u128(remainder_nanos))
    }

    /// Returns the wall time, for dates and for the expiry of credentials. During a [jump](Clock::jump), it is the
    /// later of the clock and the trusted time. It may jump in both directions.
    pub fn wall_time(&self) -> Timestamp {
        let (clock_time, jump) = self.read();
        jump.map_or(clock_time, ClockJump::later)
    }

    /// Returns the time for decisions that cannot be undone, such as deletions and the end of locks. It equals
    /// [`Clock::wall_time`], except that during a [jump](Clock::jump) it is the earlier of the two times.
    pub fn expiry_time(&self) -> Timestamp {
        let (clock_time, jump) = self.read();
        jump.map_or(clock_time, ClockJump::earlier)
    }

    /// Returns the time by which things expire in a replicated store whose own time is `stored_time`. That is
    /// `stored_time`, unless it is far ahead of [`Clock::expiry_time`].
    pub fn expiry_time_at(&self, stored_time: Timestamp) -> Timestamp {
        limit_stored_time(stored_time, self.expiry_time())
    }

    /// Returns the difference between the clock and the trusted time, if it exceeds the tolerance.
    pub fn jump(&self) -> Option<ClockJump> {
        self.read().1
    }

    fn read(&self) -> (Timestamp, Option<ClockJump>) {
        self.report().map_or_else(|| (self.unchecked_time(), None), |report| (report.clock_time, report.jump()))
    }

    /// Returns the clock and the trusted time, or `None` if this process keeps no trusted time.
    pub fn report(&self) -> Option<ClockReport> {
        let trusted_time = *self.references.trusted.lock();
        trusted_time.map(|trusted_time| self.report_of(trusted_time))
    }

    fn report_of(&self, TrustedTime { time, set_at, tracked_since }: TrustedTime) -> ClockReport {
        let clock_time = self.unchecked_time();
        let trusted_time = time.plus(self.now().saturating_duration_since(set_at));
        let trusted_time = ClockJump::between(clock_time, trusted_time).map_or(clock_time, |_| trusted_time);
        ClockReport { clock_time, trusted_time, tracked_since }
    }

    /// Starts to keep a trusted time, or replaces it. From now on, a clock that leaves it is a [jump](Clock::jump).
    pub fn set_trusted_time(&self, time: Timestamp, tracked_since: Timestamp) {
        *self.references.trusted.lock() = Some(TrustedTime { time, set_at: self.now(), tracked_since });
    }

    /// Moves the trusted time to the clock, unless the clock has jumped, so that drift does not add up to a jump.
    pub fn follow_clock(&self) {
        self.update_trusted_time(|report| report.jump().is_none().then_some(report));
    }

    /// Lets another node's report [confirm or question](ClockReport::corrected_by) this clock.
    pub fn compare_with(&self, other: ClockReport) {
        self.update_trusted_time(|report| report.corrected_by(other));
    }

    /// Trusts the clock as it is now, because an operator has confirmed it.
    pub fn confirm(&self) {
        self.update_trusted_time(|report| {
            Some(ClockReport { trusted_time: report.clock_time, tracked_since: Timestamp(0), ..report })
        });
    }

    fn update_trusted_time(&self, update: impl FnOnce(ClockReport) -> Option<ClockReport>) {
        let mut trusted_time = self.references.trusted.lock();
        if let Some(report) = trusted_time.and_then(|trusted_time| update(self.report_of(trusted_time))) {
            let ClockReport { trusted_time: time, tracked_since, .. } = report;
            *trusted_time = Some(TrustedTime { time, set_at: self.now(), tracked_since });
        }
    }

    /// Returns the clock, whether or not it is trusted. If this node has agreed on a time with its peers, this is that
    /// time plus the monotonic time that has passed since. Otherwise it is the machine's clock.
    pub fn unchecked_time(&self) -> Timestamp {
        let agreed_time = *self.references.agreed.lock();
        match agreed_time {
            Some((time, set_at)) => time.plus(self.now().saturating_duration_since(set_at)),
            None => self.machine_time(),
        }
    }

    /// Sets the wall time to the `time` that this node has agreed on with its peers. The machine's clock is ignored
    /// from now on.
    pub fn set_agreed_time(&self, time: Timestamp) {
        *self.references.agreed.lock() = Some((time, self.now()));
        self.is_unconfirmed.store(false, Ordering::Relaxed);
    }

    /// Records that this node has yet to agree on the time with its peers. Until it does, [`Clock::may_be_wrong`]
    /// returns true.
    pub fn mark_unconfirmed(&self) {
        self.is_unconfirmed.store(true, Ordering::Relaxed);
    }

    /// Returns whether this node has yet to agree on the time with its peers. Until it has, no request should be
    /// rejected because of the time.
    pub fn may_be_wrong(&self) -> bool {
        self.is_unconfirmed.load(Ordering::Relaxed)
    }

    /// Returns the time of the machine's clock, which may jump or be wrong.
    #[expect(clippy::disallowed_methods, reason = "this is the one place that reads the wall clock")]
    pub fn machine_time(&self) -> Timestamp {
        match &self.manual_time {
            Some(manual_time) => *manual_time.lock(),
            None => {
                let system_time: Timestamp = std::time::SystemTime::now().into();
                Timestamp(system_time.0.saturating_add_signed(crate::faults::injected_faults().clock_offset_ms()))
            }
        }
    }

    /// Sets the time of a [manual](Clock::manual) clock, forwards or back. Has no effect on any other clock.
    pub fn set_manual_time(&self, to: Timestamp) {
        if let Some(manual_time) = &self.manual_time {
            *manual_time.lock() = to;
        }
    }
}

/// Randomness: seeded by the operating system, or by a test.
#[derive(Debug, Clone)]
pub struct Rng {
    inner: Arc<Mutex<StdRng>>,
}

impl Rng {
    /// Creates a generator that is seeded by the operating system. It is cryptographically secure, so it may be used
    /// for secrets.
    pub fn from_os() -> Self {
        Self { inner: Arc::new(Mutex::new(rand::make_rng())) }
    }

    /// Creates a deterministic generator: the same seed gives the same numbers.
    pub fn from_seed(seed: u64) -> Self {
        Self { inner: Arc::new(Mutex::new(StdRng::seed_from_u64(seed))) }
    }

    /// 64 random bits.
    pub fn u64(&self) -> u64 {
        self.inner.lock().next_u64()
    }

    /// 128 random bits.
    pub fn u128(&self) -> u128 {
        (u128::from(self.u64()) << 64) | u128::from(self.u64())
    }

    /// A number below `bound`, or 0 when `bound` is 0. The bias is below 2⁻³² for bounds below 2³².
    pub fn below(&self, bound: u64) -> u64 {
        let product = u128::from(self.u64()) * u128::from(bound);
        u64::try_from(product >> 64).expect("the high half of a 64 by 64 bit product fits 64 bits")
    }

    /// Fills `buffer` with random bytes.
    pub fn fill(&self, buffer: &mut [u8]) {
        self.inner.lock().fill_bytes(buffer);
    }

    /// Returns a uniformly random duration between zero and `max`.
    pub fn jitter(&self, max: Duration) -> Duration {
        Duration::from_nanos(self.below(u64::try_from(max.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// The disk latency in a simulation. Cheap to clone; clones share the setting.
#[derive(Debug, Clone)]
pub struct SimulatedDiskDelay {
    rng: Rng,
    max_delay: Arc<Mutex<Duration>>,
}

impl SimulatedDiskDelay {
    /// Creates a delay of up to `max_delay` for each blocking operation.
    pub fn new(rng: Rng, max_delay: Duration) -> Self {
        Self { rng, max_delay: Arc::new(Mutex::new(max_delay)) }
    }

    /// Sets the maximum delay of subsequent blocking operations.
    pub fn set_max_delay(&self, max_delay: Duration) {
        *self.max_delay.lock() = max_delay;
    }

    /// Waits for the random duration of one blocking operation.
    pub async fn wait(&self) {
        let max_delay = *self.max_delay.lock();
        tokio::time::sleep(self.rng.jitter(max_delay)).await;
    }
}

/// Where blocking work runs.
#[derive(Debug, Clone, Default)]
enum BlockingMode {
    /// On tokio's threads for blocking work.
    #[default]
    Threads,
    /// In the calling task, after a simulated delay. Threads would finish in a different order in every run.
    Simulated(SimulatedDiskDelay),
}

/// A boxed blocking closure that returns a boxed result, so that the code that runs it need not be generic.
pub(crate) type BlockingWork = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Blocking work or a task did not finish: it panicked, or the process is stopping.
#[derive(Debug, thiserror::Error)]
#[error("the task did not finish: {0}")]
pub struct UnfinishedTaskError(String);

/// Manages background tasks: spawns them, signals them to stop with a cancellation token, and joins them at shutdown.
#[derive(Debug, Clone, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    drain: CancellationToken,
    panic: CancellationToken,
    blocking_mode: BlockingMode,
}

impl Tasks {
    /// Starts `work`. A panic in it is logged with the task's `name` and ends only the task.
    pub fn spawn<F>(&self, name: &'static str, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.spawn_boxed(name, work.boxed(), Some(self.panic.clone()));
    }

    /// Like [`Tasks::spawn`], for work whose panic affects only one client. [`Tasks::wait_for_panic`] ignores it.
    pub fn spawn_for_client(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        self.spawn_boxed(name, work.boxed(), None);
    }

    /// Waits until a background task has panicked.
    pub async fn wait_for_panic(&self) {
        self.panic.cancelled().await;
    }

    /// Spawns a boxed task. Like [`Tasks::run_boxed_blocking_work`], it is not generic, so that tokio's task code is
    /// compiled only once.
    #[expect(clippy::disallowed_methods, reason = "this is the one place that spawns")]
    fn spawn_boxed(&self, name: &'static str, work: BoxFuture<'static, ()>, panic: Option<CancellationToken>) {
        let task = tokio::spawn(work);
        self.tracker.spawn(async move {
            if let Err(error) = task.await
                && error.is_panic()
            {
                tracing::error!(task = name, %error, "a background task panicked");
                panic.iter().for_each(CancellationToken::cancel);
            }
        });
    }

    /// Runs blocking work on a thread where it does not hold up async tasks.
    ///
    /// # Errors
    /// Fails if the work panics, or the process is stopping.
    pub async fn run_blocking_work<T, F>(&self, work: F) -> Result<T, UnfinishedTaskError>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let result = self.run_boxed_blocking_work(Box::new(move || Box::new(work()))).await?;
        Ok(*result.downcast().expect("the result has the work's return type"))
    }

    fn run_boxed_blocking_work(
        &self,
        work: BlockingWork,
    ) -> BoxFuture<'_, Result<Box<dyn Any + Send>, UnfinishedTaskError>> {
        Box::pin(async move {
            let result = match &self.blocking_mode {
                BlockingMode::Threads => tokio::task::spawn_blocking(work).await,
                BlockingMode::Simulated(delay) => {
                    delay.wait().await;
                    crate::simulated_wait::run_and_perform_waits(work).await
                }
            };
            result.map_err(|error| UnfinishedTaskError(error.to_string()))
        })
    }

    /// Runs `work` in a task of its own, so that it continues while the returned future is not polled. The task starts
    /// at the first poll, and is aborted when the future is dropped.
    ///
    /// # Errors
    /// Fails if the work panics, or the process is stopping.
    pub async fn run_in_task<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, UnfinishedTaskError> {
        let task = AbortOnDropHandle::new(self.tracker.spawn(work.in_current_span().boxed()));
        task.await.map_err(|error| UnfinishedTaskError(error.to_string()))
    }

    /// Returns the disk delay of a simulation, or `None` outside of one. Components that normally have a thread of
    /// their own use this to detect a simulation, in which they run as tasks instead.
    pub fn simulated_disk_delay(&self) -> Option<&SimulatedDiskDelay> {
        match &self.blocking_mode {
            BlockingMode::Threads => None,
            BlockingMode::Simulated(delay) => Some(delay),
        }
    }

    /// Returns a token that is cancelled when the process is asked to stop. Long-running work should select on it.
    pub fn stop_token(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Returns a token that is cancelled before the stop token, when the servers begin to drain. Long-polling requests
    /// end at that point.
    pub fn drain_token(&self) -> CancellationToken {
        self.drain.clone()
    }

    /// Asks all work to stop and waits for it, at most `timeout`. Returns whether all of it finished.
    pub async fn shutdown(&self, timeout: Duration) -> bool {
        self.drain.cancel();
        self.stop.cancel();
        self.tracker.close();
        tokio::time::timeout(timeout, self.tracker.wait()).await.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn manual_clock_moves_only_when_set() {
        let clock = Clock::manual(Timestamp(5));
        assert_eq!(clock.wall_time(), Timestamp(5));
        clock.set_manual_time(Timestamp(3));
        assert_eq!(clock.wall_time(), Timestamp(3));
    }

    #[test]
    fn agreed_time_advances_regardless_of_machine_clock() {
        let clock = Clock::manual(Timestamp(5));
        clock.set_agreed_time(Timestamp(1_000_000));
        clock.set_manual_time(Timestamp(7));
        assert_eq!(clock.machine_time(), Timestamp(7));
        assert!((1_000_000..1_060_000).contains(&clock.wall_time().0), "{:?}", clock.wall_time());
    }

    #[tokio::test(start_paused = true)]
    async fn jumped_clock_dates_with_the_later_time_and_expires_by_the_earlier() {
        let hours = Duration::from_hours;
        let start = Timestamp(1_750_000_000_000);
        let clock = Clock::manual(start);
        clock.set_trusted_time(start, start);
        let times = || (clock.expiry_time(), clock.wall_time());

        clock.set_manual_time(start.plus(hours(1)));
        assert_eq!((times(), clock.jump()), ((start.plus(hours(1)), start.plus(hours(1))), None));

        clock.set_manual_time(start.plus(hours(100)));
        clock.follow_clock();
        tokio::time::advance(hours(2)).await;
        assert_eq!(times(), (start.plus(hours(2)), start.plus(hours(100))));
        assert_eq!(clock.expiry_time_at(clock.wall_time()), start.plus(hours(2)));

        clock.set_manual_time(start.minus(hours(100)));
        assert_eq!(times(), (start.minus(hours(100)), start.plus(hours(2))));

        clock.set_manual_time(start.plus(hours(2)));
        assert_eq!(clock.jump(), None, "the clock has returned");

        clock.set_manual_time(start.plus(hours(100)));
        clock.confirm();
        assert_eq!(times(), (start.plus(hours(100)), start.plus(hours(100))));
    }

    #[test]
    fn clock_is_unconfirmed_until_a_time_is_agreed() {
        let clock = Clock::manual(Timestamp(5));
        assert!(!clock.may_be_wrong(), "a clock without peers is trusted");
        clock.mark_unconfirmed();
        assert!(clock.clone().may_be_wrong());
        clock.set_agreed_time(Timestamp(6));
        assert!(!clock.may_be_wrong());
    }

    #[tokio::test(start_paused = true)]
    async fn coarse_sleeps_that_begin_at_different_times_end_together() {
        let clock = Clock::system();
        let ms = Duration::from_millis;
        let origin = clock.now();
        for (advance_ms, pause_ms, expected_end_ms) in
            [(0, 1_000, 1_000), (30, 1_000, 1_000), (400, 500, 1_000), (0, 250, 750), (0, 20, 450)]
        {
            tokio::time::advance(ms(advance_ms)).await;
            assert_eq!(clock.clone().sleep_coarse(ms(pause_ms)).deadline() - origin, ms(expected_end_ms));
        }
    }

    #[test]
    fn same_seed_gives_same_numbers() {
        let a = Rng::from_seed(7);
        let b = Rng::from_seed(7);
        assert_eq!((a.u128(), a.below(10)), (b.u128(), b.below(10)));
    }

    #[tokio::test(start_paused = true)]
    async fn simulated_blocking_work_takes_time_and_uses_no_thread() {
        let rng = Rng::from_seed(1);
        let env = Env::simulated(
            Clock::manual(Timestamp(5)),
            rng.clone(),
            SimulatedDiskDelay::new(rng, Duration::from_secs(9)),
        );
        let started_at = env.clock.now();
        let caller_thread = std::thread::current().id();
        let work_thread = env.tasks.run_blocking_work(move || std::thread::current().id()).await.expect("done");
        assert_eq!(work_thread, caller_thread);
        assert!(env.clock.now() > started_at, "simulated time did not advance");
    }

    #[tokio::test]
    async fn work_in_task_continues_unpolled_and_aborts_on_drop() {
        let tasks = Tasks::default();
        let progress_signal = Arc::new(tokio::sync::Notify::new());
        let notifier = progress_signal.clone();
        let mut work = Box::pin(tasks.run_in_task(async move {
            tokio::task::yield_now().await;
            notifier.notify_one();
            std::future::pending::<()>().await;
        }));

        assert!(futures::poll!(&mut work).is_pending());
        progress_signal.notified().await;
        drop(work);
        tasks.tracker.close();
        tasks.tracker.wait().await;
    }

    #[tokio::test]
    async fn shutdown_waits_for_work_that_observes_the_stop_token() {
        let tasks = Tasks::default();
        let stop_token = tasks.stop_token();
        tasks.spawn("heeds", async move { stop_token.cancelled().await });
        assert!(tasks.shutdown(Duration::from_secs(5)).await);
    }

    #[tokio::test]
    async fn panicking_task_does_not_hang_the_shutdown() {
        let tasks = Tasks::default();
        tasks.spawn("panics", async { panic!("on purpose") });
        tasks.wait_for_panic().await;
        assert!(tasks.shutdown(Duration::from_secs(5)).await);
    }
}
