//! Reads a chunk from its record in a local extent (an append-only file of chunks). Reads whole 64 KiB blocks, and
//! verifies the CRC of each before it is returned.
//!
//! A copy that fails verification or cannot be read is dropped from the disk's chunk index. The chunk then counts as
//! missing on this disk until it is written again, but its intact blocks are still served. A read that fails for lack
//! of memory leaves the copy in the chunk index.

use crate::{
    ChunkId, ReplicaReadError,
    disk::{Disk as _, is_resource_exhausted, read_bytes},
    disk_store::DiskComponents,
    erasure::is_invalid_shard,
    extent::Extent,
    extent_contents,
    format::{RECORD_HEADER_BYTES, RecordHeader, decode_crc_table, header_and_crc_table_bytes, record_bytes},
    index::{ChunkIndex, RecordLocation},
    payload::{BLOCK_BYTES, Payload, VerifiedBlocks, check_crcs_except_lost, covering_blocks},
};
use bytes::Bytes;
use std::{io, ops::Range};

/// Returns the blocks that cover bytes `range` of the chunk.
///
/// # Errors
/// Returns [`ReplicaReadError::Damaged`] if the record cannot be read or fails verification.
pub(crate) fn read(
    disk_components: &DiskComponents,
    id: ChunkId,
    range: &Range<u32>,
) -> Result<VerifiedBlocks, ReplicaReadError> {
    let (location, extent) = disk_components.chunk_index.get_with_extent(id).ok_or(ReplicaReadError::Missing)?;
    if range.start >= range.end || range.end > location.len {
        return Err(ReplicaReadError::InvalidRange { range: range.clone(), len: location.len });
    }
    let blocks = read_record(&extent, id, &location, range)
        .map_err(|error| handle_unreadable_record(disk_components, id, location, error))?;
    metrics::counter!("bulkhead_chunk_bytes_read_total").increment(blocks.payload.data().len() as u64);
    Ok(blocks)
}

/// Like [`read`], for a chunk whose record is known to be damaged.
///
/// # Errors
/// Returns [`ReplicaReadError::Missing`] unless all blocks that cover `range` are intact.
pub(crate) fn read_intact_blocks(
    chunk_index: &ChunkIndex,
    id: ChunkId,
    range: &Range<u32>,
) -> Result<VerifiedBlocks, ReplicaReadError> {
    // Do not attempt to read all blocks, so that repair does not read bad sectors over and over.
    let may_be_intact = |location: &RecordLocation| {
        !range.is_empty() && range.end <= location.len && covering_blocks(range) != covering_blocks(&(0..location.len))
    };
    let record = chunk_index.get_partly_intact(id).filter(|(location, _)| may_be_intact(location));
    let (location, extent) = record.ok_or(ReplicaReadError::Missing)?;

    match read_record(&extent, id, &location, range) {
        Err(ReplicaReadError::Damaged(_)) => Err(ReplicaReadError::Missing),
        result => result,
    }
}

/// Like [`read`], but only from the page cache. Returns `None` after any failure. The caller should then call [`read`],
/// which reports the cause.
pub fn read_cached(chunk_index: &ChunkIndex, id: ChunkId, range: &Range<u32>) -> Option<VerifiedBlocks> {
    let (location, extent) =
        chunk_index.get_with_extent(id).filter(|(location, _)| !range.is_empty() && range.end <= location.len)?;
    let read = |len, offset| extent.file.read_cached(len, offset).map(Bytes::from);
    let blocks = read_blocks_with(&extent, id, &location, range, read).ok()?;
    metrics::counter!("bulkhead_chunk_bytes_read_total").increment(blocks.payload.data().len() as u64);
    Some(blocks)
}

/// Returns the whole payload of the record at `record_location`.
///
/// # Errors
/// Returns [`ReplicaReadError::Missing`] if the chunk is no longer at that location.
pub(crate) fn read_at(
    disk_components: &DiskComponents,
    id: ChunkId,
    record_location: RecordLocation,
) -> Result<Payload, ReplicaReadError> {
    let (_, extent) = disk_components
        .chunk_index
        .get_with_extent(id)
        .filter(|(location, _)| *location == record_location)
        .ok_or(ReplicaReadError::Missing)?;
    let blocks = read_record(&extent, id, &record_location, &(0..record_location.len))
        .map_err(|error| handle_unreadable_record(disk_components, id, record_location, error))?;
    Ok(blocks.payload)
}

/// Verifies the record at `location` by reading it from the disk, bypassing the page cache. The chunk index need not
/// point to it yet.
///
/// # Errors
/// Returns [`ReplicaReadError::Damaged`] if the record is not intact.
pub fn verify_at(chunk_index: &ChunkIndex, id: ChunkId, location: RecordLocation) -> Result<(), ReplicaReadError> {
    let entry = chunk_index.extent(location.extent_id).ok_or(ReplicaReadError::Missing)?;
    read_bypassing_cache(&entry.extent, id, &location).map(drop)
}

/// Verifies the whole chunk by reading it from the disk, bypassing the page cache. Returns the length of its payload.
///
/// # Errors
/// Returns [`ReplicaReadError::Damaged`] if the record cannot be read or fails verification.
pub(crate) fn verify(disk_components: &DiskComponents, id: ChunkId) -> Result<u32, ReplicaReadError> {
    let (location, extent) = disk_components.chunk_index.get_with_extent(id).ok_or(ReplicaReadError::Missing)?;
    read_bypassing_cache(&extent, id, &location)
        .map_err(|error| handle_unreadable_record(disk_components, id, location, error))?;
    Ok(location.len)
}

/// Reads the whole chunk from the disk, bypassing the page cache.
fn read_bypassing_cache(
    extent: &Extent,
    id: ChunkId,
    location: &RecordLocation,
) -> Result<VerifiedBlocks, ReplicaReadError> {
    let end = location.offset() + record_bytes(location.len);
    extent.file.evict_cached(location.offset()..end).map_err(classify_io_error)?;
    read_blocks_with(extent, id, location, &(0..location.len), |len, offset| extent.file.read_uncached(len, offset))
}

/// Returns whether a record is unreadable because its whole disk is failing, in which case the record may be intact.
/// This is checked with a test write. The disk's monitor task makes such writes too, and takes a failing disk out of
/// service.
fn is_unreadable_due_to_disk_failure(disk_components: &DiskComponents, location: RecordLocation) -> bool {
    let is_disk_failure =
        |error: io::Error| !is_resource_exhausted(&error) && error.kind() != io::ErrorKind::ReadOnlyFilesystem;
    let is_unreadable =
        |extent: &Extent| extent_contents::read(&*extent.file, location.offset(), record_bytes(location.len)).is_err();
    disk_components.disk.probe_write().is_err_and(is_disk_failure)
        && disk_components.chunk_index.extent(location.extent_id).is_some_and(|entry| is_unreadable(&entry.extent))
}

fn handle_unreadable_record(
    disk_components: &DiskComponents,
    id: ChunkId,
    location: RecordLocation,
    error: ReplicaReadError,
) -> ReplicaReadError {
    if error == ReplicaReadError::Missing {
        disk_components.chunk_index.mark_damaged(id, location);
        disk_components.chunk_index.mark_partly_intact(id, location);
    }

    let ReplicaReadError::Damaged(reason) = error else { return error };
    if is_unreadable_due_to_disk_failure(disk_components, location) {
        return ReplicaReadError::Unavailable(format!("a disk is failing: {reason}"));
    }
    metrics::counter!("bulkhead_chunk_damaged_total").increment(1);
    tracing::error!(chunk = %id, extent = %location.extent_id, offset = location.offset(), why = %reason, "a chunk's local copy is damaged");
    disk_components.chunk_index.mark_damaged(id, location);
    disk_components.chunk_index.mark_partly_intact(id, location);
    ReplicaReadError::Damaged(reason)
}

/// Treats a failed read as damage, unless the kernel was out of memory, which says nothing about the record.
fn classify_io_error(error: io::Error) -> ReplicaReadError {
    let is_out_of_memory = error.kind() == io::ErrorKind::OutOfMemory;
    let reason = error.to_string();
    if is_out_of_memory { ReplicaReadError::Unavailable(reason) } else { ReplicaReadError::Damaged(reason) }
}

fn read_record(
    extent: &Extent,
    id: ChunkId,
    location: &RecordLocation,
    range: &Range<u32>,
) -> Result<VerifiedBlocks, ReplicaReadError> {
    read_blocks_with(extent, id, location, range, |len, offset| read_bytes(&*extent.file, len, offset))
}

/// Reads and verifies the blocks that cover `range`. `read` takes a length and an offset in the extent. Returns
/// [`ReplicaReadError::Missing`] for a block that was lost before it was written, so that the disk is not blamed.
fn read_blocks_with(
    extent: &Extent,
    id: ChunkId,
    location: &RecordLocation,
    range: &Range<u32>,
    read: impl Fn(usize, u64) -> io::Result<Bytes>,
) -> Result<VerifiedBlocks, ReplicaReadError> {
    let block_range = covering_blocks(range);
    let from = block_range.start * BLOCK_BYTES;
    let to = (block_range.end * BLOCK_BYTES).min(location.len as usize);
    let payload_offset = header_and_crc_table_bytes(location.len);

    // If the range starts in the first block, fetch the header, the CRC table and the payload in a single read.
    let first_read_len = if from == 0 { payload_offset + to } else { payload_offset };
    let record_prefix = read(first_read_len, location.offset()).map_err(classify_io_error)?;
    let crcs = check_record_header(&record_prefix, extent, id, location).map_err(ReplicaReadError::Damaged)?;
    let data = if from == 0 {
        record_prefix.slice(payload_offset..)
    } else {
        read(to - from, location.offset() + (payload_offset + from) as u64).map_err(classify_io_error)?
    };

    let crcs = &crcs[block_range];
    let payload = Payload::verify(data.clone(), crcs).map_err(|_| match check_crcs_except_lost(&data, crcs) {
        Ok(()) => ReplicaReadError::Missing,
        Err(crc_mismatch) => ReplicaReadError::Damaged(crc_mismatch.to_string()),
    })?;
    if payload.data().len() == location.len as usize && is_invalid_shard(id, &payload) {
        return Err(ReplicaReadError::Damaged("the shard does not match its trailer".to_owned()));
    }

    let start = u32::try_from(from).map_err(|error| ReplicaReadError::Damaged(error.to_string()))?;
    Ok(VerifiedBlocks { start_offset: start, payload })
}

/// Checks the record's header against the chunk index, and returns the CRCs of all blocks.
fn check_record_header(
    record_prefix: &[u8],
    extent: &Extent,
    id: ChunkId,
    location: &RecordLocation,
) -> Result<Vec<u32>, String> {
    let header = RecordHeader::decode(record_prefix, extent.nonce, location.offset())
        .map_err(|error| format!("invalid chunk header: {error}"))?;
    if (header.id, header.len, header.crc_table_checksum) != (id, location.len, location.crc_table_checksum) {
        return Err("the header belongs to another chunk".to_owned());
    }
    let crc_table = &record_prefix[RECORD_HEADER_BYTES..header_and_crc_table_bytes(header.len)];
    decode_crc_table(crc_table, header.crc_table_checksum).map_err(|error| format!("invalid CRC table: {error}"))
}
