//! Clock, randomness and tasks. Code gets them from here and nowhere else, so that tests and simulations can replace them.
//!
//! Code that needs the time takes a [`Clock`]; background work is started through [`Tasks`], which joins it at shutdown.

use crate::limits::TIMER_GRID;
use bulkhead_model::Timestamp;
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
use tokio::{
    task::JoinError,
    time::{Instant, Sleep, sleep_until},
};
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
}

impl Env {
    /// The machine's clock and randomness.
    pub fn system() -> Self {
        Self { clock: Clock::system(), rng: Rng::from_os(), tasks: Tasks::default() }
    }

    /// For tests: wall time stands still until it is set, and randomness comes from `seed`.
    pub fn for_tests(seed: u64) -> Self {
        Self { clock: Clock::manual(Timestamp(1_750_000_000_000)), rng: Rng::from_seed(seed), tasks: Tasks::default() }
    }

    /// For simulations: there are no other threads, and blocking work takes simulated time.
    pub fn simulated(clock: Clock, rng: Rng, pace: SimulatedDelay) -> Self {
        Self { clock, rng, tasks: Tasks { blocking: Blocking::Here(pace), ..Tasks::default() } }
    }
}

/// Wall time and monotonic time. Monotonic time is tokio's, so a paused or simulated runtime controls it.
#[derive(Debug, Clone)]
pub struct Clock {
    manual: Option<Arc<Mutex<Timestamp>>>,
    /// The time that was agreed on with other nodes, and when.
    agreed: Arc<Mutex<Option<(Timestamp, Instant)>>>,
    /// There are other nodes, and no time has been agreed on with them yet.
    doubted: Arc<AtomicBool>,
    /// Where the grid of [`Clock::pause`] begins: at its first use.
    grid: Arc<OnceLock<Instant>>,
}

impl Clock {
    /// The machine's clock.
    pub fn system() -> Self {
        crate::simulated::current().map_or_else(|| Self::new(None), |machine| machine.clock())
    }

    fn new(manual: Option<Arc<Mutex<Timestamp>>>) -> Self {
        Self { manual, agreed: Arc::default(), doubted: Arc::default(), grid: Arc::default() }
    }

    /// A wall clock that shows `start` until [`Clock::set_wall`] moves it.
    pub fn manual(start: Timestamp) -> Self {
        Self::new(Some(Arc::new(Mutex::new(start))))
    }

    /// For timeouts and durations. Never goes back.
    #[expect(clippy::disallowed_methods, reason = "this is the one place that reads the monotonic clock")]
    pub fn now(&self) -> Instant {
        crate::stall::reached().unwrap_or_else(Instant::now)
    }

    /// The pause between two rounds of periodic work. It ends at the nearest multiple of [`TIMER_GRID`], together with other such pauses, because waking a
    /// thread costs more than most of that work. A pause that is shorter than the grid is exact.
    pub fn pause(&self, about: Duration) -> Sleep {
        let now = self.now();
        if about < TIMER_GRID {
            return sleep_until(now + about);
        }
        let origin = *self.grid.get_or_init(|| now);
        let late = now + about + TIMER_GRID / 2;
        let beyond = late.saturating_duration_since(origin).as_nanos() % TIMER_GRID.as_nanos();
        sleep_until(late - Duration::from_nanos_u128(beyond))
    }

    /// The wall time, for timestamps: the agreed time, carried on by the monotonic clock, else the machine's clock. May jump.
    pub fn wall(&self) -> Timestamp {
        let agreed = *self.agreed.lock();
        match agreed {
            Some((time, since)) => time.plus(self.now().saturating_duration_since(since)),
            None => self.machine(),
        }
    }

    /// Sets the wall time to `time`. The machine's clock is ignored from now on.
    pub fn agree(&self, time: Timestamp) {
        *self.agreed.lock() = Some((time, self.now()));
        self.doubted.store(false, Ordering::Relaxed);
    }

    /// Marks the machine's clock as doubtful, until a time is agreed on.
    pub fn doubt(&self) {
        self.doubted.store(true, Ordering::Relaxed);
    }

    /// Whether the time may be wrong, so that no request should be refused because of it.
    pub fn is_doubted(&self) -> bool {
        self.doubted.load(Ordering::Relaxed)
    }

    /// The time of the machine's clock. May jump, and be wrong.
    #[expect(clippy::disallowed_methods, reason = "this is the one place that reads the wall clock")]
    pub fn machine(&self) -> Timestamp {
        match &self.manual {
            Some(manual) => *manual.lock(),
            None => {
                let shown: Timestamp = std::time::SystemTime::now().into();
                Timestamp(shown.0.saturating_add_signed(crate::faults::injected().clock_offset()))
            }
        }
    }

    /// Moves a manual wall clock, forwards or back. Does nothing to the machine's clock.
    pub fn set_wall(&self, to: Timestamp) {
        if let Some(manual) = &self.manual {
            *manual.lock() = to;
        }
    }
}

/// Randomness: seeded by the operating system, or by a test.
#[derive(Debug, Clone)]
pub struct Rng {
    inner: Arc<Mutex<StdRng>>,
}

impl Rng {
    /// Seeded by the operating system; fit for secrets (the generator is cryptographic).
    pub fn from_os() -> Self {
        Self { inner: Arc::new(Mutex::new(rand::make_rng())) }
    }

    /// The same seed gives the same numbers.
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
        let wide = u128::from(self.u64()) * u128::from(bound);
        u64::try_from(wide >> 64).expect("the high half of a 64 by 64 bit product fits 64 bits")
    }

    /// Fills `buffer` with random bytes.
    pub fn fill(&self, buffer: &mut [u8]) {
        self.inner.lock().fill_bytes(buffer);
    }

    /// Full jitter: a duration between zero and `max`.
    pub fn jitter(&self, max: Duration) -> Duration {
        Duration::from_nanos(self.below(u64::try_from(max.as_nanos()).unwrap_or(u64::MAX)))
    }
}

/// How long the disk takes in a simulation. Cheap to clone; clones share it.
#[derive(Debug, Clone)]
pub struct SimulatedDelay {
    rng: Rng,
    most: Arc<Mutex<Duration>>,
}

impl SimulatedDelay {
    /// Each piece of work takes up to `most`.
    pub fn new(rng: Rng, most: Duration) -> Self {
        Self { rng, most: Arc::new(Mutex::new(most)) }
    }

    /// From now on each piece of work takes up to `most`.
    pub fn set(&self, most: Duration) {
        *self.most.lock() = most;
    }

    /// Waits for as long as one piece of work takes.
    pub async fn pass(&self) {
        let most = *self.most.lock();
        tokio::time::sleep(self.rng.jitter(most)).await;
    }
}

/// Where blocking work runs.
#[derive(Debug, Clone, Default)]
enum Blocking {
    /// On tokio's threads for blocking work.
    #[default]
    Threads,
    /// In the calling task, after a simulated time: threads would finish in another order every time.
    Here(SimulatedDelay),
}

/// Blocking work with its type and that of its result erased.
pub(crate) type BlockingWork = Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>;

/// Blocking work did not end: it panicked, or the process is stopping.
#[derive(Debug, thiserror::Error)]
#[error("the task did not finish: {0}")]
pub struct BlockingError(String);

/// Background work: started here, told to stop by the token, joined at shutdown.
#[derive(Debug, Clone, Default)]
pub struct Tasks {
    tracker: TaskTracker,
    stop: CancellationToken,
    drain: CancellationToken,
    blocking: Blocking,
}

impl Tasks {
    /// Starts `work`. A panic in it is logged with the task's `name` and ends only the task.
    pub fn spawn<F>(&self, name: &'static str, work: F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        self.start(name, work.boxed());
    }

    /// Not generic, like [`Tasks::run_blocking`], so that tokio's code for a task is compiled only once.
    #[expect(clippy::disallowed_methods, reason = "this is the one place that spawns")]
    fn start(&self, name: &'static str, work: BoxFuture<'static, ()>) {
        let task = tokio::spawn(work);
        self.tracker.spawn(async move {
            if let Err(error) = task.await {
                report(name, &error);
            }
        });
    }

    /// Runs blocking work on a thread where it does not hold up async tasks.
    ///
    /// # Errors
    /// When the work panics, or the process is stopping.
    pub async fn blocking<T, F>(&self, work: F) -> Result<T, BlockingError>
    where
        T: Send + 'static,
        F: FnOnce() -> T + Send + 'static,
    {
        let result = self.run_blocking(Box::new(move || Box::new(work()))).await?;
        Ok(*result.downcast().expect("it is what the work returned"))
    }

    fn run_blocking(&self, work: BlockingWork) -> BoxFuture<'_, Result<Box<dyn Any + Send>, BlockingError>> {
        Box::pin(async move {
            let result = match &self.blocking {
                Blocking::Threads => tokio::task::spawn_blocking(work).await,
                Blocking::Here(pace) => {
                    pace.pass().await;
                    crate::stall::run(work).await
                }
            };
            result.map_err(|error| BlockingError(error.to_string()))
        })
    }

    /// Runs `work` in a task of its own, so that it continues while the returned future is not polled. The task starts at the first poll, and is
    /// aborted when the future is dropped.
    ///
    /// # Errors
    /// When the work panics, or the process is stopping.
    pub async fn driven<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> Result<T, BlockingError> {
        let task = AbortOnDropHandle::new(self.tracker.spawn(work.in_current_span().boxed()));
        task.await.map_err(|error| BlockingError(error.to_string()))
    }

    /// The pace of a simulation; `None` outside of one. In a simulation, components with a thread of their own run as tasks instead.
    pub fn simulated(&self) -> Option<&SimulatedDelay> {
        match &self.blocking {
            Blocking::Threads => None,
            Blocking::Here(pace) => Some(pace),
        }
    }

    /// Cancelled when the process is asked to stop. Long-running work selects on it.
    pub fn stopping(&self) -> CancellationToken {
        self.stop.clone()
    }

    /// Cancelled earlier, when the servers begin to drain. Requests that would wait for long end then.
    pub fn draining(&self) -> CancellationToken {
        self.drain.clone()
    }

    /// Asks all work to stop and waits for it, at most `patience`. Returns whether all of it ended.
    pub async fn shutdown(&self, patience: Duration) -> bool {
        self.drain.cancel();
        self.stop.cancel();
        self.tracker.close();
        tokio::time::timeout(patience, self.tracker.wait()).await.is_ok()
    }
}

fn report(name: &'static str, error: &JoinError) {
    if error.is_panic() {
        tracing::error!(task = name, %error, "a background task panicked");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_manual_clock_moves_only_when_told() {
        let clock = Clock::manual(Timestamp(5));
        assert_eq!(clock.wall(), Timestamp(5));
        clock.set_wall(Timestamp(3));
        assert_eq!(clock.wall(), Timestamp(3));
    }

    #[test]
    fn a_time_that_was_agreed_on_goes_on_whatever_the_machine_s_clock_does() {
        let clock = Clock::manual(Timestamp(5));
        clock.agree(Timestamp(1_000_000));
        clock.set_wall(Timestamp(7));
        assert_eq!(clock.machine(), Timestamp(7));
        assert!((1_000_000..1_060_000).contains(&clock.wall().0), "{:?}", clock.wall());
    }

    #[test]
    fn a_clock_is_doubted_until_something_is_agreed_on() {
        let clock = Clock::manual(Timestamp(5));
        assert!(!clock.is_doubted(), "without other nodes it is trusted");
        clock.doubt();
        assert!(clock.clone().is_doubted());
        clock.agree(Timestamp(6));
        assert!(!clock.is_doubted());
    }

    #[tokio::test(start_paused = true)]
    async fn pauses_that_begin_at_different_moments_end_together() {
        let clock = Clock::system();
        let ms = Duration::from_millis;
        let origin = clock.now();
        for (after, pause, ends) in
            [(0, 1_000, 1_000), (30, 1_000, 1_000), (400, 500, 1_000), (0, 250, 750), (0, 20, 450)]
        {
            tokio::time::advance(ms(after)).await;
            assert_eq!(clock.clone().pause(ms(pause)).deadline() - origin, ms(ends));
        }
    }

    #[test]
    fn a_seed_repeats_itself() {
        let a = Rng::from_seed(7);
        let b = Rng::from_seed(7);
        assert_eq!((a.u128(), a.below(10)), (b.u128(), b.below(10)));
    }

    #[tokio::test(start_paused = true)]
    async fn in_a_simulated_world_blocking_work_takes_time_and_no_thread() {
        let rng = Rng::from_seed(1);
        let env =
            Env::simulated(Clock::manual(Timestamp(5)), rng.clone(), SimulatedDelay::new(rng, Duration::from_secs(9)));
        let begun = env.clock.now();
        let here = std::thread::current().id();
        let there = env.tasks.blocking(move || std::thread::current().id()).await.expect("done");
        assert_eq!(there, here);
        assert!(env.clock.now() > begun, "it took no time");
    }

    #[tokio::test]
    async fn driven_work_goes_on_when_nobody_asks_and_ends_when_nobody_wants_it() {
        let tasks = Tasks::default();
        let reached = Arc::new(tokio::sync::Notify::new());
        let seen = reached.clone();
        let mut work = Box::pin(tasks.driven(async move {
            tokio::task::yield_now().await;
            seen.notify_one();
            std::future::pending::<()>().await;
        }));
        assert!(futures::poll!(&mut work).is_pending());
        reached.notified().await;
        drop(work);
        tasks.tracker.close();
        tasks.tracker.wait().await;
    }

    #[tokio::test]
    async fn shutdown_waits_for_work_that_heeds_the_token() {
        let tasks = Tasks::default();
        let stopping = tasks.stopping();
        tasks.spawn("heeds", async move { stopping.cancelled().await });
        assert!(tasks.shutdown(Duration::from_secs(5)).await);
    }

    #[tokio::test]
    async fn a_panicking_task_does_not_hang_the_shutdown() {
        let tasks = Tasks::default();
        tasks.spawn("panics", async { panic!("on purpose") });
        assert!(tasks.shutdown(Duration::from_secs(5)).await);
    }
}
