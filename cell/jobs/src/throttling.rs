//! Measures the load that tenants put on this node, and limits the rate of background work.
//!
//! Each disk also has a rate limiter of its own, in [`bulkhead_cell_chunks::io_pacer`].

use bulkhead_cell_admission::AdmissionGate;
use bulkhead_cell_chunks::ChunkStore;
use bulkhead_cell_limits::{BUSY_OPERATIONS_PER_SECOND, BUSY_SAMPLE_INTERVAL, TENANT_LOAD_PERCENT_MAX};
use bulkhead_service::env::Clock;
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::time::Instant;

/// How much tenants use this node. Cheap to clone.
#[derive(Clone)]
pub struct TenantLoad {
    admission: AdmissionGate,
    chunks: ChunkStore,
    clock: Clock,
    activity: Arc<Mutex<DiskActivity>>,
}

impl TenantLoad {
    pub fn new(admission: AdmissionGate, chunks: ChunkStore, clock: Clock) -> Self {
        let activity = Arc::new(Mutex::new(DiskActivity::new(clock.now(), chunks.foreground_operation_count())));
        Self { admission, chunks, clock, activity }
    }

    /// Returns whether tenant requests are keeping this node's disks busy.
    fn is_disk_busy(&self) -> bool {
        self.activity.lock().is_busy(self.clock.now(), self.chunks.foreground_operation_count())
    }

    /// Returns whether tenant requests are keeping the disks busy, or are using much of the node's admission capacity.
    pub fn is_node_busy(&self) -> bool {
        self.is_disk_busy() || self.admission.utilisation_percent() > TENANT_LOAD_PERCENT_MAX
    }

    /// Whether tenants' requests have to wait for admission. The cause may be the CPU or the network, which the disks'
    /// own rate limiters do not detect.
    pub fn is_node_saturated(&self) -> bool {
        self.admission.utilisation_percent() >= 100
    }
}

/// Detects whether tenants use a disk, from the rate of their operations.
#[derive(Debug)]
struct DiskActivity {
    sampled_at: Instant,
    operation_count: u64,
    is_busy: bool,
}

impl DiskActivity {
    fn new(now: Instant, operation_count: u64) -> Self {
        Self { sampled_at: now, operation_count, is_busy: true }
    }

    /// Whether the disk was busy at the last sample. Takes a new sample if [`BUSY_SAMPLE_INTERVAL`] has passed.
    /// `operation_count` never decreases.
    fn is_busy(&mut self, now: Instant, operation_count: u64) -> bool {
        let elapsed = now.saturating_duration_since(self.sampled_at);
        if elapsed >= BUSY_SAMPLE_INTERVAL {
            let new_operations = operation_count.saturating_sub(self.operation_count);
            self.is_busy =
                u128::from(new_operations) * 1_000 > u128::from(BUSY_OPERATIONS_PER_SECOND) * elapsed.as_millis();
            self.sampled_at = now;
            self.operation_count = operation_count;
        }

        self.is_busy
    }
}

/// Spaces operations so that a rate is kept on average.
#[derive(Debug)]
pub struct Throttle {
    next_start_at: Instant,
}

impl Throttle {
    pub fn new(now: Instant) -> Self {
        Self { next_start_at: now }
    }

    /// Returns the time at which the next operation may start. The operation after it starts at least `pause` later.
    /// Unused time does not accumulate.
    pub fn reserve_start_time(&mut self, now: Instant, pause: Duration) -> Instant {
        let start_at = self.next_start_at.max(now);
        self.next_start_at = start_at + pause;
        start_at
    }
}

/// Returns the time that `bytes` take at the given rate.
pub fn duration_at_rate(bytes: u64, bytes_per_second: u64) -> Duration {
    Duration::from_nanos(
        (u128::from(bytes) * 1_000_000_000 / u128::from(bytes_per_second.max(1))).min(u128::from(u64::MAX)) as u64,
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::Env;

    #[test]
    fn disk_is_busy_above_a_rate_and_is_sampled_once_per_interval() {
        let now = Env::system().clock.now();
        let mut activity = DiskActivity::new(now, 100);
        assert!(activity.is_busy(now, 100), "a disk counts as busy until the first sample");
        assert!(!activity.is_busy(now + BUSY_SAMPLE_INTERVAL, 100));
        assert!(
            !activity.is_busy(now + BUSY_SAMPLE_INTERVAL, 1_000),
            "the previous sample is used until the interval has passed"
        );

        let busy_operations = 100 + BUSY_OPERATIONS_PER_SECOND * BUSY_SAMPLE_INTERVAL.as_secs() + 1;
        assert!(activity.is_busy(now + BUSY_SAMPLE_INTERVAL * 2, busy_operations));
        assert!(!activity.is_busy(now + BUSY_SAMPLE_INTERVAL * 3, busy_operations + 1));
    }

    #[test]
    fn throttle_keeps_the_rate_and_does_not_catch_up() {
        let now = Env::system().clock.now();
        let mut throttle = Throttle::new(now);
        let one_second = duration_at_rate(4 << 20, 4 << 20);
        assert_eq!(one_second, Duration::from_secs(1));
        assert_eq!(throttle.reserve_start_time(now, one_second), now);
        assert_eq!(throttle.reserve_start_time(now, one_second), now + one_second);

        let late = now + one_second * 10;
        assert_eq!(throttle.reserve_start_time(late, one_second), late);
        assert_eq!(throttle.reserve_start_time(late, one_second), late + one_second);
    }
}
