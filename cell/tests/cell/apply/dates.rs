//! Tests that the index works as before when a clock that was ahead has returned.

use super::{
    index_with_bucket, index_with_undo_log_and_bucket,
    moves::{AccountCopier, account_digests, target_cell},
    put_chunked,
};
use bulkhead_cell_index::{
    coding::{CodingCommand, CodingQueue},
    command::{BucketChange, Command, CommandEnvelope, ObjectChange, PutObject, Rejection},
    dates::{DateCommand, DateCommandSearch},
    format, keys,
    lifecycle::{DayLength, Lifecycle, LifecycleRule, NoncurrentExpiration, TransitionMinSize},
    lifecycle_plan::{self, RuleContext},
    list::{VersionsQuery, list_versions},
    metering::{self, Hour, MeteringCommand},
    named_key::{KeyDeletionSchedule, KeyRotation, KeyState, NamedKey},
    record::{BucketId, Object},
    replication::{IncomingVersion, ReplicationCommand},
    restrictions::{self, RestrictionCommand},
    version::{DefaultRetention, Retention, RetentionMode, RetentionPeriod, VersionAttributes},
};
use bulkhead_index_testing::{
    MIB, START_TIME, TestIndex, account,
    consistency::assert_consistent,
    create_object_lock_bucket, create_upload, create_versioned_bucket, delete_objects,
    named_keys::test_named_key,
    undo::{DAY, SECOND, advance_time, run_rewind, start_rewind, whole_account_scope},
    upload_id,
};
use bulkhead_model::{
    AccessKeyId, Timestamp,
    erasure::ErasureConfig,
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

const ONE_DAY_LOCK: DefaultRetention =
    DefaultRetention { mode: RetentionMode::Compliance, period: RetentionPeriod::Days(1) };

fn index_with_default_retention() -> (TestIndex, BucketId) {
    let mut test_index = TestIndex::new();
    let bucket = create_object_lock_bucket(&mut test_index, "b", 1);
    let change = BucketChange::ObjectLock { default_retention: Some(ONE_DAY_LOCK) };
    test_index.run_ok(Command::ChangeBucket { bucket, change });
    (test_index, bucket)
}

fn run_during_jump(test_index: &mut TestIndex, command: Command) {
    let envelope = CommandEnvelope::new(START_TIME.plus(JUMP), command);
    test_index.apply(&CommandEnvelope { expiry_time: Some(START_TIME), ..envelope }).expect("accepted");
}

fn retention(test_index: &TestIndex, bucket: BucketId, key: &str) -> Option<Retention> {
    object(test_index, bucket, key).expect("stored").attributes.retention
}

#[test]
fn only_a_default_retention_from_an_unconfirmed_clock_is_corrected() {
    let (mut test_index, bucket) = index_with_default_retention();
    let late = Some(ONE_DAY_LOCK.starting_at(START_TIME.plus(JUMP)));
    for (key, retention) in [("default", None), ("explicit", late), ("set later", None)] {
        let attributes = VersionAttributes { retention, ..VersionAttributes::default() };
        let put = PutObject { attributes, ..test_index.build_inline_put(bucket, key, 1, 1) };
        run_during_jump(&mut test_index, Command::PutObject(put));
    }
    let change = ObjectChange::Retention { retention: late, bypass_governance: false };
    run_during_jump(&mut test_index, Command::ChangeObject { bucket, key: "set later".into(), version: None, change });
    test_index.time = START_TIME.plus(JUMP);
    put_chunked(&mut test_index, bucket, "confirmed", 1, MIB);

    test_index.time = START_TIME.plus(SECOND);
    correct_dates(&mut test_index);

    assert_eq!(retention(&test_index, bucket, "default"), Some(ONE_DAY_LOCK.starting_at(START_TIME.plus(SECOND * 2))));
    for key in ["explicit", "set later", "confirmed"] {
        assert_eq!(retention(&test_index, bucket, key), late, "{key}");
    }
    assert_consistent(&test_index.store);
}

#[test]
fn replica_keeps_its_corrected_retention_until_the_source_sets_one() {
    let (mut source, source_bucket) = index_with_default_retention();
    let put = source.build_inline_put(source_bucket, "k", 1, 1);
    run_during_jump(&mut source, Command::PutObject(put));
    let mut original = object(&source, source_bucket, "k").expect("stored");

    let mut destination = TestIndex::new();
    let bucket = create_object_lock_bucket(&mut destination, "b", 1);
    let PutObject { layout, body, .. } = destination.build_inline_put(bucket, "k", 1, 1);
    original.layout = layout;
    let mut replicate = |object: &Object| {
        let version = IncomingVersion::Replica { object: format::encode(object).into(), body: body.clone() };
        destination.run_ok(Command::Replication(ReplicationCommand::StoreVersion { bucket, key: "k".into(), version }));
        correct_dates(&mut destination);
        retention(&destination, bucket, "k")
    };

    let corrected = Some(ONE_DAY_LOCK.starting_at(START_TIME));
    assert_eq!(replicate(&original), corrected);
    assert_eq!(replicate(&original), corrected);
    original.provisional_retention = None;
    assert_eq!(replicate(&original), original.attributes.retention);
}

#[test]
fn versions_and_uploads_from_a_jump_expire_on_time() {
    let mut test_index = TestIndex::new();
    let bucket = create_versioned_bucket(&mut test_index, "b", 1);
    test_index.time = START_TIME.plus(JUMP);
    for key in ["deleted", "deleted later", "replaced", "replaced"] {
        put_chunked(&mut test_index, bucket, key, 1, MIB);
    }
    test_index.run_ok(delete_objects(bucket, &["deleted"]));
    test_index.run_ok(create_upload(bucket, "k", upload_id(1)));
    let put_part = test_index.build_put_part(bucket, "k", upload_id(1), 1, 1, MIB);
    test_index.run_ok(put_part);

    test_index.time = START_TIME.plus(SECOND);
    correct_dates(&mut test_index);
    advance_time(&mut test_index);
    test_index.run_ok(delete_objects(bucket, &["deleted later"]));

    let store = &test_index.store;
    let page = list_versions(store, bucket, &VersionsQuery { max_versions: 9, ..VersionsQuery::default() });
    let part = keys::parts::row(bucket, "k", upload_id(1), 1).get(store).expect("in-memory read").expect("stored");
    let dates = page.expect("in-memory read").versions.into_iter().map(|version| version.modified_at);
    assert_eq!(dates.chain([part.modified_at]).max(), Some(test_index.time));

    let rule = LifecycleRule {
        noncurrent_expiration: Some(NoncurrentExpiration { days: 1, versions_to_keep: None }),
        abort_uploads_after_days: Some(1),
        ..LifecycleRule::new("all".into())
    };
    let lifecycle = Lifecycle {
        revision: 1,
        rules: vec![rule],
        transition_min_size: TransitionMinSize::default(),
        paused_rule_ids: Default::default(),
    };
    for (days, expected) in [(1, (0, 0)), (3, (3, 1))] {
        let context =
            RuleContext { lifecycle: &lifecycle, now: START_TIME.plus(DAY * days), day_length: DayLength::default() };
        let versions = lifecycle_plan::plan_versions(store, bucket, &context, None).expect("in-memory read");
        let uploads = lifecycle_plan::plan_uploads(store, bucket, &context, None).expect("in-memory read");
        assert_eq!((versions.expirations.len(), uploads.expirations.len()), expected, "after {days} days");
    }
    assert_consistent(store);
}

#[test]
fn deletion_and_rotation_of_a_key_do_not_stay_in_the_future() {
    let key_at = |time: Timestamp, deletion_scheduled_at: Timestamp| NamedKey {
        created_at: time,
        rotation: Some(KeyRotation { period_days: 90, period_started_at: time }),
        state: KeyState::PendingDeletion(KeyDeletionSchedule {
            waiting_period_ends_at: deletion_scheduled_at.plus(DAY * 7),
            waiting_period_days: 7,
            locked_until: None,
        }),
        ..test_named_key(1)
    };
    let mut test_index = TestIndex::new();
    test_index.time = START_TIME.plus(JUMP);
    test_index.put_named_key(1, key_at(test_index.time, test_index.time));

    test_index.time = START_TIME.plus(SECOND);
    correct_dates(&mut test_index);

    let key = test_index.view().named_key(account(1), test_named_key(1).id).expect("in-memory read");
    assert_eq!(key, Some(key_at(test_index.time, Timestamp(test_index.time.0 + 1))));
}

#[test]
fn erasure_coding_does_not_wait_for_the_future() {
    let mut test_index = TestIndex::with_erasure(ErasureConfig::default());
    let bucket = test_index.create_bucket("b", 1);
    test_index.time = START_TIME.plus(JUMP);
    let [_, coded, freeable] = ["waiting", "coded", "freeable"].map(|key| {
        let put = test_index.build_chunked_put(bucket, key, 1, 5 * MIB);
        let blob = put.layout.first_blob().expect("one segment");
        test_index.run_ok(Command::PutObject(put));
        blob
    });
    test_index.run_ok(Command::ErasureCoding(CodingCommand::MarkCoded(vec![coded, freeable])));
    test_index.run_ok(Command::ErasureCoding(CodingCommand::MarkCopiesFreeable(vec![freeable])));

    test_index.time = START_TIME.plus(SECOND);
    correct_dates(&mut test_index);

    let now = Timestamp(test_index.time.0 + 1);
    for (queue, expected) in
        [(CodingQueue::Waiting, now.plus(DAY)), (CodingQueue::CopiesAndShards, now), (CodingQueue::CopiesToFree, now)]
    {
        let entries = queue.list_page(&test_index.store, CodingQueue::start_position(), 9).expect("in-memory read");
        assert_eq!(Vec::from_iter(entries.iter().map(|(time, _)| *time)), [expected], "{queue:?}");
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
