//! Measures what the chunk store occupies on a disk, for reports. No decision of the store depends on it.

use crate::{DiskStore, disk::Disk as _, disk_store::DiskComponents, index::ExtentState};
use std::io;

/// The space of one disk, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct DiskOccupancy {
    /// The size of the file system.
    pub total_bytes: u64,
    /// The records of the chunks that have not been freed, including their headers and padding.
    pub record_bytes: u64,
    /// The payloads within `record_bytes`.
    pub payload_bytes: u64,
    /// Freed records, and the extents in the trash.
    pub dead_bytes: u64,
    /// Spare files, and the unwritten ends of open extents.
    pub spare_bytes: u64,
    /// The free space that uploads may not use.
    pub reserve_bytes: u64,
    /// The free space beyond `reserve_bytes`.
    pub free_bytes: u64,
}

impl DiskStore {
    /// Measures the disk's space.
    ///
    /// # Errors
    /// Fails if the disk is out of service, or does not report its size.
    pub async fn occupancy(&self) -> io::Result<DiskOccupancy> {
        let reserve_bytes = if self.writes_enabled() { self.config.reserve_bytes() } else { u64::MAX };
        let measure = move |DiskComponents { disk, chunk_index, trash, spare_extents, .. }: &DiskComponents| {
            let available_bytes = disk.free_bytes()?;
            let mut occupancy = DiskOccupancy {
                total_bytes: disk.total_bytes().ok_or_else(|| io::Error::other("the disk does not report its size"))?,
                record_bytes: 0,
                payload_bytes: chunk_index.payload_bytes(),
                dead_bytes: trash.bytes(),
                spare_bytes: spare_extents.bytes(),
                reserve_bytes: available_bytes.min(reserve_bytes),
                free_bytes: available_bytes.saturating_sub(reserve_bytes),
            };

            for (id, usage) in chunk_index.extent_usages() {
                occupancy.record_bytes += usage.live_bytes;
                occupancy.dead_bytes += usage.dead_bytes();
                if usage.state == ExtentState::Open
                    && let Some(entry) = chunk_index.extent(id)
                {
                    occupancy.spare_bytes += entry.extent.file.len()?.saturating_sub(usage.used_bytes);
                }
            }
            Ok(occupancy)
        };

        self.run_blocking(measure).await.map_err(io::Error::other)
    }
}
