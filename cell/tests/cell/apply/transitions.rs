//! Tests how lifecycle transitions interact with locks, replication, rewinds, moves and erasure coding.

use super::{
    bucket_id, create_object_lock_bucket,
    encryption::{account_key, account_key_encryption, create_key_command},
    events::{send_events_to_new_queue, stored_events},
    moves::{AccountCopier, target_cell},
    put_chunked,
    replicas::create_replicated_bucket,
};
use bulkhead_cell_index::{
    coding::ErasureCodingDueTime,
    command::{BucketChange, Command, CommandResponse, LifecycleActionOutcome, ObjectChange, PutObject},
    keys,
    lifecycle::{LifecycleRule, ObjectFilter, TransitionMinSize},
    move_state,
    record::{BucketId, Layout, Object},
    storage_class::StorageClass,
    transition::{DueTransition, Transition, TransitionSchedule},
};
use bulkhead_cell_transfer::standby::unsent_changes;
use bulkhead_index_testing::{
    TestIndex, account,
    consistency::assert_consistent,
    undo::{advance_time, run_rewind, undo_log_size, whole_account_scope, with_undo_log},
};
use bulkhead_model::erasure::ErasureConfig;

const OBJECT_BYTES: u64 = 1 << 20;
const COLD_STORAGE_CLASS: StorageClass = StorageClass::Glacier;

fn set_transition_rule(test_index: &mut TestIndex, bucket: BucketId, filter: ObjectFilter) {
    let transitions = vec![Transition { schedule: TransitionSchedule::Days(0), storage_class: COLD_STORAGE_CLASS }];
    let rule = LifecycleRule { filter, transitions, ..LifecycleRule::new("cold".into()) };

    let change = BucketChange::Lifecycle { rules: vec![rule], transition_min_size: TransitionMinSize::AllClasses128K };
    test_index.run_ok(Command::ChangeBucket { bucket, change });
}

fn object(test_index: &TestIndex, key: &str) -> Object {
    test_index.view().object(bucket_id(test_index, "one"), key).expect("in-memory read").expect("it exists")
}

fn change_object(test_index: &mut TestIndex, key: &str, change_object: ObjectChange) {
    test_index.run_ok(Command::ChangeObject {
        bucket: bucket_id(test_index, "one"),
        key: key.into(),
        version: None,
        change: change_object,
    });
}

/// Plans the transition of an object, runs `concurrent_change`, and then submits the transition. Returns whether it was
/// applied.
fn try_transition(test_index: &mut TestIndex, key: &str, concurrent_change: impl FnOnce(&mut TestIndex)) -> bool {
    let bucket = bucket_id(test_index, "one");
    let version = object(test_index, key).version().id;
    let revision = test_index.view().lifecycle(bucket).expect("in-memory read").expect("it has rules").revision;
    let items = vec![DueTransition {
        key: key.into(),
        version,
        is_current: true,
        storage_class: COLD_STORAGE_CLASS,
        rule_index: 0,
    }];
    concurrent_change(test_index);
    test_index.run_ok(Command::TransitionStorageClass { bucket, revision, items })
        != CommandResponse::LifecycleActionsApplied(vec![LifecycleActionOutcome::ChangedConcurrently])
}

#[test]
fn transition_changes_only_class_and_survives_rewind() {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = create_object_lock_bucket(&mut test_index, "one", 1);
    put_chunked(&mut test_index, bucket, "k", 1, OBJECT_BYTES);
    set_transition_rule(&mut test_index, bucket, ObjectFilter::default());
    send_events_to_new_queue(&mut test_index, bucket);

    let rewind_point = advance_time(&mut test_index);
    change_object(&mut test_index, "k", ObjectChange::LegalHold(true));
    advance_time(&mut test_index);

    let object_before = object(&test_index, "k");
    let undo_size = undo_log_size(&test_index, 1);
    assert!(try_transition(&mut test_index, "k", |_| {}));
    assert!(!try_transition(&mut test_index, "k", |_| {}), "a retry changes nothing");
    change_object(&mut test_index, "k", ObjectChange::RestoreObject);
    assert_eq!(undo_log_size(&test_index, 1), undo_size);
    run_rewind(&mut test_index, whole_account_scope(rewind_point));
    assert_eq!(
        object(&test_index, "k"),
        Object { headers: object_before.headers.with_storage_class(COLD_STORAGE_CLASS), ..object_before }
    );
    assert_eq!(
        stored_events(&test_index),
        ["Transitioned k GLACIER", "RestoreRequested k", "RestoreCompleted k GLACIER"]
    );
    assert_consistent(&test_index.store);
}

#[test]
fn transition_skips_changed_or_unreplicated_versions() {
    let mut test_index = TestIndex::new();
    let bucket = create_replicated_bucket(&mut test_index);
    set_transition_rule(&mut test_index, bucket, ObjectFilter::default());
    for key in ["a", "k"] {
        put_chunked(&mut test_index, bucket, key, 1, OBJECT_BYTES);
    }

    assert!(!try_transition(&mut test_index, "a", |_| {}), "not replicated yet");
    assert!(
        !try_transition(&mut test_index, "k", |test_index| drop(put_chunked(test_index, bucket, "k", 2, OBJECT_BYTES))),
        "overwritten"
    );

    let tags = vec![("cold".to_owned(), "yes".to_owned())];
    change_object(&mut test_index, "k", ObjectChange::Tags(tags.clone()));
    let tag_filter = ObjectFilter { tags, ..ObjectFilter::default() };
    assert!(
        !try_transition(&mut test_index, "k", |test_index| set_transition_rule(test_index, bucket, tag_filter)),
        "the rules changed after planning"
    );

    assert!(
        !try_transition(&mut test_index, "k", |test_index| change_object(
            test_index,
            "k",
            ObjectChange::Tags(Vec::new())
        )),
        "the tags changed after planning"
    );

    assert_eq!(object(&test_index, "k").headers.storage_class(), StorageClass::Standard);
}

#[test]
fn transition_is_copied_without_data_and_is_not_an_unsent_write() {
    let mut source = TestIndex::new();
    let mut destination = target_cell();
    let bucket = source.create_bucket("one", 1);
    set_transition_rule(&mut source, bucket, ObjectFilter::default());

    // Encrypt the object, because the destination cell can recognize and reuse a blob that it already has only if the
    // blob is encrypted.
    source.run_ok(create_key_command(1, account_key(1, "root")));
    let put = PutObject {
        encryption: Some(account_key_encryption(1)),
        ..source.build_chunked_put(bucket, "k", 1, OBJECT_BYTES)
    };
    source.run_ok(Command::PutObject(put));
    send_events_to_new_queue(&mut source, bucket);

    let mut copier = AccountCopier::start(&mut source, &mut destination, 2, None);
    copier.catch_up(&source, &mut destination);
    let copied_object = object(&destination, "k");
    let feed_position = move_state::load(&destination.store, account(1)).expect("in-memory read").position;
    assert!(try_transition(&mut source, "k", |_| {}));

    let changes = unsent_changes(&source.store, account(1), feed_position).expect("the feed has the entries").changes;
    assert_eq!(
        changes.iter().map(|change| &change.description).collect::<Vec<_>>(),
        ["message written"],
        "only the transition's notification is an unsent write"
    );

    copier.catch_up(&source, &mut destination);
    assert_eq!(
        object(&destination, "k"),
        Object { headers: copied_object.headers.with_storage_class(COLD_STORAGE_CLASS), ..copied_object }
    );
}

#[test]
fn transition_makes_data_due_for_erasure_coding() {
    let mut test_index = TestIndex::with_erasure(ErasureConfig::default());
    let bucket = test_index.create_bucket("one", 1);
    set_transition_rule(&mut test_index, bucket, ObjectFilter::default());
    put_chunked(&mut test_index, bucket, "k", 1, OBJECT_BYTES);

    let Layout::Segments(segments) = object(&test_index, "k").layout else { panic!("the object is not inline") };
    let is_due_for_coding = |test_index: &TestIndex| {
        let ErasureCodingDueTime(due_at) = keys::coding::due_time(segments[0].blob)
            .get(&test_index.store)
            .expect("in-memory read")
            .expect("it is queued");
        due_at <= test_index.view().last_command_time().expect("in-memory read")
    };

    assert!(!is_due_for_coding(&test_index));
    assert!(try_transition(&mut test_index, "k", |_| {}));
    assert!(is_due_for_coding(&test_index));
    assert_consistent(&test_index.store);
}
