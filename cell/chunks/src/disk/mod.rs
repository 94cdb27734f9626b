//! The disk operations that the chunk store needs. This module deals only with files and bytes, and does not know the
//! format of the files. *The medium* means the persistent storage, as opposed to the page cache.
//!
//! The implementations are [`RealDisk`], [`LinkedDisk`] for additional disks, and [`FaultyDisk`], which injects faults
//! chosen by a seed. [`SlowDisk`] wraps any of them to simulate a given speed.

mod allocation;
mod direct;
#[cfg(debug_assertions)]
mod faulty;
mod io_simulator;
mod linked;
mod lock;
mod real;
mod slow;
mod watched;

pub use allocation::try_fallocate;
#[cfg(debug_assertions)]
pub use faulty::{DiskFault, FaultyDisk};
pub use io_simulator::{DiskSpeed, IoSimulator, IoUsage};
pub(crate) use linked::{ExtentSymlinks, LinkedDisk};
pub use real::RealDisk;
pub use slow::SlowDisk;
pub(crate) use watched::WatchedDisk;

use bytes::Bytes;
use rustix::io::Errno;
use std::{
    io::{self, IoSlice},
    ops::Range,
    sync::Arc,
};

/// Returns whether the process or the machine has run out of file descriptors.
pub(crate) fn is_out_of_file_descriptors(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Returns whether an error is caused by a lack of space or of file descriptors rather than by a faulty disk.
pub(crate) fn is_resource_exhausted(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StorageFull || is_out_of_file_descriptors(error)
}

/// A directory of files on one disk.
pub trait Disk: Send + Sync {
    /// Opens and locks the directory. If `create_if_missing` is set, a disk whose files are missing is treated as a
    /// new, empty disk.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::NotFound`] if the disk is not mounted.
    fn attach(&self, _create_if_missing: bool) -> io::Result<()> {
        Ok(())
    }

    /// Closes and unlocks the directory. Afterwards, [`Disk::check_present`] reports whether it can be attached again.
    fn detach(&self) {}

    /// Whether the file system was read-only when the disk was attached. Does not block.
    fn is_read_only(&self) -> bool {
        false
    }

    /// Returns the names of all files.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates a file of `len` zero bytes with its space allocated.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::StorageFull`] if there is not enough space, and [`io::ErrorKind::AlreadyExists`] if the
    /// name is in use.
    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file to be overwritten, resizes it to `len` bytes and allocates its space. The old contents
    /// remain, except that the last page is zeroed.
    fn open_for_reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file. Durable on return.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. The removal is not durable on return, so the file may reappear after a crash.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Returns the number of bytes that can still be allocated.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Returns the size of the file system, if known.
    fn total_bytes(&self) -> Option<u64> {
        None
    }

    /// Tests the disk with a small write that is synced to the medium.
    fn probe_write(&self) -> io::Result<()> {
        Ok(())
    }

    /// Checks that the directory is still present. Fails with [`io::ErrorKind::NotFound`] if the disk was emptied or
    /// unmounted, which I/O on open files would not reveal.
    fn check_present(&self) -> io::Result<()> {
        Ok(())
    }
}

/// An open file on a [`Disk`]. Offsets are in bytes from the start of the file.
pub trait DiskFile: Send + Sync {
    fn len(&self) -> io::Result<u64>;

    /// Returns whether the file has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Whether the file has been deleted, and will disappear when it is closed.
    fn is_deleted(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Writes all of `buffers`, one after the other, from `offset` on. On an error any part may have been written. Not
    /// durable on return.
    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()>;

    /// Reads exactly `len` bytes at `offset` and appends them to `buffer`.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::UnexpectedEof`] if the file is too short.
    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()>;

    /// Reads exactly `len` bytes from the page cache, without waiting for the disk.
    ///
    /// # Errors
    /// Fails if some of the bytes are not cached or the file system does not support such reads.
    fn read_cached(&self, _len: usize, _offset: u64) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Reads exactly `len` bytes that will not be needed again, bypassing the page cache if possible.
    fn read_uncached(&self, len: usize, offset: u64) -> io::Result<Bytes> {
        read_bytes(self, len, offset)
    }

    /// Returns the offset after the last byte that may have been written. Only zeros follow it. Cached pages count as
    /// written even if they were only read, so call [`DiskFile::evict_cached`] first.
    fn written_end_offset(&self) -> io::Result<u64>;

    /// Makes all earlier writes durable. Never retry after an error. The state of all writes since the last successful
    /// sync is then unknown, and a later success does not prove that they are durable.
    fn sync(&self) -> io::Result<()>;

    /// Drops bytes `range` from the page cache, so that later reads come from the medium. The cache and the medium may
    /// differ after a failed [`DiskFile::sync`]. Pages that have not been written back yet stay cached.
    fn evict_cached(&self, range: Range<u64>) -> io::Result<()>;

    /// Allocates space for `range`, and extends the file with zeros to cover it. The allocation is not durable on
    /// return.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::StorageFull`] if there is not enough space. After any error, part of the range may have
    /// been allocated.
    fn allocate(&self, range: Range<u64>) -> io::Result<()>;

    /// Truncates the file to `len` bytes, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
}

/// Reads exactly `len` bytes into a new buffer.
pub(crate) fn read_bytes(file: &(impl DiskFile + ?Sized), len: usize, offset: u64) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    file.read_at(&mut bytes, len, offset).map(|()| bytes.into())
}
