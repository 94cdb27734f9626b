//! Tests how repair decides from the index whether a missing copy or shard is still needed.

use super::*;
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    bookkeeping::{BlobState, BucketState, CellState},
    coding::{CodedBlob, CodingPhase, ErasureCodingUsage},
    command::Command,
    format::{self, Record},
    keys::{self, Row},
    record::{BlobId, BucketId, UploadEpoch},
    view::IndexView,
};
use bulkhead_index_testing::{
    MIB, TestIndex, delete_bucket, delete_objects,
    undo::{DAY, advance_time, expire_due_undo_records, run_rewind, undo_log_size, whole_account_scope, with_undo_log},
};
use bulkhead_model::{AccountId, Timestamp, erasure::ErasureScheme};
use bulkhead_raft_store::{MemoryStore, Mutation};

fn put<T: Record>(store: &mut MemoryStore, row: Row<T>, value: &T) {
    store.write(vec![Mutation::Put { family: row.family, key: row.key, value: format::encode(value) }]);
}

fn blob(number: u64) -> BlobId {
    BlobId { epoch: UploadEpoch(1), number }
}

/// An index in which blob 1 is referenced, blob 2 belongs to a deleted bucket, and blob 3 is released.
fn index_with_three_blobs(owner: AccountId) -> MemoryStore {
    let referenced =
        |bucket| BlobState::Referenced { bucket: BucketId(bucket), key: "k".into(), len: 25, chunk_bytes: 10 };
    let mut store = MemoryStore::default();
    put(
        &mut store,
        keys::meta::cell_state(),
        &CellState { last_upload_epoch: 1, last_applied_at: Timestamp(50), ..CellState::default() },
    );

    let state = BucketState::new(owner, "b".into());

    put(&mut store, keys::buckets::state(BucketId(1)), &state);
    put(&mut store, keys::blobs::row(blob(1)), &referenced(1));
    put(&mut store, keys::blobs::row(blob(2)), &referenced(2));
    put(&mut store, keys::blobs::row(blob(3)), &BlobState::Released { at: Timestamp(45) });
    store
}

#[test]
fn coding_phase_determines_whether_copies_or_shards_are_repaired() {
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let scheme = ErasureScheme::FivePlusFour;
    let copy = ChunkId { blob: blob(1).into(), index: 2 };
    let shard = copy.shard_id(scheme, 8);
    let beyond_end = ChunkId { index: 3, ..copy }.shard_id(scheme, 0);
    let repair_needed = |chunk| RepairNeed::Needed(RepairRequest { chunk_id: chunk, account, chunk_len: 5 });

    for (phase, expected) in [
        (None, [repair_needed(copy), RepairNeed::Undecided, RepairNeed::Undecided]),
        (Some(CodingPhase::CopiesAndShards), [repair_needed(copy), repair_needed(shard), RepairNeed::Unneeded]),
        (Some(CodingPhase::ShardsOnly), [RepairNeed::Unneeded, repair_needed(shard), RepairNeed::Unneeded]),
    ] {
        let mut store = index_with_three_blobs(account);
        put(&mut store, keys::coding::usage(), &ErasureCodingUsage::default());
        if let Some(phase) = phase {
            let coded = CodedBlob { scheme, len: 25, chunk_bytes: 10, phase, phase_started_at: Timestamp(0) };
            put(&mut store, keys::coding::coded_blob(blob(1)), &coded);
        }

        let blob_liveness = BlobLiveness::new(IndexView::new(store), Duration::ZERO).expect("in-memory read");
        assert_eq!(
            [copy, shard, beyond_end].map(|id| repair_need(&blob_liveness, id).expect("in-memory read")),
            expected,
            "{phase:?}"
        );
    }
}

#[test]
fn only_referenced_chunks_are_copied_each_with_its_own_length() {
    let owner = AccountId::new(AccountId::FIRST).expect("in range");
    let store = index_with_three_blobs(owner);
    let blob_liveness = BlobLiveness::new(IndexView::new(store), Duration::from_millis(10)).expect("in-memory read");
    let need_for_chunk = |number, index| {
        repair_need(&blob_liveness, ChunkId { blob: blob(number).into(), index }).expect("in-memory read")
    };
    let repair_needed = |index, len| {
        RepairNeed::Needed(RepairRequest {
            chunk_id: ChunkId { blob: blob(1).into(), index },
            account: owner,
            chunk_len: len,
        })
    };
    assert_eq!(
        [need_for_chunk(1, 0), need_for_chunk(1, 2), need_for_chunk(1, 3)],
        [repair_needed(0, 10), repair_needed(2, 5), RepairNeed::Unneeded]
    );

    assert_eq!(
        [need_for_chunk(2, 0), need_for_chunk(3, 0), need_for_chunk(4, 0)],
        [RepairNeed::Undecided, RepairNeed::Unneeded, RepairNeed::Unneeded]
    );

    let future_epoch_chunk = ChunkId { blob: BlobId { epoch: UploadEpoch(2), number: 1 }.into(), index: 0 };
    assert_eq!(
        repair_need(&blob_liveness, future_epoch_chunk).expect("in-memory read"),
        RepairNeed::Undecided,
        "the blob may still become referenced"
    );
}

#[test]
fn deleted_bucket_chunks_are_repaired_in_undo_log_and_after_rewind() {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = test_index.create_bucket("b", 1);
    let put = test_index.build_chunked_put(bucket, "k", 1, MIB);
    let chunk = ChunkId { blob: put.layout.first_blob().expect("the object has a blob").into(), index: 0 };
    test_index.run_ok(Command::PutObject(put));

    let before_deletion = advance_time(&mut test_index);
    test_index.run_ok(delete_objects(bucket, &["k"]));
    test_index.run_ok(delete_bucket(bucket, "b"));

    let needs_repair = |test_index: &TestIndex| {
        matches!(
            repair_need(&BlobLiveness::new(test_index.view(), Duration::ZERO).expect("in-memory read"), chunk),
            Ok(RepairNeed::Needed(_))
        )
    };

    assert!(needs_repair(&test_index));
    run_rewind(&mut test_index, whole_account_scope(before_deletion));
    test_index.time = test_index.time.plus(8 * DAY);
    expire_due_undo_records(&mut test_index, None);
    assert_eq!((undo_log_size(&test_index, 1), needs_repair(&test_index)), (Default::default(), true));
}
