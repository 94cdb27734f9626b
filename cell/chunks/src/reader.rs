//! Reads whole blocks of a local chunk and verifies each before it is returned.
//!
//! A copy that does not verify or cannot be read is dropped from the chunk index: the chunk counts as missing here until it is written
//! again.

use crate::{
    ChunkId, ReadError, contents,
    disk::{Disk as _, is_shortage, read_bytes},
    disk_store::Parts,
    erasure::is_wrong_shard,
    extent::Extent,
    format::{RECORD_HEAD_BYTES, RecordHead, decode_table, head_and_table_bytes, record_bytes},
    index::{ChunkIndex, Location},
    payload::{BLOCK_BYTES, Blocks, Payload, covering},
};
use bytes::Bytes;
use std::{io, ops::Range};

/// The blocks that cover bytes `range` of the chunk.
///
/// # Errors
/// [`ReadError::Damaged`] when the record cannot be read or does not verify.
pub(crate) fn read(parts: &Parts, id: ChunkId, range: &Range<u32>) -> Result<Blocks, ReadError> {
    let (location, extent) = parts.index.find(id).ok_or(ReadError::Missing)?;
    if range.start >= range.end || range.end > location.len {
        return Err(ReadError::Range { range: range.clone(), len: location.len });
    }
    let blocks = read_record(&extent, id, &location, range).map_err(|why| give_up(parts, id, location, why))?;
    metrics::counter!("bulkhead_chunk_bytes_read_total").increment(blocks.payload.data().len() as u64);
    Ok(blocks)
}

/// Like [`read`], but only from the page cache. Returns `None` after any failure, which [`read`] then diagnoses.
pub fn read_cached(index: &ChunkIndex, id: ChunkId, range: &Range<u32>) -> Option<Blocks> {
    let (location, extent) = index.find(id).filter(|(location, _)| !range.is_empty() && range.end <= location.len)?;
    let read = |len, offset| extent.file.read_cached(len, offset).map(Bytes::from);
    let blocks = read_with(&extent, id, &location, range, read).ok()?;
    metrics::counter!("bulkhead_chunk_bytes_read_total").increment(blocks.payload.data().len() as u64);
    Some(blocks)
}

/// The whole payload of the record at `at`, if the chunk is still there.
///
/// # Errors
/// [`ReadError::Missing`] when it is not.
pub(crate) fn read_at(parts: &Parts, id: ChunkId, at: Location) -> Result<Payload, ReadError> {
    let (_, extent) = parts.index.find(id).filter(|(location, _)| *location == at).ok_or(ReadError::Missing)?;
    let blocks = read_record(&extent, id, &at, &(0..at.len)).map_err(|why| give_up(parts, id, at, why))?;
    Ok(blocks.payload)
}

/// Verifies the record at `at` on the medium. The chunk index need not point to it yet.
///
/// # Errors
/// [`ReadError::Damaged`] when it is not intact.
pub fn verify_at(index: &ChunkIndex, id: ChunkId, at: Location) -> Result<(), ReadError> {
    let held = index.extent(at.extent).ok_or(ReadError::Missing)?;
    read_medium(&held.extent, id, &at).map(drop).map_err(ReadError::Damaged)
}

/// Verifies the whole chunk on the medium. Returns the length of its payload.
///
/// # Errors
/// [`ReadError::Damaged`] when the record cannot be read or does not verify.
pub(crate) fn verify(parts: &Parts, id: ChunkId) -> Result<u32, ReadError> {
    let (location, extent) = parts.index.find(id).ok_or(ReadError::Missing)?;
    read_medium(&extent, id, &location).map_err(|why| give_up(parts, id, location, why))?;
    Ok(location.len)
}

/// The whole chunk, from the medium.
fn read_medium(extent: &Extent, id: ChunkId, location: &Location) -> Result<Blocks, String> {
    let end = location.offset() + record_bytes(location.len);
    extent.file.forget_cached(location.offset()..end).map_err(|error| error.to_string())?;
    read_with(extent, id, location, &(0..location.len), |len, offset| extent.file.read_uncached(len, offset))
}

/// Whether a record is unreadable because its whole disk is failing. The same probe takes the disk out of service.
fn may_be_intact(parts: &Parts, at: Location) -> bool {
    let is_failure = |error: io::Error| !is_shortage(&error) && error.kind() != io::ErrorKind::ReadOnlyFilesystem;
    let is_unreadable = |extent: &Extent| contents::read(&*extent.file, at.offset(), record_bytes(at.len)).is_err();
    parts.disk.probe().is_err_and(is_failure)
        && parts.index.extent(at.extent).is_some_and(|held| is_unreadable(&held.extent))
}

fn give_up(parts: &Parts, id: ChunkId, damaged: Location, why: String) -> ReadError {
    if may_be_intact(parts, damaged) {
        return ReadError::Unreachable(format!("a disk is failing: {why}"));
    }
    metrics::counter!("bulkhead_chunk_damaged_total").increment(1);
    tracing::error!(chunk = %id, extent = %damaged.extent, offset = damaged.offset(), %why, "a chunk's local copy is damaged");
    parts.index.forget(id, damaged);
    ReadError::Damaged(why)
}

fn read_record(extent: &Extent, id: ChunkId, location: &Location, range: &Range<u32>) -> Result<Blocks, String> {
    read_with(extent, id, location, range, |len, offset| read_bytes(&*extent.file, len, offset))
}

/// Reads and verifies the blocks that cover `range`. `read` takes a length and an offset in the extent.
fn read_with(
    extent: &Extent,
    id: ChunkId,
    location: &Location,
    range: &Range<u32>,
    read: impl Fn(usize, u64) -> io::Result<Bytes>,
) -> Result<Blocks, String> {
    let blocks = covering(range);
    let from = blocks.start * BLOCK_BYTES;
    let to = (blocks.end * BLOCK_BYTES).min(location.len as usize);
    let payload_at = head_and_table_bytes(location.len);
    let reading = |error: io::Error| error.to_string();
    // Reads head and payload at once when they are adjacent.
    let together = if from == 0 { payload_at + to } else { payload_at };
    let front = read(together, location.offset()).map_err(reading)?;
    let crcs = check_head(&front, extent, id, location)?;
    let data = if from == 0 {
        front.slice(payload_at..)
    } else {
        read(to - from, location.offset() + (payload_at + from) as u64).map_err(reading)?
    };
    let payload = Payload::verify(data, &crcs[blocks]).map_err(|bad| bad.to_string())?;
    if payload.data().len() == location.len as usize && is_wrong_shard(id, &payload) {
        return Err("the shard does not match its trailer".to_owned());
    }
    let start = u32::try_from(from).map_err(|error| error.to_string())?;
    Ok(Blocks { start, payload })
}

/// Checks the head against the chunk index, and returns the CRCs of all blocks.
fn check_head(front: &[u8], extent: &Extent, id: ChunkId, location: &Location) -> Result<Vec<u32>, String> {
    let head = RecordHead::decode(front, extent.nonce, location.offset())
        .map_err(|error| format!("invalid chunk header: {error}"))?;
    if (head.id, head.len, head.table_crc) != (id, location.len, location.table_crc) {
        return Err("the header belongs to another chunk".to_owned());
    }
    let table = &front[RECORD_HEAD_BYTES..head_and_table_bytes(head.len)];
    decode_table(table, head.table_crc).map_err(|error| format!("invalid CRC table: {error}"))
}
