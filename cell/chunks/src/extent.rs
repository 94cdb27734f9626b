//! Names, creates and seals extents, the append-only files in which chunks are stored. An extent has a header, one
//! record per chunk and, once it is sealed, a footer that lists the records.

use crate::{
    disk::{Disk, DiskFile},
    format::{ExtentHeader, FooterEntry, PAGE_BYTES, encode_footer},
};
use bulkhead_model::NodeId;
use std::{
    fmt,
    io::{self, IoSlice},
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
};

const EXTENT_SUFFIX: &str = ".extent";
const TEMPORARY_SUFFIX: &str = ".new";
const TRASH_SUFFIX: &str = ".trash";

/// The id of an extent. A new extent gets a larger id than every other extent of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExtentId(pub u32);

impl fmt::Display for ExtentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{EXTENT_SUFFIX}", self.0)
    }
}

/// Allocates the ids of new extents on all disks of a node.
#[derive(Debug, Default)]
pub(crate) struct ExtentIdAllocator(AtomicU32);

impl ExtentIdAllocator {
    pub fn next(&self) -> ExtentId {
        ExtentId(self.0.fetch_add(1, Relaxed))
    }

    /// Makes all later ids larger than `used_id`.
    pub fn advance_past(&self, used_id: ExtentId) {
        self.0.fetch_max(used_id.0.saturating_add(1), Relaxed);
    }
}

/// The kind of a file in the chunk directory, according to its name.
#[derive(Debug, PartialEq, Eq)]
pub enum FileKind {
    Extent(ExtentId),
    /// An extent that compaction has emptied, but that has not been removed yet.
    Trash(ExtentId),
    /// A file that was partly created or partly removed, or is kept for reuse. None of its contents are needed.
    Temporary(ExtentId),
    Unrecognised,
}

impl FileKind {
    pub fn parse(name: &str) -> Self {
        let (name, kind): (_, fn(ExtentId) -> Self) = if let Some(name) = name.strip_suffix(TEMPORARY_SUFFIX) {
            (name, Self::Temporary)
        } else if let Some(name) = name.strip_suffix(TRASH_SUFFIX) {
            (name, Self::Trash)
        } else {
            (name, Self::Extent)
        };
        ExtentId::parse(name).map_or(Self::Unrecognised, kind)
    }
}

impl ExtentId {
    fn parse(name: &str) -> Option<Self> {
        let digits = name.strip_suffix(EXTENT_SUFFIX)?;
        let is_hexadecimal = digits.len() == 8 && digits.bytes().all(|b| b.is_ascii_hexdigit());
        u32::from_str_radix(digits, 16).ok().filter(|_| is_hexadecimal).map(Self)
    }

    /// Returns the file name that the extent has while it is in the trash.
    pub fn trash_file_name(self) -> String {
        format!("{self}{TRASH_SUFFIX}")
    }

    /// Returns the file name that the extent has while it is being created or removed, or is kept for reuse.
    pub fn temporary_file_name(self) -> String {
        format!("{self}{TEMPORARY_SUFFIX}")
    }
}

/// An open extent file. `nonce` is a random number that its records contain, so that stale bytes are never mistaken for
/// records.
pub struct Extent {
    pub id: ExtentId,
    pub nonce: u64,
    pub file: Arc<dyn DiskFile>,
}

impl Extent {
    /// Creates an extent of `len` bytes, reusing the file `spare_file_name` if one is given. The file gets its final
    /// name only after its header has been synced and read back, because without the header its records could not be
    /// recognised after a crash.
    pub fn create(
        disk: &dyn Disk,
        node: NodeId,
        id: ExtentId,
        nonce: u64,
        len: u64,
        spare_file_name: Option<String>,
    ) -> io::Result<Self> {
        let is_reused = spare_file_name.is_some();
        let temporary_name = spare_file_name.unwrap_or_else(|| id.temporary_file_name());
        let file =
            if is_reused { disk.open_for_reuse(&temporary_name, len) } else { disk.create(&temporary_name, len) };
        let header = ExtentHeader { node, extent_id: id.0, nonce }.encode();
        let result = file.and_then(|file| {
            file.write_at(&mut [IoSlice::new(&header)], 0)?;
            file.sync()?;
            verify_stored_header(&*file, &header)?;
            disk.rename(&temporary_name, &id.to_string())?;
            Ok(Self { id, nonce, file })
        });

        // On failure, remove the file to free its space. If that fails too, the file is reused when the store is next
        // opened.
        result.inspect_err(|_| drop(disk.remove(&temporary_name)))
    }

    /// Fails if the file would not be found after a restart. This must be checked separately, because writes and syncs
    /// still succeed on a deleted file while it is open.
    pub fn check_present(&self, disk: &dyn Disk) -> io::Result<()> {
        if self.file.is_deleted()? {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("the file of {} was deleted", self.id)));
        }
        disk.check_present()
    }

    /// Writes the footer at `offset`, after the last record, and truncates the file after the footer. The extent never
    /// changes afterwards.
    pub fn seal(&self, entries: &[FooterEntry], offset: u64) -> io::Result<()> {
        let footer = encode_footer(entries, self.nonce, offset);
        self.file.write_at(&mut [IoSlice::new(&footer)], offset)?;
        self.file.sync()?;
        // Truncate the file, because the footer is located by reading the file's last page. After a crash before the
        // truncation, the extent is scanned and sealed again.
        self.file.set_len(offset + footer.len() as u64)?;
        self.file.sync()
    }
}

fn verify_stored_header(file: &dyn DiskFile, header: &[u8]) -> io::Result<()> {
    file.evict_cached(0..PAGE_BYTES)?;
    let mut stored_header = Vec::new();
    file.read_at(&mut stored_header, header.len(), 0)?;
    if stored_header == header {
        Ok(())
    } else {
        Err(io::Error::other("the header read back differs from what was written"))
    }
}

impl fmt::Debug for Extent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.id)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_names_are_formatted_and_parsed_by_kind() {
        assert_eq!(ExtentId(0x1f).to_string(), "0000001f.extent");
        assert_eq!(ExtentId(0x1f).trash_file_name(), "0000001f.extent.trash");
        for (name, kind) in [
            ("0000001f.extent", FileKind::Extent(ExtentId(0x1f))),
            ("0000001f.extent.new", FileKind::Temporary(ExtentId(0x1f))),
            ("0000001f.extent.trash", FileKind::Trash(ExtentId(0x1f))),
            ("0000001f.trash", FileKind::Unrecognised),
            ("1f.extent", FileKind::Unrecognised),
            ("+000001f.extent", FileKind::Unrecognised),
            ("lost+found", FileKind::Unrecognised),
        ] {
            assert_eq!(FileKind::parse(name), kind, "{name}");
        }
    }
}
