//! Limits the rate of each transfer job, and the bytes that a worker has in flight. A job's limit on bytes in flight is
//! called its *window*.
//!
//! A chunk needs capacity in the budgets of its job, its pair of cells, its source, its target and its worker, in this
//! order. A pair's budget is smaller than a cell's, and a cell's is smaller than the worker's, so a hung cell leaves
//! capacity for all other pairs. A job queues one chunk at a time, so waiting jobs are served in turn.

use crate::limits::{
    BACKUPS_PER_WORKER, BATCHES_PER_WORKER, BUSY_PAUSE_FACTOR, BUSY_PAUSE_MAX, CALL_DURATION_GOAL,
    CELL_PAIR_WINDOW_BYTES, CELL_WINDOW_BYTES, CONCURRENT_CHUNKS, JOB_CHUNK_CHARGE_BYTES_MIN, JOB_WINDOW_INITIAL_BYTES,
    JOB_WINDOW_MAX_BYTES, MEMORY_BYTES_PER_BACKUP, RATE_LIMIT_BURST, SHARED_CHUNK_CHARGE_BYTES_MIN,
    WORKER_WINDOW_BYTES,
};
use bulkhead_model::CellId;
use bulkhead_service::{budgets::Budgets, env::Clock};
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

/// The window of one job, and the budgets of bytes in flight that it shares with the other jobs of its worker.
/// [`Throttle::new`] creates a new job's window with the same budgets.
#[derive(Debug, Clone)]
pub struct InFlightWindow {
    /// The worker's memory for transfers.
    memory_bytes: u64,
    budgets: Arc<Mutex<BTreeMap<BudgetKey, Weak<Semaphore>>>>,
    job: Arc<JobWindowState>,
}

/// Identifies a budget that a worker's jobs share. `Batches` limits the multi-page batches of index rows in memory, and
/// `Backups` the concurrent backups. The others limit bytes in flight. The source is `None` if the data comes from a
/// backup.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum BudgetKey {
    CellPair(Option<CellId>, CellId),
    Source(Option<CellId>),
    Target(CellId),
    Worker,
    Batches,
    Backups,
}

/// The shared budgets in which a chunk needs capacity: those of the pair of cells, the source, the target and the
/// worker.
pub(crate) struct ChunkBudgets([Arc<Semaphore>; 4]);

#[derive(Debug, Default)]
struct JobWindowState {
    flow_control: Mutex<FlowControl>,
    /// Held while a chunk waits for capacity, so that the job queues only one chunk at a time.
    admission_lock: tokio::sync::Mutex<()>,
    chunk_finished: Notify,
    is_cutover: bool,
}

#[derive(Debug)]
struct FlowControl {
    in_flight_bytes: u64,
    /// The window size. It grows while chunks are transferred quickly, and shrinks long before they would time out.
    window_bytes: u64,
    /// The window size while a cell is busy with tenant requests. It allows a few chunks of any size, so that the copy
    /// can still catch up.
    busy_window_bytes: u64,
    is_cell_busy: bool,
    /// The time by which the rate limit will have allowed all bytes admitted so far.
    rate_limited_until: Option<Instant>,
}

impl Default for FlowControl {
    fn default() -> Self {
        Self {
            in_flight_bytes: 0,
            window_bytes: JOB_WINDOW_INITIAL_BYTES,
            busy_window_bytes: JOB_WINDOW_INITIAL_BYTES,
            is_cell_busy: false,
            rate_limited_until: None,
        }
    }
}

impl FlowControl {
    fn has_capacity(&self, charged_bytes: u64) -> bool {
        self.in_flight_bytes == 0 || self.in_flight_bytes + charged_bytes <= self.window_bytes
    }
}

impl Default for InFlightWindow {
    fn default() -> Self {
        Self::new(&Budgets::default())
    }
}

impl InFlightWindow {
    /// Creates the shared budgets of a worker in a process that has `process_budgets`.
    pub fn new(process_budgets: &Budgets) -> Self {
        Self { memory_bytes: process_budgets.transfer_bytes, budgets: Arc::default(), job: Arc::default() }
    }

    /// Reduces a limit that is meant for a worker with enough memory.
    fn scale_to_memory(&self, limit: u32) -> u32 {
        let scaled = u64::from(limit).saturating_mul(self.memory_bytes) / u64::from(WORKER_WINDOW_BYTES);
        u32::try_from(scaled).unwrap_or(limit).clamp(1, limit)
    }

    fn budget(&self, budget_key: BudgetKey) -> Arc<Semaphore> {
        let mut budgets = self.budgets.lock();
        if let Some(existing) = budgets.get(&budget_key).and_then(Weak::upgrade) {
            return existing;
        }

        let permit_count = match budget_key {
            BudgetKey::CellPair(..) => self.scale_to_memory(CELL_PAIR_WINDOW_BYTES),
            BudgetKey::Source(_) | BudgetKey::Target(_) => self.scale_to_memory(CELL_WINDOW_BYTES),
            BudgetKey::Worker => self.scale_to_memory(WORKER_WINDOW_BYTES),
            BudgetKey::Batches => self.scale_to_memory(BATCHES_PER_WORKER),
            BudgetKey::Backups => {
                let backups = u32::try_from(self.memory_bytes / MEMORY_BYTES_PER_BACKUP).unwrap_or(u32::MAX);
                backups.clamp(1, BACKUPS_PER_WORKER)
            }
        };

        let semaphore = Arc::new(Semaphore::new(permit_count as usize));
        budgets.retain(|_, existing| existing.strong_count() > 0);
        budgets.insert(budget_key, Arc::downgrade(&semaphore));
        semaphore
    }

    pub(crate) fn chunk_budgets(&self, source: Option<&CellId>, target: &CellId) -> ChunkBudgets {
        let pair = BudgetKey::CellPair(source.cloned(), target.clone());
        let budgets = [pair, BudgetKey::Source(source.cloned()), BudgetKey::Target(target.clone()), BudgetKey::Worker];
        ChunkBudgets(budgets.map(|budget_key| self.budget(budget_key)))
    }

    /// Reserves memory for a batch of several pages of index rows. If this fails, the job continues with single pages.
    pub(crate) fn try_reserve_batch(&self) -> Option<OwnedSemaphorePermit> {
        self.budget(BudgetKey::Batches).try_acquire_owned().ok()
    }

    /// Waits for the memory needed to write a backup. The limit matters because all backups of a fleet may be assigned
    /// to the only worker that can reach their destination.
    pub async fn reserve_backup(&self) -> OwnedSemaphorePermit {
        self.budget(BudgetKey::Backups).acquire_owned().await.expect("budgets are never closed")
    }

    /// The bytes that the job may currently have in flight.
    pub(crate) fn window_bytes(&self) -> u64 {
        self.job.flow_control.lock().window_bytes
    }

    /// Keeps the job's window small while one of its cells is busy with tenant requests. Returns whether the job must
    /// pause to leave capacity for those requests.
    pub(crate) fn set_cell_busy(&self, is_cell_busy: bool) -> bool {
        let mut flow_control = self.job.flow_control.lock();
        flow_control.is_cell_busy = is_cell_busy && !self.job.is_cutover;
        if flow_control.is_cell_busy {
            flow_control.window_bytes = flow_control.window_bytes.min(flow_control.busy_window_bytes);
        }
        flow_control.is_cell_busy
    }
}

impl Throttle {
    /// Creates the throttle for a new job.
    pub fn new(clock: Clock, bytes_per_second: u64, window: &InFlightWindow) -> Self {
        Self { clock, bytes_per_second, window: InFlightWindow { job: Arc::default(), ..window.clone() } }
    }

    /// Returns a throttle for a cutover, during which the account's requests wait. It is not slowed down by other jobs
    /// or busy cells.
    pub fn for_cutover(&self) -> Self {
        let flow_control = FlowControl { window_bytes: JOB_WINDOW_MAX_BYTES, ..FlowControl::default() };
        let job = Arc::new(JobWindowState {
            flow_control: flow_control.into(),
            is_cutover: true,
            ..JobWindowState::default()
        });
        Self {
            clock: self.clock.clone(),
            bytes_per_second: u64::MAX,
            window: InFlightWindow { job, budgets: Arc::default(), memory_bytes: self.window.memory_bytes },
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
        let rate_limited_until = {
            let mut flow_control = self.window.job.flow_control.lock();
            let rate_limited_until =
                flow_control.rate_limited_until.map_or(now, |rate_limited_until| rate_limited_until.max(now))
                    + self.transfer_time(bytes);
            *flow_control.rate_limited_until.insert(rate_limited_until)
        };

        if rate_limited_until > now + RATE_LIMIT_BURST {
            tokio::time::sleep_until(rate_limited_until - RATE_LIMIT_BURST).await;
        }
    }

    /// Waits until a chunk of `len` bytes may be read. Cancel safe.
    pub(crate) async fn admit_chunk(&self, budgets: &ChunkBudgets, len: u32) -> ChunkPermit {
        let job = &self.window.job;
        let charged_bytes = u64::from(len.max(JOB_CHUNK_CHARGE_BYTES_MIN));
        let _admission_guard = job.admission_lock.lock().await;
        self.wait_for_rate_limit(len.into()).await;
        while !job.flow_control.lock().has_capacity(charged_bytes) {
            job.chunk_finished.notified().await;
        }

        // Let other jobs run. Otherwise the first job to wake up would take all the capacity that has become free.
        tokio::task::yield_now().await;
        let pair_window_bytes = self.window.scale_to_memory(CELL_PAIR_WINDOW_BYTES);
        let shared_charge_bytes = len.max(SHARED_CHUNK_CHARGE_BYTES_MIN).min(pair_window_bytes);
        let mut permits = Vec::new();
        for budget in &budgets.0 {
            let permit = Arc::clone(budget).acquire_many_owned(shared_charge_bytes);
            permits.push(permit.await.expect("budgets are never closed"));
        }

        let mut flow_control = job.flow_control.lock();
        flow_control.in_flight_bytes += charged_bytes;
        flow_control.busy_window_bytes = (charged_bytes * *CONCURRENT_CHUNKS.start() as u64)
            .clamp(flow_control.busy_window_bytes, JOB_WINDOW_MAX_BYTES);

        let in_flight_at_admission = flow_control.in_flight_bytes;
        ChunkPermit {
            throttle: self.clone(),
            charged_bytes,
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
    charged_bytes: u64,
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
        let mut flow_control = job.flow_control.lock();
        let peak_in_flight = self.in_flight_at_admission.max(flow_control.in_flight_bytes);
        if elapsed > CALL_DURATION_GOAL * 2 {
            // One slow chunk shrinks the window slightly, but a whole window of slow chunks shrinks it to the minimum.
            flow_control.window_bytes = flow_control
                .window_bytes
                .min(peak_in_flight * 2)
                .saturating_sub(self.charged_bytes * 2)
                .max(self.charged_bytes);
        } else if self.is_stored && elapsed < CALL_DURATION_GOAL && flow_control.window_bytes <= peak_in_flight * 2 {
            let window_max = if flow_control.is_cell_busy { 0 } else { self.throttle.bytes_per_second };
            flow_control.window_bytes = (flow_control.window_bytes + self.charged_bytes)
                .min(window_max.clamp(flow_control.busy_window_bytes, JOB_WINDOW_MAX_BYTES));
        }

        flow_control.in_flight_bytes -= self.charged_bytes;
        job.chunk_finished.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::call::Blob;
    use futures::FutureExt as _;
    use tokio::time::timeout;

    const CHUNK_BYTES: u32 = 4 << 20;

    #[tokio::test(start_paused = true)]
    async fn worker_with_little_memory_runs_one_backup_and_copies_one_chunk_at_a_time() {
        let process_budgets = Budgets { transfer_bytes: 10 << 20, ..Budgets::default() };
        let window = InFlightWindow::new(&process_budgets);
        let _backup = window.reserve_backup().await;
        assert!(window.reserve_backup().now_or_never().is_none());

        let blobs = [Blob { id: 1, len: 1 << 30, chunk_bytes: CHUNK_BYTES }];
        assert_eq!(
            [process_budgets, Budgets::default()].map(|budgets| Blob::chunk_concurrency(&blobs, &budgets)),
            [1, 4]
        );

        let budgets = window.chunk_budgets(None, &"c1".parse().expect("a valid name"));
        let [first_job, second_job] = [(); 2].map(|()| Throttle::new(Clock::system(), u64::MAX, &window));
        let first_chunk = first_job.admit_chunk(&budgets, CHUNK_BYTES).await;
        assert!(timeout(CALL_DURATION_GOAL, second_job.admit_chunk(&budgets, CHUNK_BYTES)).await.is_err());
        drop(first_chunk);
        second_job.admit_chunk(&budgets, CHUNK_BYTES).await;
    }
}
