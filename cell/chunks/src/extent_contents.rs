//! Lists the records of an extent (an append-only file with one record per chunk). Uses the list in the extent's footer
//! if it is intact, and otherwise reads the whole file.

use crate::{
    disk::DiskFile,
    extent::Extent,
    format::{FooterEntry, PAGE_BYTES, Trailer, decode_entries},
    scan::{ScanResult, scan},
};
use std::io;

/// Reads the footer of an extent file of `len` bytes, if it has one. Returns the footer's last page (the trailer) and
/// its entry for each record.
pub fn read_footer(file: &dyn DiskFile, len: u64) -> Option<(Trailer, Vec<FooterEntry>)> {
    let trailer_offset = len.checked_sub(PAGE_BYTES)?;
    let trailer = Trailer::decode(&read(file, trailer_offset, PAGE_BYTES).ok()?, trailer_offset).ok()?;
    let entries = read(file, trailer.entries_offset, trailer.entries_bytes()).ok()?;
    Some((trailer, decode_entries(&entries, &trailer).ok()?))
}

/// Scans an extent as it is stored on the physical disk, bypassing the page cache.
///
/// # Errors
/// Fails if the file's length cannot be read or the page cache cannot be dropped.
pub fn scan_uncached(extent: &Extent) -> io::Result<ScanResult> {
    extent.file.evict_cached(0..extent.file.len()?)?;
    scan(&*extent.file, extent.nonce)
}

/// Returns every record of a sealed extent.
///
/// # Errors
/// Fails if the footer is damaged and the extent cannot be read completely.
pub fn sealed_extent_records(extent: &Extent) -> io::Result<Vec<FooterEntry>> {
    let footer = read_footer(&*extent.file, extent.file.len()?).filter(|(trailer, _)| trailer.nonce == extent.nonce);
    if let Some((_, entries)) = footer {
        return Ok(entries);
    }

    tracing::warn!(extent = ?extent, "the footer of a sealed extent is damaged: the whole extent is read");
    let scan_result = scan_uncached(extent)?;
    if scan_result.unreadable_count > 0 {
        return Err(io::Error::other(format!("{} of its parts cannot be read", scan_result.unreadable_count)));
    }
    Ok(scan_result.entries)
}

/// Reads `len` bytes at `offset`.
pub fn read(file: &dyn DiskFile, offset: u64, len: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    file.read_at(&mut bytes, usize::try_from(len).map_err(|_| io::ErrorKind::InvalidData)?, offset)?;
    Ok(bytes)
}
