//! What the index says about a chunk that lacks a copy.

use super::*;
use bulkhead_cell_chunks::ChunkId;
use bulkhead_cell_index::{
    bookkeeping::{BlobState, BucketState, CellState},
    coding::{CodedBlob, CodingUsage, Phase},
    command::Command,
    format::{self, Record},
    keys::{self, Row},
    metering::Meter,
    record::{BlobId, BucketId, UploadEpoch, Usage},
    testing::{
        MIB, World, delete, delete_bucket,
        undo::{DAY, forget, go_back, logged, moment, size, whole},
    },
    version::BucketMode,
    view::IndexView,
};
use bulkhead_model::{AccountId, Timestamp, erasure::Scheme};
use bulkhead_replica::{MemoryStore, Mutation};

fn put<T: Record>(store: &mut MemoryStore, row: Row<T>, value: &T) {
    store.write(vec![Mutation::Put { family: row.family, key: row.key, value: format::encode(value) }]);
}

fn blob(number: u64) -> BlobId {
    BlobId { epoch: UploadEpoch(1), number }
}

/// An index in which blob 1 is referenced, blob 2 belongs to a deleted bucket, and blob 3 is released.
fn three_blobs(owner: AccountId) -> MemoryStore {
    let named = |bucket| BlobState::Named { bucket: BucketId(bucket), key: "k".into(), len: 25, chunk_bytes: 10 };
    let mut store = MemoryStore::default();
    put(&mut store, keys::meta::cell(), &CellState { last_epoch: 1, time: Timestamp(50), ..CellState::default() });
    let state = BucketState {
        owner,
        name: "b".into(),
        usage: Usage::default(),
        uploads: 0,
        mode: BucketMode::default(),
        last_version: 0,
        last_lifecycle: 0,
        metered: Meter::default(),
        has_default_key: false,
        metered_as: None,
    };
    put(&mut store, keys::buckets::state(BucketId(1)), &state);
    put(&mut store, keys::blobs::row(blob(1)), &named(1));
    put(&mut store, keys::blobs::row(blob(2)), &named(2));
    put(&mut store, keys::blobs::row(blob(3)), &BlobState::Released { at: Timestamp(45) });
    store
}

#[test]
fn shards_are_repaired_once_a_blob_is_coded_and_copies_until_they_are_dropped() {
    let account = AccountId::new(AccountId::FIRST).expect("in range");
    let scheme = Scheme::FivePlusFour;
    let copy = ChunkId { blob: blob(1).into(), index: 2 };
    let shard = copy.shard(scheme, 8);
    let beyond_end = ChunkId { index: 3, ..copy }.shard(scheme, 0);
    let wanted = |chunk| Need::Copy(RepairRequest { chunk, account, len: 5 });
    for (phase, expected) in [
        (None, [wanted(copy), Need::Later, Need::Later]),
        (Some(Phase::Coded), [wanted(copy), wanted(shard), Need::Nothing]),
        (Some(Phase::ShardsOnly), [Need::Nothing, wanted(shard), Need::Nothing]),
    ] {
        let mut store = three_blobs(account);
        put(&mut store, keys::coding::usage(), &CodingUsage::default());
        if let Some(phase) = phase {
            let coded = CodedBlob { scheme, len: 25, chunk_bytes: 10, phase, since: Timestamp(0) };
            put(&mut store, keys::coding::blob(blob(1)), &coded);
        }
        let bytes = Bytes::new(IndexView::new(store), Duration::ZERO).expect("memory");
        assert_eq!([copy, shard, beyond_end].map(|id| need(&bytes, id).expect("memory")), expected, "{phase:?}");
    }
}

#[test]
fn only_what_is_named_is_copied_and_each_chunk_with_its_own_length() {
    let owner = AccountId::new(AccountId::FIRST).expect("in range");
    let store = three_blobs(owner);
    let bytes = Bytes::new(IndexView::new(store), Duration::from_millis(10)).expect("memory");
    let ask = |number, index| need(&bytes, ChunkId { blob: blob(number).into(), index }).expect("memory");
    let wanted =
        |index, len| Need::Copy(RepairRequest { chunk: ChunkId { blob: blob(1).into(), index }, account: owner, len });
    assert_eq!([ask(1, 0), ask(1, 2), ask(1, 3)], [wanted(0, 10), wanted(2, 5), Need::Nothing]);
    assert_eq!([ask(2, 0), ask(3, 0), ask(4, 0)], [Need::Later, Need::Nothing, Need::Nothing]);
    let later = ChunkId { blob: BlobId { epoch: UploadEpoch(2), number: 1 }.into(), index: 0 };
    assert_eq!(need(&bytes, later).expect("memory"), Need::Later, "it may be named yet");
}

#[test]
fn chunks_of_a_deleted_bucket_are_repaired_in_the_undo_log_and_after_their_rewind() {
    let mut world = logged(World::new());
    let bucket = world.bucket("b", 1);
    let put = world.large(bucket, "k", 1, MIB);
    let chunk = ChunkId { blob: put.layout.first_blob().expect("it has one").into(), index: 0 };
    world.must(Command::PutObject(put));
    let good = moment(&mut world);
    world.must(delete(bucket, &["k"]));
    world.must(delete_bucket(bucket, "b"));
    let is_repaired = |world: &World| {
        matches!(need(&Bytes::new(world.view(), Duration::ZERO).expect("memory"), chunk), Ok(Need::Copy(_)))
    };
    assert!(is_repaired(&world));
    go_back(&mut world, whole(good));
    world.time = world.time.plus(8 * DAY);
    forget(&mut world, None);
    assert_eq!((size(&world, 1), is_repaired(&world)), (Default::default(), true));
}
