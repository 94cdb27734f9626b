//! Health of a disk: an error makes it suspect, and too many errors stop its writes. For its latency see [`crate::latency`].

use crate::{NodeError, ReadError, disk::is_shortage, latency::Window};
use bulkhead_cell_limits::EXTENT_FAILURES_MAX;
use parking_lot::Mutex;
use std::{
    io,
    path::{Path, PathBuf},
    sync::atomic::{AtomicBool, Ordering::Relaxed},
};
use tokio::{sync::watch, time::Instant};

/// Health of the disk.
///
/// ```text
///  Healthy ─► Suspect ─► Failed      back to Healthy only by reopening the disk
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

/// Why a disk is out of service.
///
/// ```text
///  Opening ─► in service ◄─► Hung
///     ▲          ├─► Failed ── replaced ──────────────┐
///     │          └─► Missing ─ replaced, or is back ──┤
///     └───────────────────────────────────────────────┘
/// ```
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Outage {
    #[error("its extents have not been read yet")]
    Opening,
    #[error("it does not respond")]
    Hung,
    /// Its chunks are still read if there is no other copy.
    #[error("{0}")]
    Failed(String),
    /// Treated like a failed disk, but stays readable after its replacement or removal.
    #[error("an operator took it offline")]
    Offline,
    /// It was emptied or unmounted.
    #[error("{0}")]
    Missing(String),
}

impl From<Outage> for NodeError {
    fn from(outage: Outage) -> Self {
        Self::Disk(outage.to_string())
    }
}

impl From<Outage> for ReadError {
    fn from(outage: Outage) -> Self {
        Self::Unreachable(format!("a disk is out of service: {outage}"))
    }
}

/// Shared by the disk's writer and readers.
#[derive(Debug)]
pub struct DiskHealth {
    dir: PathBuf,
    state: Mutex<DiskState>,
    outage: watch::Sender<Option<Outage>>,
    /// Whether ordinary writes would use the reserve.
    full: AtomicBool,
    pub syncs: Window,
    pub reads: Window,
}

impl DiskHealth {
    pub fn new(dir: &Path, now: Instant) -> Self {
        Self {
            dir: dir.to_owned(),
            outage: watch::Sender::new(Some(Outage::Opening)),
            state: Mutex::default(),
            full: AtomicBool::new(false),
            syncs: Window::new(now),
            reads: Window::new(now),
        }
    }

    pub fn state(&self) -> DiskState {
        self.state.lock().clone()
    }

    pub fn outage(&self) -> Option<Outage> {
        self.outage.borrow().clone()
    }

    pub fn is_in_service(&self) -> bool {
        self.outage.borrow().is_none()
    }

    /// Sets the outage if `applies` accepts the current one. Returns whether it changed.
    pub(crate) fn set_outage(&self, applies: impl FnOnce(Option<&Outage>) -> bool, to: Option<Outage>) -> bool {
        self.outage.send_if_modified(|now| {
            let changes = *now != to && applies(now.as_ref());
            if changes {
                *now = to;
            }
            changes
        })
    }

    /// Runs `work`, but stops waiting for it when the disk is out of service.
    pub(crate) fn while_in_service<F: Future>(&self, work: F) -> impl Future<Output = Result<F::Output, Outage>> {
        self.until(|_| true, work)
    }

    /// As [`DiskHealth::while_in_service`], but also on a disk that has failed.
    pub(crate) fn while_readable<F: Future>(&self, work: F) -> impl Future<Output = Result<F::Output, Outage>> {
        self.until(|outage| !matches!(outage, Outage::Failed(_) | Outage::Offline), work)
    }

    async fn until<F: Future>(&self, stops: fn(&Outage) -> bool, work: F) -> Result<F::Output, Outage> {
        let mut outages = self.outage.subscribe();
        let stopped = async { outages.wait_for(|outage| outage.as_ref().is_some_and(stops)).await.ok()?.clone() };
        tokio::select! {
            biased;
            Some(outage) = stopped => Err(outage),
            outcome = work => Ok(outcome),
        }
    }

    /// Whether the disk was at its reserve when a write last looked for room.
    pub fn is_full(&self) -> bool {
        self.full.load(Relaxed)
    }

    /// Sets whether ordinary writes have reached the reserve.
    pub fn set_full(&self, full: bool) {
        if self.full.swap(full, Relaxed) != full {
            let dir = self.dir.display();
            if full {
                tracing::warn!(%dir, "the chunk disk has reached its reserve: it takes no more writes");
            } else {
                tracing::info!(%dir, "the chunk disk has room again");
            }
        }
    }

    /// Counts an I/O error. A lack of space or of file descriptors never stops writes for good.
    pub fn failed(&self, what: &'static str, error: &io::Error) {
        tracing::error!(dir = %self.dir.display(), what, %error, "the chunk disk is suspect");
        metrics::counter!("bulkhead_chunk_disk_errors_total").increment(1);
        if is_shortage(error) {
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
        let health = DiskHealth::new(Path::new("chunks"), Clock::system().now());
        for _ in 1..EXTENT_FAILURES_MAX {
            health.failed("testing", &io::Error::other("EIO"));
            assert_eq!(health.writable(), Ok(()));
        }
        health.failed("testing", &io::Error::other("EIO"));
        assert!(matches!(health.writable(), Err(NodeError::Disk(_))));
    }
}
