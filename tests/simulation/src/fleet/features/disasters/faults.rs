//! Chooses the data that each node loses in a simulated disaster, and applies the loss while the machines are off.

use super::oracle;
use crate::{
    disk_slots::{DiskDefect, DiskSlots},
    fleet::programs::{NodeProgram, data_dir},
};
use bulkhead_cell_chunks::{
    disk::{Disk as _, FaultyDisk},
    format::ExtentHeader,
};
use bulkhead_cell_index::keys;
use bulkhead_model::NodeId;
use bulkhead_service::env::Rng;
use std::io::IoSlice;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DisasterFault {
    None,
    DamagedIndex,
    /// A data disk is missing when the node starts, and is mounted only after the cell has been recovered.
    LateDisk,
    LostDataDisk,
    /// The index disk is lost. The data disks survive and are moved to the replacement node.
    LostIndexDisk,
    LostMachine,
}

impl DisasterFault {
    /// Chooses one fault for each node, such that at least one index stays intact.
    pub fn choose(node_count: usize, rng: &Rng) -> Vec<Self> {
        let other_faults = [Self::None, Self::DamagedIndex, Self::LateDisk, Self::LostDataDisk, Self::LostMachine];
        let random_fault = |_| other_faults.get(rng.below(9) as usize).copied().unwrap_or(Self::LostIndexDisk);
        let mut faults: Vec<_> = (0..node_count).map(random_fault).collect();
        if faults.iter().all(|fault| fault.loses_index() || *fault == Self::DamagedIndex) {
            faults[rng.below(node_count as u64) as usize] = Self::None;
        }
        faults
    }

    pub fn loses_index(self) -> bool {
        matches!(self, Self::LostIndexDisk | Self::LostMachine)
    }

    pub fn apply(self, node: &mut NodeProgram) {
        if self.loses_index() {
            node.index_disk = Default::default();
            node.chunk_disk = FaultyDisk::new(0, 1 << 30);
            std::fs::remove_dir_all(data_dir(node.host)).expect("a writable directory");
        }

        match self {
            Self::DamagedIndex => node.index_disk.corrupt_family(keys::inline::FAMILY),
            Self::LostDataDisk => node.disk_slots.replace_disk(0),
            Self::LostMachine => node.disk_slots = DiskSlots::new(0, node.disk_slots.count()),
            Self::None | Self::LateDisk | Self::LostIndexDisk => {}
        }
    }

    pub fn set_mounted_if_late_disk(self, node: &NodeProgram, is_mounted: bool) {
        if self == Self::LateDisk {
            node.disk_slots.set_defect(0, (!is_mounted).then_some(DiskDefect::Unmounted));
        }
    }
}

/// Assigns the disks to another node by rewriting their extent headers. This stands in for the real procedure for
/// adopting disks, which needs real directories.
pub fn reassign_disks(disk_slots: &DiskSlots, node: NodeId) {
    for disk in disk_slots.disks() {
        for (name, header, _) in oracle::extents(&disk) {
            let page = ExtentHeader { node, ..header }.encode();
            let file = disk.open(&name).expect("the file was just read");
            file.write_at(&mut [IoSlice::new(&page)], 0).and_then(|()| file.sync()).expect("a working disk");
        }
    }
}
