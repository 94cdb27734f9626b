//! Health of a disk: an error makes it suspect, and too many errors stop its writes. For its latency see [`crate::latency`].

use crate::{NodeError, disk::is_of_further_disk, latency::Window};
use bulkhead_cell_limits::EXTENT_FAILURES_MAX;
use parking_lot::Mutex;
use std::{
    io,
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};
use tokio::time::Instant;

/// Health of the disk.
///
/// ```text
///  Healthy ─► Suspect ─► Failed      back to Healthy only by a restart
/// ```
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum DiskState {
    #[default]
    Healthy,
    /// Reads and writes continue.
    Suspect { failures: u32, last: String },
    /// Only reads continue.
    Failed { last: String },
}

/// Shared by the disk's writer and readers.
#[derive(Debug)]
pub struct DiskHealth {
    state: Mutex<DiskState>,
    /// Whether ordinary writes would use the reserve.
    full: AtomicBool,
    pub syncs: Window,
    pub reads: Window,
}

impl DiskHealth {
    pub fn new(now: Instant) -> Self {
        Self { state: Mutex::default(), full: AtomicBool::new(false), syncs: Window::new(now), reads: Window::new(now) }
    }

    pub fn state(&self) -> DiskState {
        self.state.lock().clone()
    }

    /// Whether the disk was at its reserve when a write last looked for room.
    pub fn is_full(&self) -> bool {
        self.full.load(Relaxed)
    }

    /// Sets whether ordinary writes have reached the reserve.
    pub fn set_full(&self, full: bool) {
        if self.full.swap(full, Relaxed) != full {
            metrics::gauge!("bulkhead_chunk_disk_full").set(if full { 1.0 } else { 0.0 });
            if full {
                tracing::warn!("the chunk disk has reached its reserve: it takes no more writes");
            } else {
                tracing::info!("the chunk disk has room again");
            }
        }
    }

    /// Counts an I/O error. One of a further disk stops no writes: they go to the other disks.
    pub fn failed(&self, what: &'static str, error: &io::Error) {
        tracing::error!(what, %error, "the chunk disk is suspect");
        metrics::counter!("bulkhead_chunk_disk_errors_total").increment(1);
        if is_of_further_disk(error) {
            return self.damaged(&format!("{what}: {error}"));
        }
        metrics::gauge!("bulkhead_chunk_disk_suspect").set(1.0);
        let mut state = self.state.lock();
        *state = state.after(format!("{what}: {error}"));
    }

    /// Notes a copy that could not be read or did not verify. Writes continue.
    pub fn damaged(&self, why: &str) {
        metrics::gauge!("bulkhead_chunk_disk_suspect").set(1.0);
        let mut state = self.state.lock();
        if *state == DiskState::Healthy {
            *state = DiskState::Suspect { failures: 0, last: why.to_owned() };
        }
    }

    /// # Errors
    /// [`NodeError::Disk`] when the disk takes no more writes.
    pub fn writable(&self) -> Result<(), NodeError> {
        match &*self.state.lock() {
            DiskState::Healthy | DiskState::Suspect { .. } => Ok(()),
            DiskState::Failed { last } => Err(NodeError::Disk(format!("too many disk errors, most recently: {last}"))),
        }
    }
}

impl DiskState {
    fn after(&self, failure: String) -> Self {
        let failures = match self {
            Self::Healthy => 1,
            Self::Suspect { failures, .. } => failures + 1,
            Self::Failed { .. } => return Self::Failed { last: failure },
        };
        if failures < EXTENT_FAILURES_MAX {
            Self::Suspect { failures, last: failure }
        } else {
            Self::Failed { last: failure }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_service::env::Clock;

    #[test]
    fn a_disk_that_fails_too_often_takes_no_more_writes() {
        let health = DiskHealth::new(Clock::system().now());
        for _ in 1..EXTENT_FAILURES_MAX {
            health.failed("testing", &io::Error::other("EIO"));
            assert_eq!(health.writable(), Ok(()));
        }
        health.failed("testing", &io::Error::other("EIO"));
        assert!(matches!(health.writable(), Err(NodeError::Disk(_))));
    }
}
