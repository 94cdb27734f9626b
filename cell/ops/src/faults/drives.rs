//! Faults of the disks below the chunk store. Called on a marked node only.

use super::FaultError;
use bulkhead_cell_chunks::disk::{Drive, Speed};
use bulkhead_model::api::faults::DriveStatus;
use std::{path::Path, time::Duration};

/// Accesses that are already waiting outlast the fault, so these bound the time of one access.
const SEEK_MAX: Duration = Duration::from_secs(1);
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

pub(super) fn find(path: &Path) -> Result<Drive, FaultError> {
    Drive::injectable().remove(path).ok_or_else(|| FaultError::NoSuchDisk(path.to_owned()))
}

pub(super) fn throttle(bytes_per_second: u64, seek_ms: u64) {
    let speed = (bytes_per_second > 0).then(|| Speed {
        bytes_per_second: bytes_per_second.max(BYTES_PER_SECOND_MIN),
        seek: Duration::from_millis(seek_ms).min(SEEK_MAX),
    });
    Drive::injectable().values().for_each(|drive| drive.set_speed(speed));
}

pub(super) fn reset() {
    Drive::injectable().values().for_each(Drive::reset);
}

pub(super) fn status() -> Vec<DriveStatus> {
    let affected = Drive::injectable().into_iter().filter(|(_, drive)| drive.has_fault());
    affected
        .map(|(path, drive)| {
            let usage = drive.usage();
            let busy_ms = u64::try_from(usage.busy.as_millis()).unwrap_or(u64::MAX);
            DriveStatus { path, busy_ms, read_bytes: usage.read_bytes, written_bytes: usage.written_bytes }
        })
        .collect()
}
