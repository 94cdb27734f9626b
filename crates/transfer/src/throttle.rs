//! Limits the rate of each transfer job, and the bytes that a worker has in flight. A job's limit on bytes in flight is
//! called its *window*.
//!
//! A chunk needs capacity in the budgets of its job, its pair of cells, its source, its target and its worker, in this
//! order. Each budget is smaller than the next kind, so a hung cell leaves capacity for all other pairs. A job queues
//! one chunk at a time, so waiting jobs are served in turn.

use crate::limits::{
    BACKUPS_PER_WORKER, BATCHES_PER_WORKER, BUSY_PAUSE_FACTOR, BUSY_PAUSE_MAX, CALL_TIME_TARGET, CELL_WINDOW_BYTES,
    CONCURRENT_CHUNKS, JOB_CHUNK_WEIGHT_MIN, JOB_WINDOW_BYTES, JOB_WINDOW_INITIAL_BYTES, PAIR_WINDOW_BYTES, RATE_BURST,
    SHARED_CHUNK_WEIGHT_MIN, WORKER_WINDOW_BYTES,
};
use bulkhead_model::CellId;
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
    time::Duration,
};
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::Instant,
};

/// The rate limit and window of one job. Clones share them.
#[derive(Debug, Clone)]
pub struct Throttle {
    pub clock: Clock,
    pub bytes_per_second: u64,
    pub window: InFlightWindow,
}

/// The budgets of bytes in flight that the jobs of a worker share. [`Throttle::new`] derives a job's window from them.
#[derive(Debug, Clone, Default)]
pub struct InFlightWindow {
    budgets: Arc<Mutex<BTreeMap<Budget, Weak<Semaphore>>>>,
    job: Arc<JobState>,
}

/// Identifies a shared budget. The source is `None` if the data comes from a backup.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Budget {
    Pair(Option<CellId>, CellId),
    Source(Option<CellId>),
    Target(CellId),
    Worker,
    Batches,
    Backups,
}

/// The shared budgets that chunks between two cells need.
pub(crate) struct RouteBudgets([Arc<Semaphore>; 4]);

#[derive(Debug, Default)]
struct JobState {
    flow: Mutex<FlowControl>,
    /// Held while a chunk waits for admission, so that the job queues only one chunk at a time.
    admission_lock: tokio::sync::Mutex<()>,
    chunk_finished: Notify,
    is_urgent: bool,
}

#[derive(Debug)]
struct FlowControl {
    in_flight_bytes: u64,
    /// The window size in bytes. It grows while chunks are fast, and shrinks long before they would time out.
    limit: u64,
    /// The limit while a cell is busy. Allows a few chunks of any size, so that the copy can still catch up.
    busy_limit: u64,
    is_busy: bool,
    /// The time by which the rate limit will have allowed all bytes admitted so far.
    due_at: Option<Instant>,
}

impl Default for FlowControl {
    fn default() -> Self {
        Self {
            in_flight_bytes: 0,
            limit: JOB_WINDOW_INITIAL_BYTES,
            busy_limit: JOB_WINDOW_INITIAL_BYTES,
            is_busy: false,
            due_at: None,
        }
    }
}

impl FlowControl {
    fn has_capacity(&self, weight: u64) -> bool {
        self.in_flight_bytes == 0 || self.in_flight_bytes + weight <= self.limit
    }
}

impl InFlightWindow {
    fn budget(&self, budget: Budget) -> Arc<Semaphore> {
        let mut budgets = self.budgets.lock();
        if let Some(existing) = budgets.get(&budget).and_then(Weak::upgrade) {
            return existing;
        }

        let size = match budget {
            Budget::Pair(..) => PAIR_WINDOW_BYTES,
            Budget::Source(_) | Budget::Target(_) => CELL_WINDOW_BYTES,
            Budget::Worker => WORKER_WINDOW_BYTES,
            Budget::Batches => BATCHES_PER_WORKER,
            Budget::Backups => BACKUPS_PER_WORKER,
        };

        let semaphore = Arc::new(Semaphore::new(size as usize));
        budgets.retain(|_, existing| existing.strong_count() > 0);
        budgets.insert(budget, Arc::downgrade(&semaphore));
        semaphore
    }

    pub(crate) fn route(&self, source: Option<&CellId>, target: &CellId) -> RouteBudgets {
        let pair = Budget::Pair(source.cloned(), target.clone());
        let budgets = [pair, Budget::Source(source.cloned()), Budget::Target(target.clone()), Budget::Worker];
        RouteBudgets(budgets.map(|budget| self.budget(budget)))
    }

    /// Reserves memory for a batch of several pages. If this fails, the job continues with single pages.
    pub(crate) fn try_reserve_batch(&self) -> Option<OwnedSemaphorePermit> {
        self.budget(Budget::Batches).try_acquire_owned().ok()
    }

    /// Waits for the memory needed to write a backup. All backups of a fleet may be assigned to the only worker that
    /// can reach their target.
    pub async fn reserve_backup(&self) -> OwnedSemaphorePermit {
        self.budget(Budget::Backups).acquire_owned().await.expect("budgets are never closed")
    }

    /// The bytes that the job may currently have in flight.
    pub(crate) fn limit(&self) -> u64 {
        self.job.flow.lock().limit
    }

    /// Keeps the job's window small while one of its cells is busy. Returns whether the job must yield to tenants.
    pub(crate) fn set_busy(&self, is_busy: bool) -> bool {
        let mut flow = self.job.flow.lock();
        flow.is_busy = is_busy && !self.job.is_urgent;
        if flow.is_busy {
            flow.limit = flow.limit.min(flow.busy_limit);
        }
        flow.is_busy
    }
}

impl Throttle {
    /// Creates the throttle for a new job.
    pub fn new(clock: Clock, bytes_per_second: u64, window: &InFlightWindow) -> Self {
        Self {
            clock,
            bytes_per_second,
            window: InFlightWindow { budgets: Arc::clone(&window.budgets), job: Arc::default() },
        }
    }

    /// Returns a throttle for a cutover, during which the account's requests wait. It is not slowed down by other jobs
    /// or busy cells.
    pub fn for_cutover(&self) -> Self {
        let flow = FlowControl { limit: JOB_WINDOW_BYTES, ..FlowControl::default() };
        let job = Arc::new(JobState { flow: flow.into(), is_urgent: true, ..JobState::default() });
        Self {
            clock: self.clock.clone(),
            bytes_per_second: u64::MAX,
            window: InFlightWindow { job, ..InFlightWindow::default() },
        }
    }

    /// The minimum time for transferring `bytes`.
    pub fn transfer_time(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_second.max(1))
    }

    /// Pauses in proportion to `elapsed`, to leave capacity for tenants.
    pub async fn yield_to_tenants(&self, elapsed: Duration) {
        tokio::time::sleep((elapsed * BUSY_PAUSE_FACTOR).min(BUSY_PAUSE_MAX)).await;
    }

    /// Waits until the rate limit allows another `bytes`.
    pub(crate) async fn wait_for_rate_limit(&self, bytes: u64) {
        let now = self.clock.now();
        let due_at = {
            let mut flow = self.window.job.flow.lock();
            let due_at = flow.due_at.map_or(now, |due_at| due_at.max(now)) + self.transfer_time(bytes);
            *flow.due_at.insert(due_at)
        };

        if due_at > now + RATE_BURST {
            tokio::time::sleep_until(due_at - RATE_BURST).await;
        }
    }

    /// Waits until a chunk of `len` bytes may be read. Cancel safe.
    pub(crate) async fn admit(&self, route: &RouteBudgets, len: u32) -> ChunkPermit {
        let job = &self.window.job;
        let weight = u64::from(len.max(JOB_CHUNK_WEIGHT_MIN));
        let _admission_guard = job.admission_lock.lock().await;
        self.wait_for_rate_limit(len.into()).await;
        while !job.flow.lock().has_capacity(weight) {
            job.chunk_finished.notified().await;
        }

        // Let other jobs run. Otherwise the first job to wake up would take all the capacity that has become free.
        tokio::task::yield_now().await;
        let mut permits = Vec::new();
        for budget in &route.0 {
            let permit = Arc::clone(budget).acquire_many_owned(len.clamp(SHARED_CHUNK_WEIGHT_MIN, PAIR_WINDOW_BYTES));
            permits.push(permit.await.expect("budgets are never closed"));
        }

        let mut flow = job.flow.lock();
        flow.in_flight_bytes += weight;
        flow.busy_limit = (weight * *CONCURRENT_CHUNKS.start() as u64).clamp(flow.busy_limit, JOB_WINDOW_BYTES);

        let in_flight_at_admission = flow.in_flight_bytes;
        ChunkPermit {
            throttle: self.clone(),
            weight,
            in_flight_at_admission,
            started_at: self.clock.now(),
            is_stored: false,
            _permits: permits,
        }
    }
}

/// The capacity reserved for one chunk. Dropping it adjusts the job's window according to how long the chunk took.
pub(crate) struct ChunkPermit {
    throttle: Throttle,
    weight: u64,
    /// The job's bytes in flight when this chunk was admitted.
    in_flight_at_admission: u64,
    started_at: Instant,
    is_stored: bool,
    _permits: Vec<OwnedSemaphorePermit>,
}

impl ChunkPermit {
    pub fn mark_stored(mut self) {
        self.is_stored = true;
    }
}

impl Drop for ChunkPermit {
    fn drop(&mut self) {
        let job = &self.throttle.window.job;
        let elapsed = self.throttle.clock.now() - self.started_at;
        let mut flow = job.flow.lock();
        let peak_in_flight = self.in_flight_at_admission.max(flow.in_flight_bytes);
        if elapsed > CALL_TIME_TARGET * 2 {
            // One slow chunk shrinks the window slightly, but a whole window of slow chunks shrinks it to the minimum.
            flow.limit = flow.limit.min(peak_in_flight * 2).saturating_sub(self.weight * 2).max(self.weight);
        } else if self.is_stored && elapsed < CALL_TIME_TARGET && flow.limit <= peak_in_flight * 2 {
            let window_max = if flow.is_busy { 0 } else { self.throttle.bytes_per_second };
            flow.limit = (flow.limit + self.weight).min(window_max.clamp(flow.busy_limit, JOB_WINDOW_BYTES));
        }

        flow.in_flight_bytes -= self.weight;
        job.chunk_finished.notify_one();
    }
}
