//! Tests versions, delete markers, object locks, tags and lifecycle rules.

use super::{create_versioned_bucket, index_with_bucket, put_inline};
use bulkhead_cell_index::{
    command::{
        BucketChange, BucketModeConflict, CapacityDimension, Command, CommandResponse, DeleteObject, DeleteResult,
        EtagMatch, ExpirationTarget, LifecycleActionOutcome, ObjectChange, PutObject, Rejection, WriteCondition,
    },
    keys,
    lifecycle::{Expiration, LifecycleRule, NoncurrentExpiration, ObjectFilter, TransitionMinSize},
    list::{ListQuery, VersionsQuery},
    record::{AccountSettingsRecord, BucketId},
    version::{
        ClientVersionId, DefaultRetention, Retention, RetentionMode, RetentionPeriod, VersionAttributes, VersionId,
    },
    version_lookup::StoredVersion,
};
use bulkhead_index_testing::{
    START_TIME, TestIndex, consistency, delete_bucket, delete_objects, etag, put_settings, usage,
};
use bulkhead_model::Timestamp;

const DAY_MS: u64 = 24 * 60 * 60 * 1000;

pub(super) fn set_versioning(bucket: BucketId, enabled: bool) -> Command {
    Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled } }
}

pub(super) fn delete_version(
    bucket: BucketId,
    key: &str,
    version: Option<ClientVersionId>,
    bypass_governance: bool,
) -> Command {
    let object = DeleteObject { key: key.into(), version, ..DeleteObject::default() };
    Command::DeleteObjects { bucket, objects: vec![object], bypass_governance }
}

/// Returns an index with a versioned bucket.
fn index_with_versioned_bucket() -> (TestIndex, BucketId) {
    let mut test_index = TestIndex::new();
    let bucket = create_versioned_bucket(&mut test_index, "b", 1);
    (test_index, bucket)
}

/// Puts an object, and returns its version id if there is one.
fn put(test_index: &mut TestIndex, bucket: BucketId, key: &str, etag_byte: u8) -> Option<VersionId> {
    put_inline(test_index, bucket, key, etag_byte, etag_byte.into()).split_version().1
}

fn run_delete(test_index: &mut TestIndex, command: Command) -> Result<DeleteResult, Rejection> {
    match test_index.run_ok(command) {
        CommandResponse::VersionsDeleted(mut outcomes) => outcomes.remove(0),
        CommandResponse::ObjectsDeleted(mut outcomes) => outcomes.remove(0).map(|()| DeleteResult::default()),
        other => panic!("expected the result of a deletion, got {other:?}"),
    }
}

/// Returns the `etag_byte` with which the current object was written.
fn current_etag_byte(test_index: &TestIndex, bucket: BucketId, key: &str) -> Option<u8> {
    test_index.view().object(bucket, key).expect("in-memory read").map(|object| object.etag.md5[0])
}

fn read_version(test_index: &TestIndex, key: &str, version: Option<ClientVersionId>) -> Option<StoredVersion> {
    let bucket = test_index.view().bucket("b").expect("in-memory read").expect("it exists");
    test_index.view().version(&bucket, key, version).expect("in-memory read")
}

fn etag_byte_of(stored_version: Option<StoredVersion>) -> Option<u8> {
    stored_version.and_then(StoredVersion::into_object).map(|object| object.etag.md5[0])
}

#[test]
fn put_adds_version_and_delete_adds_removable_marker() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    let first_version = put(&mut test_index, bucket, "k", 1).expect("an id");
    let second_version = put(&mut test_index, bucket, "k", 2).expect("an id");
    assert!(first_version < second_version);
    assert_eq!(etag_byte_of(read_version(&test_index, "k", Some(ClientVersionId::Id(first_version)))), Some(1));

    let marker = run_delete(&mut test_index, delete_objects(bucket, &["k"])).expect("never refused");
    assert!(marker.is_delete_marker && current_etag_byte(&test_index, bucket, "k").is_none());
    assert!(
        matches!(read_version(&test_index, "k", None), Some(StoredVersion::DeleteMarker(version)) if Some(version.client_version_id()) == marker.version)
    );

    assert_eq!(
        test_index.view().bucket_usage(bucket).expect("in-memory read"),
        Some(usage(3, 3)),
        "every version counts once"
    );
    assert_eq!(test_index.run_rejected(delete_bucket(bucket, "b")), Rejection::BucketNotEmpty);

    assert_eq!(run_delete(&mut test_index, delete_version(bucket, "k", marker.version, false)), Ok(marker));
    assert_eq!(
        current_etag_byte(&test_index, bucket, "k"),
        Some(2),
        "the version before the delete marker is current again"
    );
    let deletion =
        run_delete(&mut test_index, delete_version(bucket, "k", Some(ClientVersionId::Id(second_version)), false))
            .expect("no lock");
    assert_eq!((deletion.is_delete_marker, current_etag_byte(&test_index, bucket, "k")), (false, Some(1)));

    let second_deletion =
        run_delete(&mut test_index, delete_version(bucket, "k", Some(ClientVersionId::Id(second_version)), false));
    assert_eq!(second_deletion, Ok(deletion), "deleting a deleted version must succeed with the same result");
    assert!(
        run_delete(&mut test_index, delete_version(bucket, "k", Some(ClientVersionId::Id(first_version)), false))
            .is_ok()
    );

    test_index.run_ok(delete_bucket(bucket, "b"));
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn pre_versioning_object_is_readable_as_null_version() {
    let (mut test_index, bucket) = index_with_bucket("b");
    assert_eq!(put(&mut test_index, bucket, "k", 1), None);
    test_index.run_ok(set_versioning(bucket, true));
    put(&mut test_index, bucket, "k", 2);
    assert_eq!(etag_byte_of(read_version(&test_index, "k", Some(ClientVersionId::Null))), Some(1));
    assert!(run_delete(&mut test_index, delete_version(bucket, "k", Some(ClientVersionId::Null), false)).is_ok());
    assert_eq!(
        (read_version(&test_index, "k", Some(ClientVersionId::Null)), current_etag_byte(&test_index, bucket, "k")),
        (None, Some(2))
    );
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn suspended_bucket_keeps_one_null_version_per_key() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    let first_version = put(&mut test_index, bucket, "k", 1);
    for (etag_byte, second_etag_byte) in [(2, 3), (4, 5)] {
        test_index.run_ok(set_versioning(bucket, false));
        assert_eq!(put(&mut test_index, bucket, "k", etag_byte), None, "no version id while versioning is suspended");
        assert_eq!(put(&mut test_index, bucket, "k", second_etag_byte), None);
        test_index.run_ok(set_versioning(bucket, true));
        put(&mut test_index, bucket, "k", 9);
        assert_eq!(etag_byte_of(read_version(&test_index, "k", Some(ClientVersionId::Null))), Some(second_etag_byte));
        consistency::assert_consistent(&test_index.store);
    }

    assert_eq!(etag_byte_of(read_version(&test_index, "k", first_version.map(ClientVersionId::Id))), Some(1));
    test_index.run_ok(set_versioning(bucket, false));
    for _ in 0..2 {
        let marker = run_delete(&mut test_index, delete_objects(bucket, &["k"]));
        assert_eq!(marker, Ok(DeleteResult { version: Some(ClientVersionId::Null), is_delete_marker: true }));
    }

    let version_count = test_index.view().bucket_usage(bucket).expect("in-memory read").expect("it exists").objects;
    assert_eq!(version_count, 4, "expected three regular versions and one null delete marker");
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn delete_of_absent_key_adds_marker_but_failed_condition_does_not() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    let marker = run_delete(&mut test_index, delete_objects(bucket, &["never"])).expect("never refused");
    assert!(marker.is_delete_marker && marker.version.is_some());
    put(&mut test_index, bucket, "k", 1);

    let store_before = test_index.store.clone();
    let if_match = Some(EtagMatch::OneOf(vec![etag(9)]));
    let condition = WriteCondition { if_match, if_none_match: None };
    let object = DeleteObject { key: "k".into(), condition: condition.clone(), ..DeleteObject::default() };
    let result =
        run_delete(&mut test_index, Command::DeleteObjects { bucket, objects: vec![object], bypass_governance: false });
    assert_eq!(result, Err(Rejection::PreconditionFailed));

    let second_put = PutObject { condition, ..test_index.build_chunked_put(bucket, "k", 2, 100) };
    assert_eq!(test_index.run_rejected(Command::PutObject(second_put)), Rejection::PreconditionFailed);
    assert_eq!(test_index.store, store_before, "a failed write changes nothing");
}

#[test]
fn write_in_closed_upload_epoch_keeps_existing_null_version() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    test_index.run_ok(set_versioning(bucket, false));
    put(&mut test_index, bucket, "k", 1);
    let late_put = test_index.build_chunked_put(bucket, "k", 2, 100);
    test_index.open_new_upload_epoch();
    let store_before = test_index.store.clone();
    assert!(matches!(test_index.run_rejected(Command::PutObject(late_put)), Rejection::UploadEpochClosed { .. }));
    assert_eq!(test_index.store, store_before);
}

#[test]
fn delete_conditions_apply_to_specified_version() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    let old_version = put(&mut test_index, bucket, "k", 1).map(ClientVersionId::Id);
    put(&mut test_index, bucket, "k", 2);
    for (len, expected) in [
        (2, Err(Rejection::PreconditionFailed)),
        (1, Ok(DeleteResult { version: old_version, is_delete_marker: false })),
    ] {
        let if_match = Some(EtagMatch::OneOf(vec![etag(1)]));
        let condition = WriteCondition { if_match, if_none_match: None };
        let object = DeleteObject {
            key: "k".into(),
            version: old_version,
            condition,
            if_match_modified_at: Some(test_index.time),
            if_match_size: Some(len),
        };
        let command = Command::DeleteObjects { bucket, objects: vec![object], bypass_governance: false };
        assert_eq!(run_delete(&mut test_index, command), expected);
    }
}

#[test]
fn one_command_deletes_all_versions_in_any_order() {
    for is_newest_first in [true, false] {
        let (mut test_index, bucket) = index_with_versioned_bucket();
        let mut versions: Vec<_> =
            (1..5).map(|etag_byte| put(&mut test_index, bucket, "k", etag_byte).map(ClientVersionId::Id)).collect();
        versions.push(run_delete(&mut test_index, delete_objects(bucket, &["k"])).expect("never refused").version);
        if is_newest_first {
            versions.reverse();
        }

        let object = |version| DeleteObject { key: "k".into(), version, ..Default::default() };
        let objects = versions.into_iter().map(object).collect();
        test_index.run_ok(Command::DeleteObjects { bucket, objects, bypass_governance: false });
        assert_eq!(test_index.view().bucket_usage(bucket).expect("in-memory read"), Some(usage(0, 0)));
        assert!(test_index.store.is_empty(keys::versions::FAMILY) && test_index.store.is_empty(keys::objects::FAMILY));
    }
}

#[test]
fn account_at_quota_can_delete_but_not_add_markers_for_absent_keys() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    let settings = AccountSettingsRecord { objects_max: Some(1), version: 1, ..AccountSettingsRecord::default() };
    test_index.run_ok(put_settings(1, settings));
    put(&mut test_index, bucket, "k", 1);
    assert!(run_delete(&mut test_index, delete_objects(bucket, &["k"])).is_ok());

    let second_deletion = run_delete(&mut test_index, delete_objects(bucket, &["k"])).expect("the marker is there");
    assert!(second_deletion.is_delete_marker);
    let quota_exceeded = Rejection::AccountQuotaExceeded { dimension: CapacityDimension::Objects, used: 2, max: 1 };
    assert_eq!(run_delete(&mut test_index, delete_objects(bucket, &["other"])), Err(quota_exceeded));
    assert_eq!(test_index.view().bucket_usage(bucket).expect("in-memory read"), Some(usage(1, 2)));
}

fn enable_object_lock(bucket: BucketId, default_retention: Option<DefaultRetention>) -> Command {
    Command::ChangeBucket { bucket, change: BucketChange::ObjectLock { default_retention } }
}

fn set_retention(
    bucket: BucketId,
    version: Option<VersionId>,
    retention: Option<Retention>,
    bypass_governance: bool,
) -> Command {
    let change = ObjectChange::Retention { retention, bypass_governance };
    Command::ChangeObject { bucket, key: "k".into(), version: version.map(ClientVersionId::Id), change }
}

#[test]
fn locked_version_cannot_be_deleted_until_retention_ends() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    test_index.run_ok(enable_object_lock(
        bucket,
        Some(DefaultRetention { mode: RetentionMode::Compliance, period: RetentionPeriod::Days(1) }),
    ));

    let version = put(&mut test_index, bucket, "k", 1);
    let until = Timestamp(START_TIME.0 + DAY_MS);
    let locked = Err(Rejection::ObjectLocked { until: Some(until) });
    let version_id = version.map(ClientVersionId::Id);
    assert!(
        run_delete(&mut test_index, delete_objects(bucket, &["k"])).is_ok(),
        "a lock must not prevent adding a delete marker"
    );
    assert!(put(&mut test_index, bucket, "k", 2).is_some(), "a lock must not prevent writing a newer version");
    assert_eq!(run_delete(&mut test_index, delete_version(bucket, "k", version_id, true)), locked);
    assert_eq!(
        test_index.run_rejected(set_versioning(bucket, false)),
        Rejection::BucketModeConflict(BucketModeConflict::SuspendVersioningWithObjectLock)
    );

    assert_eq!(
        test_index.run_rejected(set_retention(bucket, version, None, true)),
        Rejection::ObjectLocked { until: Some(until) }
    );

    test_index.run_ok(enable_object_lock(bucket, None));
    // The lock expires exactly at `until`. The index compares it with the command's timestamp.
    test_index.time = Timestamp(until.0 - 1);
    assert_eq!(run_delete(&mut test_index, delete_version(bucket, "k", version_id, false)), locked);
    test_index.time = until;
    assert!(run_delete(&mut test_index, delete_version(bucket, "k", version_id, false)).is_ok());
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn retention_and_legal_hold_need_object_lock_which_needs_versioning() {
    let (mut test_index, bucket) = index_with_bucket("b");
    assert_eq!(
        test_index.run_rejected(enable_object_lock(bucket, None)),
        Rejection::BucketModeConflict(BucketModeConflict::LockWithoutVersioning)
    );

    let attributes = VersionAttributes { has_legal_hold: true, ..VersionAttributes::default() };
    let base_put = test_index.build_inline_put(bucket, "k", 1, 1);
    assert_eq!(
        test_index.run_rejected(Command::PutObject(PutObject { attributes: attributes.clone(), ..base_put })),
        Rejection::ObjectLockNotEnabled
    );

    put(&mut test_index, bucket, "k", 1);
    assert_eq!(test_index.run_rejected(set_retention(bucket, None, None, false)), Rejection::ObjectLockNotEnabled);
    test_index.run_ok(set_versioning(bucket, true));
    test_index.run_ok(enable_object_lock(bucket, None));

    let base_put = test_index.build_inline_put(bucket, "k", 2, 1);
    let held_version = test_index.run_ok(Command::PutObject(PutObject { attributes, ..base_put })).split_version().1;
    let result = run_delete(&mut test_index, delete_version(bucket, "k", held_version.map(ClientVersionId::Id), true));
    assert_eq!(result, Err(Rejection::ObjectLocked { until: None }));

    let remove_legal_hold = ObjectChange::LegalHold(false);
    test_index.run_ok(Command::ChangeObject { bucket, key: "k".into(), version: None, change: remove_legal_hold });
    assert!(
        run_delete(&mut test_index, delete_version(bucket, "k", held_version.map(ClientVersionId::Id), false)).is_ok()
    );
}

#[test]
fn tag_change_applies_to_specified_version() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    let old_version = put(&mut test_index, bucket, "k", 1);
    put(&mut test_index, bucket, "k", 2);

    let set_tag = |version: Option<VersionId>, value: &str| {
        let change = ObjectChange::Tags(vec![("a".into(), value.into())]);
        Command::ChangeObject { bucket, key: "k".into(), version: version.map(ClientVersionId::Id), change }
    };

    test_index.run_ok(set_tag(old_version, "old"));
    test_index.run_ok(set_tag(None, "new"));
    let tag_value = |version: Option<VersionId>| {
        let object = read_version(&test_index, "k", version.map(ClientVersionId::Id))
            .and_then(StoredVersion::into_object)
            .expect("it exists");
        object.attributes.tags[0].1.clone()
    };

    assert_eq!((tag_value(old_version), tag_value(None)), ("old".to_owned(), "new".to_owned()));
    assert_eq!(test_index.run_rejected(set_tag(Some(VersionId(5)), "x")), Rejection::NoSuchVersion);
    run_delete(&mut test_index, delete_objects(bucket, &["k"])).expect("never refused");
    assert!(matches!(test_index.run_rejected(set_tag(None, "x")), Rejection::IsDeleteMarker { is_current: false, .. }));
    consistency::assert_consistent(&test_index.store);
}

/// Returns a lifecycle rule that expires current and noncurrent versions after a day.
fn one_day_rule(id: &str) -> LifecycleRule {
    LifecycleRule {
        expiration: Some(Expiration::Days(1)),
        noncurrent_expiration: Some(NoncurrentExpiration { days: 1, versions_to_keep: None }),
        ..LifecycleRule::new(id.into())
    }
}

fn put_lifecycle_rules(bucket: BucketId, count: usize) -> Command {
    let rule = |n: usize| one_day_rule(&n.to_string());
    let change = BucketChange::Lifecycle {
        rules: (0..count).map(rule).collect(),
        transition_min_size: TransitionMinSize::AllClasses128K,
    };
    Command::ChangeBucket { bucket, change }
}

fn expire(
    test_index: &mut TestIndex,
    bucket: BucketId,
    revision: u64,
    item: ExpirationTarget,
) -> LifecycleActionOutcome {
    match test_index.run_ok(Command::ExpireByLifecycle { bucket, revision, items: vec![item] }) {
        CommandResponse::LifecycleActionsApplied(outcomes) => outcomes[0],
        other => panic!("expected Expired, got {other:?}"),
    }
}

#[test]
fn expiry_requires_matching_version_and_rule_revision() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    test_index.run_ok(put_lifecycle_rules(bucket, 1));
    let version = put(&mut test_index, bucket, "k", 1).expect("an id");
    let key = "k".to_owned();
    let wrong_version = VersionId(version.0 + 1);
    let current_target = |version| ExpirationTarget::Current { key: key.clone(), version };
    assert_eq!(
        expire(&mut test_index, bucket, 1, current_target(wrong_version)),
        LifecycleActionOutcome::ChangedConcurrently
    );

    assert_eq!(
        expire(&mut test_index, bucket, 2, current_target(version)),
        LifecycleActionOutcome::ChangedConcurrently,
        "the rule revision does not match"
    );

    test_index.run_ok(put_lifecycle_rules(bucket, 0));
    assert_eq!(
        expire(&mut test_index, bucket, 1, current_target(version)),
        LifecycleActionOutcome::ChangedConcurrently,
        "the rules were deleted"
    );

    test_index.run_ok(put_lifecycle_rules(bucket, 2));
    assert_eq!(
        expire(&mut test_index, bucket, 1, current_target(version)),
        LifecycleActionOutcome::ChangedConcurrently,
        "the rules were replaced"
    );

    assert_eq!(
        expire(&mut test_index, bucket, 3, current_target(version)),
        LifecycleActionOutcome::Applied { freed_bytes: 0 },
        "expiry adds a delete marker and frees nothing"
    );

    let noncurrent = ExpirationTarget::Noncurrent { key: key.clone(), version };
    assert_eq!(expire(&mut test_index, bucket, 3, noncurrent), LifecycleActionOutcome::Applied { freed_bytes: 1 });
    let Some(StoredVersion::DeleteMarker(marker)) = read_version(&test_index, "k", None) else {
        panic!("a marker is left")
    };
    let lone_marker = ExpirationTarget::DeleteMarker { key: key.clone(), version: marker.id };
    assert_eq!(
        expire(&mut test_index, bucket, 3, lone_marker.clone()),
        LifecycleActionOutcome::Applied { freed_bytes: 0 }
    );
    assert_eq!(expire(&mut test_index, bucket, 3, lone_marker), LifecycleActionOutcome::ChangedConcurrently);
    assert_eq!(test_index.view().bucket_usage(bucket).expect("in-memory read"), Some(usage(0, 0)));
    consistency::assert_consistent(&test_index.store);
}

#[test]
fn locked_version_and_marker_that_hides_versions_do_not_expire() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    test_index.run_ok(enable_object_lock(
        bucket,
        Some(DefaultRetention { mode: RetentionMode::Governance, period: RetentionPeriod::Days(1) }),
    ));

    test_index.run_ok(put_lifecycle_rules(bucket, 1));
    let version = put(&mut test_index, bucket, "k", 1).expect("an id");
    run_delete(&mut test_index, delete_objects(bucket, &["k"])).expect("never refused");

    let Some(StoredVersion::DeleteMarker(marker)) = read_version(&test_index, "k", None) else {
        panic!("a marker hides it")
    };
    let marker = ExpirationTarget::DeleteMarker { key: "k".into(), version: marker.id };
    assert_eq!(expire(&mut test_index, bucket, 1, marker), LifecycleActionOutcome::ChangedConcurrently);

    let noncurrent = ExpirationTarget::Noncurrent { key: "k".into(), version };
    assert_eq!(expire(&mut test_index, bucket, 1, noncurrent), LifecycleActionOutcome::Locked);
}

#[test]
fn listing_returns_every_version_while_listed_versions_are_deleted() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    for etag_byte in 1..=7 {
        put(&mut test_index, bucket, "k", etag_byte);
    }

    let mut version_marker = None;
    let mut deletions = 0;
    loop {
        let query = VersionsQuery {
            key_marker: version_marker.is_some().then_some("k"),
            version_marker,
            max_versions: 2,
            ..VersionsQuery::default()
        };

        let page = test_index.view().list_versions(bucket, &query).expect("in-memory read");
        for (index, entry) in page.versions.iter().enumerate() {
            assert_eq!(entry.is_latest, index == 0, "the first entry is the newest remaining version");
            run_delete(&mut test_index, delete_version(bucket, "k", Some(entry.version.client_version_id()), false))
                .expect("no lock");
            deletions += 1;
        }

        let Some(next) = page.next_marker else { break };
        version_marker = next.version.map(ClientVersionId::Id);
    }

    assert_eq!(deletions, 7);
    test_index.run_ok(delete_bucket(bucket, "b"));
}

#[test]
fn lifecycle_rule_does_not_delete_object_that_no_longer_matches() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    let tmp_tags = |value: &str| vec![("tmp".to_owned(), value.to_owned())];
    let filter = ObjectFilter { tags: tmp_tags("1"), ..ObjectFilter::default() };
    let rule = LifecycleRule { filter, ..one_day_rule("r") };
    let change = BucketChange::Lifecycle { rules: vec![rule], transition_min_size: TransitionMinSize::AllClasses128K };
    test_index.run_ok(Command::ChangeBucket { bucket, change });

    let base_put = test_index.build_inline_put(bucket, "k", 1, 1);
    let attributes = VersionAttributes { tags: tmp_tags("1"), ..VersionAttributes::default() };
    let version =
        test_index.run_ok(Command::PutObject(PutObject { attributes, ..base_put })).split_version().1.expect("an id");
    let change = ObjectChange::Tags(tmp_tags("0"));
    test_index.run_ok(Command::ChangeObject { bucket, key: "k".into(), version: None, change });

    let item = ExpirationTarget::Current { key: "k".into(), version };
    assert_eq!(expire(&mut test_index, bucket, 1, item), LifecycleActionOutcome::ChangedConcurrently);
    assert_eq!(current_etag_byte(&test_index, bucket, "k"), Some(1));
}

#[test]
fn object_listing_does_not_scan_markers_or_old_versions() {
    let (mut test_index, bucket) = index_with_versioned_bucket();
    for n in 0..500 {
        let key = format!("gone/{n}");
        put(&mut test_index, bucket, &key, 1);
        run_delete(&mut test_index, delete_objects(bucket, &[&key])).expect("never refused");
    }

    put(&mut test_index, bucket, "z", 1);
    let page = test_index
        .view()
        .list_objects(bucket, &ListQuery { max_keys: 10, ..ListQuery::default() })
        .expect("in-memory read");
    assert_eq!((page.objects.len(), page.visited_entries), (1, 2));

    let query = VersionsQuery { delimiter: Some("/"), max_versions: 10, ..VersionsQuery::default() };
    let page = test_index.view().list_versions(bucket, &query).expect("in-memory read");
    assert_eq!((page.common_prefixes, page.versions.len(), page.visited_entries), (vec!["gone/".to_owned()], 1, 3));
}
