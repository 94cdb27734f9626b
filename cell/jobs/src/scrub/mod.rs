//! Scrub: reads every chunk of this node from the medium and verifies it, once within a period. A damaged one goes to repair.
//!
//! A pass over all chunks takes at most half the period, and the next begins half a period after it began, so that no chunk waits longer
//! than the period. Reads are spread evenly over that time. They are faster while tenants do not use the disk, but never faster than a
//! bound. Each disk has its own passes, which follow the order of its extents and yield to tenants' latency.

mod disk;
mod saved;

#[cfg(test)]
mod tests;

use super::{Context, Job, Progress, figures::Scrub as Counts, per_disk::PerDisk};
use disk::{DiskScrub, Shared};
use parking_lot::Mutex;
use std::{path::PathBuf, sync::Arc, time::Duration};

pub struct Scrub {
    shared: Arc<Shared>,
    disks: PerDisk<DiskScrub>,
}

impl Scrub {
    /// Every chunk is read within `period`. Progress is saved next to `path`, the file of older builds.
    pub fn new(cx: Context, period: Duration, path: PathBuf) -> Self {
        let Context { chunks, figures, tenants, env, .. } = cx;
        let is_busy = Box::new(move || tenants.use_node());
        Self::with(Shared { chunks, figures, env, is_busy, period, path, counts: Mutex::default() })
    }

    fn with(shared: Shared) -> Self {
        Self {
            disks: PerDisk::new(Arc::clone(shared.chunks.local()), shared.env.clock.clone()),
            shared: Arc::new(shared),
        }
    }
}

impl Job for Scrub {
    const NAME: &'static str = "scrub";
    const RETRY_MAX: Duration = Duration::ZERO;
    type Error = String;

    async fn step(&mut self) -> Result<Duration, String> {
        let outcome = self.disks.step(|disk| DiskScrub::new(Arc::clone(&self.shared), disk)).await;
        self.shared.publish();
        outcome
    }

    fn progress(&self) -> Progress {
        let Counts { began, read, of, damaged, .. } = self.shared.figures.snapshot().scrub;
        let doing = if began.is_some() { "verifying all chunks" } else { "waiting for the next pass" };
        Progress { doing: doing.to_owned(), counts: vec![("read", read), ("of", of), ("damaged", damaged)] }
    }
}
