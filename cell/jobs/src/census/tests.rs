//! Checks that the census, which compares a node's chunks with the index in bounded pages, misses nothing when the two
//! lists differ in length.

use super::*;
use bulkhead_cell_index::{
    bookkeeping::{BlobState, CellState},
    coding::{CodedBlob, CodingPhase, ErasureCodingUsage},
    format, keys,
    record::{BlobId, BucketId, UploadEpoch},
    view::IndexView,
};
use bulkhead_cell_limits::CENSUS_PAGE_BLOBS;
use bulkhead_model::{Timestamp, erasure::ErasureScheme};
use bulkhead_raft_store::{MemoryStore, Mutation, StateColumnFamily};
use proptest::prelude::*;
use std::collections::BTreeSet;

const EPOCH: u64 = 3;
const SCHEME: ErasureScheme = ErasureScheme::FivePlusFour;

fn blob_id(number: u64) -> BlobId {
    BlobId { epoch: UploadEpoch(EPOCH), number }
}

fn chunk_id(number: u64, index: u32) -> ChunkId {
    ChunkId { blob: blob_id(number).into(), index }
}

fn put(family: StateColumnFamily, key: Vec<u8>, value: Vec<u8>) -> Mutation {
    Mutation::Put { family, key, value }
}

/// Returns the blob liveness of an index that references these blobs, each given by its number and chunk count. All
/// upload epochs are closed.
fn liveness_of_blobs(referenced_blobs: impl IntoIterator<Item = (u64, u32)>) -> BlobLiveness<MemoryStore> {
    liveness_with_phases(referenced_blobs.into_iter().map(|(number, chunk_count)| (number, (chunk_count, None))))
}

/// Like [`liveness_of_blobs`], but with the erasure coding phase of each blob.
fn liveness_with_phases(
    referenced_blobs: impl IntoIterator<Item = (u64, (u32, Option<CodingPhase>))>,
) -> BlobLiveness<MemoryStore> {
    let mut store = MemoryStore::default();
    let cell_state_row = keys::meta::cell_state();
    let state = CellState { last_upload_epoch: EPOCH, ..CellState::default() };
    let mut rows = vec![put(cell_state_row.family, cell_state_row.key, format::encode(&state))];
    for (number, (chunk_count, phase)) in referenced_blobs {
        let row = keys::blobs::row(blob_id(number));
        let bucket = BucketId(1);
        let len = u64::from(chunk_count) * 10;
        let state = BlobState::Referenced { bucket, key: "k".into(), len, chunk_bytes: 10 };
        rows.push(put(row.family, row.key, format::encode(&state)));

        if let Some(phase) = phase {
            let row = keys::coding::coded_blob(blob_id(number));
            let usage = keys::coding::usage();
            let coded = CodedBlob { scheme: SCHEME, len, chunk_bytes: 10, phase, phase_started_at: Timestamp(0) };
            rows.push(put(row.family, row.key, format::encode(&coded)));
            rows.push(put(usage.family, usage.key, format::encode(&ErasureCodingUsage::default())));
        }
    }

    store.write(rows);
    BlobLiveness::new(IndexView::new(store), Duration::ZERO).expect("in-memory read")
}

/// Runs a whole census with pages of `page_size` chunks, and merges the results. Chunks with index 1 are placed on
/// other nodes.
fn run_census(
    blob_liveness: &BlobLiveness<MemoryStore>,
    local_chunks: &BTreeSet<ChunkId>,
    page_size: usize,
) -> PageComparison {
    let mut merged = PageComparison::default();
    let mut cursor = None;
    for _ in 0..10_000 {
        let remaining = local_chunks.iter().filter(|chunk| cursor.is_none_or(|after| **chunk > after));
        let chunks: Vec<_> = remaining.copied().take(page_size).collect();
        let local_page = ChunkPage { is_last: chunks.len() < page_size, chunks };
        let comparison =
            compare_page(blob_liveness, cursor, &local_page, |chunk| chunk.index != 1).expect("in-memory read");
        merged.to_free.extend(comparison.to_free);
        merged.missing.extend(comparison.missing);
        merged.misplaced.extend(comparison.misplaced);

        match comparison.last_covered {
            Some(to) => {
                assert!(cursor.is_none_or(|after| to > after), "the census made no progress from {cursor:?}");
                cursor = Some(to);
            }
            None => return merged,
        }
    }

    panic!("the census did not finish")
}

proptest! {
    #[test]
    fn blob_phase_decides_which_copies_and_shards_are_freed_or_missing(
        referenced_blobs in prop::collection::btree_map(0..6u64, 0..3usize, 0..6),
        is_stored_locally in prop::collection::vec(any::<bool>(), 6 * 3 * 10),
        page_size in 1..40usize,
    ) {
        let phases = [None, Some(CodingPhase::CopiesAndShards), Some(CodingPhase::ShardsOnly)];
        let chunks = (0..6).flat_map(|number| (0..3).map(move |index| chunk_id(number, index)));
        let all_ids: BTreeSet<_> = chunks.flat_map(|chunk| chunk.shard_ids(SCHEME).chain([chunk])).collect();
        let mut local_chunks = BTreeSet::new();
        let mut free = Vec::new();
        let mut missing = Vec::new();
        for (id, is_stored_locally) in all_ids.into_iter().zip(is_stored_locally) {
            let phase = referenced_blobs.get(&BlobId::from(id.blob).number).map(|position| phases[*position]);
            match (phase, id.as_shard()) {
                (None, _) | (Some(Some(CodingPhase::ShardsOnly)), None) => free.extend(is_stored_locally.then_some(id)),
                (Some(None), Some(_)) => {}
                (Some(_), _) => missing.extend((!is_stored_locally && id.index != 1).then_some(id)),
            }
            local_chunks.extend(is_stored_locally.then_some(id));
        }
        let blob_liveness = liveness_with_phases(referenced_blobs.iter().map(|(number, position)| (*number, (3, phases[*position]))));
        let result = run_census(&blob_liveness, &local_chunks, page_size);
        prop_assert_eq!((result.to_free, result.missing), (free, missing));
    }

    #[test]
    fn each_chunk_is_evaluated_once_for_any_page_size(
        referenced_blobs in prop::collection::btree_map(0..30u64, 0..4u32, 0..20),
        local_chunks in prop::collection::btree_set((0..30u64, 0..4u32), 0..40),
        page_size in 1..9usize,
    ) {
        let local_chunks: BTreeSet<_> = local_chunks.into_iter().map(|(number, index)| chunk_id(number, index)).collect();
        let PageComparison { to_free , missing, misplaced, .. } = run_census(&liveness_of_blobs(referenced_blobs.clone()), &local_chunks, page_size);
        let referenced_chunks: BTreeSet<_> =
            referenced_blobs.iter().flat_map(|(number, chunks)| (0..*chunks).map(|index| chunk_id(*number, index))).collect();
        let is_referenced = |id: &&ChunkId| referenced_blobs.keys().any(|number| u128::from(blob_id(*number)) == id.blob);
        let expected_free: Vec<_> = local_chunks.iter().filter(|id| !is_referenced(id)).copied().collect();
        let expected_missing: Vec<_> =
            referenced_chunks.difference(&local_chunks).filter(|id| id.index != 1).copied().collect();
        prop_assert_eq!(to_free, expected_free);
        prop_assert_eq!(missing, expected_missing);
        let expected_misplaced: Vec<_> =
            local_chunks.iter().filter(|id| is_referenced(id) && id.index == 1).copied().collect();
        prop_assert_eq!(misplaced, expected_misplaced);
    }
}

#[test]
fn empty_node_reports_all_placed_chunks_missing() {
    let blob_count = CENSUS_PAGE_BLOBS as u64 * 2 + 7;
    let PageComparison { to_free, missing, .. } =
        run_census(&liveness_of_blobs((0..blob_count).map(|number| (number, 1))), &BTreeSet::new(), 4);
    assert_eq!((to_free.len(), missing.len() as u64), (0, blob_count));
}

#[test]
fn only_unreferenced_chunks_of_closed_epochs_are_freed() {
    let local_chunks =
        [chunk_id(1, 0), ChunkId { blob: BlobId { epoch: UploadEpoch(EPOCH + 1), number: 1 }.into(), index: 0 }];
    let PageComparison { to_free, missing, .. } = run_census(&liveness_of_blobs([]), &local_chunks.into(), 10);
    assert_eq!((to_free, missing), (vec![chunk_id(1, 0)], vec![]));
}
