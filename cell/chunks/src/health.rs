//! Tracks the health of a disk. An error makes the disk suspect, and after too many errors it rejects writes. For its
//! latency, see [`crate::latency`].

use crate::{ReplicaReadError, ReplicaWriteError, disk::is_resource_exhausted, latency::LatencyWindow};
use bulkhead_cell_limits::IO_ERRORS_PER_DISK_MAX;
use parking_lot::Mutex;
use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};
use tokio::{sync::watch, time::Instant};

/// The health of a disk. It returns to `Healthy` only when the disk is reopened.
///
/// ```text
///  Healthy ─► Suspect ─► Failed
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum DiskState {
    #[default]
    Healthy,
    /// The disk has had errors, but is still read and written.
    Suspect { error_count: u32, last_error: String },
    /// The disk has had too many errors. It rejects writes, but is still read.
    Failed { last_error: String },
}

/// Why a disk is out of service.
///
/// ```text
///  Opening ─► in service ◄─► Hung
///     ▲          ├─► Failed ── replaced ──────────────┐
///     │          └─► Missing ─ replaced or remounted ─┤
///     └───────────────────────────────────────────────┘
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DiskOutage {
    #[error("its extents have not been read yet")]
    Opening,
    #[error("it does not respond")]
    Hung,
    /// The disk has failed. Its chunks are still read if there is no other copy.
    #[error("{0}")]
    Failed(String),
    /// An operator took the disk out of service. As with a failed disk, its chunks are read if there is no other copy.
    /// Unlike a failed disk, it is kept open for such reads even after it has been replaced or removed.
    #[error("an operator took it offline")]
    Offline,
    /// The disk was emptied or unmounted.
    #[error("{0}")]
    Missing(String),
}

impl From<DiskOutage> for ReplicaWriteError {
    fn from(outage: DiskOutage) -> Self {
        Self::DiskFailed(outage.to_string())
    }
}

impl From<DiskOutage> for ReplicaReadError {
    fn from(outage: DiskOutage) -> Self {
        Self::Unavailable(format!("a disk is out of service: {outage}"))
    }
}

/// The health of a disk, shared by its writer and readers.
#[derive(Debug)]
pub struct DiskHealth {
    dir: PathBuf,
    state: Mutex<DiskState>,
    outage: watch::Sender<Option<DiskOutage>>,
    /// Whether the disk has no free space except its reserve, which is kept for the metadata index and for compaction.
    is_full: AtomicBool,
    pub sync_latencies: LatencyWindow,
    pub read_latencies: LatencyWindow,
}

impl DiskHealth {
    pub fn new(dir: &Path, now: Instant) -> Self {
        Self {
            dir: dir.to_owned(),
            outage: watch::Sender::new(Some(DiskOutage::Opening)),
            state: Mutex::default(),
            is_full: AtomicBool::new(false),
            sync_latencies: LatencyWindow::new(now),
            read_latencies: LatencyWindow::new(now),
        }
    }

    pub fn state(&self) -> DiskState {
        self.state.lock().clone()
    }

    pub fn outage(&self) -> Option<DiskOutage> {
        self.outage.borrow().clone()
    }

    pub fn is_in_service(&self) -> bool {
        self.outage.borrow().is_none()
    }

    /// Sets the outage to `new_outage` (`None` means in service) if `should_replace` returns true for the current one.
    /// Returns whether it changed.
    pub(crate) fn set_outage_if(
        &self,
        should_replace: impl FnOnce(Option<&DiskOutage>) -> bool,
        new_outage: Option<DiskOutage>,
    ) -> bool {
        self.outage.send_if_modified(|current| {
            let has_changed = *current != new_outage && should_replace(current.as_ref());
            if has_changed {
                *current = new_outage;
            }
            has_changed
        })
    }

    /// Runs `work`, but stops waiting for it when the disk is out of service.
    pub(crate) fn while_in_service<F: Future>(&self, work: F) -> impl Future<Output = Result<F::Output, DiskOutage>> {
        self.run_until_outage(|_| true, work)
    }

    /// Like [`DiskHealth::while_in_service`], but also runs `work` on a disk that has failed or that an operator has
    /// taken offline.
    pub(crate) fn while_readable<F: Future>(&self, work: F) -> impl Future<Output = Result<F::Output, DiskOutage>> {
        self.run_until_outage(|outage| !matches!(outage, DiskOutage::Failed(_) | DiskOutage::Offline), work)
    }

    async fn run_until_outage<F: Future>(
        &self,
        should_abort: fn(&DiskOutage) -> bool,
        work: F,
    ) -> Result<F::Output, DiskOutage> {
        let mut outage_receiver = self.outage.subscribe();
        let blocking_outage =
            async { outage_receiver.wait_for(|outage| outage.as_ref().is_some_and(should_abort)).await.ok()?.clone() };
        tokio::select! {
            biased;
            Some(outage) = blocking_outage => Err(outage),
            outcome = work => Ok(outcome),
        }
    }

    /// Returns whether only the reserved space was left on the disk when a write last checked its free space.
    pub fn is_full(&self) -> bool {
        self.is_full.load(Relaxed)
    }

    /// Sets whether only the reserved space is left on the disk, and logs any change.
    pub fn set_full(&self, is_full: bool) {
        if self.is_full.swap(is_full, Relaxed) != is_full {
            let dir = self.dir.display();
            if is_full {
                tracing::warn!(%dir, "the chunk disk has reached its reserve: it takes no more writes");
            } else {
                tracing::info!(%dir, "the chunk disk has room again");
            }
        }
    }

    /// Records an I/O error. Running out of space or file descriptors makes the disk suspect, but does not count
    /// towards the limit at which it rejects writes.
    pub fn record_error(&self, operation: &'static str, error: &io::Error) {
        tracing::error!(dir = %self.dir.display(), what = operation, %error, "the chunk disk is suspect");
        metrics::counter!("bulkhead_chunk_disk_errors_total").increment(1);
        if is_resource_exhausted(error) {
            return self.mark_suspect(&format!("{operation}: {error}"));
        }
        metrics::gauge!("bulkhead_chunk_disk_suspect").set(1.0);
        let mut state = self.state.lock();
        *state = state.after_error(format!("{operation}: {error}"));
    }

    /// Marks the disk as suspect, for example because a chunk could not be read or failed verification. This does not
    /// count towards the limit at which the disk rejects writes.
    pub fn mark_suspect(&self, reason: &str) {
        metrics::gauge!("bulkhead_chunk_disk_suspect").set(1.0);
        let mut state = self.state.lock();
        if *state == DiskState::Healthy {
            *state = DiskState::Suspect { error_count: 0, last_error: reason.to_owned() };
        }
    }

    /// Checks that the disk accepts writes.
    ///
    /// # Errors
    /// Returns [`ReplicaWriteError::DiskFailed`] if the disk has had too many errors.
    pub fn check_writable(&self) -> Result<(), ReplicaWriteError> {
        match &*self.state.lock() {
            DiskState::Healthy | DiskState::Suspect { .. } => Ok(()),
            DiskState::Failed { last_error } => {
                Err(ReplicaWriteError::DiskFailed(format!("too many disk errors, most recently: {last_error}")))
            }
        }
    }
}

impl DiskState {
    fn after_error(&self, error: String) -> Self {
        let error_count = match self {
            Self::Healthy => 1,
            Self::Suspect { error_count, .. } => error_count + 1,
            Self::Failed { .. } => return Self::Failed { last_error: error },
        };

        if error_count < IO_ERRORS_PER_DISK_MAX {
            Self::Suspect { error_count, last_error: error }
        } else {
            Self::Failed { last_error: error }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn disk_with_too_many_errors_rejects_writes() {
        let health = DiskHealth::new(Path::new("chunks"), Clock::system().now());
        for _ in 1..IO_ERRORS_PER_DISK_MAX {
            health.record_error("testing", &io::Error::other("EIO"));
            assert_eq!(health.check_writable(), Ok(()));
        }
        health.record_error("testing", &io::Error::other("EIO"));
        assert!(matches!(health.check_writable(), Err(ReplicaWriteError::DiskFailed(_))));
    }
}
