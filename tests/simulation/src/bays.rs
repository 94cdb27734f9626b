//! The data disks of a simulated machine. Their contents and faults outlive the node's process.

use crate::{entropy::mixed, host::Down};
use bulkhead_cell_chunks::{
    Opener,
    disk::{Disk as _, Drive, FaultyDisk, SlowDisk},
};
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{
    path::{Path, PathBuf},
    sync::Arc,
};

/// The data disks with which a machine is built, and the most that it can hold.
pub const INSTALLED: usize = 3;
const BAYS: usize = 5;
pub const DISK_BYTES: u64 = 100 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Defect {
    /// Every call returns an I/O error.
    Failed,
    Hung,
    Unmounted,
    /// The files are deleted.
    Emptied,
}

struct Bay {
    disk: FaultyDisk,
    defect: Option<Defect>,
    /// Set while a process uses the disk.
    drive: Option<Drive>,
}

impl Bay {
    fn apply_defect(&self) {
        self.disk.set_mounted(self.defect != Some(Defect::Unmounted));
        if let Some(drive) = &self.drive {
            drive.set_failed(self.defect == Some(Defect::Failed));
            drive.set_hung(self.defect == Some(Defect::Hung));
        }
    }
}

/// Bays are numbered from 0. Clones share the disks.
#[derive(Clone)]
pub struct Bays {
    seed: u64,
    bays: Arc<Mutex<Vec<Bay>>>,
}

pub fn mount_point(bay: usize) -> PathBuf {
    format!("/simulated/disk-{bay}").into()
}

/// The bay that holds a directory, or `None` for the disk of the index.
pub fn bay_of(directory: &Path) -> Option<usize> {
    (0..BAYS).find(|bay| directory.starts_with(mount_point(*bay)))
}

impl Bays {
    pub fn new(seed: u64, count: usize) -> Self {
        let bays = Self { seed, bays: Arc::default() };
        bays.bays.lock().extend((0..count).map(|bay| bays.new_disk(bay)));
        bays
    }

    fn new_disk(&self, bay: usize) -> Bay {
        Bay { disk: FaultyDisk::new(mixed(self.seed) ^ bay as u64, DISK_BYTES), defect: None, drive: None }
    }

    pub fn count(&self) -> usize {
        self.bays.lock().len()
    }

    pub fn mount_points(&self) -> Vec<PathBuf> {
        (0..self.count()).map(mount_point).collect()
    }

    pub fn disks(&self) -> Vec<FaultyDisk> {
        self.bays.lock().iter().map(|bay| bay.disk.clone()).collect()
    }

    pub fn defect(&self, bay: usize) -> Option<Defect> {
        self.bays.lock()[bay].defect
    }

    /// Whether the disk lacks the node's directory.
    pub fn is_blank(&self, bay: usize) -> bool {
        self.bays.lock()[bay].disk.check().is_err()
    }

    /// Begins a defect, or ends it with `None`.
    pub fn set_defect(&self, bay: usize, defect: Option<Defect>) {
        let bay = &mut self.bays.lock()[bay];
        if defect == Some(Defect::Emptied) {
            bay.disk.empty();
        }
        bay.defect = defect;
        bay.apply_defect();
    }

    /// Puts a new disk into a free bay, if there is one.
    pub fn insert(&self) -> Option<usize> {
        let bay = Some(self.count()).filter(|bay| *bay < BAYS)?;
        self.bays.lock().push(self.new_disk(bay));
        Some(bay)
    }

    /// Exchanges a defective disk for a blank one. The old disk then fails every call, even if it was hung.
    pub fn exchange(&self, bay: usize) {
        self.set_defect(bay, Some(Defect::Failed));
        let blank = self.new_disk(bay);
        blank.disk.empty();
        self.bays.lock()[bay] = blank;
    }

    /// Leaves the disks as a crash does.
    pub fn crash(&self, how: Down) {
        for bay in self.bays.lock().iter_mut() {
            bay.disk = if how == Down::Power { bay.disk.crash() } else { bay.disk.kill() };
            bay.drive = None;
        }
    }

    /// Opens directories for one process, or returns `None` if the machine has only the disk of the index.
    pub fn opener(&self, index_disk: FaultyDisk, env: Env) -> Option<Opener> {
        let bays = Arc::clone(&self.bays);
        let opener: Opener = Arc::new(move |directory| {
            let Some(bay) = bay_of(directory) else { return Arc::new(index_disk.clone()) };
            let bay = &mut bays.lock()[bay];
            let drive = bay.drive.get_or_insert_with(|| Drive::new(&env)).clone();
            bay.apply_defect();
            Arc::new(SlowDisk::new(Arc::new(bay.disk.clone()), drive))
        });
        (self.count() > 0).then_some(opener)
    }
}
