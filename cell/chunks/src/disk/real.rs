//! A directory of a real file system.

use super::{
    Disk, DiskFile,
    direct::{Direct, Staging},
    lock::{DirectoryLock, LOCK},
};
use crate::format::PAGE_BYTES;
use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::{Mutex, RwLock};
use rustix::{
    fs::{Advice, AtFlags, FallocateFlags, SeekFrom, StatxFlags},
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

/// The most buffers that one `pwritev` accepts on Linux.
const BUFFERS_PER_WRITE_MAX: usize = 1024;

/// A directory, locked against other processes.
pub struct RealDisk {
    dir: PathBuf,
    staging: Arc<Mutex<Staging>>,
    lock: ArcSwap<DirectoryLock>,
}

impl RealDisk {
    /// Creates `dir` when it is absent, and locks it.
    ///
    /// # Errors
    /// [`io::ErrorKind::WouldBlock`] when another process has it.
    pub fn open(dir: &Path) -> io::Result<Self> {
        let lock = ArcSwap::from_pointee(DirectoryLock::take(dir)?);
        Ok(Self { dir: dir.to_owned(), staging: Staging::shared()?, lock })
    }

    /// Whether `dir` leads to the directory that was opened.
    pub(super) fn is_at(&self, dir: &Path) -> io::Result<bool> {
        self.lock.load().is_in(dir)
    }

    /// Makes the creation, renaming and removal of files durable.
    pub(super) fn sync_names(&self) -> io::Result<()> {
        self.lock.load().entries.lock().sync_all()
    }
}

impl Disk for RealDisk {
    fn attach(&self, create: bool) -> io::Result<()> {
        if create && !self.is_at(&self.dir)? {
            self.lock.store(Arc::new(DirectoryLock::take(&self.dir)?));
        }
        self.check()
    }

    fn is_read_only(&self) -> bool {
        self.lock.load().is_read_only
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in std::fs::read_dir(&self.dir)? {
            let entry = entry?;
            let name = entry.file_name().to_string_lossy().into_owned();
            if entry.file_type()?.is_file() && name != LOCK {
                names.push(name);
            }
        }
        Ok(names)
    }

    fn create(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.dir.join(name);
        let file = OpenOptions::new().create_new(true).read(true).write(true).open(&path)?;
        let prepared = rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, len)
            .map_err(io::Error::from)
            .and_then(|()| Direct::open(&path, &self.staging));
        match prepared {
            Ok(direct) => Ok(Arc::new(RealFile { file, direct: direct.into() })),
            Err(error) => {
                // Some space may have been allocated. If the removal fails too, the next open finds the unfinished file.
                drop(std::fs::remove_file(path));
                Err(error)
            }
        }
    }

    fn reuse(&self, name: &str, len: u64) -> io::Result<Arc<dyn DiskFile>> {
        let path = self.dir.join(name);
        let file = OpenOptions::new().read(true).write(true).open(&path)?;
        file.set_len(file.metadata()?.len().min(len - PAGE_BYTES))?;
        rustix::fs::fallocate(&file, FallocateFlags::empty(), 0, len)?;
        let direct = Direct::open(&path, &self.staging)?;
        Ok(Arc::new(RealFile { file, direct: direct.into() }))
    }

    fn open(&self, name: &str) -> io::Result<Arc<dyn DiskFile>> {
        let file = OpenOptions::new().read(true).write(!self.is_read_only()).open(self.dir.join(name))?;
        // At most a footer is still written to it, which needs no direct I/O.
        Ok(Arc::new(RealFile { file, direct: RwLock::default() }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        std::fs::rename(self.dir.join(from), self.dir.join(to))?;
        self.sync_names()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        std::fs::remove_file(self.dir.join(name))
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let stat = rustix::fs::statvfs(&self.dir)?;
        Ok(stat.f_bavail.saturating_mul(stat.f_frsize))
    }

    fn total_bytes(&self) -> Option<u64> {
        rustix::fs::statvfs(&self.dir).ok().map(|stat| stat.f_blocks.saturating_mul(stat.f_frsize))
    }

    fn check(&self) -> io::Result<()> {
        let missing = || io::Error::new(io::ErrorKind::NotFound, "its files are missing: it was emptied or unmounted");
        self.is_at(&self.dir)?.then_some(()).ok_or_else(missing)
    }

    fn probe(&self) -> io::Result<()> {
        self.lock.load().touch()
    }
}

struct RealFile {
    file: File,
    /// Closed when the file is cut to its final length, so that a sealed extent takes one descriptor.
    direct: RwLock<Option<Direct>>,
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn is_deleted(&self) -> io::Result<bool> {
        // Asking for the timestamps too would make the kernel update them at the next write.
        Ok(rustix::fs::statx(&self.file, c"", AtFlags::EMPTY_PATH, StatxFlags::NLINK)?.stx_nlink == 0)
    }

    fn write_at(&self, buffers: &mut [IoSlice<'_>], offset: u64) -> io::Result<()> {
        if let Some(direct) = &*self.direct.read()
            && direct.write_at(buffers, offset)?
        {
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
        Ok(())
    }

    fn read_at(&self, buffer: &mut Vec<u8>, len: usize, offset: u64) -> io::Result<()> {
        let end = buffer.len() + len;
        let begin = buffer.len();
        buffer.reserve_exact(len);
        while buffer.len() < end {
            let at = offset + (buffer.len() - begin) as u64;
            match rustix::io::pread(&self.file, rustix::buffer::spare_capacity(buffer), at) {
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
        let read = rustix::io::preadv2(&self.file, &mut [IoSliceMut::new(&mut bytes)], offset, ReadWriteFlags::NOWAIT)?;
        if read == len { Ok(bytes) } else { Err(io::ErrorKind::WouldBlock.into()) }
    }

    fn read_uncached(&self, len: usize, offset: u64) -> io::Result<Bytes> {
        let read = self.direct.read().as_ref().map_or(Ok(None), |direct| direct.read_at(len, offset))?;
        read.map_or_else(|| super::read_bytes(self, len, offset), Ok)
    }

    fn written_end(&self) -> io::Result<u64> {
        let mut end = 0;
        loop {
            match rustix::fs::seek(&self.file, SeekFrom::Data(end)) {
                Ok(data) => end = rustix::fs::seek(&self.file, SeekFrom::Hole(data))?,
                // Nothing but a hole follows.
                Err(Errno::NXIO) => return Ok(end),
                Err(error) => return Err(error.into()),
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        bulkhead_service::faults::injected().flushing();
        Ok(rustix::fs::fdatasync(&self.file)?)
    }

    fn forget_cached(&self, range: Range<u64>) -> io::Result<()> {
        // A length of zero would mean: up to the end of the file.
        let Some(len) = NonZeroU64::new(range.end.saturating_sub(range.start)) else { return Ok(()) };
        Ok(rustix::fs::fadvise(&self.file, range.start, Some(len), Advice::DontNeed)?)
    }

    fn allocate(&self, range: Range<u64>) -> io::Result<()> {
        Ok(rustix::fs::fallocate(&self.file, FallocateFlags::empty(), range.start, range.end - range.start)?)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        *self.direct.write() = None;
        self.file.set_len(len)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_in_use_is_refused() {
        let dir = tempfile::tempdir().expect("a directory");
        let _held = RealDisk::open(dir.path()).expect("free");
        let refused = RealDisk::open(dir.path()).err().expect("in use");
        assert_eq!(refused.kind(), io::ErrorKind::WouldBlock);
    }

    #[test]
    fn many_buffers_are_written_in_order_and_read_back() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("free");
        let file = disk.create("a", 1 << 20).expect("created");
        let pieces: Vec<Vec<u8>> =
            (0..3_000_usize).map(|i| vec![u8::try_from(i % 251).expect("below 251"); i % 7]).collect();
        let mut buffers: Vec<_> = pieces.iter().map(|piece| IoSlice::new(piece)).collect();
        file.write_at(&mut buffers, 17).expect("written");
        let whole = pieces.concat();
        let mut read = b"before".to_vec();
        disk.open("a").expect("there").read_at(&mut read, whole.len(), 17).expect("read");
        assert_eq!(&read[6..], whole);
        let mut behind = Vec::new();
        let error = file.read_at(&mut behind, 2, (1 << 20) - 1).expect_err("one byte is there");
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        assert!(file.read_cached(2, (1 << 20) - 1).is_err(), "a short read is not padded with zeros");
    }

    #[test]
    fn an_uncached_read_returns_exactly_its_range() {
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("free");
        let file = disk.create("a", 16_384).expect("created");
        let data = crate::tests::bytes(1, 16_384);
        file.write_at(&mut [IoSlice::new(&data)], 0).expect("written");
        for file in [file, disk.open("a").expect("there")] {
            for (len, offset) in [(16_384, 0_usize), (5_000, 4_096), (9, 17)] {
                assert!(file.read_uncached(len, offset as u64).expect("read") == data.slice(offset..offset + len));
            }
            assert!(file.read_uncached(16_385, 0).is_err(), "a short read is not padded with zeros");
        }
    }

    #[test]
    fn where_the_written_part_of_a_file_ends_is_known_without_reading_it() {
        const PAGE: usize = 4096;
        const LEN: u64 = 32 << 20;
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("free");
        let file = disk.create("a", LEN).expect("created");
        let end = || file.written_end().expect("known");
        assert_eq!(end(), 0);
        for offset in [0, 16 << 20] {
            file.write_at(&mut [IoSlice::new(&[7; PAGE])], offset).expect("written");
        }
        assert_eq!(end(), (16 << 20) + PAGE as u64, "in memory");
        file.sync().expect("synced");
        file.read_at(&mut Vec::new(), PAGE, LEN - PAGE as u64).expect("read");
        file.forget_cached(0..LEN).expect("forgotten");
        assert_eq!(end(), (16 << 20) + PAGE as u64, "on the medium");
        file.write_at(&mut [IoSlice::new(&[7])], LEN - 1).expect("written");
        assert_eq!(end(), LEN);
    }

    #[test]
    fn a_reused_file_has_its_full_length_and_a_last_page_of_zeros() {
        const PAGE: usize = 4096;
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("free");
        for old in [2 * PAGE, 8 * PAGE, 9 * PAGE] {
            let name = old.to_string();
            let file = disk.create(&name, old as u64).expect("created");
            file.write_at(&mut [IoSlice::new(&vec![7; old])], 0).expect("written");
            let file = disk.reuse(&name, 8 * PAGE as u64).expect("reused");
            assert_eq!(file.len().expect("known"), 8 * PAGE as u64);
            file.write_at(&mut [IoSlice::new(&[9; PAGE])], 0).expect("written");
            let mut read = Vec::new();
            file.read_at(&mut read, 8 * PAGE, 0).expect("read");
            assert_eq!((read[0], read[PAGE]), (9, 7), "{old} bytes before");
            assert_eq!(read[7 * PAGE..], [0; PAGE], "{old} bytes before");
        }
    }

    /// Chunks are written past the page cache and footers through it; both are read through it.
    #[test]
    fn whole_pages_and_other_bytes_are_written_beside_each_other() {
        const PAGE: usize = 4096;
        let dir = tempfile::tempdir().expect("a directory");
        let disk = RealDisk::open(dir.path()).expect("free");
        let file = disk.create("a", 32 << 20).expect("created");
        let read = |len, offset| {
            let mut bytes = Vec::new();
            file.read_at(&mut bytes, len, offset).expect("read");
            bytes
        };
        let large: Vec<u8> =
            (0..bulkhead_cell_limits::DIRECT_WRITE_BYTES + 3 * PAGE).map(|at| (at / 7 % 251) as u8).collect();
        assert_eq!(read(PAGE, PAGE as u64), [0; PAGE], "what is read ahead is not there afterwards");
        let (head, rest) = large.split_at(17);
        file.write_at(&mut [IoSlice::new(head), IoSlice::new(rest)], PAGE as u64).expect("whole pages");
        let end = (PAGE + large.len()) as u64;
        file.write_at(&mut [IoSlice::new(b"a footer")], end).expect("some bytes");
        file.write_at(&mut [IoSlice::new(&[9; PAGE])], 0).expect("a page before them");
        file.sync().expect("synced");
        assert!(read(large.len(), PAGE as u64) == large);
        assert_eq!((read(8, end), read(PAGE, 0)), (b"a footer".to_vec(), vec![9; PAGE]));
    }
}
