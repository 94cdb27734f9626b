//! Compares a page of this node's chunks and shards with the index. Pure.

use bulkhead_cell_chunks::{ChunkId, erasure::shard_len};
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    bytes::{Bytes, Verdict, Verdicts, chunk_count},
    coding::CodedBlob,
    record::BlobId,
};
use bulkhead_cell_limits::{CENSUS_BLOBS, CENSUS_CHUNKS};
use bulkhead_replica::{Reader, StoreError};
use std::collections::HashSet;

/// A page of this node's chunks, in the order of their ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkPage {
    pub chunks: Vec<ChunkId>,
    /// No more chunks follow.
    pub is_all: bool,
}

/// Result of a part of the census.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Part {
    /// Chunks here that nobody needs.
    pub free: Vec<ChunkId>,
    /// Needed chunks that are placed here, but not in the page of held chunks.
    pub missing: Vec<ChunkId>,
    /// Their total length.
    pub missing_bytes: u64,
    /// Needed chunks that are here, but placed on other nodes only.
    pub misplaced: Vec<ChunkId>,
    /// The last chunk id that this part covers; `None` when it covers all that follow.
    pub to: Option<ChunkId>,
}

/// Compares the chunks after `after` with the index, as far as both pages reach. Pure.
pub fn plan<R: Reader>(
    bytes: &Bytes<R>,
    after: Option<ChunkId>,
    held: &ChunkPage,
    is_placed_here: impl Fn(ChunkId) -> bool,
) -> Result<Part, StoreError> {
    let Some(from) = first_blob(after) else { return Ok(Part::default()) };
    let (rows, is_all) = bytes.blobs(from, CENSUS_BLOBS, CENSUS_CHUNKS)?;
    let held_to = if held.is_all { None } else { held.chunks.last().copied() };
    let rows_to = if is_all { None } else { rows.last().map(|(blob, _)| last_chunk(*blob)) };
    let to = held_to.into_iter().chain(rows_to).min();
    let within = |chunk: &ChunkId| after.is_none_or(|after| *chunk > after) && to.is_none_or(|to| *chunk <= to);

    let mut part = Part { to, ..Part::default() };
    let is_named = |blob: u128| {
        let row = rows.binary_search_by_key(&blob, |(id, _)| u128::from(*id));
        row.is_ok_and(|at| matches!(rows[at].1, BlobState::Named { .. }))
    };
    let mut last: Option<(u128, Verdicts)> = None;
    for chunk in held.chunks.iter().filter(|chunk| within(chunk)) {
        let verdicts = match last {
            Some((blob, verdicts)) if blob == chunk.blob => verdicts,
            // Saves a point read for nearly every blob.
            Some(_) | None if is_named(chunk.blob) => Verdicts::new(Verdict::Needed, bytes.coding(chunk.blob.into())?),
            Some(_) | None => bytes.verdicts(chunk.blob.into())?,
        };
        last = Some((chunk.blob, verdicts));
        match verdicts.of(chunk.as_shard().is_some()) {
            Verdict::Free => part.free.push(*chunk),
            Verdict::Needed if !is_placed_here(*chunk) => part.misplaced.push(*chunk),
            Verdict::Needed | Verdict::Kept => {}
        }
    }
    let here: HashSet<_> = held.chunks.iter().collect();
    for (blob, state) in rows.iter().take_while(|(blob, _)| to.is_none_or(|to| u128::from(*blob) <= to.blob)) {
        let BlobState::Named { len, chunk_bytes, .. } = state else { continue };
        for (chunk, len) in records_needed(*blob, *len, *chunk_bytes, bytes.coding(*blob)?) {
            if within(&chunk) && !here.contains(&chunk) && is_placed_here(chunk) {
                part.missing.push(chunk);
                part.missing_bytes += u64::from(len);
            }
        }
    }
    Ok(part)
}

/// The first blob that may have chunks after `after`; `None` when there is none.
fn first_blob(after: Option<ChunkId>) -> Option<BlobId> {
    let Some(after) = after else { return Some(0.into()) };
    if after.index < u32::MAX { Some(after.blob.into()) } else { Some(after.blob.checked_add(1)?.into()) }
}

fn last_chunk(blob: BlobId) -> ChunkId {
    ChunkId { blob: blob.into(), index: u32::MAX }
}

/// The copies and shards of a referenced blob that must be stored, with their lengths, in the order of their ids.
fn records_needed(
    blob: BlobId,
    len: u64,
    chunk_bytes: u32,
    coding: Option<CodedBlob>,
) -> impl Iterator<Item = (ChunkId, u32)> {
    let chunks = (0..u32::try_from(chunk_count(len, chunk_bytes)).unwrap_or(u32::MAX)).map(move |index| {
        let left = len.saturating_sub(u64::from(index) * u64::from(chunk_bytes));
        (ChunkId { blob: blob.into(), index }, u32::try_from(left).unwrap_or(u32::MAX).min(chunk_bytes))
    });
    let copies = (Verdicts::new(Verdict::Needed, coding).copies == Verdict::Needed).then(|| chunks.clone());
    let shards = coding.map(|CodedBlob { scheme, .. }| {
        chunks.flat_map(move |(chunk, len)| chunk.shards(scheme).map(move |shard| (shard, shard_len(scheme, len))))
    });
    copies.into_iter().flatten().chain(shards.into_iter().flatten())
}
