//! Opens a directory of extents (append-only files with one record per chunk). Rebuilds the in-memory chunk index, and
//! seals every extent by writing a footer that lists its records.
//!
//! Records are never added to the extents of an earlier process. An extent without a footer is first synced and dropped
//! from the page cache, and then scanned, so that only records that are really on disk are found. After a failed sync,
//! the cache may hold records that never reached the disk.

use crate::{
    LocalStoreConfig, OpenError,
    disk::{Disk, is_out_of_file_descriptors},
    extent::{Extent, ExtentId, FileKind},
    extent_contents,
    format::{ExtentHeader, FORMAT_VERSION, FooterEntry, FormatError, PAGE_BYTES},
    index::{ChunkIndex, ExtentEntry, ExtentState, ExtentUsage, RecordLocation},
    reader,
    scan::ScanResult,
    spares::SpareExtents,
};
use std::sync::Arc;

/// The results of opening a disk's extents at startup, for the log and the metrics.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DiskOpenReport {
    /// The id that the next new extent gets.
    pub next_extent_id: u32,
    pub chunk_count: usize,
    /// The number of extents that had no valid footer, so that their records had to be found by a scan.
    pub scanned_extents: usize,
    /// Records with a valid header and a damaged payload. Only the payloads that recovery reads are checked.
    pub damaged_records: usize,
    /// Extents that cannot be read at all. They are not modified, and repair fetches their chunks from other nodes.
    pub damaged_extents: usize,
    /// Whether the disk failed to sync, seal, rename or remove an extent.
    pub is_disk_suspect: bool,
}

/// Adds every chunk of the directory to `chunk_index`. Temporary extent files, which hold no needed chunks, are added
/// to `spares` for reuse.
///
/// # Errors
/// Fails if the directory cannot be listed, belongs to another node, or was written by a newer build. A damaged extent
/// is not an error.
pub(super) fn recover(
    disk: &dyn Disk,
    config: LocalStoreConfig,
    chunk_index: &ChunkIndex,
    spares: &SpareExtents,
) -> Result<DiskOpenReport, OpenError> {
    let mut file_names = disk.list().map_err(|source| OpenError::Io { operation: "listing the extents", source })?;
    file_names.sort();
    let mut report = DiskOpenReport::default();
    for name in &file_names {
        match FileKind::parse(name) {
            FileKind::Extent(id) => {
                report.next_extent_id = report.next_extent_id.max(id.0.saturating_add(1));
                recover_extent(disk, config, id, chunk_index, &mut report)?;
            }
            FileKind::Trash(id) => {
                report.next_extent_id = report.next_extent_id.max(id.0.saturating_add(1));
                if restore_from_trash(disk, id, &file_names, &mut report) {
                    recover_extent(disk, config, id, chunk_index, &mut report)?;
                }
            }
            FileKind::Temporary(id) => {
                report.next_extent_id = report.next_extent_id.max(id.0.saturating_add(1));
                if let Err(error) = spares.keep_for_reuse(name.clone(), disk) {
                    tracing::error!(name, %error, "an unfinished extent could neither be kept for reuse nor removed");
                    report.is_disk_suspect = true;
                }
            }
            FileKind::Unrecognised => tracing::warn!(name, "unexpected file in the chunk directory"),
        }
    }

    report.chunk_count = chunk_index.chunk_count();
    Ok(report)
}

/// Puts an extent from the trash (extents that compaction has emptied) back in use, because a restarted node no longer
/// knows that its records were garbage. Chunks that were moved out of it then have two records; see
/// [`add_extent_to_index`].
fn restore_from_trash(disk: &dyn Disk, id: ExtentId, file_names: &[String], report: &mut DiskOpenReport) -> bool {
    if file_names.binary_search(&id.to_string()).is_ok() {
        tracing::error!(extent = %id, "an extent exists both in use and in trash: the one in trash is left alone");
        return false;
    }

    let rename_result = disk.rename(&id.trash_file_name(), &id.to_string());
    if let Err(error) = &rename_result {
        // The extent can stay in the trash until the disk is next opened, because all needed chunks were moved out of
        // it before it was trashed.
        tracing::error!(extent = %id, %error, "an extent could not be taken out of trash");
        report.is_disk_suspect = true;
    }

    rename_result.is_ok()
}

fn recover_extent(
    disk: &dyn Disk,
    config: LocalStoreConfig,
    id: ExtentId,
    chunk_index: &ChunkIndex,
    report: &mut DiskOpenReport,
) -> Result<(), OpenError> {
    let open_result = disk.open(&id.to_string()).and_then(|file| file.len().map(|len| (file, len)));
    let (file, len) = match open_result {
        Ok(file_and_len) => file_and_len,
        Err(source) if is_out_of_file_descriptors(&source) => {
            return Err(OpenError::Io { operation: "each extent needs an open file; raise LimitNOFILE", source });
        }
        Err(error) => {
            record_damaged_extent(id, &error, report);
            return Ok(());
        }
    };

    let header = extent_contents::read(&*file, 0, PAGE_BYTES.min(len)).map(|page| ExtentHeader::decode(&page));
    let header = match header {
        Ok(Ok(header)) if header.node != config.node => {
            return Err(OpenError::BelongsToOtherNode { expected: config.node.0, found: header.node.0 });
        }
        Ok(Err(FormatError::UnsupportedVersion(version))) => {
            return Err(OpenError::UnsupportedVersion { name: id.to_string(), found: version, newest: FORMAT_VERSION });
        }
        Ok(Ok(header)) => Some(header),
        Ok(Err(_)) | Err(_) => None,
    };

    if let Some((trailer, entries)) = extent_contents::read_footer(&*file, len) {
        let used_bytes = trailer.entries_offset.saturating_sub(PAGE_BYTES);
        let extent = Arc::new(Extent { id, nonce: trailer.nonce, file });
        add_extent_to_index(
            chunk_index,
            ExtentEntry::new(extent, ExtentUsage::new(ExtentState::Sealed, used_bytes)),
            &entries,
            report,
        );
    } else if let Some(header) = header {
        recover_unsealed(disk, config, Extent { id, nonce: header.nonce, file }, chunk_index, report);
    } else {
        record_damaged_extent(id, &"neither header nor footer is readable", report);
    }

    Ok(())
}

fn recover_unsealed(
    disk: &dyn Disk,
    config: LocalStoreConfig,
    extent: Extent,
    chunk_index: &ChunkIndex,
    report: &mut DiskOpenReport,
) {
    report.scanned_extents += 1;
    // Recovery can continue after an error here, because the scan bypasses the page cache and so finds only records
    // that reached the disk.
    if let Err(error) = extent.file.sync() {
        tracing::error!(extent = ?extent, %error, "an extent could not be synced");
        report.is_disk_suspect = true;
    }

    let scan_result = match extent_contents::scan_uncached(&extent) {
        Ok(scan_result) => scan_result,
        Err(error) => return record_damaged_extent(extent.id, &error, report),
    };

    report.damaged_records += scan_result.damaged_records;
    tracing::info!(extent = ?extent, records = scan_result.entries.len(), damaged = scan_result.damaged_records, "an extent without a footer was scanned");
    if scan_result.data_end == PAGE_BYTES {
        return remove_empty_extent(disk, &extent.id.to_string(), report);
    }

    // A standalone node has no other copy of a damaged record, so it serves the record's intact blocks. The record may
    // also be an unacknowledged write that a power loss has torn, so it is not reported as damage, and no footer may
    // list it as stored. The extent stays unsealed until compaction finds out whether the chunk is needed.
    let is_standalone = config.shared_disk_reserve_bytes.is_some();
    let partly_intact = if is_standalone { &scan_result.partly_intact_entries[..] } else { &[] };
    let state = if partly_intact.is_empty() || scan_result.unreadable_count > 0 {
        let state = seal(&extent, &scan_result);
        report.is_disk_suspect |= state != ExtentState::Sealed;
        state
    } else {
        ExtentState::Failed
    };
    for entry in partly_intact {
        chunk_index.mark_partly_intact(entry.header.id, RecordLocation::new(extent.id, entry));
    }

    let used_bytes = if state == ExtentState::Sealed { scan_result.data_end } else { scan_result.file_len }
        .saturating_sub(PAGE_BYTES);
    let footerless_records =
        (state != ExtentState::Sealed).then(|| [&scan_result.entries[..], partly_intact].concat().into());

    add_extent_to_index(
        chunk_index,
        ExtentEntry { extent: Arc::new(extent), usage: ExtentUsage::new(state, used_bytes), footerless_records },
        &scan_result.entries,
        report,
    );
}

fn seal(extent: &Extent, scan_result: &ScanResult) -> ExtentState {
    if scan_result.unreadable_count > 0 {
        tracing::error!(extent = ?extent, unreadable = scan_result.unreadable_count, "parts of an extent cannot be \
            read: it stays unsealed");
        return ExtentState::Frozen;
    }

    match extent.seal(&scan_result.entries, scan_result.data_end) {
        Ok(()) => ExtentState::Sealed,
        Err(error) => {
            tracing::error!(extent = ?extent, %error, "an extent could not be sealed");
            ExtentState::Failed
        }
    }
}

/// Adds an extent's records to the chunk index. If a chunk has two records, the one in the newer extent is used unless
/// it is damaged.
///
/// The newer extent does not always hold the later write. On a nearly full disk, compaction may have moved the chunk to
/// an older extent that was still open. The original record is then used, and compaction moves the chunk again.
/// Likewise, if the later write had replaced bytes that passed their checksums but failed decryption, the next read of
/// the chunk detects and replaces them again.
fn add_extent_to_index(
    chunk_index: &ChunkIndex,
    extent_entry: ExtentEntry,
    entries: &[FooterEntry],
    report: &mut DiskOpenReport,
) {
    let id = extent_entry.extent.id;
    chunk_index.add_extent(extent_entry);
    for entry in entries {
        let chunk = entry.header.id;
        let location = RecordLocation::new(id, entry);
        match chunk_index.get(chunk).map(|_| reader::verify_at(chunk_index, chunk, location)) {
            None | Some(Ok(())) => chunk_index.insert(chunk, location),
            Some(Err(reason)) => {
                tracing::error!(%chunk, extent = %id, why = %reason, "the newer record of a chunk is damaged; using \
                    the older one");
                report.damaged_records += 1;
            }
        }
    }
}

fn remove_empty_extent(disk: &dyn Disk, name: &str, report: &mut DiskOpenReport) {
    if let Err(error) = disk.remove(name) {
        tracing::error!(name, %error, "an empty extent could not be removed");
        report.is_disk_suspect = true;
    }
}

fn record_damaged_extent(id: ExtentId, reason: &dyn std::fmt::Display, report: &mut DiskOpenReport) {
    tracing::error!(extent = %id, why = %reason, "an extent is unreadable; its chunks will be read from other nodes");
    report.damaged_extents += 1;
}
