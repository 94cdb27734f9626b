//! Wraps a disk to apply the delays and faults of an [`IoSimulator`]. Only reads and writes are delayed. All other
//! calls run at full speed, but hang or fail when the simulator is set to do so.

use super::{
    Disk, DiskFile,
    io_simulator::{Access, IoSimulator},
};
use bulkhead_service::Env;
use bytes::Bytes;
use std::{
    io::{self, IoSlice},
    ops::Range,
    path::Path,
    sync::Arc,
};

/// A disk whose calls are delayed or failed by an [`IoSimulator`].
pub struct SlowDisk {
    disk: Arc<dyn Disk>,
    io_simulator: IoSimulator,
}

impl SlowDisk {
    /// Creates a disk that the caller controls through `io_simulator`.
    pub fn new(disk: Arc<dyn Disk>, io_simulator: IoSimulator) -> Self {
        Self { disk, io_simulator }
    }

    /// Creates a disk that is registered for fault injection under `dir`.
    pub fn with_registered_simulator(disk: Arc<dyn Disk>, dir: &Path, env: &Env) -> Self {
        Self::new(disk, IoSimulator::register(dir, env))
    }

    fn disk_after_fault_check(&self) -> io::Result<&dyn Disk> {
        self.io_simulator.wait_if_hung_and_check_failure().map(|()| &*self.disk)
    }

    fn wrap(&self, name: &str, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(SlowFile { name: name.into(), file, io_simulator: self.io_simulator.clone() })
    }
}

impl Disk for SlowDisk {
    fn attach(&self, create_if_missing: bool) -> io::Result<()> {
        self.disk_after_fault_check()?.attach(create_if_missing)
    }

    fn detach(&self) {
        self.disk.detach();
    }

    fn is_read_only(&self) -> bool {
        self.disk.is_read_only()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk_after_fault_check()?.list()
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.disk_after_fault_check()?.create(name, len)?))
    }

    fn open_for_reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.disk_after_fault_check()?.open_for_reuse(name, len)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.disk_after_fault_check()?.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk_after_fault_check()?.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk_after_fault_check()?.remove(name)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk_after_fault_check()?.free_bytes()
    }

    fn total_bytes(&self) -> Option<u64> {
        self.disk.total_bytes()
    }

    fn probe_write(&self) -> io::Result<()> {
        self.disk_after_fault_check()?.probe_write()
    }

    fn check_present(&self) -> io::Result<()> {
        self.disk_after_fault_check()?.check_present()
    }
}

struct SlowFile {
    name: Arc<str>,
    file: Arc<dyn DiskFile>,
    io_simulator: IoSimulator,
}

impl SlowFile {
    fn file_after_fault_check(&self) -> io::Result<&dyn DiskFile> {
        self.io_simulator.wait_if_hung_and_check_failure().map(|()| &*self.file)
    }
}

impl DiskFile for SlowFile {
    fn len(&self) -> io::Result<u64> {
        self.file_after_fault_check()?.len()
    }

    fn is_deleted(&self) -> io::Result<bool> {
        self.file_after_fault_check()?.is_deleted()
    }

    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let len = buffers.iter().map(|buffer| buffer.len() as u64).sum();
        self.io_simulator.simulate_access(Access::Write, &self.name, offset, len)?;
        self.file.write_at(buffers, offset)
    }

    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()> {
        self.io_simulator.simulate_access(Access::Read, &self.name, offset, len as u64)?;
        self.file.read_at(buffer, len, offset)
    }

    fn read_cached(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        if self.io_simulator.has_fault() {
            Err(io::ErrorKind::WouldBlock.into())
        } else {
            self.file.read_cached(len, offset)
        }
    }

    fn read_uncached(&self, len: usize, offset: u64) -> io::Result<Bytes> {
        self.io_simulator.simulate_access(Access::Read, &self.name, offset, len as u64)?;
        self.file.read_uncached(len, offset)
    }

    fn written_end_offset(&self) -> io::Result<u64> {
        self.file_after_fault_check()?.written_end_offset()
    }

    fn sync(&self) -> io::Result<()> {
        self.file_after_fault_check()?.sync()
    }

    fn evict_cached(&self, range: Range<u64>) -> io::Result<()> {
        self.file_after_fault_check()?.evict_cached(range)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        self.file_after_fault_check()?.allocate(range)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file_after_fault_check()?.set_len(len)
    }
}
