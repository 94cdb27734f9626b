//! Tests undo logs and rewinds. An account can be viewed as it was at any earlier time, and can be returned to that
//! state.

use super::{
    change_account_config, clean_up_deleted_buckets, create_object_lock_bucket, create_versioned_bucket,
    expire_undo_records_early,
    imports::apply_config_or_tag_change,
    index_with_bucket, index_with_undo_log_and_bucket,
    moves::{AccountCopier, account_digests, target_cell},
    put_chunked,
    random_histories::{ReferenceModel, step_strategy},
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, DeleteObject, ObjectChange, Rejection},
    identity::{AccountConfigChange, Identity, IdentityKind, UserAccessKey},
    list::ListQuery,
    point_in_time::PointInTimeBucket,
    record::{BucketId, Credential, Etag, Layout},
    restrictions::RestrictionCommand,
    rewind::RewindScope,
    undo::{self, UndoCommand, UndoSize},
    version::{ClientVersionId, Tags},
    view::IndexView,
};
use bulkhead_index_testing::{
    MIB, START_TIME, TestIndex, account, delete_objects,
    undo::{
        DAY, SECOND, advance_time, expire_due_undo_records, finish_rewind, run_rewind, start_rewind, undo_log_size,
        whole_account_scope, with_undo_log,
    },
};
use bulkhead_model::{
    AccessKeyId,
    restrictions::{Restriction, Restrictions},
};
use bulkhead_raft_store::MemoryStore;
use proptest::prelude::*;
use std::collections::BTreeMap;

type ObjectsByKey = BTreeMap<String, (Etag, Layout, Tags)>;

fn objects(view: &IndexView<MemoryStore>, bucket: BucketId) -> ObjectsByKey {
    let page =
        view.list_objects(bucket, &ListQuery { max_keys: 5_000, ..ListQuery::default() }).expect("in-memory read");
    let read = |key: String| {
        let object = view.object(bucket, &key).expect("in-memory read").expect("it is listed");
        (key, (object.etag, object.layout, object.attributes.tags))
    };
    page.objects.into_iter().map(|entry| read(entry.key)).collect()
}

/// The objects, tags and policy of each bucket of account 1.
fn bucket_contents(test_index: &TestIndex) -> BTreeMap<String, (ObjectsByKey, Tags, Option<String>)> {
    let view = test_index.view();
    let all_buckets =
        bulkhead_cell_index::account_scan::buckets(&test_index.store, account(1)).expect("in-memory read");
    let bucket_state = |id| {
        (
            objects(&view, id),
            view.bucket_tags(id).expect("in-memory read"),
            view.bucket_access(id).expect("in-memory read").policy,
        )
    };
    all_buckets.into_iter().map(|(name, bucket)| (name, bucket_state(bucket.id))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn account_can_be_viewed_and_rewound_at_any_time_then_moved(
        steps in prop::collection::vec((step_strategy(), prop::option::of((0..2_usize, 0..4_usize, 0..6_u8)), any::<bool>()), 1..60),
        rewind_targets in prop::collection::vec(any::<prop::sample::Index>(), 1..4),
    ) {
        let mut test_index = with_undo_log(TestIndex::new());
        let mut model = ReferenceModel::default();
        let mut past_states = vec![(advance_time(&mut test_index), bucket_contents(&test_index))];
        for (step, extra_change, advances_time) in &steps {
            let (command, _) = model.next_command(&mut test_index, step);
            let outcome = test_index.run(command);
            model.record_ids(&mut test_index, step, &outcome);
            extra_change.iter().for_each(|extra_change| apply_config_or_tag_change(&mut test_index, *extra_change));
            past_states.extend(advances_time.then(|| (advance_time(&mut test_index), bucket_contents(&test_index))));
        }
        for rewind_target in rewind_targets {
            past_states.push((advance_time(&mut test_index), bucket_contents(&test_index)));
            for (name, bucket) in bulkhead_cell_index::account_scan::buckets(&test_index.store, account(1)).expect("in-memory read") {
                for (time, past_state) in &past_states {
                    let past_bucket = PointInTimeBucket { account: account(1), name: name.clone(), id: Some(bucket.id), as_of: *time };
                    let past_objects = past_state.get(&name).map(|(objects, ..)| objects.clone()).unwrap_or_default();
                    prop_assert_eq!(objects(&test_index.view().at_point_in_time(past_bucket), bucket.id), past_objects);
                }
            }
            let (time, mut past_state) = rewind_target.get(&past_states).clone();
            let is_owned_by_other_account = |name: &str| test_index.view().bucket(name).expect("in-memory read").is_some_and(|bucket| bucket.owner != account(1));
            let bucket_count = past_state.len();
            past_state.retain(|name, _| !is_owned_by_other_account(name));
            let rewind = run_rewind(&mut test_index, whole_account_scope(time));
            prop_assert_eq!(rewind.failures.len(), bucket_count - past_state.len(), "{:?}", rewind.failures);
            let mut current_state = bucket_contents(&test_index);
            current_state.retain(|name, (objects, ..)| past_state.contains_key(name) || !objects.is_empty());
            prop_assert_eq!(current_state, past_state);
            clean_up_deleted_buckets(&mut test_index);
        }
        let mut destination = target_cell();
        destination.time = advance_time(&mut test_index).plus(DAY);
        AccountCopier::start(&mut test_index, &mut destination, 1, None).catch_up(&test_index, &mut destination);
        clean_up_deleted_buckets(&mut destination);
        prop_assert_eq!(account_digests(&mut test_index).first_difference(&account_digests(&mut destination)), None);
        let state_before_expiry = bucket_contents(&test_index);
        test_index.time = test_index.time.plus(8 * DAY);
        expire_due_undo_records(&mut test_index, None);
        clean_up_deleted_buckets(&mut test_index);
        prop_assert_eq!((undo_log_size(&test_index, 1), undo_log_size(&test_index, 2), bucket_contents(&test_index)), (UndoSize::default(), UndoSize::default(), state_before_expiry));
    }
}

fn etags(test_index: &TestIndex, bucket: BucketId) -> Vec<(String, u8)> {
    objects(&test_index.view(), bucket).into_iter().map(|(key, (etag, ..))| (key, etag.md5[0])).collect()
}

#[test]
fn prefix_rewind_is_paged_keeps_newer_writes_and_can_be_undone() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("b");
    let keys: Vec<String> = (0..1_200).map(|n| format!("p/{n:04}")).chain(["q".into()]).collect();
    for key in &keys {
        put_chunked(&mut test_index, bucket, key, 1, MIB);
    }

    assert_eq!(
        undo_log_size(&test_index, 1),
        UndoSize { bytes: 0, records: 1 },
        "only the bucket's creation is recorded; new objects need no record"
    );

    let rewind_point = advance_time(&mut test_index);
    for key in &keys {
        put_chunked(&mut test_index, bucket, key, 2, MIB);
    }

    assert_eq!(undo_log_size(&test_index, 1).bytes, 1_201 * MIB);
    let prefix_scope = |time| RewindScope { target_time: time, bucket: Some("b".into()), prefix: Some("p/".into()) };
    start_rewind(&mut test_index, prefix_scope(rewind_point)).expect("within the window");
    assert_eq!(start_rewind(&mut test_index, prefix_scope(rewind_point)), Err(Rejection::RewindInProgress));
    put_chunked(&mut test_index, bucket, "p/0700", 3, MIB);
    test_index.time = test_index.time.plus(8 * DAY);

    test_index.run_ok(expire_undo_records_early(test_index.time));

    let rewind = finish_rewind(&mut test_index);
    let unreverted: Vec<_> = etags(&test_index, bucket).into_iter().filter(|(_, etag_byte)| *etag_byte != 1).collect();
    assert_eq!(
        (rewind.counts.restored, rewind.counts.compared, unreverted),
        (1_199, 1_200, vec![("p/0700".into(), 3), ("q".into(), 2)])
    );

    test_index.run_ok(Command::Undo(UndoCommand::SetDays { account: account(1), days: Some(30) }));
    run_rewind(&mut test_index, prefix_scope(rewind.started_at));
    assert!(etags(&test_index, bucket).iter().all(|(_, etag_byte)| *etag_byte == 2));
}

#[test]
fn rewind_keeps_locked_versions_and_restores_object_without_lock() {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = create_object_lock_bucket(&mut test_index, "b", 1);
    let put_with_legal_hold = |test_index: &mut TestIndex, key: &str, etag_byte| {
        put_chunked(test_index, bucket, key, etag_byte, MIB);
        let change = ObjectChange::LegalHold(true);
        test_index.run_ok(Command::ChangeObject { bucket, key: key.into(), version: None, change });
        test_index.view().object(bucket, key).expect("in-memory read").expect("just written")
    };

    let first_version = put_with_legal_hold(&mut test_index, "a", 1);
    let rewind_point = advance_time(&mut test_index);
    let locked_versions = [
        ("a", first_version.clone()),
        ("a", put_with_legal_hold(&mut test_index, "a", 2)),
        ("new", put_with_legal_hold(&mut test_index, "new", 3)),
    ];

    assert_eq!(undo_log_size(&test_index, 1).bytes, 0, "old versions still hold the data, so the undo log holds none");
    run_rewind(&mut test_index, whole_account_scope(rewind_point));
    let restored = test_index.view().object(bucket, "a").expect("in-memory read").expect("restored");
    assert_eq!(
        (etags(&test_index, bucket), restored.layout, restored.attributes.has_legal_hold),
        (vec![("a".into(), 1)], first_version.layout, false)
    );

    for (key, object) in locked_versions {
        let stored_version = bulkhead_cell_index::version_lookup::find_version(
            &test_index.store,
            bucket,
            key,
            ClientVersionId::Id(object.version().id),
        );
        assert_eq!(
            stored_version.expect("in-memory read").and_then(|stored_version| stored_version.into_object()),
            Some(object)
        );
    }
}

#[test]
fn rewind_to_time_of_delete_marker_hides_object_again() {
    let mut test_index = with_undo_log(TestIndex::new());
    let bucket = create_versioned_bucket(&mut test_index, "b", 1);
    put_chunked(&mut test_index, bucket, "k", 1, MIB);

    let CommandResponse::VersionsDeleted(deleted) = test_index.run_ok(delete_objects(bucket, &["k"])) else {
        panic!("expected VersionsDeleted")
    };
    let hidden_at = advance_time(&mut test_index);
    let remove_marker =
        DeleteObject { key: "k".into(), version: deleted[0].clone().expect("deleted").version, ..Default::default() };
    test_index.run_ok(Command::DeleteObjects { bucket, objects: vec![remove_marker], bypass_governance: false });
    assert_eq!(etags(&test_index, bucket).len(), 1);
    run_rewind(&mut test_index, whole_account_scope(hidden_at));
    assert_eq!(etags(&test_index, bucket), []);
}

#[test]
fn rewind_outside_undo_log_is_rejected() {
    let (mut test_index, bucket) = index_with_bucket("b");
    let other_bucket = test_index.create_bucket("theirs", 2);
    let before_enabling = advance_time(&mut test_index);
    let is_rejected = |test_index: &mut TestIndex, time| {
        start_rewind(test_index, whole_account_scope(time)) == Err(Rejection::OutsideUndoLog)
    };
    assert!(is_rejected(&mut test_index, before_enabling), "the undo log is disabled");

    let mut test_index = with_undo_log(test_index);
    test_index.run_ok(Command::Undo(UndoCommand::SetDefaultDays { days: 0, settings_version: 1 }));
    let first_rewind_point = advance_time(&mut test_index);
    let future_time = test_index.time.plus(SECOND);
    assert!(is_rejected(&mut test_index, before_enabling) && is_rejected(&mut test_index, future_time));

    for (bucket, writes) in [(bucket, 4), (other_bucket, 2)] {
        for etag_byte in 0..writes {
            put_chunked(&mut test_index, bucket, "k", etag_byte, MIB);
            advance_time(&mut test_index);
        }
    }

    assert_eq!(
        undo::past_read_rejection_reason(&test_index.store, account(1), first_rewind_point, test_index.time)
            .expect("in-memory read"),
        None,
        "the SetDefaultDays command with a stale settings version must be ignored"
    );

    expire_due_undo_records(&mut test_index, Some(UndoSize { bytes: 3 * MIB, records: u64::MAX }));
    assert_eq!(
        (undo_log_size(&test_index, 1).bytes, undo_log_size(&test_index, 2).bytes),
        (2 * MIB, MIB),
        "a full cell must trim the largest undo log"
    );

    assert!(is_rejected(&mut test_index, first_rewind_point));
    let last_rewind_point = advance_time(&mut test_index);
    for days in [Some(0), None] {
        test_index.run_ok(Command::Undo(UndoCommand::SetDays { account: account(1), days }));
    }
    assert!(is_rejected(&mut test_index, last_rewind_point), "the undo log was disabled after this point");
}

#[test]
fn size_limit_trims_only_the_largest_log_and_no_more_than_needed() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("b");
    let other_bucket = test_index.create_bucket("theirs", 2);
    for (bucket, overwrites) in [(other_bucket, 1), (bucket, 30)] {
        for etag_byte in 0..=overwrites {
            put_chunked(&mut test_index, bucket, "k", etag_byte, MIB);
            advance_time(&mut test_index);
        }
    }

    for (bytes, expected_mib) in [(31 * MIB, (30, 1)), (30 * MIB - 1, (28, 1)), (30 * MIB - 1, (28, 1))] {
        expire_due_undo_records(&mut test_index, Some(UndoSize { bytes, records: u64::MAX }));
        advance_time(&mut test_index);
        assert_eq!(
            (undo_log_size(&test_index, 1).bytes / MIB, undo_log_size(&test_index, 2).bytes / MIB),
            expected_mib
        );
    }
    clean_up_deleted_buckets(&mut test_index);
}

#[test]
fn rewind_restores_users_but_not_access_keys_and_deletes_newer_users() {
    let mut test_index = with_undo_log(TestIndex::new());
    let set_user = |test_index: &mut TestIndex, name: &str, id: Option<&str>, key_number: u8| {
        let identity = id.map(|id| Identity::new(name.into(), id.into(), START_TIME));

        let access_key = id.map(|_| {
            let credential = Credential { account: account(1), encrypted_secret: Vec::new() };
            (
                credential,
                UserAccessKey {
                    user: name.into(),
                    created_at: START_TIME,
                    is_active: true,
                    expires_at: None,
                    custom: None,
                },
            )
        });

        let changes = vec![
            AccountConfigChange::Identity { kind: IdentityKind::User, name: name.into(), identity },
            AccountConfigChange::AccessKey {
                key_id: AccessKeyId::for_user(account(1), key_number.into()),
                value: access_key,
            },
        ];

        change_account_config(test_index, changes);
    };

    set_user(&mut test_index, "Ada", Some("first"), 1);
    set_user(&mut test_index, "Bob", Some("stays"), 2);
    let rewind_point = advance_time(&mut test_index);
    set_user(&mut test_index, "Ada", None, 1);
    set_user(&mut test_index, "Ada", Some("second"), 3);
    set_user(&mut test_index, "Eve", Some("new"), 4);
    assert_eq!(run_rewind(&mut test_index, whole_account_scope(rewind_point)).counts.restored_identities, 2);

    let users = test_index.view().identities(account(1), IdentityKind::User).expect("in-memory read");
    assert_eq!(users.into_iter().map(|user| user.id).collect::<Vec<_>>(), ["first", "stays"]);
    let keys = bulkhead_cell_index::account_scan::access_key_ids(&test_index.store, account(1), &[], 10)
        .expect("in-memory read");
    assert_eq!(keys, [AccessKeyId::for_user(account(1), 2)]);
}

#[test]
fn undo_log_does_not_expire_while_its_account_is_suspended() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("b");
    put_chunked(&mut test_index, bucket, "k", 1, MIB);
    let rewind_point = advance_time(&mut test_index);
    put_chunked(&mut test_index, bucket, "k", 2, MIB);
    let mut restrictions = Restrictions::default();
    restrictions.impose(Restriction::Suspension, test_index.time);
    test_index.run_ok(Command::Restriction(account(1), RestrictionCommand::Merge(restrictions)));

    test_index.time = test_index.time.plus(DAY * 400);
    expire_due_undo_records(&mut test_index, None);

    assert_eq!(undo_log_size(&test_index, 1).bytes, MIB);
    assert!(start_rewind(&mut test_index, whole_account_scope(rewind_point)).is_ok());
}
