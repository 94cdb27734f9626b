//! Limits the rate of each job, and the bytes that a worker has in flight.
//!
//! A chunk needs room in the budgets of its job, its pair of cells, its source, its target and its worker, in this order. Each budget is smaller than
//! the next kind, so a cell that hangs leaves room for all other pairs. A job queues one chunk at a time, so waiting jobs take turns.

use crate::limits::{
    BACKUPS_PER_WORKER, BATCHES_PER_WORKER, BUSY_PAUSE_FACTOR, BUSY_PAUSE_MAX, CALL_TIME_TARGET, CELL_WINDOW_BYTES,
    CHUNKS_AT_ONCE, JOB_CHUNK_WEIGHT_MIN, JOB_WINDOW_BYTES, JOB_WINDOW_FIRST, PAIR_WINDOW_BYTES, RATE_BURST,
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

/// The limits of one job. Clones share them.
#[derive(Debug, Clone)]
pub struct Pace {
    pub clock: Clock,
    pub bytes_per_second: u64,
    pub window: Window,
}

/// The budget of bytes in flight that the jobs of a worker share. [`Pace::new`] gives a job its part.
#[derive(Debug, Clone, Default)]
pub struct Window {
    budgets: Arc<Mutex<BTreeMap<Budget, Weak<Semaphore>>>>,
    job: Arc<Job>,
}

/// A source of `None` is a backup.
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
pub(crate) struct Route([Arc<Semaphore>; 4]);

#[derive(Debug, Default)]
struct Job {
    flow: Mutex<Flow>,
    /// Held by the job's next chunk.
    line: tokio::sync::Mutex<()>,
    finished: Notify,
    is_urgent: bool,
}

#[derive(Debug)]
struct Flow {
    in_flight: u64,
    /// Grows while chunks are fast, and shrinks long before they would time out.
    limit: u64,
    /// The limit while a cell is busy. Allows a few chunks of any size, so that the copy can still catch up.
    busy_limit: u64,
    is_busy: bool,
    /// When the rate limit allows all bytes so far.
    due: Option<Instant>,
}

impl Default for Flow {
    fn default() -> Self {
        Self { in_flight: 0, limit: JOB_WINDOW_FIRST, busy_limit: JOB_WINDOW_FIRST, is_busy: false, due: None }
    }
}

impl Flow {
    fn has_room(&self, weight: u64) -> bool {
        self.in_flight == 0 || self.in_flight + weight <= self.limit
    }
}

impl Window {
    fn budget(&self, budget: Budget) -> Arc<Semaphore> {
        let mut budgets = self.budgets.lock();
        if let Some(known) = budgets.get(&budget).and_then(Weak::upgrade) {
            return known;
        }
        let size = match budget {
            Budget::Pair(..) => PAIR_WINDOW_BYTES,
            Budget::Source(_) | Budget::Target(_) => CELL_WINDOW_BYTES,
            Budget::Worker => WORKER_WINDOW_BYTES,
            Budget::Batches => BATCHES_PER_WORKER,
            Budget::Backups => BACKUPS_PER_WORKER,
        };
        let new = Arc::new(Semaphore::new(size as usize));
        budgets.retain(|_, known| known.strong_count() > 0);
        budgets.insert(budget, Arc::downgrade(&new));
        new
    }

    pub(crate) fn route(&self, source: Option<&CellId>, target: &CellId) -> Route {
        let pair = Budget::Pair(source.cloned(), target.clone());
        let budgets = [pair, Budget::Source(source.cloned()), Budget::Target(target.clone()), Budget::Worker];
        Route(budgets.map(|budget| self.budget(budget)))
    }

    /// Reserves memory for a batch of several pages. Without it, a job continues with single pages.
    pub(crate) fn try_reserve_batch(&self) -> Option<OwnedSemaphorePermit> {
        self.budget(Budget::Batches).try_acquire_owned().ok()
    }

    /// Waits for the memory that writing a backup needs. All backups of a fleet may be given to the one worker that can reach their target.
    pub async fn reserve_backup(&self) -> OwnedSemaphorePermit {
        self.budget(Budget::Backups).acquire_owned().await.expect("budgets are never closed")
    }

    /// The bytes that the job may currently have in flight.
    pub(crate) fn limit(&self) -> u64 {
        self.job.flow.lock().limit
    }

    /// Keeps the job's window small while one of its cells is busy. Returns whether the job must give way to tenants.
    pub(crate) fn note_busy(&self, is_busy: bool) -> bool {
        let mut flow = self.job.flow.lock();
        flow.is_busy = is_busy && !self.job.is_urgent;
        if flow.is_busy {
            flow.limit = flow.limit.min(flow.busy_limit);
        }
        flow.is_busy
    }
}

impl Pace {
    /// The pace of a new job.
    pub fn new(clock: Clock, bytes_per_second: u64, window: &Window) -> Self {
        Self { clock, bytes_per_second, window: Window { budgets: Arc::clone(&window.budgets), job: Arc::default() } }
    }

    /// The pace of a cutover, during which the account's requests wait. Other jobs and busy cells do not slow it down.
    pub fn urgent(&self) -> Self {
        let flow = Flow { limit: JOB_WINDOW_BYTES, ..Flow::default() };
        let job = Arc::new(Job { flow: flow.into(), is_urgent: true, ..Job::default() });
        Self { clock: self.clock.clone(), bytes_per_second: u64::MAX, window: Window { job, ..Window::default() } }
    }

    /// The minimum time for transferring `bytes`.
    pub fn of(&self, bytes: u64) -> Duration {
        Duration::from_micros(bytes.saturating_mul(1_000_000) / self.bytes_per_second.max(1))
    }

    /// Pauses in proportion to `took`, to leave capacity for tenants.
    pub async fn give_way(&self, took: Duration) {
        tokio::time::sleep((took * BUSY_PAUSE_FACTOR).min(BUSY_PAUSE_MAX)).await;
    }

    /// Waits until the rate limit allows another `bytes`.
    pub(crate) async fn spend(&self, bytes: u64) {
        let now = self.clock.now();
        let due = {
            let mut flow = self.window.job.flow.lock();
            let due = flow.due.map_or(now, |due| due.max(now)) + self.of(bytes);
            *flow.due.insert(due)
        };
        if due > now + RATE_BURST {
            tokio::time::sleep_until(due - RATE_BURST).await;
        }
    }

    /// Waits until a chunk of `len` bytes may be read. Cancel safe.
    pub(crate) async fn admit(&self, route: &Route, len: u32) -> InFlight {
        let job = &self.window.job;
        let weight = u64::from(len.max(JOB_CHUNK_WEIGHT_MIN));
        let _first = job.line.lock().await;
        self.spend(len.into()).await;
        while !job.flow.lock().has_room(weight) {
            job.finished.notified().await;
        }
        // Otherwise the first job to wake up would take all the room that has become free.
        tokio::task::yield_now().await;
        let mut permits = Vec::new();
        for budget in &route.0 {
            let permit = Arc::clone(budget).acquire_many_owned(len.clamp(SHARED_CHUNK_WEIGHT_MIN, PAIR_WINDOW_BYTES));
            permits.push(permit.await.expect("budgets are never closed"));
        }
        let mut flow = job.flow.lock();
        flow.in_flight += weight;
        flow.busy_limit = (weight * *CHUNKS_AT_ONCE.start() as u64).clamp(flow.busy_limit, JOB_WINDOW_BYTES);
        let load = flow.in_flight;
        InFlight { pace: self.clone(), weight, load, began: self.clock.now(), is_stored: false, _permits: permits }
    }
}

/// The room of one chunk. Dropping it adjusts the job's window to the time that the chunk took.
pub(crate) struct InFlight {
    pace: Pace,
    weight: u64,
    /// The job's bytes in flight when this chunk joined them.
    load: u64,
    began: Instant,
    is_stored: bool,
    _permits: Vec<OwnedSemaphorePermit>,
}

impl InFlight {
    pub fn stored(mut self) {
        self.is_stored = true;
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        let job = &self.pace.window.job;
        let took = self.pace.clock.now() - self.began;
        let mut flow = job.flow.lock();
        let load = self.load.max(flow.in_flight);
        if took > CALL_TIME_TARGET * 2 {
            // One slow chunk costs little, but a window of slow chunks closes completely.
            flow.limit = flow.limit.min(load * 2).saturating_sub(self.weight * 2).max(self.weight);
        } else if self.is_stored && took < CALL_TIME_TARGET && flow.limit <= load * 2 {
            let most = if flow.is_busy { 0 } else { self.pace.bytes_per_second };
            flow.limit = (flow.limit + self.weight).min(most.clamp(flow.busy_limit, JOB_WINDOW_BYTES));
        }
        flow.in_flight -= self.weight;
        job.finished.notify_one();
    }
}
