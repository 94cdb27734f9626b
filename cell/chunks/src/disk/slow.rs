//! Makes another disk as slow as a [`Drive`]. Reads and writes take time; all other calls only hang or fail with it.

use super::{
    Disk, DiskFile,
    drive::{Access, Drive},
};
use bulkhead_service::Env;
use bytes::Bytes;
use std::{
    io::{self, IoSlice},
    ops::Range,
    path::Path,
    sync::Arc,
};

/// A disk whose calls pass through a [`Drive`].
pub struct SlowDisk {
    disk: Arc<dyn Disk>,
    drive: Drive,
}

impl SlowDisk {
    /// A disk that the caller controls through `drive`.
    pub fn new(disk: Arc<dyn Disk>, drive: Drive) -> Self {
        Self { disk, drive }
    }

    /// A disk that fault injection finds under `dir`.
    pub fn injectable(disk: Arc<dyn Disk>, dir: &Path, env: &Env) -> Self {
        Self::new(disk, Drive::register(dir, env))
    }

    fn disk(&self) -> io::Result<&dyn Disk> {
        self.drive.respond().map(|()| &*self.disk)
    }

    fn wrap(&self, name: &str, file: Arc<dyn DiskFile>) -> Arc<dyn DiskFile> {
        Arc::new(SlowFile { name: name.into(), file, drive: self.drive.clone() })
    }
}

impl Disk for SlowDisk {
    fn attach(&self, create: bool) -> io::Result<()> {
        self.disk()?.attach(create)
    }

    fn detach(&self) {
        self.disk.detach();
    }

    fn is_read_only(&self) -> bool {
        self.disk.is_read_only()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk()?.list()
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.disk()?.create(name, len)?))
    }

    fn reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.disk()?.reuse(name, len)?))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        Ok(self.wrap(name, self.disk()?.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk()?.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk()?.remove(name)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        self.disk()?.free_bytes()
    }

    fn total_bytes(&self) -> Option<u64> {
        self.disk.total_bytes()
    }

    fn probe(&self) -> io::Result<()> {
        self.disk()?.probe()
    }

    fn check(&self) -> io::Result<()> {
        self.disk()?.check()
    }
}

struct SlowFile {
    name: Arc<str>,
    file: Arc<dyn DiskFile>,
    drive: Drive,
}

impl SlowFile {
    fn file(&self) -> io::Result<&dyn DiskFile> {
        self.drive.respond().map(|()| &*self.file)
    }
}

impl DiskFile for SlowFile {
    fn len(&self) -> io::Result<u64> {
        self.file()?.len()
    }

    fn is_deleted(&self) -> io::Result<bool> {
        self.file()?.is_deleted()
    }

    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let len = buffers.iter().map(|buffer| buffer.len() as u64).sum();
        self.drive.transfer(Access::Write, &self.name, offset, len)?;
        self.file.write_at(buffers, offset)
    }

    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()> {
        self.drive.transfer(Access::Read, &self.name, offset, len as u64)?;
        self.file.read_at(buffer, len, offset)
    }

    fn read_cached(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        if self.drive.has_fault() { Err(io::ErrorKind::WouldBlock.into()) } else { self.file.read_cached(len, offset) }
    }

    fn read_uncached(&self, len: usize, offset: u64) -> io::Result<Bytes> {
        self.drive.transfer(Access::Read, &self.name, offset, len as u64)?;
        self.file.read_uncached(len, offset)
    }

    fn written_end(&self) -> io::Result<u64> {
        self.file()?.written_end()
    }

    fn sync(&self) -> io::Result<()> {
        self.file()?.sync()
    }

    fn forget_cached(&self, range: Range<u64>) -> io::Result<()> {
        self.file()?.forget_cached(range)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        self.file()?.allocate(range)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file()?.set_len(len)
    }
}
