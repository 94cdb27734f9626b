//! Compares a page of this node's chunks and shards with the index, to find those that are unneeded, missing or on the
//! wrong node. A chunk is *placed on* the nodes that should store it. All functions are pure.

use bulkhead_cell_chunks::{ChunkId, erasure::shard_len};
use bulkhead_cell_index::{
    blob_liveness::{BlobGcVerdicts, BlobLiveness, GcVerdict, chunk_count},
    bookkeeping::BlobState,
    coding::CodedBlob,
    record::BlobId,
};
use bulkhead_cell_limits::{CENSUS_PAGE_BLOBS, CENSUS_PAGE_CHUNKS};
use bulkhead_raft_store::{StateReader, StoreError};
use std::collections::HashSet;

/// A page of this node's chunks, in the order of their ids.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ChunkPage {
    pub chunks: Vec<ChunkId>,
    /// No more chunks follow.
    pub is_last: bool,
}

/// The result of comparing one page of chunks with the index.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PageComparison {
    /// Local chunks that are no longer needed.
    pub to_free: Vec<ChunkId>,
    /// Needed chunks that are placed on this node, but are not in the page of local chunks.
    pub missing: Vec<ChunkId>,
    /// The total length of the missing chunks.
    pub missing_bytes: u64,
    /// Needed chunks that are stored on this node, but placed only on other nodes.
    pub misplaced: Vec<ChunkId>,
    /// The last chunk id that this comparison covers; `None` if it covers all remaining ids.
    pub last_covered: Option<ChunkId>,
}

/// Compares the chunks after `after` with the index, up to the end of `local_page` or of one page of index rows,
/// whichever comes first.
pub fn compare_page<R: StateReader>(
    blob_liveness: &BlobLiveness<R>,
    after: Option<ChunkId>,
    local_page: &ChunkPage,
    is_placed_here: impl Fn(ChunkId) -> bool,
) -> Result<PageComparison, StoreError> {
    let Some(from) = first_blob_after(after) else { return Ok(PageComparison::default()) };
    let (blob_rows, is_last) = blob_liveness.blobs(from, CENSUS_PAGE_BLOBS, CENSUS_PAGE_CHUNKS)?;
    let last_local_chunk = if local_page.is_last { None } else { local_page.chunks.last().copied() };
    let last_indexed_chunk = if is_last { None } else { blob_rows.last().map(|(blob, _)| max_chunk_id(*blob)) };
    let last_covered = last_local_chunk.into_iter().chain(last_indexed_chunk).min();
    let is_in_range =
        |chunk: &ChunkId| after.is_none_or(|after| *chunk > after) && last_covered.is_none_or(|to| *chunk <= to);

    let mut comparison = PageComparison { last_covered, ..PageComparison::default() };
    let is_referenced = |blob: u128| {
        let row = blob_rows.binary_search_by_key(&blob, |(id, _)| u128::from(*id));
        row.is_ok_and(|position| matches!(blob_rows[position].1, BlobState::Referenced { .. }))
    };

    let mut cached_verdicts: Option<(u128, BlobGcVerdicts)> = None;
    for chunk in local_page.chunks.iter().filter(|chunk| is_in_range(chunk)) {
        let verdicts = match cached_verdicts {
            Some((blob, verdicts)) if blob == chunk.blob => verdicts,
            // Most blobs are referenced, and their rows were already read above. Use those rows to avoid a separate
            // lookup.
            Some(_) | None if is_referenced(chunk.blob) => {
                BlobGcVerdicts::new(GcVerdict::Referenced, blob_liveness.coded_blob(chunk.blob.into())?)
            }
            Some(_) | None => blob_liveness.verdicts(chunk.blob.into())?,
        };

        cached_verdicts = Some((chunk.blob, verdicts));
        match verdicts.for_copy_or_shard(chunk.as_shard().is_some()) {
            GcVerdict::Collectable => comparison.to_free.push(*chunk),
            GcVerdict::Referenced if !is_placed_here(*chunk) => comparison.misplaced.push(*chunk),
            GcVerdict::Referenced | GcVerdict::NotYetCollectable => {}
        }
    }

    let local_chunks: HashSet<_> = local_page.chunks.iter().collect();
    for (blob, state) in
        blob_rows.iter().take_while(|(blob, _)| last_covered.is_none_or(|to| u128::from(*blob) <= to.blob))
    {
        let BlobState::Referenced { len, chunk_bytes, .. } = state else { continue };
        for (chunk, len) in required_copies_and_shards(*blob, *len, *chunk_bytes, blob_liveness.coded_blob(*blob)?) {
            if is_in_range(&chunk) && !local_chunks.contains(&chunk) && is_placed_here(chunk) {
                comparison.missing.push(chunk);
                comparison.missing_bytes += u64::from(len);
            }
        }
    }

    Ok(comparison)
}

/// The first blob that may have chunks after `after`; `None` when there is none.
fn first_blob_after(after: Option<ChunkId>) -> Option<BlobId> {
    let Some(after) = after else { return Some(0.into()) };
    if after.index < u32::MAX { Some(after.blob.into()) } else { Some(after.blob.checked_add(1)?.into()) }
}

fn max_chunk_id(blob: BlobId) -> ChunkId {
    ChunkId { blob: blob.into(), index: u32::MAX }
}

/// Returns the chunk copies and shards of a referenced blob that must be stored, with their lengths, in the order of
/// their ids.
fn required_copies_and_shards(
    blob: BlobId,
    len: u64,
    chunk_bytes: u32,
    coding: Option<CodedBlob>,
) -> impl Iterator<Item = (ChunkId, u32)> {
    let chunks = (0..u32::try_from(chunk_count(len, chunk_bytes)).unwrap_or(u32::MAX)).map(move |index| {
        let remaining_bytes = len.saturating_sub(u64::from(index) * u64::from(chunk_bytes));
        (ChunkId { blob: blob.into(), index }, u32::try_from(remaining_bytes).unwrap_or(u32::MAX).min(chunk_bytes))
    });

    let copies =
        (BlobGcVerdicts::new(GcVerdict::Referenced, coding).copies == GcVerdict::Referenced).then(|| chunks.clone());
    let shards = coding.map(|CodedBlob { scheme, .. }| {
        chunks.flat_map(move |(chunk, len)| chunk.shard_ids(scheme).map(move |shard| (shard, shard_len(scheme, len))))
    });
    copies.into_iter().flatten().chain(shards.into_iter().flatten())
}
