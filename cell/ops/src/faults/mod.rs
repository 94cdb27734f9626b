//! Fault injection: whether faults may be injected into this node, and injecting them.
//!
//! A node must be marked first, for a limited time. That is allowed only when its cell has no tenants, or when its configuration allows
//! it. Without a mark every fault is refused here, where it would be executed. The mark is in a file, so that a node that was killed is
//! still marked when it is back; faults in memory end with the process. Must not know the index: the caller says how many buckets there
//! are.

mod break_it;
mod drives;

use bulkhead_model::{
    NodeId, Timestamp,
    api::faults::{Fault, FaultStatus, MARK_SECONDS_MAX, Mark, Purpose},
};
use bulkhead_service::{env::Clock, faults::injected};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// How often [`FaultInjector::ended`] checks whether the mark has expired.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a node was not marked, or a fault was not injected.
#[derive(Debug, thiserror::Error)]
pub enum FaultError {
    #[error("this node is not marked for fault injection; mark it with PUT /admin/v1/drill")]
    NotMarked,
    #[error("this node is not marked for certification")]
    NotCertifying,
    #[error(
        "only an empty cell can be certified, but this cell has {}",
        bulkhead_model::text::count(buckets, "bucket")
    )]
    HasBuckets { buckets: u64 },
    #[error("fault injection requires `drills = true` in the node's configuration, or the `dev` blueprint")]
    NotAllowed,
    #[error("the duration of a mark must be 1 to {MARK_SECONDS_MAX} seconds, not {0}")]
    Seconds(u64),
    #[error("node {0} is not a member of this cell")]
    NoSuchNode(NodeId),
    #[error("this node has no disk with the directory {}", .0.display())]
    NoSuchDisk(PathBuf),
    #[error("the disk: {0}")]
    Disk(#[from] std::io::Error),
}

/// The mark, as the file has it.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct Kept {
    purpose: Purpose,
    until: Timestamp,
}

/// The mark of one node. Cheap to clone.
#[derive(Clone)]
pub struct FaultInjector(Arc<Shared>);

struct Shared {
    clock: Clock,
    /// The node's data directory.
    data: PathBuf,
    allowed: bool,
    mark: Mutex<Option<Kept>>,
    cut_from: Mutex<Vec<NodeId>>,
    /// Signalled whenever all faults end.
    ends: watch::Sender<()>,
}

impl FaultInjector {
    /// Reads the mark that an earlier process left. `allowed` says whether the node may be marked for tests, and not only for
    /// certification.
    pub fn open(data: &Path, allowed: bool, clock: Clock) -> Self {
        let kept = std::fs::read(file(data)).ok();
        // A file that cannot be read is no mark.
        let mark = kept.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let shared = Shared {
            clock,
            data: data.to_owned(),
            allowed,
            mark: Mutex::new(mark),
            cut_from: Mutex::default(),
            ends: watch::Sender::default(),
        };
        let injector = Self(Arc::new(shared));
        if injector.purpose().is_none() {
            injector.end_filling();
        }
        injector
    }

    /// The purpose for which faults may be injected now. Ends a mark that has expired, and its faults.
    pub fn purpose(&self) -> Option<Purpose> {
        let kept = (*self.0.mark.lock())?;
        if kept.until > self.now() {
            return Some(kept.purpose);
        }
        self.end();
        None
    }

    /// Whether the cell is being certified. Only the certification may create buckets then.
    pub fn is_certifying(&self) -> bool {
        self.purpose() == Some(Purpose::Certify)
    }

    /// The time without an injected clock fault, which must not end a mark early or late.
    fn now(&self) -> Timestamp {
        Timestamp(self.0.clock.machine().0.saturating_sub_signed(injected().clock_offset()))
    }

    /// Marks the node. Its cell has `buckets` buckets.
    ///
    /// # Errors
    /// When the node must not be marked for this purpose.
    pub fn mark(&self, mark: Mark, buckets: u64) -> Result<(), FaultError> {
        if !(1..=MARK_SECONDS_MAX).contains(&mark.seconds) {
            return Err(FaultError::Seconds(mark.seconds));
        }
        match mark.purpose {
            // A certification creates buckets of its own. Marking the node again then only changes the time.
            Purpose::Certify if buckets > 0 && !self.is_certifying() => return Err(FaultError::HasBuckets { buckets }),
            Purpose::Test if !self.0.allowed => return Err(FaultError::NotAllowed),
            Purpose::Certify | Purpose::Test => {}
        }
        let until = self.now().plus(Duration::from_secs(mark.seconds));
        let kept = Kept { purpose: mark.purpose, until };
        let bytes = serde_json::to_vec(&kept).expect("a mark is plain data");
        break_it::write_synced(&file(&self.0.data), &bytes)?;
        *self.0.mark.lock() = Some(kept);
        tracing::warn!(purpose = ?mark.purpose, seconds = mark.seconds, "this node is marked: faults may be injected into it");
        Ok(())
    }

    /// Ends the mark, and all faults.
    pub fn end(&self) {
        *self.0.mark.lock() = None;
        self.mend();
        if let Err(error) = std::fs::remove_file(file(&self.0.data))
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::error!(%error, "the mark cannot be removed; it expires by itself");
        }
    }

    /// Injects a fault. `members` has the addresses of the cell's nodes.
    ///
    /// # Errors
    /// [`FaultError::NotMarked`] above all.
    pub fn execute(&self, fault: &Fault, members: &[(NodeId, SocketAddr)]) -> Result<(), FaultError> {
        if self.purpose().is_none() {
            return Err(FaultError::NotMarked);
        }
        tracing::warn!(?fault, "injecting a fault");
        match fault {
            Fault::Kill => break_it::kill()?,
            Fault::Pause { ms } => break_it::pause(Duration::from_millis(*ms))?,
            Fault::SlowDisk { ms } => injected().set_flush_delay(Duration::from_millis(*ms)),
            Fault::ThrottleDisks { bytes_per_second, seek_ms } => drives::throttle(*bytes_per_second, *seek_ms),
            Fault::HangDisk { path } => drives::find(path)?.set_hung(true),
            Fault::FailDisk { path } => drives::find(path)?.set_failed(true),
            // The caller has the chunk store, and takes the disk out if the mark allows it.
            Fault::LoseDisk { .. } if self.is_certifying() => {}
            Fault::LoseDisk { .. } => return Err(FaultError::NotCertifying),
            Fault::Partition { from } => self.cut(from, members)?,
            Fault::Corrupt { bits, seed } => break_it::corrupt(&self.0.data.join("chunks"), *bits, *seed)?,
            Fault::FillDisk { leave_bytes } => break_it::fill(&filler(&self.0.data), *leave_bytes)?,
            Fault::ClockJump { ms } => injected().set_clock_offset(*ms),
            Fault::DropChunks { drop } => injected().set_drops(*drop),
            Fault::UnfairQueue { unfair } => injected().set_unfair(*unfair),
            Fault::Mend => self.mend(),
        }
        Ok(())
    }

    /// Completes when the faults are next ended after this call, or the mark expires.
    pub fn ended(&self) -> impl Future<Output = ()> + use<> {
        let injector = self.clone();
        let mut ends = self.0.ends.subscribe();
        async move {
            while injector.purpose().is_some() {
                if tokio::time::timeout(EXPIRY_CHECK_INTERVAL, ends.changed()).await.is_ok() {
                    return;
                }
            }
        }
    }

    /// The current mark and faults.
    pub fn status(&self) -> FaultStatus {
        let purpose = self.purpose();
        let until = (*self.0.mark.lock()).map(|kept| kept.until);
        FaultStatus {
            purpose,
            until: until.filter(|_| purpose.is_some()),
            flush_delay_ms: u64::try_from(injected().flush_delay().as_millis()).unwrap_or(u64::MAX),
            cut_from: self.0.cut_from.lock().clone(),
            clock_offset_ms: injected().clock_offset(),
            filled_bytes: std::fs::metadata(filler(&self.0.data)).map_or(0, |found| found.len()),
            drives: drives::status(),
        }
    }

    fn cut(&self, from: &[NodeId], members: &[(NodeId, SocketAddr)]) -> Result<(), FaultError> {
        let address = |node: &NodeId| {
            let found = members.iter().find(|(member, _)| member == node);
            found.map(|(_, address)| *address).ok_or(FaultError::NoSuchNode(*node))
        };
        let addresses = from.iter().map(address).collect::<Result<Vec<_>, _>>()?;
        injected().set_cut(addresses);
        *self.0.cut_from.lock() = from.to_vec();
        Ok(())
    }

    fn mend(&self) {
        injected().mend();
        drives::reset();
        self.0.ends.send_replace(());
        self.0.cut_from.lock().clear();
        self.end_filling();
    }

    fn end_filling(&self) {
        if let Err(error) = std::fs::remove_file(filler(&self.0.data))
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::error!(%error, "the file that fills the disk cannot be removed");
        }
    }
}

fn file(data: &Path) -> PathBuf {
    data.join("drill.json")
}

fn filler(data: &Path) -> PathBuf {
    data.join("drill.fill")
}

#[cfg(test)]
mod tests;
