//! Implements [`Disk`] with a directory of a real file system.

use super::{
    Disk, DiskFile,
    allocation::{Allocation, PromisedBytes},
    direct::{DirectFile, StagingBuffer},
    lock::{DirectoryLock, LOCK_FILE},
};
use crate::format::PAGE_BYTES;
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rustix::{
    fs::{Advice, AtFlags, SeekFrom, StatxFlags},
    io::{Errno, ReadWriteFlags},
};
use std::{
    fs::{File, OpenOptions},
    io::{self, IoSlice, IoSliceMut},
    num::NonZeroU64,
    ops::Range,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The maximum number of buffers that one `pwritev` accepts on Linux.
const BUFFERS_PER_WRITE_MAX: usize = 1024;

/// A directory, locked against other processes.
pub struct RealDisk {
    dir: PathBuf,
    staging_buffer: Arc<Mutex<StagingBuffer>>,
    lock: ArcSwap<DirectoryLock>,
    promised_bytes: PromisedBytes,
}

impl RealDisk {
    /// Creates `dir` if it is absent, and locks it.
    ///
    /// # Errors
    /// Returns [`io::ErrorKind::WouldBlock`] if another process holds the lock.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let lock = ArcSwap::from_pointee(DirectoryLock::acquire(dir)?);
        Ok(Self {
            dir: dir.to_owned(),
            staging_buffer: StagingBuffer::new_shared()?,
            lock,
            promised_bytes: PromisedBytes::default(),
        })
    }

    /// Whether the path `dir` still refers to the directory that was opened.
    pub(super) fn is_located_at(&self, dir: &Path) -> io::Result<bool> {
        self.lock.load().is_lock_file_of(dir)
    }

    /// Makes the creation, renaming and removal of files durable.
    pub(super) fn sync_directory(&self) -> io::Result<()> {
        self.lock.load().dir_handle.lock().sync_all()
    }
}

impl Disk for RealDisk {
    fn attach(&self, create_if_missing: bool) -> io::Result<()> {
        if create_if_missing && !self.is_located_at(&self.dir)? {
            self.lock.store(Arc::new(DirectoryLock::acquire(&self.dir)?));
        }
        self.check_present()
    }

    fn is_read_only(&self) -> bool {
        self.lock.load().is_read_only
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type()?.is_file() && name != LOCK_FILE {
                names.push(name);
            }
        }

        Ok(names)
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.dir.join(name);
        let file = OpenOptions::new().create_new(true).read(true).write(true).open(&path)?;
        let allocation = Allocation::new(&self.promised_bytes);
        let setup_result =
            allocation.allocate(&file, 0..len).and_then(|()| DirectFile::open(&path, &self.staging_buffer));

        match setup_result {
            Ok(direct_file) => Ok(Arc::new(RealFile { file, direct_file: direct_file.into(), allocation })),
            Err(error) => {
                // Remove the file, because some space may have been allocated. If the removal fails too, the unfinished
                // file is cleaned up when the store is next opened.
                drop(std::fs::remove_file(path));
                Err(error)
            }
        }
    }

    fn open_for_reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.dir.join(name);
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        file.set_len(file.metadata()?.len().min(len - PAGE_BYTES))?;
        let allocation = Allocation::new(&self.promised_bytes);
        allocation.allocate(&file, 0..len)?;
        let direct_file = DirectFile::open(&path, &self.staging_buffer)?;
        Ok(Arc::new(RealFile { file, direct_file: direct_file.into(), allocation }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(!self.is_read_only()).open(self.dir.join(name))?;
        // Do not open a descriptor for direct I/O. Only one more write is ever made to an existing file of chunks. It
        // adds the footer that lists them, and goes through the page cache.
        Ok(Arc::new(RealFile {
            file,
            direct_file: RwLock::default(),
            allocation: Allocation::new(&self.promised_bytes),
        }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.dir.join(from), self.dir.join(to))?;
        self.sync_directory()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.dir.join(name))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(&self.dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize).saturating_sub(self.promised_bytes.get()))
    }

    fn total_bytes(&self) -> Option<u64> {
        rustix::fs::statvfs(&self.dir).ok().map(|stat| stat.f_blocks.saturating_mul(stat.f_frsize))
    }

    fn check_present(&self) -> io::Result<()> {
        let missing_error =
            || io::Error::new(io::ErrorKind::NotFound, "its files are missing: it was emptied or unmounted");
        self.is_located_at(&self.dir)?.then_some(()).ok_or_else(missing_error)
    }

    fn probe_write(&self) -> io::Result<()> {
        self.lock.load().probe_write()
    }
}

struct RealFile {
    file: File,
    /// The descriptor for direct I/O. `set_len` closes it, because a file is truncated when it is finished (sealed),
    /// and a finished file should use only one descriptor.
    direct_file: RwLock<Option<DirectFile>>,
    allocation: Allocation,
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn is_deleted(&self) -> io::Result<bool> {
        // Request only the link count. Requesting the timestamps too would make the kernel update them at the next
        // write.
        Ok(rustix::fs::statx(&self.file, c"", AtFlags::EMPTY_PATH, StatxFlags::NLINK)?.stx_nlink == 0)
    }

    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        let end = offset + buffers.iter().map(|buffer| buffer.len() as u64).sum::<u64>();
        if let Some(direct_file) = &*self.direct_file.read()
            && direct_file.write_at(buffers, offset)?
        {
            self.allocation.record_write(end);
            return Ok(());
        }

        let mut rest = buffers;
        let mut offset = offset;
        while rest.iter().any(|buffer| !buffer.is_empty()) {
            let count = rest.len().min(BUFFERS_PER_WRITE_MAX);
            match rustix::io::pwritev(&self.file, &rest[..count], offset) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => {
                    IoSlice::advance_slices(&mut rest, written);
                    offset += written as u64;
                }
                Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }

        self.allocation.record_write(end);
        Ok(())
    }

    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()> {
        let end = buffer.len() + len;
        let initial_len = buffer.len();
        buffer.reserve_exact(len);
        while buffer.len() < end {
            let read_offset = offset + (buffer.len() - initial_len) as u64;
            match rustix::io::pread(&self.file, rustix::buffer::spare_capacity(buffer), read_offset) {
                Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
                Ok(_) | Err(Errno::INTR) => {}
                Err(error) => return Err(error.into()),
            }
        }

        buffer.truncate(end);
        Ok(())
    }

    fn read_cached(&self, len: usize, offset: u64) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        let bytes_read =
            rustix::io::preadv2(&self.file, &mut [IoSliceMut::new(&mut bytes)], offset, ReadWriteFlags::NOWAIT)?;
        if bytes_read == len { Ok(bytes) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    fn read_uncached(&self, len: usize, offset: u64) -> io::Result<Bytes> {
        let direct_bytes =
            self.direct_file.read().as_ref().map_or(Ok(None), |direct_file| direct_file.read_at(len, offset))?;
        direct_bytes.map_or_else(|| super::read_bytes(self, len, offset), Ok)
    }

    fn written_end_offset(&self) -> io::Result<u64> {
        let mut end = 0;
        loop {
            match rustix::fs::seek(&self.file, SeekFrom::Data(end)) {
                Ok(data_offset) => end = rustix::fs::seek(&self.file, SeekFrom::Hole(data_offset))?,
                // The rest of the file is a hole.
                Err(Errno::NXIO) => return Ok(end),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        bulkhead_service::faults::injected_faults().sleep_for_flush_delay();
        Ok(rustix::fs::fdatasync(&self.file)?)
    }

    fn evict_cached(&self, range: Range<u64>) -> io::Result<()> {
        // Return early for an empty range, because `fadvise` treats a length of zero as the rest of the file.
        let Some(len) = NonZeroU64::new(range.end.saturating_sub(range.start)) else { return Ok(()) };
        Ok(rustix::fs::fadvise(&self.file, range.start, Some(len), Advice::DontNeed)?)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        self.allocation.allocate(&self.file, range)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        *self.direct_file.write() = None;
        self.file.set_len(len)?;
        self.allocation.record_truncation(len);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directory_in_use_is_rejected() {
        let dir = tempfile::tempdir().expect("a directory");
        let _open_disk = RealDisk::open(dir.path()).expect("the directory is not locked");
        let error = RealDisk::open(dir.path()).err().expect("the directory is locked");
        assert_eq!(error.kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn many_buffers_are_written_in_order_and_read_back() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("the directory is not locked");
        let file = disk.create("a", 1 << 20).expect("created");
        let buffer_contents: Vec<Vec<u8>> =
            (0..3_000_usize).map(|i| vec![u8::try_from(i % 251).expect("below 251"); i % 7]).collect();
        let mut buffers: Vec<_> = buffer_contents.iter().map(|segment| IoSlice::new(segment)).collect();
        file.write_at(&mut buffers, 17).expect("written");

        let expected = buffer_contents.concat();
        let mut buffer = b"before".to_vec();
        disk.open("a").expect("there").read_at(&mut buffer, expected.len(), 17).expect("read");
        assert_eq!(&buffer[6..], expected);

        let mut past_end = Vec::new();
        let error = file.read_at(&mut past_end, 2, (1 << 20) - 1).expect_err("only one byte is left in the file");
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        assert!(file.read_cached(2, (1 << 20) - 1).is_err(), "a short read is not padded with zeros");
    }

    #[test]
    fn uncached_read_returns_exactly_its_range() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("the directory is not locked");
        let file = disk.create("a", 16_384).expect("created");
        let data = crate::tests::chunk_data(1, 16_384);
        file.write_at(&mut [IoSlice::new(&data)], 0).expect("written");

        for file in [file, disk.open("a").expect("the file exists")] {
            for (len, offset) in [(16_384, 0_usize), (5_000, 4_096), (9, 17)] {
                assert!(file.read_uncached(len, offset as u64).expect("read") == data.slice(offset..offset + len));
            }
            assert!(file.read_uncached(16_385, 0).is_err(), "a short read is not padded with zeros");
        }
    }

    #[test]
    fn written_end_is_found_without_reading_the_file() {
        const PAGE: usize = 4096;
        const LEN: u64 = 32 << 20;
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("the directory is not locked");
        let file = disk.create("a", LEN).expect("created");
        let written_end = || file.written_end_offset().expect("the written end is known");
        assert_eq!(written_end(), 0);
        for offset in [0, 16 << 20] {
            file.write_at(&mut [IoSlice::new(&[7; PAGE])], offset).expect("written");
        }

        assert_eq!(written_end(), (16 << 20) + PAGE as u64, "before the sync");
        file.sync().expect("synced");
        file.read_at(&mut Vec::new(), PAGE, LEN - PAGE as u64).expect("read");
        file.evict_cached(0..LEN).expect("the cached pages are evicted");
        assert_eq!(written_end(), (16 << 20) + PAGE as u64, "after the sync and the eviction");
        file.write_at(&mut [IoSlice::new(&[7])], LEN - 1).expect("written");
        assert_eq!(written_end(), LEN);
    }

    #[test]
    fn reused_file_has_full_length_and_zeroed_last_page() {
        const PAGE: usize = 4096;
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("the directory is not locked");
        for old_len in [2 * PAGE, 8 * PAGE, 9 * PAGE] {
            let name = old_len.to_string();
            let file = disk.create(&name, old_len as u64).expect("created");
            file.write_at(&mut [IoSlice::new(&vec![7; old_len])], 0).expect("written");

            let file = disk.open_for_reuse(&name, 8 * PAGE as u64).expect("reused");
            assert_eq!(file.len().expect("the length is known"), 8 * PAGE as u64);
            file.write_at(&mut [IoSlice::new(&[9; PAGE])], 0).expect("written");

            let mut buffer = Vec::new();
            file.read_at(&mut buffer, 8 * PAGE, 0).expect("read");
            assert_eq!((buffer[0], buffer[PAGE]), (9, 7), "previous length: {old_len} bytes");
            assert_eq!(buffer[7 * PAGE..], [0; PAGE], "previous length: {old_len} bytes");
        }
    }

    /// The store writes chunks with direct I/O, and the footer of their file through the page cache. It reads both
    /// through the page cache.
    #[test]
    fn direct_and_buffered_writes_to_one_file_are_both_readable() {
        const PAGE: usize = 4096;
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("the directory is not locked");
        let file = disk.create("a", 32 << 20).expect("created");
        let read = |len, offset| {
            let mut bytes = Vec::new();
            file.read_at(&mut bytes, len, offset).expect("read");
            bytes
        };

        let large_payload: Vec<u8> =
            (0..bulkhead_cell_limits::DIRECT_WRITE_BYTES + 3 * PAGE).map(|i| (i / 7 % 251) as u8).collect();
        assert_eq!(read(PAGE, PAGE as u64), [0; PAGE], "the unwritten page is zero, and is now in the page cache");

        let (first_bytes, rest) = large_payload.split_at(17);
        file.write_at(&mut [IoSlice::new(first_bytes), IoSlice::new(rest)], PAGE as u64)
            .expect("the direct write succeeds");
        let end = (PAGE + large_payload.len()) as u64;
        file.write_at(&mut [IoSlice::new(b"a footer")], end).expect("the buffered write succeeds");
        file.write_at(&mut [IoSlice::new(&[9; PAGE])], 0).expect("the first page is written");
        file.sync().expect("synced");
        assert!(read(large_payload.len(), PAGE as u64) == large_payload);
        assert_eq!((read(8, end), read(PAGE, 0)), (b"a footer".to_vec(), vec![9; PAGE]));
    }
}
