//! Fault injection: decides whether faults may be injected into this node, and injects them.
//!
//! A node must first be given a time-limited permit. Messages to operators call the permit a "mark". A permit for
//! certification (a load test of a new cell) requires that the cell has no tenants, and a permit for testing requires
//! that the node's configuration allows it. The check is made here, on the node that would execute the fault. The
//! permit is stored in a file, so a killed node still has it after a restart, whereas in-memory faults end with the
//! process. This module must not depend on the index, so the caller passes in the number of buckets.

mod disks;
mod os;

use bulkhead_model::{
    NodeId, Timestamp,
    api::faults::{FAULT_PERMIT_SECONDS_MAX, Fault, FaultPermit, FaultPermitPurpose, FaultStatus},
};
use bulkhead_service::{env::Clock, faults::injected_faults};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;

/// How often [`FaultInjector::wait_until_faults_cleared`] checks whether the permit has expired.
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Why a permit was refused, or a fault was not injected.
#[derive(Debug, thiserror::Error)]
pub enum FaultError {
    #[error("this node is not marked for fault injection; mark it with PUT /admin/v1/drill")]
    InjectionNotEnabled,
    #[error("this node is not marked for certification")]
    NotCertifying,
    #[error(
        "only an empty cell can be certified, but this cell has {}",
        bulkhead_model::text::format_count(buckets, "bucket")
    )]
    HasBuckets { buckets: u64 },
    #[error("fault injection requires `drills = true` in the node's configuration, or the `dev` blueprint")]
    TestFaultsNotAllowed,
    #[error("the duration of a mark must be 1 to {FAULT_PERMIT_SECONDS_MAX} seconds, not {0}")]
    InvalidDuration(u64),
    #[error("node {0} is not a member of this cell")]
    NoSuchNode(NodeId),
    #[error("this node has no disk with the directory {}", .0.display())]
    NoSuchDisk(PathBuf),
    #[error("the disk: {0}")]
    Disk(#[from] std::io::Error),
}

/// The permit as it is stored in its file.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
struct StoredPermit {
    purpose: FaultPermitPurpose,
    until: Timestamp,
}

/// Holds the permit of one node and injects faults into the node. Cheap to clone.
#[derive(Clone)]
pub struct FaultInjector(Arc<Shared>);

struct Shared {
    clock: Clock,
    /// The node's data directory.
    data_dir: PathBuf,
    allows_test_faults: bool,
    permit: Mutex<Option<StoredPermit>>,
    partitioned_from: Mutex<Vec<NodeId>>,
    /// Signalled whenever all faults are cleared.
    cleared_signal: watch::Sender<()>,
}

impl FaultInjector {
    /// Loads any permit that an earlier process left. `allows_test_faults` is the node's `drills` option, which allows
    /// permits for tests as well as for certification.
    pub fn open(data_dir: &Path, allows_test_faults: bool, clock: Clock) -> Self {
        let contents = std::fs::read(permit_path(data_dir)).ok();
        // An unreadable file is treated as no permit.
        let permit = contents.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let shared = Shared {
            clock,
            data_dir: data_dir.to_owned(),
            allows_test_faults,
            permit: Mutex::new(permit),
            partitioned_from: Mutex::default(),
            cleared_signal: watch::Sender::default(),
        };

        let injector = Self(Arc::new(shared));
        if injector.permitted_purpose().is_none() {
            injector.remove_filler_file();
        }
        injector
    }

    /// Returns the purpose for which faults may be injected now. Removes an expired permit and clears its faults.
    pub fn permitted_purpose(&self) -> Option<FaultPermitPurpose> {
        let stored_permit = (*self.0.permit.lock())?;
        if stored_permit.until > self.wall_time_without_offset() {
            return Some(stored_permit.purpose);
        }
        self.revoke_permit();
        None
    }

    /// Whether the cell is being certified. During that time, only the certification's load test may create buckets.
    pub fn is_certifying(&self) -> bool {
        self.permitted_purpose() == Some(FaultPermitPurpose::Certify)
    }

    /// The wall time without any injected clock offset, so that a clock fault cannot make a permit expire early or
    /// late.
    fn wall_time_without_offset(&self) -> Timestamp {
        Timestamp(self.0.clock.machine_time().0.saturating_sub_signed(injected_faults().clock_offset_ms()))
    }

    /// Enables fault injection for the permit's duration. `bucket_count` is the number of buckets in the node's cell.
    ///
    /// # Errors
    /// Fails if faults must not be injected into this node for the permit's purpose.
    pub fn grant_permit(&self, permit: FaultPermit, bucket_count: u64) -> Result<(), FaultError> {
        if !(1..=FAULT_PERMIT_SECONDS_MAX).contains(&permit.seconds) {
            return Err(FaultError::InvalidDuration(permit.seconds));
        }

        match permit.purpose {
            // Certification creates buckets of its own, so a node that already has a certification permit may renew it
            // although the cell is no longer empty.
            FaultPermitPurpose::Certify if bucket_count > 0 && !self.is_certifying() => {
                return Err(FaultError::HasBuckets { buckets: bucket_count });
            }
            FaultPermitPurpose::Test if !self.0.allows_test_faults => return Err(FaultError::TestFaultsNotAllowed),
            FaultPermitPurpose::Certify | FaultPermitPurpose::Test => {}
        }

        let expires_at = self.wall_time_without_offset().plus(Duration::from_secs(permit.seconds));
        let stored_permit = StoredPermit { purpose: permit.purpose, until: expires_at };
        let bytes = serde_json::to_vec(&stored_permit).expect("a permit is serializable");
        os::write_synced(&permit_path(&self.0.data_dir), &bytes)?;
        *self.0.permit.lock() = Some(stored_permit);
        tracing::warn!(purpose = ?permit.purpose, seconds = permit.seconds, "this node is marked: faults may be \
            injected into it");
        Ok(())
    }

    /// Removes the permit and clears all faults.
    pub fn revoke_permit(&self) {
        *self.0.permit.lock() = None;
        self.clear_faults();
        if let Err(error) = std::fs::remove_file(permit_path(&self.0.data_dir))
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::error!(%error, "the mark cannot be removed; it expires by itself");
        }
    }

    /// Injects a fault. `members` has the addresses of the cell's nodes.
    ///
    /// # Errors
    /// Returns [`FaultError::InjectionNotEnabled`] if the node has no permit, and another error if the fault cannot be
    /// injected.
    pub fn inject(&self, fault: &Fault, members: &[(NodeId, SocketAddr)]) -> Result<(), FaultError> {
        if self.permitted_purpose().is_none() {
            return Err(FaultError::InjectionNotEnabled);
        }

        tracing::warn!(?fault, "injecting a fault");
        match fault {
            Fault::Kill => os::kill()?,
            Fault::Pause { ms } => os::pause(Duration::from_millis(*ms))?,
            Fault::SlowDisk { ms } => injected_faults().set_flush_delay(Duration::from_millis(*ms)),
            Fault::ThrottleDisks { bytes_per_second, seek_ms } => disks::throttle(*bytes_per_second, *seek_ms),
            Fault::HangDisk { path } => disks::find_io_simulator(path)?.set_hung(true),
            Fault::FailDisk { path } => disks::find_io_simulator(path)?.set_failed(true),
            // This fault is only authorised here. The caller owns the chunk store, so the caller removes the disk.
            Fault::LoseDisk { .. } if self.is_certifying() => {}
            Fault::LoseDisk { .. } => return Err(FaultError::NotCertifying),
            Fault::Partition { from } => self.partition(from, members)?,
            Fault::Corrupt { bits, seed } => os::flip_random_bits(&self.0.data_dir.join("chunks"), *bits, *seed)?,
            Fault::FillDisk { leave_bytes } => os::fill_disk(&filler_path(&self.0.data_dir), *leave_bytes)?,
            Fault::ClockJump { ms } => injected_faults().set_clock_offset_ms(*ms),
            Fault::DropChunks { drop } => injected_faults().set_drops_chunks(*drop),
            Fault::UnfairQueue { unfair } => injected_faults().set_scheduling_unfair(*unfair),
            Fault::ClearAll => self.clear_faults(),
        }

        Ok(())
    }

    /// Completes the next time that the faults are cleared, or when the permit expires.
    pub fn wait_until_faults_cleared(&self) -> impl Future<Output = ()> + use<> {
        let injector = self.clone();
        let mut cleared_signal = self.0.cleared_signal.subscribe();
        async move {
            while injector.permitted_purpose().is_some() {
                if tokio::time::timeout(EXPIRY_CHECK_INTERVAL, cleared_signal.changed()).await.is_ok() {
                    return;
                }
            }
        }
    }

    /// Returns the current permit and faults.
    pub fn status(&self) -> FaultStatus {
        let purpose = self.permitted_purpose();
        let expires_at = (*self.0.permit.lock()).map(|stored_permit| stored_permit.until);
        FaultStatus {
            purpose,
            permit_expires_at: expires_at.filter(|_| purpose.is_some()),
            flush_delay_ms: u64::try_from(injected_faults().flush_delay().as_millis()).unwrap_or(u64::MAX),
            partitioned_from: self.0.partitioned_from.lock().clone(),
            clock_offset_ms: injected_faults().clock_offset_ms(),
            filled_bytes: std::fs::metadata(filler_path(&self.0.data_dir)).map_or(0, |metadata| metadata.len()),
            disks_with_injected_faults: disks::faulty_disk_stats(),
        }
    }

    fn partition(&self, peers: &[NodeId], members: &[(NodeId, SocketAddr)]) -> Result<(), FaultError> {
        let find_address = |node: &NodeId| {
            let entry = members.iter().find(|(member, _)| member == node);
            entry.map(|(_, address)| *address).ok_or(FaultError::NoSuchNode(*node))
        };
        let addresses = peers.iter().map(find_address).collect::<Result<Vec<_>, _>>()?;
        injected_faults().set_unreachable_peers(addresses);
        *self.0.partitioned_from.lock() = peers.to_vec();
        Ok(())
    }

    fn clear_faults(&self) {
        injected_faults().clear();
        disks::clear_faults();
        self.0.cleared_signal.send_replace(());
        self.0.partitioned_from.lock().clear();
        self.remove_filler_file();
    }

    fn remove_filler_file(&self) {
        if let Err(error) = std::fs::remove_file(filler_path(&self.0.data_dir))
            && error.kind() != std::io::ErrorKind::NotFound
        {
            tracing::error!(%error, "the file that fills the disk cannot be removed");
        }
    }
}

fn permit_path(data_dir: &Path) -> PathBuf {
    data_dir.join("drill.json")
}

fn filler_path(data_dir: &Path) -> PathBuf {
    data_dir.join("drill.fill")
}

#[cfg(test)]
mod tests;
