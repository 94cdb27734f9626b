//! Tests the phases of erasure coding, and which data may be freed in each phase.
//!
//! A blob is first stored as full copies. `MarkCoded` records that its shards have been written, and
//! `MarkCopiesFreeable` allows the copies to be freed.

use super::put_chunked;
use bulkhead_cell_index::{
    blob_liveness::{
        BlobLiveness,
        GcVerdict::{self, Collectable, NotYetCollectable, Referenced},
    },
    coding::{
        self,
        CodingCommand::{self, Dequeue, MarkCoded, MarkCopiesFreeable},
        CodingQueue, ErasureCodingDueTime, ErasureCodingUsage,
    },
    command::Command,
    keys,
    record::{BlobId, BucketId},
};
use bulkhead_index_testing::{MIB, START_TIME, TestIndex, consistency::assert_consistent, delete_objects};
use bulkhead_model::erasure::{ErasureConfig, ErasureScheme};
use std::time::Duration;

const GRACE_PERIOD: Duration = Duration::from_secs(60);

fn store_object(test_index: &mut TestIndex, len: u64) -> (BucketId, BlobId) {
    let bucket = test_index.create_bucket("bucket", 1);
    let put = test_index.build_chunked_put(bucket, "k", 1, len);
    let blob = put.layout.first_blob().expect("one segment");
    test_index.run_ok(Command::PutObject(put));
    (bucket, blob)
}

fn run_and_assert_consistent(test_index: &mut TestIndex, command: CodingCommand) {
    test_index.run_ok(Command::ErasureCoding(command));
    assert_consistent(&test_index.store);
}

/// Returns the garbage collection verdicts for the blob's copies and shards, and the cell's raw usage in MiB.
fn verdicts_and_usage(test_index: &TestIndex, blob: BlobId) -> (GcVerdict, GcVerdict, u64) {
    let verdicts = BlobLiveness::new(test_index.view(), GRACE_PERIOD)
        .and_then(|blob_liveness| blob_liveness.verdicts(blob))
        .expect("in-memory read");
    let usage = coding::usage(&test_index.store).expect("in-memory read");
    (verdicts.copies, verdicts.shards, usage.raw_bytes(ErasureScheme::FivePlusFour) / MIB)
}

#[test]
fn copies_are_freed_only_after_being_marked_coded_then_freeable() {
    let mut test_index = TestIndex::with_erasure(ErasureConfig::default());
    let (_, blob) = store_object(&mut test_index, 5 * MIB);
    let due_at = START_TIME.plus(Duration::from_secs(86_400));
    assert_eq!(
        keys::coding::due_time(blob).get(&test_index.store).expect("in-memory read"),
        Some(ErasureCodingDueTime(due_at))
    );
    for (command, expected) in [
        (MarkCopiesFreeable(vec![blob]), (Referenced, NotYetCollectable, 15)),
        (MarkCoded(vec![blob, blob]), (Referenced, Referenced, 24)),
        (MarkCoded(vec![blob]), (Referenced, Referenced, 24)),
        (MarkCopiesFreeable(vec![blob, blob]), (Collectable, Referenced, 9)),
        (MarkCoded(vec![blob]), (Collectable, Referenced, 9)),
    ] {
        test_index.time = test_index.time.plus(GRACE_PERIOD);
        test_index.open_new_upload_epoch();
        run_and_assert_consistent(&mut test_index, command.clone());
        assert_eq!(verdicts_and_usage(&test_index, blob), expected, "after {command:?}");
    }

    let copies_to_free = |test_index: &TestIndex| {
        CodingQueue::CopiesToFree
            .list_page(&test_index.store, CodingQueue::start_position(), 9)
            .expect("in-memory read")
    };
    let freeable_at = copies_to_free(&test_index)[0].0;
    run_and_assert_consistent(&mut test_index, Dequeue(vec![(freeable_at, blob)]));
    assert_eq!(
        (copies_to_free(&test_index).len(), verdicts_and_usage(&test_index, blob)),
        (0, (Collectable, Referenced, 9))
    );
}

#[test]
fn deleted_blob_keeps_coding_phase_until_grace_period_ends() {
    for (completed_phases, expected) in [
        (0, (NotYetCollectable, NotYetCollectable, 15)),
        (1, (NotYetCollectable, NotYetCollectable, 24)),
        (2, (Collectable, NotYetCollectable, 9)),
    ] {
        let mut test_index = TestIndex::with_erasure(ErasureConfig::default());
        let (bucket, blob) = store_object(&mut test_index, 5 * MIB);
        let commands = [MarkCoded(vec![blob]), MarkCopiesFreeable(vec![blob])];
        commands[..completed_phases]
            .iter()
            .for_each(|command| run_and_assert_consistent(&mut test_index, command.clone()));
        test_index.run_ok(delete_objects(bucket, &["k"]));
        commands.iter().for_each(|command| run_and_assert_consistent(&mut test_index, command.clone()));
        assert_eq!(verdicts_and_usage(&test_index, blob), expected);
        assert_eq!(
            keys::coding::coded_blob(blob).get(&test_index.store).expect("in-memory read").is_some(),
            completed_phases > 0
        );

        test_index.time = START_TIME.plus(GRACE_PERIOD);
        test_index.open_new_upload_epoch();
        test_index.run_ok(Command::ExpireGarbage { rows: vec![(START_TIME, blob)] });
        commands.iter().for_each(|command| run_and_assert_consistent(&mut test_index, command.clone()));
        assert_eq!(verdicts_and_usage(&test_index, blob), (Collectable, Collectable, 0));
        assert_eq!(coding::usage(&test_index.store).expect("in-memory read"), ErasureCodingUsage::default());
    }
}

#[test]
fn small_blobs_and_replicated_cells_are_never_coded() {
    for (mut test_index, len, has_coding_usage_row) in
        [(TestIndex::with_erasure(ErasureConfig::default()), MIB - 1, true), (TestIndex::new(), MIB, false)]
    {
        let (bucket, blob) = store_object(&mut test_index, len);
        run_and_assert_consistent(&mut test_index, MarkCoded(vec![blob]));
        run_and_assert_consistent(&mut test_index, MarkCopiesFreeable(vec![blob]));
        assert_eq!(verdicts_and_usage(&test_index, blob).0, Referenced);
        put_chunked(&mut test_index, bucket, "k", 2, len);
        assert_consistent(&test_index.store);
        assert_eq!(
            keys::coding::usage().get(&test_index.store).expect("in-memory read").is_some(),
            has_coding_usage_row
        );
    }
}
