//! The census compares two long lists of different lengths in bounded parts, and misses nothing.

use super::*;
use bulkhead_cell_index::{
    bookkeeping::{BlobState, CellState},
    coding::{CodedBlob, CodingUsage, Phase},
    format, keys,
    record::{BlobId, BucketId, UploadEpoch},
    view::IndexView,
};
use bulkhead_cell_limits::CENSUS_BLOBS;
use bulkhead_model::{Timestamp, erasure::Scheme};
use bulkhead_replica::{Family, MemoryStore, Mutation};
use proptest::prelude::*;
use std::collections::BTreeSet;

const EPOCH: u64 = 3;
const SCHEME: Scheme = Scheme::FivePlusFour;

fn blob(number: u64) -> BlobId {
    BlobId { epoch: UploadEpoch(EPOCH), number }
}

fn chunk(number: u64, index: u32) -> ChunkId {
    ChunkId { blob: blob(number).into(), index }
}

fn put(family: Family, key: Vec<u8>, value: Vec<u8>) -> Mutation {
    Mutation::Put { family, key, value }
}

/// An index that references these blobs, with so many chunks each. All epochs are closed.
fn index(named: impl IntoIterator<Item = (u64, u32)>) -> Bytes<MemoryStore> {
    coded_index(named.into_iter().map(|(number, chunks)| (number, (chunks, None))))
}

/// The same with the phase of each blob.
fn coded_index(named: impl IntoIterator<Item = (u64, (u32, Option<Phase>))>) -> Bytes<MemoryStore> {
    let mut store = MemoryStore::default();
    let cell = keys::meta::cell();
    let state = CellState { last_epoch: EPOCH, ..CellState::default() };
    let mut rows = vec![put(cell.family, cell.key, format::encode(&state))];
    for (number, (chunks, phase)) in named {
        let row = keys::blobs::row(blob(number));
        let bucket = BucketId(1);
        let len = u64::from(chunks) * 10;
        let state = BlobState::Named { bucket, key: "k".into(), len, chunk_bytes: 10 };
        rows.push(put(row.family, row.key, format::encode(&state)));
        if let Some(phase) = phase {
            let row = keys::coding::blob(blob(number));
            let usage = keys::coding::usage();
            let coded = CodedBlob { scheme: SCHEME, len, chunk_bytes: 10, phase, since: Timestamp(0) };
            rows.push(put(row.family, row.key, format::encode(&coded)));
            rows.push(put(usage.family, usage.key, format::encode(&CodingUsage::default())));
        }
    }
    store.write(rows);
    Bytes::new(IndexView::new(store), Duration::ZERO).expect("memory")
}

/// Takes all parts, with pages of `page` chunks, and joins their results. Chunks with index 1 are placed on other nodes.
fn walk(bytes: &Bytes<MemoryStore>, here: &BTreeSet<ChunkId>, page: usize) -> Part {
    let mut all = Part::default();
    let mut after = None;
    for _ in 0..10_000 {
        let behind = here.iter().filter(|chunk| after.is_none_or(|after| **chunk > after));
        let chunks: Vec<_> = behind.copied().take(page).collect();
        let held = ChunkPage { is_all: chunks.len() < page, chunks };
        let part = plan(bytes, after, &held, |chunk| chunk.index != 1).expect("memory");
        all.free.extend(part.free);
        all.missing.extend(part.missing);
        all.misplaced.extend(part.misplaced);
        match part.to {
            Some(to) => {
                assert!(after.is_none_or(|after| to > after), "it does not get on from {after:?}");
                after = Some(to);
            }
            None => return all,
        }
    }
    panic!("the census does not end")
}

proptest! {
    #[test]
    fn the_phase_of_a_blob_decides_which_copies_and_shards_are_freed_or_missing(
        named in prop::collection::btree_map(0..6u64, 0..3usize, 0..6),
        is_here in prop::collection::vec(any::<bool>(), 6 * 3 * 10),
        page in 1..40usize,
    ) {
        let phases = [None, Some(Phase::Coded), Some(Phase::ShardsOnly)];
        let chunks = (0..6).flat_map(|number| (0..3).map(move |index| chunk(number, index)));
        let all: BTreeSet<_> = chunks.flat_map(|chunk| chunk.shards(SCHEME).chain([chunk])).collect();
        let mut here = BTreeSet::new();
        let mut free = Vec::new();
        let mut missing = Vec::new();
        for (id, is_here) in all.into_iter().zip(is_here) {
            let phase = named.get(&BlobId::from(id.blob).number).map(|position| phases[*position]);
            match (phase, id.as_shard()) {
                (None, _) | (Some(Some(Phase::ShardsOnly)), None) => free.extend(is_here.then_some(id)),
                (Some(None), Some(_)) => {}
                (Some(_), _) => missing.extend((!is_here && id.index != 1).then_some(id)),
            }
            here.extend(is_here.then_some(id));
        }
        let index = coded_index(named.iter().map(|(number, position)| (*number, (3, phases[*position]))));
        let found = walk(&index, &here, page);
        prop_assert_eq!((found.free, found.missing), (free, missing));
    }

    #[test]
    fn whatever_the_pages_each_chunk_is_judged_once(
        named in prop::collection::btree_map(0..30u64, 0..4u32, 0..20),
        here in prop::collection::btree_set((0..30u64, 0..4u32), 0..40),
        page in 1..9usize,
    ) {
        let here: BTreeSet<_> = here.into_iter().map(|(number, index)| chunk(number, index)).collect();
        let Part { free, missing, misplaced, .. } = walk(&index(named.clone()), &here, page);
        let named_chunks: BTreeSet<_> =
            named.iter().flat_map(|(number, chunks)| (0..*chunks).map(|index| chunk(*number, index))).collect();
        let is_named = |one: &&ChunkId| named.keys().any(|number| u128::from(blob(*number)) == one.blob);
        let expected_free: Vec<_> = here.iter().filter(|one| !is_named(one)).copied().collect();
        let expected_missing: Vec<_> =
            named_chunks.difference(&here).filter(|one| one.index != 1).copied().collect();
        prop_assert_eq!(free, expected_free);
        prop_assert_eq!(missing, expected_missing);
        let expected_misplaced: Vec<_> =
            here.iter().filter(|one| is_named(one) && one.index == 1).copied().collect();
        prop_assert_eq!(misplaced, expected_misplaced);
    }
}

#[test]
fn a_node_that_came_back_empty_lacks_everything_placed_on_it_part_by_part() {
    let blobs = CENSUS_BLOBS as u64 * 2 + 7;
    let Part { free, missing, .. } = walk(&index((0..blobs).map(|number| (number, 1))), &BTreeSet::new(), 4);
    assert_eq!((free.len(), missing.len() as u64), (0, blobs));
}

#[test]
fn bytes_of_an_open_epoch_are_left_alone_and_those_of_a_closed_one_are_not() {
    let here = [chunk(1, 0), ChunkId { blob: BlobId { epoch: UploadEpoch(EPOCH + 1), number: 1 }.into(), index: 0 }];
    let Part { free, missing, .. } = walk(&index([]), &here.into(), 10);
    assert_eq!((free, missing), (vec![chunk(1, 0)], vec![]));
}
