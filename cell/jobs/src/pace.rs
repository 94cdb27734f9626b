//! Rate limits of background work, and tenants' load on the node as a whole.
//!
//! Each disk is paced separately, by [`bulkhead_cell_chunks::pace`].

use bulkhead_cell_admission::Admission;
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_cell_limits::{BUSY_LOOK, BUSY_OPERATIONS_PER_SECOND, USED_PERCENT_MAX};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// How much tenants use this node. Cheap to clone.
#[derive(Clone)]
pub struct Tenants {
    admission: Admission,
    chunks: ChunkStore,
    clock: Clock,
    activity: Arc<Mutex<Activity>>,
}

impl Tenants {
    pub fn new(admission: Admission, chunks: ChunkStore, clock: Clock) -> Self {
        let activity = Arc::new(Mutex::new(Activity::new(clock.now(), chunks.operations())));
        Self { admission, chunks, clock, activity }
    }

    /// Whether they use the disk of this node.
    fn use_disk(&self) -> bool {
        self.activity.lock().is_busy(self.clock.now(), self.chunks.operations())
    }

    /// Whether they use the disk, or much of the node.
    pub fn use_node(&self) -> bool {
        self.use_disk() || self.admission.utilisation() > USED_PERCENT_MAX
    }

    /// Whether their requests queue for admission. The cause may be the CPU or the network, which no disk notices.
    pub fn saturate_node(&self) -> bool {
        self.admission.utilisation() >= 100
    }
}

/// Whether tenants use a disk, by the rate of their operations.
#[derive(Debug)]
struct Activity {
    at: Instant,
    operations: u64,
    is_busy: bool,
}

impl Activity {
    fn new(now: Instant, operations: u64) -> Self {
        Self { at: now, operations, is_busy: true }
    }

    /// Whether the disk was busy when it was last looked at, which is now if [`BUSY_LOOK`] has passed. `operations` never decreases.
    fn is_busy(&mut self, now: Instant, operations: u64) -> bool {
        let elapsed = now.saturating_duration_since(self.at);
        if elapsed >= BUSY_LOOK {
            let since = operations.saturating_sub(self.operations);
            self.is_busy = u128::from(since) * 1_000 > u128::from(BUSY_OPERATIONS_PER_SECOND) * elapsed.as_millis();
            self.at = now;
            self.operations = operations;
        }
        self.is_busy
    }
}

/// Spaces operations so that a rate is kept on average.
#[derive(Debug)]
pub struct Throttle {
    next: Instant,
}

impl Throttle {
    pub fn new(now: Instant) -> Self {
        Self { next: now }
    }

    /// When the next operation may begin. The one after it begins at least `pause` later. Unused time is not caught up.
    pub fn slot(&mut self, now: Instant, pause: Duration) -> Instant {
        let at = self.next.max(now);
        self.next = at + pause;
        at
    }
}

/// How long `bytes` take at a rate.
pub fn at_rate(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_nanos(
        (u128::from(bytes) * 1_000_000_000 / u128::from(bytes_per_second.max(1))).min(u128::from(u64::MAX)) as u64,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;

    #[test]
    fn a_disk_is_busy_from_a_rate_on_and_not_before_it_is_looked_at() {
        let now = Env::system().clock.now();
        let mut activity = Activity::new(now, 100);
        assert!(activity.is_busy(now, 100), "not known yet");
        assert!(!activity.is_busy(now + BUSY_LOOK, 100));
        assert!(!activity.is_busy(now + BUSY_LOOK, 1_000), "too early to look again");
        let many = 100 + BUSY_OPERATIONS_PER_SECOND * BUSY_LOOK.as_secs() + 1;
        assert!(activity.is_busy(now + BUSY_LOOK * 2, many));
        assert!(!activity.is_busy(now + BUSY_LOOK * 3, many + 1));
    }

    #[test]
    fn a_rate_is_kept_and_what_was_missed_is_not_made_up_for() {
        let now = Env::system().clock.now();
        let mut throttle = Throttle::new(now);
        let second = at_rate(4 << 20, 4 << 20);
        assert_eq!(second, Duration::from_secs(1));
        assert_eq!(throttle.slot(now, second), now);
        assert_eq!(throttle.slot(now, second), now + second);
        let late = now + second * 10;
        assert_eq!(throttle.slot(late, second), late);
        assert_eq!(throttle.slot(late, second), late + second);
    }
}
