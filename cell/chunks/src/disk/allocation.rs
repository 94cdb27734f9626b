//! Sets space aside for the unwritten part of a file.
//!
//! Where the file system has no `fallocate`, the file is extended without space, and the disk counts the missing bytes
//! as used until they are written. The store's decisions about space are then the same as with `fallocate`. Another
//! program can still take the space, which fails the write like any other error, before it is acknowledged.

use parking_lot::Mutex;
use rustix::{fs::FallocateFlags, io::Errno};
use std::{
    fs::File,
    io,
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

/// Allocates `range` of a file, and extends the file to its end. Returns `false` if the file system cannot do that.
///
/// # Errors
/// Fails if the space cannot be allocated.
pub fn try_fallocate(file: &File, range: Range<u64>) -> io::Result<bool> {
    match rustix::fs::fallocate(file, FallocateFlags::empty(), range.start, range.end - range.start) {
        Ok(()) => Ok(true),
        Err(Errno::OPNOTSUPP | Errno::NOSYS) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// The bytes that all open files of a disk have been promised, but that the file system counts as free.
#[derive(Clone, Default)]
pub(super) struct PromisedBytes(Arc<AtomicU64>);

impl PromisedBytes {
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// The end of one file that has no space yet. Files are written from start to end, so this is a single range.
pub(super) struct Allocation {
    promised_range: Mutex<Range<u64>>,
    disk_total: PromisedBytes,
}

impl Allocation {
    pub fn new(disk_total: &PromisedBytes) -> Self {
        Self { promised_range: Mutex::default(), disk_total: disk_total.clone() }
    }

    /// Sets space aside for `range`, and extends the file to its end.
    pub fn allocate(&self, file: &File, range: Range<u64>) -> io::Result<()> {
        if try_fallocate(file, range.clone())? { Ok(()) } else { self.promise(file, range.end) }
    }

    fn promise(&self, file: &File, len: u64) -> io::Result<()> {
        let old_len = file.metadata()?.len();
        if len <= old_len {
            return Ok(());
        }

        let stat = rustix::fs::fstatvfs(file)?;
        if stat.f_bavail.saturating_mul(stat.f_frsize).saturating_sub(self.disk_total.get()) < len - old_len {
            return Err(Errno::NOSPC.into());
        }

        file.set_len(len)?;
        self.update(|range| if range.is_empty() { old_len..len } else { range.start..len });
        Ok(())
    }

    /// Records that the file has been written up to `end`.
    pub fn record_write(&self, end: u64) {
        self.update(|range| end.clamp(range.start, range.end)..range.end);
    }

    /// Records that the file has been truncated to `len`.
    pub fn record_truncation(&self, len: u64) {
        self.update(|range| range.start.min(len)..range.end.min(len));
    }

    fn update(&self, change: impl FnOnce(&Range<u64>) -> Range<u64>) {
        let mut range = self.promised_range.lock();
        let new_range = change(&range);
        self.disk_total.0.fetch_add(new_range.end - new_range.start, Ordering::Relaxed);
        self.disk_total.0.fetch_sub(range.end - range.start, Ordering::Relaxed);
        *range = new_range;
    }
}

impl Drop for Allocation {
    fn drop(&mut self) {
        self.record_truncation(0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn space_without_fallocate_counts_as_used_until_it_is_written_or_released() {
        let total = PromisedBytes::default();
        let file = tempfile::tempfile().expect("a file");
        let allocation = Allocation::new(&total);
        allocation.promise(&file, 1000).expect("there is space");
        allocation.record_write(300);
        allocation.record_write(100);
        allocation.promise(&file, 2000).expect("there is space");
        assert_eq!((total.get(), file.metadata().expect("open").len()), (1700, 2000));

        allocation.record_truncation(500);
        assert_eq!(total.get(), 200);
        drop(allocation);
        assert_eq!(total.get(), 0);
    }

    #[test]
    fn more_than_the_free_space_is_not_promised() {
        let total = PromisedBytes::default();
        let file = tempfile::tempfile().expect("a file");
        let error = Allocation::new(&total).promise(&file, u64::MAX / 2).expect_err("no disk is that large");
        assert_eq!((error.kind(), file.metadata().expect("open").len()), (io::ErrorKind::StorageFull, 0));
    }
}
