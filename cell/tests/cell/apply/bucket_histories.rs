//! Tests the erasure of keys from the undo log, and the retention periods of buckets.

use super::{
    bucket_id, index_with_undo_log_and_bucket, put_chunked,
    restrictions::{activate_copy, make_copy, recorded_restrictions},
};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    record::Etag,
    undo::{
        UndoCommand,
        bucket_history::{BucketHistory, BucketHistoryCommand},
    },
};
use bulkhead_index_testing::{
    MIB, TestIndex, account,
    consistency::assert_consistent,
    delete_objects, etag,
    undo::{DAY, advance_time, expire_due_undo_records, run_rewind, start_rewind, undo_log_size, whole_account_scope},
};
use bulkhead_model::Timestamp;

fn history_command(command: BucketHistoryCommand) -> Command {
    Command::Undo(command.for_bucket(account(1), "b".into()))
}

pub(super) fn erase_command(key: &str, is_prefix: bool) -> Command {
    history_command(BucketHistoryCommand::Erase { key: key.into(), is_prefix })
}

fn set_days(test_index: &mut TestIndex, days: Option<u16>) {
    advance_time(test_index);
    test_index.run_ok(history_command(BucketHistoryCommand::SetDays(days)));
}

/// Writes the keys in a second of their own, and returns a time at which they had this content.
fn put_all(test_index: &mut TestIndex, keys: &[&str], etag_byte: u8) -> Timestamp {
    advance_time(test_index);
    let bucket = bucket_id(test_index, "b");
    for key in keys {
        put_chunked(test_index, bucket, key, etag_byte, MIB);
    }
    advance_time(test_index)
}

fn current_etag(test_index: &TestIndex, key: &str) -> Option<Etag> {
    test_index.view().object(bucket_id(test_index, "b"), key).expect("in-memory read").map(|object| object.etag)
}

#[test]
fn erased_data_is_released_and_a_rewind_leaves_its_keys_alone() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("b");
    let many_keys: Vec<_> = (0..300).map(|number| format!("p/{number}")).collect();
    let keys: Vec<_> = many_keys.iter().map(String::as_str).chain(["a", "k", "k2", "z"]).collect();
    let before = put_all(&mut test_index, &keys, 1);
    put_all(&mut test_index, &keys, 2);
    test_index.run_ok(delete_objects(bucket, &["p/99"]));

    test_index.run_ok(erase_command("k", false));
    test_index.run_ok(erase_command("p/", true));
    assert!(undo_log_size(&test_index, 1).bytes > 3 * MIB, "the rewind must meet records that are not deleted yet");
    let rewind = run_rewind(&mut test_index, whole_account_scope(before));

    assert_eq!((rewind.counts.restored, rewind.counts.deleted, rewind.counts.failed), (3, 0, 2));
    let etags = ["k", "p/0", "p/98", "p/99", "k2"].map(|key| current_etag(&test_index, key));
    assert_eq!(etags, [Some(etag(2)), Some(etag(2)), Some(etag(2)), None, Some(etag(1))]);

    expire_due_undo_records(&mut test_index, None);
    assert_eq!(undo_log_size(&test_index, 1).bytes, 3 * MIB);
    assert_consistent(&test_index.store);
}

#[test]
fn changes_after_an_erasure_can_be_rewound() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("b");
    put_all(&mut test_index, &["k"], 1);
    test_index.run_ok(erase_command("k", false));
    let erased_at = test_index.time;
    test_index.run_ok(delete_objects(bucket, &["k"]));
    expire_due_undo_records(&mut test_index, None);

    advance_time(&mut test_index);
    assert_eq!(run_rewind(&mut test_index, whole_account_scope(erased_at)).counts.failed, 0);
    assert_eq!(current_etag(&test_index, "k"), Some(etag(1)));
}

#[test]
fn period_without_history_is_never_rewound() {
    let (mut test_index, _) = index_with_undo_log_and_bucket("b");
    let before = put_all(&mut test_index, &["k"], 1);
    put_all(&mut test_index, &["k"], 2);
    set_days(&mut test_index, Some(0));
    let during = put_all(&mut test_index, &["k"], 3);
    put_all(&mut test_index, &["k", "new"], 4);
    assert_eq!(undo_log_size(&test_index, 1).bytes, 0);

    for days in [Some(0), None] {
        set_days(&mut test_index, days);
        for time in [before, during] {
            let counts = run_rewind(&mut test_index, whole_account_scope(time)).counts;
            assert_eq!((counts.restored, counts.deleted, counts.failed), (0, 0, 1));
        }
    }

    let after = put_all(&mut test_index, &["k"], 5);
    put_all(&mut test_index, &["k"], 6);
    run_rewind(&mut test_index, whole_account_scope(after));
    assert_eq!(["k", "new"].map(|key| current_etag(&test_index, key)), [Some(etag(5)), Some(etag(4))]);
}

#[test]
fn records_expire_after_the_days_of_their_bucket() {
    let (mut test_index, _) = index_with_undo_log_and_bucket("b");
    set_days(&mut test_index, Some(1));
    let expired = put_all(&mut test_index, &["k"], 1);
    put_all(&mut test_index, &["k"], 2);
    test_index.time = test_index.time.plus(2 * DAY);
    let kept = advance_time(&mut test_index);
    put_all(&mut test_index, &["k"], 3);

    expire_due_undo_records(&mut test_index, None);
    assert_eq!(undo_log_size(&test_index, 1).bytes, MIB);

    set_days(&mut test_index, None);
    for (time, etag_byte) in [(expired, 3), (kept, 2)] {
        run_rewind(&mut test_index, whole_account_scope(time));
        assert_eq!(current_etag(&test_index, "k"), Some(etag(etag_byte)));
    }
    assert_consistent(&test_index.store);
}

#[test]
fn longer_retention_does_not_reach_back_to_a_forgotten_erasure() {
    let (mut test_index, _) = index_with_undo_log_and_bucket("b");
    let before = put_all(&mut test_index, &["k"], 1);
    put_all(&mut test_index, &["k"], 2);
    test_index.run_ok(erase_command("k", false));

    test_index.time = test_index.time.plus(8 * DAY);
    test_index.run_ok(erase_command("other", false));
    test_index.run_ok(Command::Undo(UndoCommand::SetDays { account: account(1), days: Some(30) }));

    assert_eq!(start_rewind(&mut test_index, whole_account_scope(before)), Err(Rejection::OutsideUndoLog));
}

#[test]
fn history_cannot_change_during_a_rewind() {
    let (mut test_index, _) = index_with_undo_log_and_bucket("b");
    let before = put_all(&mut test_index, &["k"], 1);
    start_rewind(&mut test_index, whole_account_scope(before)).expect("within the window");

    for command in [erase_command("k", false), history_command(BucketHistoryCommand::SetDays(Some(0)))] {
        assert_eq!(test_index.run_rejected(command), Rejection::RewindInProgress);
    }
}

#[test]
fn outdated_copy_gets_the_latest_retention_and_the_erasures() {
    let (mut test_index, _) = index_with_undo_log_and_bucket("b");
    let mut copy = make_copy(&mut test_index);
    test_index.run_ok(erase_command("k", false));
    set_days(&mut test_index, Some(3));
    set_days(&mut test_index, Some(0));

    activate_copy(&mut copy, recorded_restrictions(&test_index));

    let [original, recovered] =
        [&test_index, &copy].map(|cell| BucketHistory::load(&cell.store, account(1), "b").expect("in-memory read"));
    assert_eq!((recovered.days, recovered.erasures), (Some(0), original.erasures));
}
