//! Paces the background work of one disk by the latency that tenants see on it.
//!
//! Background operations share a window. A window of one operation uses all the time that a spinning disk has to
//! spare. The window grows beyond that while the disk responds quickly. When tenants' latency approaches their
//! objective it shrinks to a fraction of an operation, and the disk rests between background operations.

use bulkhead_cell_limits::{
    BACKGROUND_BYTES_PER_SECOND_MIN, BACKGROUND_OPERATIONS_MAX, DEFAULT_LATENCY_OBJECTIVE, PACE_INTERVAL,
};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::time::Duration;
use tokio::{
    sync::Notify,
    time::{Instant, sleep_until},
};

/// A window of one operation. Windows are counted in fractions of it.
const ONE_OPERATION: u32 = 8;

/// Whose work an operation is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Class {
    /// A tenant waits for it. It starts at once, and its latency sets the pace.
    Foreground,
    /// Maintenance, which waits for its turn.
    Background,
    /// Maintenance that must not wait, such as the repair of a chunk with one copy left.
    Urgent,
}

/// Admits the background operations of one disk.
pub struct Pacer {
    clock: Clock,
    state: Mutex<State>,
    /// Held by the next background operation, so that operations start in the order of their arrival.
    line: tokio::sync::Mutex<()>,
    finished: Notify,
}

struct State {
    objective: Duration,
    window: u32,
    running: u32,
    rest_until: Instant,
    adjusted: Instant,
    observed: Observed,
}

/// The operations since the window was last adjusted.
#[derive(Default)]
struct Observed {
    foreground: u64,
    /// Foreground operations that took over half the objective. The other half is for the rest of the request.
    slow: u64,
    /// The longest operation of any class, which predicts the delay of a tenant who arrives at an unused disk.
    longest: Duration,
    filled_window: bool,
}

impl Observed {
    fn next_window(&self, window: u32, objective: Duration) -> u32 {
        if self.slow * 100 > self.foreground {
            (window / 2).clamp(1, ONE_OPERATION)
        } else if window < ONE_OPERATION {
            window + 1
        } else if self.longest > objective / 4 {
            (window / 2).max(ONE_OPERATION)
        } else if self.filled_window {
            (window + ONE_OPERATION).min(BACKGROUND_OPERATIONS_MAX * ONE_OPERATION)
        } else {
            window
        }
    }
}

/// An operation in progress. Dropping it records its latency.
pub struct Turn<'a> {
    pacer: &'a Pacer,
    class: Class,
    bytes: u64,
    began: Instant,
}

impl Pacer {
    pub fn new(clock: Clock) -> Self {
        let now = clock.now();
        let state = State {
            objective: DEFAULT_LATENCY_OBJECTIVE,
            window: ONE_OPERATION,
            running: 0,
            rest_until: now,
            adjusted: now,
            observed: Observed::default(),
        };
        Self { clock, state: Mutex::new(state), line: tokio::sync::Mutex::default(), finished: Notify::new() }
    }

    /// Sets the p99 latency that the cell promises to tenants.
    pub fn set_objective(&self, objective: Duration) {
        self.state.lock().objective = objective;
    }

    /// Waits until an operation on `bytes` may start. Only background operations wait, and they must not hold another
    /// turn of this disk. Cancel safe.
    pub async fn turn(&self, class: Class, bytes: u64) -> Turn<'_> {
        if class == Class::Background {
            let _first = self.line.lock().await;
            while self.state.lock().is_full() {
                self.finished.notified().await;
            }
            let rest_until = self.state.lock().rest_until;
            if rest_until > self.clock.now() {
                sleep_until(rest_until).await;
            }
            let mut state = self.state.lock();
            state.running += 1;
            state.observed.filled_window |= state.is_full();
        }
        Turn { pacer: self, class, bytes, began: self.clock.now() }
    }
}

impl State {
    fn is_full(&self) -> bool {
        self.running >= (self.window / ONE_OPERATION).max(1)
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        let now = self.pacer.clock.now();
        let took = now.saturating_duration_since(self.began);
        let state = &mut *self.pacer.state.lock();
        state.observed.longest = state.observed.longest.max(took);
        match self.class {
            Class::Foreground => {
                state.observed.foreground += 1;
                state.observed.slow += u64::from(took > state.objective / 2);
            }
            Class::Background => {
                let rest = took * ONE_OPERATION.saturating_sub(state.window) / state.window;
                let longest_rest = self.bytes.saturating_mul(1_000_000) / BACKGROUND_BYTES_PER_SECOND_MIN;
                state.rest_until = now + rest.min(Duration::from_micros(longest_rest));
                state.running -= 1;
                self.pacer.finished.notify_one();
            }
            Class::Urgent => {}
        }
        if now >= state.adjusted + PACE_INTERVAL {
            state.window = std::mem::take(&mut state.observed).next_window(state.window, state.objective);
            state.adjusted = now;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use tokio::time::{sleep, timeout};

    /// Counts the operations of 10 ms that 32 workers finish in 20 seconds, while a tenant sees `tenant_ms`.
    async fn finished(pacer: &Pacer, class: Class, tenant_ms: u64) -> u32 {
        let count = Cell::new(0);
        let repeat = async |class, milliseconds| loop {
            let _turn = pacer.turn(class, 4 << 20).await;
            sleep(Duration::from_millis(milliseconds)).await;
            count.set(count.get() + u32::from(class != Class::Foreground));
        };
        let workers = (0..32).map(|_| repeat(class, 10)).chain([repeat(Class::Foreground, tenant_ms)]);
        assert!(timeout(Duration::from_secs(20), futures::future::join_all(workers)).await.is_err());
        count.get()
    }

    #[tokio::test(start_paused = true)]
    async fn background_work_follows_the_latency_of_tenants_and_never_stops() {
        let pacer = Pacer::new(Clock::system());
        for (class, tenant_ms, expected) in [
            (Class::Background, 100, 1_900..2_100),
            (Class::Background, 200, 200..400),
            (Class::Urgent, 200, 63_000..65_000),
            (Class::Background, 5, 24_000..32_000),
        ] {
            let count = finished(&pacer, class, tenant_ms).await;
            assert!(expected.contains(&count), "{class:?} at {tenant_ms} ms: {count}");
        }
    }
}
