//! Direct I/O (`O_DIRECT`), which bypasses the page cache: see [ADR
//! 16](../../../../docs/internals/adr/0016-write-chunks-with-direct-io.md).
//!
//! Only whole pages are written, through an aligned buffer that all files of a disk share. A direct write is not
//! durable by itself and must be followed by a sync, like any other write.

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

/// The alignment of addresses, lengths and offsets. It is at least the logical block size of any disk.
const ALIGNMENT: usize = PAGE_BYTES as usize;
const _: () = assert!(DIRECT_WRITE_BYTES.is_multiple_of(ALIGNMENT));
const HUGE_PAGE_BYTES: usize = 2 << 20;
const _: () = assert!(DIRECT_WRITE_BYTES <= HUGE_PAGE_BYTES);

/// An aligned buffer of [`DIRECT_WRITE_BYTES`]. It is placed in a huge page if the kernel has one, because a disk
/// transfers contiguous memory faster than scattered pages.
pub struct StagingBuffer {
    bytes: MmapMut,
    aligned_offset: usize,
}

impl StagingBuffer {
    /// Creates the buffer that all files of one disk share. One buffer is enough, because a disk has only one writer.
    ///
    /// # Errors
    /// Fails if the memory cannot be allocated.
    pub fn new_shared() -> io::Result<Arc<Mutex<Self>>> {
        // Map twice the size of a huge page, so that the mapping contains an aligned one. Only that part is ever
        // touched.
        let bytes = MmapMut::map_anon(2 * HUGE_PAGE_BYTES)?;
        let aligned_offset = bytes.as_ptr().align_offset(HUGE_PAGE_BYTES);
        if let Err(error) = bytes.advise_range(memmap2::Advice::HugePage, aligned_offset, HUGE_PAGE_BYTES) {
            tracing::debug!(%error, "the kernel has no huge pages: chunks are written from ordinary ones");
        }
        Ok(Arc::new(Mutex::new(Self { bytes, aligned_offset })))
    }

    fn aligned_bytes(&mut self) -> &mut [u8] {
        &mut self.bytes[self.aligned_offset..][..DIRECT_WRITE_BYTES]
    }
}

/// A descriptor for direct reads and writes of whole pages. It is opened in addition to the file's ordinary descriptor.
pub struct DirectFile {
    file: File,
    staging_buffer: Arc<Mutex<StagingBuffer>>,
    /// Whether the file system has rejected a direct write.
    is_unsupported: AtomicBool,
}

impl DirectFile {
    /// Opens an existing file. Returns `None` if its file system does not support direct I/O.
    ///
    /// # Errors
    /// Fails if the file cannot be opened.
    pub fn open(path: &Path, staging_buffer: &Arc<Mutex<StagingBuffer>>) -> io::Result<Option<Self>> {
        let flags = i32::try_from(OFlags::DIRECT.bits()).expect("the O_DIRECT flag fits in an i32");
        match OpenOptions::new().read(true).write(true).custom_flags(flags).open(path) {
            Ok(file) => Ok(Some(Self {
                file,
                staging_buffer: Arc::clone(staging_buffer),
                is_unsupported: AtomicBool::new(false),
            })),
            Err(error) if error.raw_os_error() == Some(Errno::INVAL.raw_os_error()) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Writes `buffers` at `offset` if they are whole pages and the file system accepts direct writes. Returns `false`
    /// if nothing was written, in which case the caller must write through the page cache.
    ///
    /// # Errors
    /// Fails on an I/O error. Any part of the data may have been written.
    pub fn write_at(&self, buffers: &[IoSlice<'_>], offset: u64) -> io::Result<bool> {
        let total_len: usize = buffers.iter().map(|buffer| buffer.len()).sum();
        let is_page_aligned = offset.is_multiple_of(ALIGNMENT as u64) && total_len.is_multiple_of(ALIGNMENT);
        if !is_page_aligned || self.is_unsupported.load(Ordering::Relaxed) {
            return Ok(false);
        }

        let mut staging_buffer = self.staging_buffer.lock();
        let staging_bytes = staging_buffer.aligned_bytes();
        let mut filled_len = 0;
        let mut position = offset;
        for buffer in buffers {
            let mut rest: &[u8] = buffer;
            while !rest.is_empty() {
                let (fitting_part, remainder) = rest.split_at(rest.len().min(staging_bytes.len() - filled_len));
                staging_bytes[filled_len..][..fitting_part.len()].copy_from_slice(fitting_part);
                filled_len += fitting_part.len();
                rest = remainder;
                if filled_len == staging_bytes.len() {
                    if !self.write_aligned(staging_bytes, position, position == offset)? {
                        return Ok(false);
                    }
                    (filled_len, position) = (0, position + filled_len as u64);
                }
            }
        }

        self.write_aligned(&staging_bytes[..filled_len], position, position == offset)
    }

    /// Reads `len` bytes at `offset`. Returns `None` if the caller must read through the page cache instead.
    ///
    /// # Errors
    /// Fails on an I/O error.
    pub fn read_at(&self, len: usize, offset: u64) -> io::Result<Option<Bytes>> {
        let padded_len = len.next_multiple_of(ALIGNMENT);
        let mut buffer = vec![0_u8; padded_len + ALIGNMENT];
        let start = buffer.as_ptr().align_offset(ALIGNMENT);
        match rustix::io::pread(&self.file, &mut buffer[start..start + padded_len], offset) {
            Ok(bytes_read) if bytes_read >= len => Ok(Some(Bytes::from(buffer).slice(start..start + len))),
            Ok(_) | Err(Errno::INVAL | Errno::INTR) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Writes all of `bytes` at `position`. Returns `false`, with nothing written, if `is_first_write` is set and the
    /// file system turns out not to support direct I/O.
    fn write_aligned(&self, bytes: &[u8], position: u64, is_first_write: bool) -> io::Result<bool> {
        let mut written_len = 0;
        while written_len < bytes.len() {
            match rustix::io::pwrite(&self.file, &bytes[written_len..], position + written_len as u64) {
                // After a write that ended within a page, the rest is not aligned and cannot be written directly.
                Ok(count) if count == 0 || !count.is_multiple_of(ALIGNMENT) => {
                    return Err(io::ErrorKind::WriteZero.into());
                }
                Ok(count) => written_len += count,
                Err(Errno::INTR) => {}
                Err(Errno::INVAL) if is_first_write && written_len == 0 => {
                    tracing::warn!("the file system has no direct I/O: chunks are written through the page cache");
                    self.is_unsupported.store(true, Ordering::Relaxed);
                    return Ok(false);
                }
                Err(error) => return Err(error.into()),
            }
        }

        Ok(true)
    }
}
