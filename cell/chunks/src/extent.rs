//! An extent file: its name, its creation and its sealing.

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

const SUFFIX: &str = ".extent";
const UNFINISHED_SUFFIX: &str = ".new";
const TRASH_SUFFIX: &str = ".trash";

/// Number of an extent. A new extent gets a larger number than every other extent of the node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ExtentId(pub u32);

impl fmt::Display for ExtentId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}{SUFFIX}", self.0)
    }
}

/// Numbers the new extents of all disks of a node.
#[derive(Debug, Default)]
pub(crate) struct ExtentNumbers(AtomicU32);

impl ExtentNumbers {
    pub fn next(&self) -> ExtentId {
        ExtentId(self.0.fetch_add(1, Relaxed))
    }

    /// Makes all later numbers larger than `taken`.
    pub fn skip(&self, taken: ExtentId) {
        self.0.fetch_max(taken.0.saturating_add(1), Relaxed);
    }
}

/// The meaning of a file name in the chunk directory.
#[derive(Debug, PartialEq, Eq)]
pub enum FileName {
    Extent(ExtentId),
    /// Emptied by compaction, but not removed yet.
    Trash(ExtentId),
    /// Created or removed in part, or kept for reuse: nothing in it is needed.
    Unfinished(ExtentId),
    Foreign,
}

impl FileName {
    pub fn parse(name: &str) -> Self {
        let (name, meaning): (_, fn(ExtentId) -> Self) = if let Some(name) = name.strip_suffix(UNFINISHED_SUFFIX) {
            (name, Self::Unfinished)
        } else if let Some(name) = name.strip_suffix(TRASH_SUFFIX) {
            (name, Self::Trash)
        } else {
            (name, Self::Extent)
        };
        ExtentId::parse(name).map_or(Self::Foreign, meaning)
    }
}

impl ExtentId {
    fn parse(name: &str) -> Option<Self> {
        let digits = name.strip_suffix(SUFFIX)?;
        let hexadecimal = digits.len() == 8 && digits.bytes().all(|b| b.is_ascii_hexdigit());
        u32::from_str_radix(digits, 16).ok().filter(|_| hexadecimal).map(Self)
    }

    /// File name while the extent is in trash.
    pub fn in_trash(self) -> String {
        format!("{self}{TRASH_SUFFIX}")
    }

    /// File name while the extent is created, removed or kept for reuse.
    pub fn unfinished(self) -> String {
        format!("{self}{UNFINISHED_SUFFIX}")
    }
}

/// An extent that can be read.
pub struct Extent {
    pub id: ExtentId,
    pub nonce: u64,
    pub file: Arc<dyn DiskFile>,
}

impl Extent {
    /// Creates an extent of `len` bytes, from the file `spare` if there is one. It gets its final name only after its header was synced and
    /// read back: without the header, its records could not be recognised after a crash.
    pub fn create(
        disk: &dyn Disk,
        node: NodeId,
        id: ExtentId,
        nonce: u64,
        len: u64,
        spare: Option<String>,
    ) -> io::Result<Self> {
        let is_reused = spare.is_some();
        let unfinished = spare.unwrap_or_else(|| id.unfinished());
        let file = if is_reused { disk.reuse(&unfinished, len) } else { disk.create(&unfinished, len) };
        let header = ExtentHeader { node, extent: id.0, nonce }.encode();
        let begun = file.and_then(|file| {
            file.write_at(&mut [IoSlice::new(&header)], 0)?;
            file.sync()?;
            check_header(&*file, &header)?;
            disk.rename(&unfinished, &id.to_string())?;
            Ok(Self { id, nonce, file })
        });
        // Frees the space. If this fails too, the next open reuses the file.
        begun.inspect_err(|_| drop(disk.remove(&unfinished)))
    }

    /// Fails if a restart would not find the file. A deleted file can be written and synced as long as it is open.
    pub fn check_present(&self, disk: &dyn Disk) -> io::Result<()> {
        if self.file.is_deleted()? {
            return Err(io::Error::new(io::ErrorKind::NotFound, format!("the file of {} was deleted", self.id)));
        }
        disk.check()
    }

    /// Writes the footer at `offset`, after the last record, and cuts the file off there. Afterwards the extent never changes.
    pub fn seal(&self, entries: &[FooterEntry], offset: u64) -> io::Result<()> {
        let footer = encode_footer(entries, self.nonce, offset);
        self.file.write_at(&mut [IoSlice::new(&footer)], offset)?;
        self.file.sync()?;
        // The trailer is found at the end of the file. After a crash before the cut, the extent is scanned and sealed again.
        self.file.set_len(offset + footer.len() as u64)?;
        self.file.sync()
    }
}

fn check_header(file: &dyn DiskFile, header: &[u8]) -> io::Result<()> {
    file.forget_cached(0..PAGE_BYTES)?;
    let mut read = Vec::new();
    file.read_at(&mut read, header.len(), 0)?;
    if read == header { Ok(()) } else { Err(io::Error::other("the header read back differs from what was written")) }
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
    fn a_name_says_what_it_is() {
        assert_eq!(ExtentId(0x1f).to_string(), "0000001f.extent");
        assert_eq!(ExtentId(0x1f).in_trash(), "0000001f.extent.trash");
        for (name, meaning) in [
            ("0000001f.extent", FileName::Extent(ExtentId(0x1f))),
            ("0000001f.extent.new", FileName::Unfinished(ExtentId(0x1f))),
            ("0000001f.extent.trash", FileName::Trash(ExtentId(0x1f))),
            ("0000001f.trash", FileName::Foreign),
            ("1f.extent", FileName::Foreign),
            ("+000001f.extent", FileName::Foreign),
            ("lost+found", FileName::Foreign),
        ] {
            assert_eq!(FileName::parse(name), meaning, "{name}");
        }
    }
}
