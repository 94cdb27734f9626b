//! Direct I/O (`O_DIRECT`), which bypasses the page cache: see [ADR 16](../../../../docs/internals/adr/0016-write-chunks-with-direct-io.md).
//!
//! Writes whole pages only, through an aligned buffer that a disk's files share. Does not make them durable: a sync must follow, as after
//! any write.

use crate::format::PAGE_BYTES;
use bulkhead_cell_limits::DIRECT_WRITE_BYTES;
use bytes::Bytes;
use memmap2::MmapMut;
use parking_lot::Mutex;
use rustix::{fs::OFlags, io::Errno};
use std::{
    fs::{File, OpenOptions},
    io::{self, IoSlice},
    os::unix::fs::OpenOptionsExt as _,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

/// Alignment of addresses, lengths and offsets: at least the logical block of any disk.
const ALIGNMENT: usize = PAGE_BYTES as usize;
const _: () = assert!(DIRECT_WRITE_BYTES.is_multiple_of(ALIGNMENT));
const HUGE_PAGE_BYTES: usize = 2 << 20;
const _: () = assert!(DIRECT_WRITE_BYTES <= HUGE_PAGE_BYTES);

/// An aligned buffer of [`DIRECT_WRITE_BYTES`]. It lies in a huge page if the kernel has one, because a disk takes contiguous memory faster than scattered pages.
pub struct Staging {
    bytes: MmapMut,
    start: usize,
}

impl Staging {
    /// A buffer for all files of one disk, which has one writer.
    ///
    /// # Errors
    /// When there is no memory for it.
    pub fn shared() -> io::Result<Arc<Mutex<Self>>> {
        // Only the half that is aligned is ever touched.
        let bytes = MmapMut::map_anon(2 * HUGE_PAGE_BYTES)?;
        let start = bytes.as_ptr().align_offset(HUGE_PAGE_BYTES);
        if let Err(error) = bytes.advise_range(memmap2::Advice::HugePage, start, HUGE_PAGE_BYTES) {
            tracing::debug!(%error, "the kernel has no huge pages: chunks are written from ordinary ones");
        }
        Ok(Arc::new(Mutex::new(Self { bytes, start })))
    }

    fn area(&mut self) -> &mut [u8] {
        &mut self.bytes[self.start..][..DIRECT_WRITE_BYTES]
    }
}

/// A file's second descriptor, for direct reads and writes of whole pages.
pub struct Direct {
    file: File,
    staging: Arc<Mutex<Staging>>,
    /// The file system has refused a direct write.
    refused: AtomicBool,
}

impl Direct {
    /// Opens an existing file; `None` when its file system does not support direct I/O.
    ///
    /// # Errors
    /// When the file cannot be opened.
    pub fn open(path: &Path, staging: &Arc<Mutex<Staging>>) -> io::Result<Option<Self>> {
        let flags = i32::try_from(OFlags::DIRECT.bits()).expect("a flag of open(2) fits its argument");
        match OpenOptions::new().read(true).write(true).custom_flags(flags).open(path) {
            Ok(file) => Ok(Some(Self { file, staging: Arc::clone(staging), refused: AtomicBool::new(false) })),
            Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes `buffers` at `offset`, if they are whole pages and the file system accepts direct writes. Returns `false` when nothing was
    /// written and they must be written through the page cache.
    ///
    /// # Errors
    /// Any part may have been written.
    pub fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<bool> {
        let bytes: usize = buffers.iter().map(|buffer| buffer.len()).sum();
        let is_whole = offset.is_multiple_of(ALIGNMENT as u64) && bytes.is_multiple_of(ALIGNMENT);
        if !is_whole || self.refused.load(Ordering::Relaxed) {
            return Ok(false);
        }
        let mut staging = self.staging.lock();
        let area = staging.area();
        let mut filled = 0;
        let mut at = offset;
        for buffer in buffers {
            let mut rest: &[u8] = buffer;
            while !rest.is_empty() {
                let (taken, left) = rest.split_at(rest.len().min(area.len() - filled));
                area[filled..][..taken.len()].copy_from_slice(taken);
                filled = filled + taken.len();
                rest = left;
                if filled == area.len() {
                    if !self.write(area, at, at == offset)? {
                        return Ok(false);
                    }
                    (filled, at) = (0, at + filled as u64);
                }
            }
        }
        self.write(&area[..filled], at, at == offset)
    }

    /// Reads `len` bytes at `offset`. Returns `None` when they must be read through the page cache.
    ///
    /// # Errors
    /// When the disk fails.
    pub fn read_at(&self, len: usize, offset: u64) -> io::Result<Option<Bytes>> {
        let padded = len.next_multiple_of(ALIGNMENT);
        let mut buffer = vec![0_u8; padded + ALIGNMENT];
        let start = buffer.as_ptr().align_offset(ALIGNMENT);
        match rustix::io::pread(&self.file, &mut buffer[start..start + padded], offset) {
            Ok(read) if read >= len => Ok(Some(Bytes::from(buffer).slice(start..start + len))),
            Ok(_) | Err(Errno::INVAL | Errno::INTR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns `false` when the file system refuses the first part of a write.
    fn write(&self, bytes: &[u8], at: u64, is_first: bool) -> io::Result<bool> {
        let mut written = 0;
        while written < bytes.len() {
            match rustix::io::pwrite(&self.file, &bytes[written..], at + written as u64) {
                // After a write that ended within a page, the rest is not aligned and cannot be written directly.
                Ok(some) if some == 0 || !some.is_multiple_of(ALIGNMENT) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(some) => written += some,
                Err(Errno::INTR) => {}
                Err(Errno::INVAL) if is_first && written == 0 => {
                    tracing::warn!("the file system has no direct I/O: chunks are written through the page cache");
                    self.refused.store(true, Ordering::Relaxed);
                    return Ok(false);
                }
                Err(error) => return Err(error.into()),
            }
        }
        Ok(true)
    }
}
