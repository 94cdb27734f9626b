//! Injects faults into the disks below the chunk store, through the I/O simulator of each disk. Called only on a node
//! on which fault injection is enabled.

use super::FaultError;
use bulkhead_cell_chunks::disk::{DiskSpeed, IoSimulator};
use bulkhead_model::api::faults::FaultyDiskStats;
use std::{path::Path, time::Duration};

/// Limits on the throttling parameters. They bound the duration of one disk access, because clearing the fault does not
/// shorten an access that is already being delayed.
const SEEK_TIME_MAX: Duration = Duration::from_secs(1);
const BYTES_PER_SECOND_MIN: u64 = 64 << 10;

pub(super) fn find_io_simulator(path: &Path) -> Result<IoSimulator, FaultError> {
    IoSimulator::registered_simulators().remove(path).ok_or_else(|| FaultError::NoSuchDisk(path.to_owned()))
}

pub(super) fn throttle(bytes_per_second: u64, seek_ms: u64) {
    let speed = (bytes_per_second > 0).then(|| DiskSpeed {
        bytes_per_second: bytes_per_second.max(BYTES_PER_SECOND_MIN),
        seek_time: Duration::from_millis(seek_ms).min(SEEK_TIME_MAX),
    });
    IoSimulator::registered_simulators().values().for_each(|io_simulator| io_simulator.set_speed(speed));
}

pub(super) fn clear_faults() {
    IoSimulator::registered_simulators().values().for_each(IoSimulator::reset);
}

pub(super) fn faulty_disk_stats() -> Vec<FaultyDiskStats> {
    let disks_with_injected_faults =
        IoSimulator::registered_simulators().into_iter().filter(|(_, io_simulator)| io_simulator.has_fault());
    disks_with_injected_faults
        .map(|(path, io_simulator)| {
            let usage = io_simulator.usage();
            let busy_ms = u64::try_from(usage.busy_time.as_millis()).unwrap_or(u64::MAX);
            FaultyDiskStats { path, busy_ms, read_bytes: usage.read_bytes, written_bytes: usage.written_bytes }
        })
        .collect()
}
