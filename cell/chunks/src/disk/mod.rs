//! The disk operations that the chunk store needs. Knows files and bytes, not extents.
//!
//! The implementations: [`RealDisk`]; [`LinkedDisk`] for further disks; and [`FaultyDisk`], which injects faults chosen by a seed.
//! [`SlowDisk`] gives any of them a known speed.

mod direct;
mod drive;
#[cfg(debug_assertions)]
mod faulty;
mod linked;
mod lock;
mod real;
mod slow;
mod watched;

pub use drive::{Drive, DriveUsage, Speed};
#[cfg(debug_assertions)]
pub use faulty::{Fault, FaultyDisk};
pub(crate) use linked::{LinkedDisk, Links};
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

/// Whether the process or the machine may open no more files.
pub(crate) fn is_out_of_files(error: &io::Error) -> bool {
    matches!(Errno::from_io_error(error), Some(Errno::MFILE | Errno::NFILE))
}

/// Whether an error is a lack of space or of file descriptors, and so no fault of the disk.
pub(crate) fn is_shortage(error: &io::Error) -> bool {
    error.kind() == io::ErrorKind::StorageFull || is_out_of_files(error)
}

/// A directory of files on one disk.
pub trait Disk: Send + Sync {
    /// Locks the directory. With `create`, a disk that has lost its files is accepted as a new one.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] when the disk is not mounted.
    fn attach(&self, _create: bool) -> io::Result<()> {
        Ok(())
    }

    /// Releases the directory. Afterwards [`Disk::check`] tells whether it can be attached again.
    fn detach(&self) {}

    /// Whether the file system was read-only when the disk was attached. Does not block.
    fn is_read_only(&self) -> bool {
        false
    }

    /// The names of all files.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates a file of `len` zero bytes with its space allocated.
    ///
    /// # Errors
    /// [`io::ErrorKind::StorageFull`] when there is no room for it, [`io::ErrorKind::AlreadyExists`] when the name is taken.
    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file to write it anew, as one of `len` bytes with its space allocated. Its old bytes stay, but the last page is
    /// zero.
    fn reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>>;

    /// Opens an existing file.
    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>>;

    /// Renames a file. Durable on return.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a file. Not durable on return: after a crash it may be back.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Bytes that may still be allocated.
    fn free_bytes(&self) -> io::Result<u64>;

    /// Size of the file system, if known.
    fn total_bytes(&self) -> Option<u64> {
        None
    }

    /// Makes a small write that reaches the medium.
    fn probe(&self) -> io::Result<()> {
        Ok(())
    }

    /// Fails with [`io::ErrorKind::NotFound`] if the disk was emptied or unmounted. Open files keep working then.
    fn check(&self) -> io::Result<()> {
        Ok(())
    }
}

/// One file. Positions are bytes from its start.
pub trait DiskFile: Send + Sync {
    fn len(&self) -> io::Result<u64>;

    /// Whether it has no bytes.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Whether the file has been deleted, and will disappear when it is closed.
    fn is_deleted(&self) -> io::Result<bool> {
        Ok(false)
    }

    /// Writes all of `buffers`, one after the other, from `offset` on. On an error any part may have been written. Not durable on return.
    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()>;

    /// Appends exactly `len` bytes from `offset` on to `buffer`.
    ///
    /// # Errors
    /// [`io::ErrorKind::UnexpectedEof`] when the file ends before.
    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()>;

    /// Reads exactly `len` bytes from the page cache, without waiting for the disk.
    ///
    /// # Errors
    /// When some of the bytes are not cached, or the file system does not support such reads.
    fn read_cached(&self, _len: usize, _offset: u64) -> io::Result<Vec<u8>> {
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Reads exactly `len` bytes that will not be needed again. Bypasses the page cache only where that is possible.
    fn read_uncached(&self, len: usize, offset: u64) -> io::Result<Bytes> {
        read_bytes(self, len, offset)
    }

    /// Where the last byte ends that may have been written; zeros follow. Cached pages count as written even if they were only read, so
    /// call [`DiskFile::forget_cached`] first.
    fn written_end(&self) -> io::Result<u64>;

    /// Makes everything written durable. After an error the state of all writes since the last success is unknown, and a later success says
    /// nothing about them: never retry.
    fn sync(&self) -> io::Result<()>;

    /// Drops bytes `range` from the page cache, so that later reads come from the medium: after a failed [`DiskFile::sync`] the two may
    /// differ. Pages that are not written back yet stay cached.
    fn forget_cached(&self, range: Range<u64>) -> io::Result<()>;

    /// Allocates space for `range`, and extends the file with zeros to cover it. Not durable on return.
    ///
    /// # Errors
    /// [`io::ErrorKind::StorageFull`] when there is no room. After any error, a part may have been allocated.
    fn allocate(&self, range: Range<u64>) -> io::Result<()>;

    /// Truncates the file to `len` bytes, or extends it with zeros.
    fn set_len(&self, len: u64) -> io::Result<()>;
}

/// Reads exactly `len` bytes into a new buffer.
pub(crate) fn read_bytes(file: &(impl DiskFile + ?Sized), len: usize, offset: u64) -> io::Result<Bytes> {
    let mut bytes = Vec::new();
    file.read_at(&mut bytes, len, offset).map(|()| bytes.into())
}
