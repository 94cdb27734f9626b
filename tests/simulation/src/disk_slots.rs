//! The data disks of a simulated machine and the disk slots (drive bays) that hold them. The disks' contents and faults
//! outlive the node's process.

use crate::{entropy::splitmix64, host::CrashKind};
use bulkhead_cell_chunks::{
    DiskFactory,
    disk::{Disk as _, FaultyDisk, IoSimulator, SlowDisk},
};
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The number of data disks that a new machine has. More can be added, up to `DISK_SLOT_COUNT`.
pub const INITIAL_DISK_COUNT: usize = 3;
const DISK_SLOT_COUNT: usize = 5;
pub const DISK_BYTES: u64 = 100 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskDefect {
    /// Every call returns an I/O error.
    Failed,
    Hung,
    Unmounted,
    /// All files on the disk are deleted.
    Emptied,
}

struct DiskSlot {
    disk: FaultyDisk,
    defect: Option<DiskDefect>,
    /// Makes the disk's I/O fail or hang. Set while a process uses the disk.
    io_simulator: Option<IoSimulator>,
}

impl DiskSlot {
    fn apply_defect(&self) {
        self.disk.set_mounted(self.defect != Some(DiskDefect::Unmounted));
        if let Some(io_simulator) = &self.io_simulator {
            io_simulator.set_failed(self.defect == Some(DiskDefect::Failed));
            io_simulator.set_hung(self.defect == Some(DiskDefect::Hung));
        }
    }
}

/// The disk slots of one machine, numbered from 0. Clones share the disks.
#[derive(Clone)]
pub struct DiskSlots {
    seed: u64,
    disk_slots: Arc<Mutex<Vec<DiskSlot>>>,
}

pub fn mount_point(disk_slot: usize) -> PathBuf {
    format!("/simulated/disk-{disk_slot}").into()
}

/// Returns the slot of the data disk that holds `directory`, or `None` if the directory is on the disk of the node's
/// index.
pub fn disk_slot_of(directory: &Path) -> Option<usize> {
    (0..DISK_SLOT_COUNT).find(|disk_slot| directory.starts_with(mount_point(*disk_slot)))
}

impl DiskSlots {
    pub fn new(seed: u64, count: usize) -> Self {
        let disk_slots = Self { seed, disk_slots: Arc::default() };
        disk_slots.disk_slots.lock().extend((0..count).map(|disk_slot| disk_slots.new_disk_slot(disk_slot)));
        disk_slots
    }

    fn new_disk_slot(&self, disk_slot: usize) -> DiskSlot {
        DiskSlot {
            disk: FaultyDisk::new(splitmix64(self.seed) ^ disk_slot as u64, DISK_BYTES),
            defect: None,
            io_simulator: None,
        }
    }

    pub fn count(&self) -> usize {
        self.disk_slots.lock().len()
    }

    pub fn mount_points(&self) -> Vec<PathBuf> {
        (0..self.count()).map(mount_point).collect()
    }

    pub fn disks(&self) -> Vec<FaultyDisk> {
        self.disk_slots.lock().iter().map(|disk_slot| disk_slot.disk.clone()).collect()
    }

    pub fn defect(&self, disk_slot: usize) -> Option<DiskDefect> {
        self.disk_slots.lock()[disk_slot].defect
    }

    /// Whether the disk is blank, that is, the node's chunk directory does not exist on it.
    pub fn is_blank(&self, disk_slot: usize) -> bool {
        self.disk_slots.lock()[disk_slot].disk.check_present().is_err()
    }

    /// Sets the defect of a disk, or clears it with `None`.
    pub fn set_defect(&self, disk_slot: usize, defect: Option<DiskDefect>) {
        let disk_slot = &mut self.disk_slots.lock()[disk_slot];
        if defect == Some(DiskDefect::Emptied) {
            disk_slot.disk.delete_directory();
        }
        disk_slot.defect = defect;
        disk_slot.apply_defect();
    }

    /// Puts a new disk into a free slot and returns the slot, or `None` if all are in use.
    pub fn add_disk(&self) -> Option<usize> {
        let disk_slot = Some(self.count()).filter(|disk_slot| *disk_slot < DISK_SLOT_COUNT)?;
        self.disk_slots.lock().push(self.new_disk_slot(disk_slot));
        Some(disk_slot)
    }

    /// Exchanges a defective disk for a blank one. The old disk then fails every call, even if it was hung.
    pub fn replace_disk(&self, disk_slot: usize) {
        self.set_defect(disk_slot, Some(DiskDefect::Failed));
        let blank_disk_slot = self.new_disk_slot(disk_slot);
        blank_disk_slot.disk.delete_directory();
        self.disk_slots.lock()[disk_slot] = blank_disk_slot;
    }

    /// Applies the effects of a crash to the disks.
    pub fn crash(&self, crash_kind: CrashKind) {
        for disk_slot in self.disk_slots.lock().iter_mut() {
            disk_slot.disk = if crash_kind == CrashKind::Power {
                disk_slot.disk.simulate_power_loss()
            } else {
                disk_slot.disk.simulate_process_kill()
            };
            disk_slot.io_simulator = None;
        }
    }

    /// Returns the function that a node process uses to open the simulated disk for each chunk directory, or `None` if
    /// the machine has no data disks.
    pub fn directory_opener(&self, index_disk: FaultyDisk, env: Env) -> Option<DiskFactory> {
        let disk_slots = Arc::clone(&self.disk_slots);
        let opener: DiskFactory = Arc::new(move |directory| {
            let Some(disk_slot) = disk_slot_of(directory) else { return Arc::new(index_disk.clone()) };
            let disk_slot = &mut disk_slots.lock()[disk_slot];
            let io_simulator = disk_slot.io_simulator.get_or_insert_with(|| IoSimulator::new(&env)).clone();
            disk_slot.apply_defect();
            Arc::new(SlowDisk::new(Arc::new(disk_slot.disk.clone()), io_simulator))
        });

        (self.count() > 0).then_some(opener)
    }
}
