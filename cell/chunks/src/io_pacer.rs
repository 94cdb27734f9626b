//! Throttles the background work of one disk according to the latency of tenant requests on that disk.
//!
//! Background operations share a concurrency limit, called the window. A window of one operation uses all the spare
//! time of a spinning disk. The window grows beyond that while the disk responds quickly. When tenant latency
//! approaches the latency objective, the window shrinks to a fraction of an operation, which means that the disk pauses
//! between background operations.

use bulkhead_cell_limits::{
    BACKGROUND_BYTES_PER_SECOND_MIN, BACKGROUND_OPERATIONS_MAX, DEFAULT_LATENCY_OBJECTIVE, PACE_ADJUST_INTERVAL,
};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// The window size that allows one concurrent operation. Windows are fixed-point numbers in eighths of an operation, so
/// that they can be smaller than one.
const WINDOW_UNITS_PER_OPERATION: u32 = 8;

/// The priority class of a disk operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum IoClass {
    /// A tenant request. It starts immediately, and its latency determines how much background work is throttled.
    Foreground,
    /// Maintenance work, which waits for a permit from the pacer.
    Background,
    /// Maintenance that must not wait, such as the repair of a chunk with one copy left.
    Urgent,
}

/// Admits the background operations of one disk.
pub struct Pacer {
    clock: Clock,
    state: Mutex<State>,
    /// A fair lock that the next background operation holds while it waits, so that operations start in the order of
    /// their arrival.
    arrival_order_lock: tokio::sync::Mutex<()>,
    operation_finished: Notify,
}

struct State {
    latency_objective: Duration,
    window: u32,
    running_count: u32,
    pause_until: Instant,
    adjusted_at: Instant,
    interval_stats: IntervalStats,
}

/// Statistics of the operations that have finished since the window was last adjusted.
#[derive(Default)]
struct IntervalStats {
    foreground_count: u64,
    /// The number of foreground operations that took more than half of the latency objective. The other half is left
    /// for the rest of the tenant's request.
    slow_foreground_count: u64,
    /// The latency of the slowest operation of any class. Even without tenant traffic, it estimates how long a tenant
    /// request would have to wait for the disk.
    max_latency: Duration,
    was_window_full: bool,
}

impl IntervalStats {
    fn next_window_size(&self, window: u32, latency_objective: Duration) -> u32 {
        if self.slow_foreground_count * 100 > self.foreground_count {
            (window / 2).clamp(1, WINDOW_UNITS_PER_OPERATION)
        } else if window < WINDOW_UNITS_PER_OPERATION {
            window + 1
        } else if self.max_latency > latency_objective / 4 {
            (window / 2).max(WINDOW_UNITS_PER_OPERATION)
        } else if self.was_window_full {
            (window + WINDOW_UNITS_PER_OPERATION).min(BACKGROUND_OPERATIONS_MAX * WINDOW_UNITS_PER_OPERATION)
        } else {
            window
        }
    }
}

/// An operation in progress. Dropping it records its latency.
pub struct PacerPermit<'a> {
    pacer: &'a Pacer,
    class: IoClass,
    bytes: u64,
    started_at: Instant,
}

impl Pacer {
    pub fn new(clock: Clock) -> Self {
        let now = clock.now();
        let state = State {
            latency_objective: DEFAULT_LATENCY_OBJECTIVE,
            window: WINDOW_UNITS_PER_OPERATION,
            running_count: 0,
            pause_until: now,
            adjusted_at: now,
            interval_stats: IntervalStats::default(),
        };

        Self {
            clock,
            state: Mutex::new(state),
            arrival_order_lock: tokio::sync::Mutex::default(),
            operation_finished: Notify::new(),
        }
    }

    /// Sets the p99 latency that the cell promises to tenants.
    pub fn set_latency_objective(&self, latency_objective: Duration) {
        self.state.lock().latency_objective = latency_objective;
    }

    /// Waits until an operation that transfers `bytes` may start. Only background operations wait, and their callers
    /// must not already hold a permit for this disk. This function is cancel safe.
    pub async fn acquire(&self, class: IoClass, bytes: u64) -> PacerPermit<'_> {
        if class == IoClass::Background {
            let _arrival_order_guard = self.arrival_order_lock.lock().await;
            while self.state.lock().is_window_full() {
                self.operation_finished.notified().await;
            }

            let pause_until = self.state.lock().pause_until;
            if pause_until > self.clock.now() {
                sleep_until(pause_until).await;
            }

            let mut state = self.state.lock();
            state.running_count += 1;
            state.interval_stats.was_window_full |= state.is_window_full();
        }

        PacerPermit { pacer: self, class, bytes, started_at: self.clock.now() }
    }
}

impl State {
    fn is_window_full(&self) -> bool {
        self.running_count >= (self.window / WINDOW_UNITS_PER_OPERATION).max(1)
    }
}

impl Drop for PacerPermit<'_> {
    fn drop(&mut self) {
        let now = self.pacer.clock.now();
        let latency = now.saturating_duration_since(self.started_at);
        let state = &mut *self.pacer.state.lock();
        state.interval_stats.max_latency = state.interval_stats.max_latency.max(latency);
        match self.class {
            IoClass::Foreground => {
                state.interval_stats.foreground_count += 1;
                state.interval_stats.slow_foreground_count += u64::from(latency > state.latency_objective / 2);
            }
            IoClass::Background => {
                let pause = latency * WINDOW_UNITS_PER_OPERATION.saturating_sub(state.window) / state.window;
                let max_pause_micros = self.bytes.saturating_mul(1_000_000) / BACKGROUND_BYTES_PER_SECOND_MIN;
                state.pause_until = now + pause.min(Duration::from_micros(max_pause_micros));
                state.running_count -= 1;
                self.pacer.operation_finished.notify_one();
            }
            IoClass::Urgent => {}
        }

        if now >= state.adjusted_at + PACE_ADJUST_INTERVAL {
            state.window =
                std::mem::take(&mut state.interval_stats).next_window_size(state.window, state.latency_objective);
            state.adjusted_at = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use tokio::time::{sleep, timeout};

    /// Runs 32 workers for 20 seconds and returns how many operations of `class` they finish. Each of these operations
    /// takes 10 ms. A tenant meanwhile runs operations that take `tenant_latency_ms` each.
    async fn count_finished(pacer: &Pacer, class: IoClass, tenant_latency_ms: u64) -> u32 {
        let count = Cell::new(0);
        let run_operations = async |class, latency_ms| loop {
            let _permit = pacer.acquire(class, 4 << 20).await;
            sleep(Duration::from_millis(latency_ms)).await;
            count.set(count.get() + u32::from(class != IoClass::Foreground));
        };

        let workers =
            (0..32).map(|_| run_operations(class, 10)).chain([run_operations(IoClass::Foreground, tenant_latency_ms)]);
        assert!(timeout(Duration::from_secs(20), futures::future::join_all(workers)).await.is_err());
        count.get()
    }

    #[tokio::test(start_paused = true)]
    async fn background_work_slows_with_tenant_latency_but_never_stops() {
        let pacer = Pacer::new(Clock::system());
        for (class, tenant_latency_ms, expected) in [
            (IoClass::Background, 100, 1_900..2_100),
            (IoClass::Background, 200, 200..400),
            (IoClass::Urgent, 200, 63_000..65_000),
            (IoClass::Background, 5, 24_000..32_000),
        ] {
            let count = count_finished(&pacer, class, tenant_latency_ms).await;
            assert!(expected.contains(&count), "{class:?} at {tenant_latency_ms} ms: {count}");
        }
    }
}
