//! Opens a directory of extents: rebuilds the chunk index, and seals every extent.
//!
//! Records are never added to the extents of an earlier process. An extent without a footer is first synced and dropped from the page
//! cache, so that the scan finds what is on the medium: after a failed sync, the cache may hold records that the medium lacks.

use crate::{
    OpenError, contents,
    disk::{Disk, is_out_of_files},
    extent::{Extent, ExtentId, FileName},
    format::{ExtentHeader, FORMAT_VERSION, FooterEntry, FormatError, PAGE_BYTES},
    index::{ChunkIndex, ExtentEntry, ExtentState, Location, Usage},
    reader,
    scan::Scanned,
    spares::Spares,
};
use bulkhead_model::NodeId;
use std::sync::Arc;

/// What was found, for the log and the metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Recovered {
    /// Number of the next extent.
    pub next: u32,
    pub chunks: usize,
    /// Extents that had to be scanned.
    pub scanned: usize,
    /// Records with a valid head and a damaged payload, as far as payloads were read.
    pub damaged_records: usize,
    /// Extents that cannot be read at all. They are left alone; repair fetches their chunks from other nodes.
    pub damaged_extents: usize,
    /// Whether the disk failed to sync, seal, rename or remove an extent.
    pub suspect: bool,
}

/// Adds every chunk of the directory to `index`, and files without any to `spares`.
///
/// # Errors
/// When the directory cannot be listed, belongs to another node, or was written by a newer build. A damaged extent is not an error.
pub(super) fn recover(
    disk: &dyn Disk,
    node: NodeId,
    index: &ChunkIndex,
    spares: &Spares,
) -> Result<Recovered, OpenError> {
    let mut names = disk.list().map_err(|source| OpenError::Io { what: "listing the extents", source })?;
    names.sort();
    let mut found = Recovered::default();
    for name in &names {
        match FileName::parse(name) {
            FileName::Extent(id) => {
                found.next = found.next.max(id.0.saturating_add(1));
                recover_extent(disk, node, id, index, &mut found)?;
            }
            FileName::Trash(id) => {
                found.next = found.next.max(id.0.saturating_add(1));
                if take_back(disk, id, &names, &mut found) {
                    recover_extent(disk, node, id, index, &mut found)?;
                }
            }
            FileName::Unfinished(id) => {
                found.next = found.next.max(id.0.saturating_add(1));
                if let Err(error) = spares.keep(name.clone(), disk) {
                    tracing::error!(name, %error, "an unfinished extent could neither be kept for reuse nor removed");
                    found.suspect = true;
                }
            }
            FileName::Foreign => tracing::warn!(name, "unexpected file in the chunk directory"),
        }
    }
    found.chunks = index.chunks();
    Ok(found)
}

/// Puts an extent from the trash back in use. That its records were garbage is forgotten.
/// Chunks that were moved then have two records: see [`add`].
fn take_back(disk: &dyn Disk, id: ExtentId, names: &[String], found: &mut Recovered) -> bool {
    if names.binary_search(&id.to_string()).is_ok() {
        tracing::error!(extent = %id, "an extent exists both in use and in trash: the one in trash is left alone");
        return false;
    }
    let renamed = disk.rename(&id.in_trash(), &id.to_string());
    if let Err(error) = &renamed {
        // All needed chunks were moved before it came to trash, so it can wait for the next open.
        tracing::error!(extent = %id, %error, "an extent could not be taken out of trash");
        found.suspect = true;
    }
    renamed.is_ok()
}

fn recover_extent(
    disk: &dyn Disk,
    node: NodeId,
    id: ExtentId,
    index: &ChunkIndex,
    found: &mut Recovered,
) -> Result<(), OpenError> {
    let opened = disk.open(&id.to_string()).and_then(|file| file.len().map(|len| (file, len)));
    let (file, len) = match opened {
        Ok(opened) => opened,
        Err(source) if is_out_of_files(&source) => {
            return Err(OpenError::Io { what: "each extent needs an open file; raise LimitNOFILE", source });
        }
        Err(error) => {
            damaged(id, &error, found);
            return Ok(());
        }
    };
    let header = contents::read(&*file, 0, PAGE_BYTES.min(len)).map(|page| ExtentHeader::decode(&page));
    let header = match header {
        Ok(Ok(header)) if header.node != node => {
            return Err(OpenError::OtherNode { expected: node.0, found: header.node.0 });
        }
        Ok(Err(FormatError::Version(version))) => {
            return Err(OpenError::Version { name: id.to_string(), found: version, newest: FORMAT_VERSION });
        }
        Ok(Ok(header)) => Some(header),
        Ok(Err(_)) | Err(_) => None,
    };
    if let Some((trailer, entries)) = contents::footer(&*file, len) {
        let used = trailer.entries_offset.saturating_sub(PAGE_BYTES);
        let extent = Arc::new(Extent { id, nonce: trailer.nonce, file });
        add(index, ExtentEntry::new(extent, Usage::new(ExtentState::Sealed, used)), &entries, found);
    } else if let Some(header) = header {
        recover_unsealed(disk, Extent { id, nonce: header.nonce, file }, index, found);
    } else {
        damaged(id, &"neither header nor footer is readable", found);
    }
    Ok(())
}

fn recover_unsealed(disk: &dyn Disk, extent: Extent, index: &ChunkIndex, found: &mut Recovered) {
    found.scanned += 1;
    // An error here hides nothing: the scan does not find what was not written.
    if let Err(error) = extent.file.sync() {
        tracing::error!(extent = ?extent, %error, "an extent could not be synced");
        found.suspect = true;
    }
    let scanned = match contents::scan_medium(&extent) {
        Ok(scanned) => scanned,
        Err(error) => return damaged(extent.id, &error, found),
    };
    found.damaged_records += scanned.damaged;
    tracing::info!(extent = ?extent, records = scanned.entries.len(), damaged = scanned.damaged, "an extent without a footer was scanned");
    if scanned.end == PAGE_BYTES {
        return remove(disk, &extent.id.to_string(), found);
    }
    let state = seal(&extent, &scanned);
    found.suspect |= state != ExtentState::Sealed;
    let used = if state == ExtentState::Sealed { scanned.end } else { scanned.len }.saturating_sub(PAGE_BYTES);
    let entries = (state != ExtentState::Sealed).then(|| scanned.entries[..].into());
    add(
        index,
        ExtentEntry { extent: Arc::new(extent), usage: Usage::new(state, used), entries },
        &scanned.entries,
        found,
    );
}

fn seal(extent: &Extent, scanned: &Scanned) -> ExtentState {
    if scanned.unreadable > 0 {
        tracing::error!(extent = ?extent, unreadable = scanned.unreadable, "parts of an extent cannot be read: it stays unsealed");
        return ExtentState::Kept;
    }
    match extent.seal(&scanned.entries, scanned.end) {
        Ok(()) => ExtentState::Sealed,
        Err(error) => {
            tracing::error!(extent = ?extent, %error, "an extent could not be sealed");
            ExtentState::Failed
        }
    }
}

/// Adds an extent's records to the index. If a chunk has two records, the one in the newer extent is used unless it is
/// damaged. On a nearly full disk, compaction may have moved the chunk to an older extent that was still open. The
/// original record is then used, and compaction moves the chunk again. If the new record had corrected wrong bytes, the
/// next read repeats that correction.
fn add(index: &ChunkIndex, held: ExtentEntry, entries: &[FooterEntry], found: &mut Recovered) {
    let id = held.extent.id;
    index.add_extent(held);
    for entry in entries {
        let chunk = entry.head.id;
        let location = Location::new(id, entry);
        match index.get(chunk).map(|_| reader::verify_at(index, chunk, location)) {
            None | Some(Ok(())) => index.insert(chunk, location),
            Some(Err(why)) => {
                tracing::error!(%chunk, extent = %id, %why, "the newer record of a chunk is damaged; using the older one");
                found.damaged_records += 1;
            }
        }
    }
}

fn remove(disk: &dyn Disk, name: &str, found: &mut Recovered) {
    if let Err(error) = disk.remove(name) {
        tracing::error!(name, %error, "an empty extent could not be removed");
        found.suspect = true;
    }
}

fn damaged(id: ExtentId, why: &dyn std::fmt::Display, found: &mut Recovered) {
    tracing::error!(extent = %id, %why, "an extent is unreadable; its chunks will be read from other nodes");
    found.damaged_extents += 1;
}
