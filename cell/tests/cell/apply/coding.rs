//! Tests the phases of erasure coding, and which data may be freed in each phase.
//!
//! A blob is first stored as full copies. `MarkCoded` records that its shards have been written, and `DropCopies`
//! allows the copies to be freed.

use super::put_large;
use bulkhead_cell_index::{
    coding::{
        self,
        CodingCommand::{self, Dequeue, DropCopies, MarkCoded},
        CodingDueTime, CodingUsage, Queue,
    },
    command::Command,
    keys,
    liveness::{
        BlobLiveness,
        Verdict::{self, Free, Kept, Needed},
    },
    record::{BlobId, BucketId},
    testing::{MIB, START, TestIndex, audit::audit, delete},
};
use bulkhead_model::erasure::{Erasure, Scheme};
use std::time::Duration;

const GRACE_PERIOD: Duration = Duration::from_secs(60);

fn store_object(test_index: &mut TestIndex, len: u64) -> (BucketId, BlobId) {
    let bucket = test_index.bucket("bucket", 1);
    let put = test_index.large_put(bucket, "k", 1, len);
    let blob = put.layout.first_blob().expect("one segment");
    test_index.run_ok(Command::PutObject(put));
    (bucket, blob)
}

fn run_and_audit(test_index: &mut TestIndex, command: CodingCommand) {
    test_index.run_ok(Command::Coding(command));
    audit(&test_index.store);
}

/// Returns the garbage collection verdicts for the blob's copies and shards, and the cell's raw usage in MiB.
fn verdicts_and_usage(test_index: &TestIndex, blob: BlobId) -> (Verdict, Verdict, u64) {
    let verdicts = BlobLiveness::new(test_index.view(), GRACE_PERIOD)
        .and_then(|blob_liveness| blob_liveness.verdicts(blob))
        .expect("in-memory read");
    let usage = coding::usage(&test_index.store).expect("in-memory read");
    (verdicts.copies, verdicts.shards, usage.raw_bytes(Scheme::FivePlusFour) / MIB)
}

#[test]
fn copies_are_freed_only_after_mark_coded_then_drop_copies() {
    let mut test_index = TestIndex::with_erasure(Erasure::default());
    let (_, blob) = store_object(&mut test_index, 5 * MIB);
    let due_at = START.plus(Duration::from_secs(86_400));
    assert_eq!(
        keys::coding::due_time(blob).get(&test_index.store).expect("in-memory read"),
        Some(CodingDueTime(due_at))
    );
    for (command, expected) in [
        (DropCopies(vec![blob]), (Needed, Kept, 15)),
        (MarkCoded(vec![blob, blob]), (Needed, Needed, 24)),
        (MarkCoded(vec![blob]), (Needed, Needed, 24)),
        (DropCopies(vec![blob, blob]), (Free, Needed, 9)),
        (MarkCoded(vec![blob]), (Free, Needed, 9)),
    ] {
        test_index.time = test_index.time.plus(GRACE_PERIOD);
        test_index.open_new_epoch();
        run_and_audit(&mut test_index, command.clone());
        assert_eq!(verdicts_and_usage(&test_index, blob), expected, "after {command:?}");
    }

    let dropped_queue =
        |test_index: &TestIndex| Queue::Dropped.page(&test_index.store, Queue::start(), 9).expect("in-memory read");
    let dropped_at = dropped_queue(&test_index)[0].0;
    run_and_audit(&mut test_index, Dequeue(vec![(dropped_at, blob)]));
    assert_eq!((dropped_queue(&test_index).len(), verdicts_and_usage(&test_index, blob)), (0, (Free, Needed, 9)));
}

#[test]
fn deleted_blob_keeps_coding_phase_until_grace_period_ends() {
    for (steps, expected) in [(0, (Kept, Kept, 15)), (1, (Kept, Kept, 24)), (2, (Free, Kept, 9))] {
        let mut test_index = TestIndex::with_erasure(Erasure::default());
        let (bucket, blob) = store_object(&mut test_index, 5 * MIB);
        let commands = [MarkCoded(vec![blob]), DropCopies(vec![blob])];
        commands[..steps].iter().for_each(|command| run_and_audit(&mut test_index, command.clone()));
        test_index.run_ok(delete(bucket, &["k"]));
        commands.iter().for_each(|command| run_and_audit(&mut test_index, command.clone()));
        assert_eq!(verdicts_and_usage(&test_index, blob), expected);
        assert_eq!(keys::coding::blob(blob).get(&test_index.store).expect("in-memory read").is_some(), steps > 0);

        test_index.time = START.plus(GRACE_PERIOD);
        test_index.open_new_epoch();
        test_index.run_ok(Command::ExpireGarbage { rows: vec![(START, blob)] });
        commands.iter().for_each(|command| run_and_audit(&mut test_index, command.clone()));
        assert_eq!(verdicts_and_usage(&test_index, blob), (Free, Free, 0));
        assert_eq!(coding::usage(&test_index.store).expect("in-memory read"), CodingUsage::default());
    }
}

#[test]
fn small_blobs_and_replicated_cells_are_never_coded() {
    for (mut test_index, len, is_counted) in
        [(TestIndex::with_erasure(Erasure::default()), MIB - 1, true), (TestIndex::new(), MIB, false)]
    {
        let (bucket, blob) = store_object(&mut test_index, len);
        run_and_audit(&mut test_index, MarkCoded(vec![blob]));
        run_and_audit(&mut test_index, DropCopies(vec![blob]));
        assert_eq!(verdicts_and_usage(&test_index, blob).0, Needed);
        put_large(&mut test_index, bucket, "k", 2, len);
        audit(&test_index.store);
        assert_eq!(keys::coding::usage().get(&test_index.store).expect("in-memory read").is_some(), is_counted);
    }
}
