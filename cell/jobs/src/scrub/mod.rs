//! Scrub: reads every chunk of this node from its disk and verifies it, once per period. Damaged chunks are queued for
//! repair.
//!
//! A pass over all chunks takes at most half the period, and passes start half a period apart, so that no chunk waits
//! longer than the period. Reads are spread evenly over that time. They are faster while tenants do not use the disk,
//! but never exceed a maximum rate. Each disk has its own passes, which follow the order of its extents and slow down
//! to protect tenants' latency.

mod disk;
mod saved_progress;

#[cfg(test)]
mod tests;

use super::{Job, JobContext, JobProgress, per_disk::PerDiskWorkers, stats::ScrubStats as DiskScrubStats};
use disk::{DiskScrub, SharedScrubState};
use parking_lot::Mutex;
use std::{path::PathBuf, sync::Arc, time::Duration};

pub struct Scrub {
    shared: Arc<SharedScrubState>,
    disk_workers: PerDiskWorkers<DiskScrub>,
}

impl Scrub {
    /// Creates a job that reads every chunk within `period`. `legacy_path` is the progress file of older builds; each
    /// disk's progress is saved next to it.
    pub fn new(cx: JobContext, period: Duration, legacy_path: PathBuf) -> Self {
        let JobContext { chunks, stats, tenant_load, env, .. } = cx;
        let is_busy = Box::new(move || tenant_load.is_node_busy());
        Self::from_shared(SharedScrubState {
            chunks,
            stats,
            env,
            is_node_busy: is_busy,
            period,
            legacy_progress_path: legacy_path,
            disk_stats: Mutex::default(),
        })
    }

    fn from_shared(shared: SharedScrubState) -> Self {
        Self {
            disk_workers: PerDiskWorkers::new(Arc::clone(shared.chunks.local_store()), shared.env.clock.clone()),
            shared: Arc::new(shared),
        }
    }
}

impl Job for Scrub {
    const NAME: &'static str = "scrub";
    const RETRY_DELAY_MAX: Duration = Duration::ZERO;
    type Error = String;

    async fn step(&mut self) -> Result<Duration, String> {
        let outcome = self.disk_workers.step(|disk| DiskScrub::new(Arc::clone(&self.shared), disk)).await;
        self.shared.publish_stats();
        outcome
    }

    fn progress(&self) -> JobProgress {
        let DiskScrubStats { started_at, chunks_read: read, chunks_total: total, chunks_damaged: damaged, .. } =
            self.shared.stats.snapshot().scrub;
        let activity = if started_at.is_some() { "verifying all chunks" } else { "waiting for the next pass" };
        JobProgress { activity: activity.to_owned(), counts: vec![("read", read), ("of", total), ("damaged", damaged)] }
    }
}
