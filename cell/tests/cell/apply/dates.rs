//! Tests that the index works as before when a clock that was ahead has returned.

use super::{
    index_with_bucket, index_with_undo_log_and_bucket,
    moves::{AccountCopier, account_digests, target_cell},
    put_chunked,
};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    dates::{DateCommand, DateCommandSearch},
    keys,
    metering::{self, Hour, MeteringCommand},
    record::{BucketId, Object},
    restrictions::{self, RestrictionCommand},
};
use bulkhead_index_testing::{
    MIB, START_TIME, TestIndex, account,
    consistency::assert_consistent,
    create_versioned_bucket, delete_objects,
    undo::{DAY, SECOND, advance_time, run_rewind, start_rewind, whole_account_scope},
};
use bulkhead_model::{
    AccessKeyId, Timestamp,
    restrictions::{Restriction, Restrictions},
    tagged::Tagged,
};
use std::time::Duration;

pub(super) const JUMP: Duration = Duration::from_hours(100 * 24);

/// Runs the commands of the job that corrects dates, until none is due.
pub(super) fn correct_dates(test_index: &mut TestIndex) {
    let mut search = DateCommandSearch::default();
    for _ in 0..100 {
        let command = search.next_command(&test_index.store, Some(test_index.time)).expect("in-memory read");
        let Some(command) = command else { return };
        test_index.run_ok(Command::CorrectDates(Tagged(command)));
    }
    panic!("the correction of dates did not finish");
}

fn object(test_index: &TestIndex, bucket: BucketId, key: &str) -> Option<Object> {
    test_index.view().object(bucket, key).expect("in-memory read")
}

#[test]
fn account_is_rewound_to_moments_before_during_and_after_a_jump() {
    let expected_states = [[Some(1), None], [Some(2), Some(2)], [Some(3), Some(3)], [Some(4), Some(4)]];
    for (moment, expected) in expected_states.into_iter().enumerate() {
        let (mut test_index, bucket) = index_with_undo_log_and_bucket("b");
        let mut true_times = Vec::new();
        let mut write = |test_index: &mut TestIndex, keys: &[&str], etag_byte, error| {
            test_index.time = test_index.time.plus(SECOND);
            for key in keys {
                put_chunked(test_index, bucket, key, etag_byte, MIB);
            }
            true_times.push(test_index.time.minus(error).plus(SECOND / 2));
        };

        write(&mut test_index, &["old"], 1, Duration::ZERO);
        test_index.time = test_index.time.plus(JUMP);
        write(&mut test_index, &["old", "new"], 2, JUMP);
        write(&mut test_index, &["old", "new"], 3, JUMP);

        test_index.time = test_index.time.minus(JUMP);
        test_index.run_ok(Command::CorrectDates(Tagged(DateCommand::SetTimeBack { to: test_index.time })));
        write(&mut test_index, &["old", "new"], 4, Duration::ZERO);
        assert_eq!(start_rewind(&mut test_index, whole_account_scope(START_TIME)), Err(Rejection::OutsideUndoLog));

        correct_dates(&mut test_index);
        advance_time(&mut test_index);
        run_rewind(&mut test_index, whole_account_scope(true_times[moment]));

        let state = ["old", "new"].map(|key| object(&test_index, bucket, key).map(|object| object.etag.md5[0]));
        assert_eq!(state, expected, "moment {moment}");
        assert_consistent(&test_index.store);
    }
}

#[test]
fn time_is_not_set_back_by_a_small_difference() {
    let mut test_index = TestIndex::new();
    test_index.time = START_TIME.minus(Duration::from_mins(10));
    test_index.run_ok(Command::CorrectDates(Tagged(DateCommand::SetTimeBack { to: test_index.time })));
    assert_eq!(test_index.view().last_command_time().expect("in-memory read"), START_TIME);
}

#[test]
fn versions_keep_their_order_and_get_true_dates() {
    let mut test_index = TestIndex::new();
    let bucket = create_versioned_bucket(&mut test_index, "b", 1);
    test_index.time = START_TIME.plus(JUMP);
    for key in ["kept", "deleted"] {
        put_chunked(&mut test_index, bucket, key, 1, MIB);
    }
    test_index.run_ok(delete_objects(bucket, &["deleted"]));

    test_index.time = START_TIME.plus(SECOND);
    correct_dates(&mut test_index);
    assert_eq!(object(&test_index, bucket, "kept").expect("stored").modified_at, test_index.time);

    advance_time(&mut test_index);
    for (key, id_time) in
        [("kept", START_TIME.plus(JUMP)), ("deleted", START_TIME.plus(JUMP)), ("new", test_index.time)]
    {
        put_chunked(&mut test_index, bucket, key, 2, MIB);
        let object = object(&test_index, bucket, key).expect("stored");
        assert_eq!((object.modified_at, object.version().id.written_at()), (test_index.time, id_time), "{key}");
    }
    assert_consistent(&test_index.store);
}

#[test]
fn garbage_and_storage_use_do_not_stay_in_the_future() {
    let (mut test_index, bucket) = index_with_bucket("b");
    test_index.run_ok(Command::Metering(MeteringCommand::Start));
    put_chunked(&mut test_index, bucket, "k", 1, MIB);
    let blob = test_index.new_blob_id();
    test_index.time = START_TIME.plus(JUMP);
    test_index.run_ok(delete_objects(bucket, &["k"]));
    put_chunked(&mut test_index, bucket, "k", 2, MIB);

    test_index.time = START_TIME.plus(SECOND);
    correct_dates(&mut test_index);
    let released_blob = bulkhead_cell_index::record::BlobId { number: blob.number - 1, ..blob };
    let garbage_row = keys::garbage::row(Timestamp(test_index.time.0 + 1), released_blob);
    assert!(garbage_row.get(&test_index.store).expect("in-memory read").is_some());

    test_index.time = START_TIME.plus(DAY * 2);
    put_chunked(&mut test_index, bucket, "other", 1, MIB);
    let first_hour = Hour::containing(START_TIME);
    let usage = metering::usage(&test_index.store, account(1), &[first_hour, Hour(first_hour.0 + 24)]);
    let byte_hours = usage.expect("in-memory read")[0].periods[0].byte_hours;
    assert!((23 * MIB..=24 * MIB).contains(&byte_hours), "{byte_hours}");
}

#[test]
fn copy_from_the_future_is_imported_unchanged_and_marked() {
    let (mut source, bucket) = index_with_bucket("b");
    source.time = START_TIME.plus(JUMP);
    put_chunked(&mut source, bucket, "k", 1, MIB);
    let mut target = target_cell();

    AccountCopier::start(&mut source, &mut target, 1, None).catch_up(&source, &mut target);
    correct_dates(&mut target);

    let copied = account_digests(&mut target);
    let original = account_digests(&mut source);
    assert_eq!((copied.account, copied.buckets), (original.account, original.buckets));
    assert!(bulkhead_cell_index::dates::is_redating(&target.store, account(1)).expect("in-memory read"));
    assert!(target.view().last_command_time().expect("in-memory read") < START_TIME.plus(DAY));
}

#[test]
fn session_revocation_outlasts_an_entry_from_the_future() {
    let mut test_index = TestIndex::new();
    let mut future = Restrictions::default();
    future.impose(Restriction::DeletedKey(AccessKeyId::for_user(account(1), 1)), START_TIME.plus(JUMP));
    test_index.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(future)));

    let revocation = Restriction::RevokedSession(AccessKeyId::for_user(account(1), 2));
    let change = bulkhead_cell_index::identity::AccountConfigChange::AddRestrictions(vec![revocation.clone()]);
    super::change_account_config(&mut test_index, vec![change]);

    let stored = restrictions::load(&test_index.store, account(1)).expect("in-memory read");
    assert_eq!(stored.is_imposed(&revocation), Some(true));
}
