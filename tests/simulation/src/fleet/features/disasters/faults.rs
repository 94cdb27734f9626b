//! Chooses what each node of the cell loses, and applies that while the machines are off.

use super::oracle;
use crate::{
    bays::{Bays, Defect},
    fleet::programs::{NodeProgram, data},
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
pub enum Fault {
    None,
    DamagedIndex,
    /// A data disk is mounted only after the cell serves again.
    LateDisk,
    LostDataDisk,
    /// The data disks are moved to the replacement.
    LostIndexDisk,
    LostMachine,
}

impl Fault {
    /// One fault for each node. At least one index stays intact.
    pub fn choose(nodes: usize, rng: &Rng) -> Vec<Self> {
        let options = [Self::None, Self::DamagedIndex, Self::LateDisk, Self::LostDataDisk, Self::LostMachine];
        let choose = |_| options.get(rng.below(9) as usize).copied().unwrap_or(Self::LostIndexDisk);
        let mut faults: Vec<_> = (0..nodes).map(choose).collect();
        if faults.iter().all(|fault| fault.loses_index() || *fault == Self::DamagedIndex) {
            faults[rng.below(nodes as u64) as usize] = Self::None;
        }
        faults
    }

    pub fn loses_index(self) -> bool {
        matches!(self, Self::LostIndexDisk | Self::LostMachine)
    }

    pub fn apply(self, node: &mut NodeProgram) {
        if self.loses_index() {
            node.index = Default::default();
            node.chunks = FaultyDisk::new(0, 1 << 30);
            std::fs::remove_dir_all(data(node.host)).expect("a writable directory");
        }
        match self {
            Self::DamagedIndex => node.index.damage(keys::inline::FAMILY),
            Self::LostDataDisk => node.bays.exchange(0),
            Self::LostMachine => node.bays = Bays::new(0, node.bays.count()),
            Self::None | Self::LateDisk | Self::LostIndexDisk => {}
        }
    }

    pub fn set_late_disk_mounted(self, node: &NodeProgram, is_mounted: bool) {
        if self == Self::LateDisk {
            node.bays.set_defect(0, (!is_mounted).then_some(Defect::Unmounted));
        }
    }
}

/// Stands in for the adoption of disks, which needs real directories.
pub fn hand_over(bays: &Bays, node: NodeId) {
    for disk in bays.disks() {
        for (name, header, _) in oracle::extents(&disk) {
            let page = ExtentHeader { node, ..header }.encode();
            let file = disk.open(&name).expect("it was just read");
            file.write_at(&mut [IoSlice::new(&page)], 0).and_then(|()| file.sync()).expect("a working disk");
        }
    }
}
