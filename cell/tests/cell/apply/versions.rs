//! Versions, delete markers, locks, tags and lifecycle rules.

use super::{put_small, versioned_bucket};
use bulkhead_cell_index::{
    command::{
        BucketChange, CapacityDimension, Command, Condition, DeleteObject, Deleted, Done, EtagMatch, Expired,
        ExpiredItem, ModeConflict, ObjectChange, PutObject, Refusal,
    },
    history::Found,
    keys,
    lifecycle::{Expiration, Filter, NoncurrentExpiration, Rule, TransitionMinimum},
    list::{ListQuery, VersionsQuery},
    record::{BucketId, Settings},
    testing::{START, World, account, audit, delete, delete_bucket, etag, usage},
    version::{DefaultRetention, Marks, Period, Retention, RetentionMode, VersionId, VersionName},
};
use bulkhead_model::Timestamp;

const DAY: u64 = 24 * 60 * 60 * 1000;

pub(super) fn versioning(bucket: BucketId, enabled: bool) -> Command {
    Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled } }
}

pub(super) fn delete_version(bucket: BucketId, key: &str, version: Option<VersionName>, bypass: bool) -> Command {
    let object = DeleteObject { key: key.into(), version, ..DeleteObject::default() };
    Command::DeleteObjects { bucket, objects: vec![object], bypass }
}

/// A world with a versioned bucket.
fn versioned() -> (World, BucketId) {
    let mut world = World::new();
    let bucket = versioned_bucket(&mut world, "b", 1);
    (world, bucket)
}

/// Puts an object, and returns its version id if there is one.
fn put(world: &mut World, bucket: BucketId, key: &str, tag: u8) -> Option<VersionId> {
    put_small(world, bucket, key, tag, tag.into()).and_version().1
}

fn deleted(world: &mut World, command: Command) -> Result<Deleted, Refusal> {
    match world.must(command) {
        Done::VersionsDeleted(mut outcomes) => outcomes.remove(0),
        Done::ObjectsDeleted(mut outcomes) => outcomes.remove(0).map(|()| Deleted::default()),
        other => panic!("a deletion says what it did, not {other:?}"),
    }
}

/// The tag of the current object, with which it was put.
fn current(world: &World, bucket: BucketId, key: &str) -> Option<u8> {
    world.view().object(bucket, key).expect("memory").map(|object| object.etag.md5[0])
}

fn read(world: &World, key: &str, version: Option<VersionName>) -> Option<Found> {
    let bucket = world.view().bucket("b").expect("memory").expect("it exists");
    world.view().version(&bucket, key, version).expect("memory")
}

fn tag_of(found: Option<Found>) -> Option<u8> {
    found.and_then(Found::object).map(|object| object.etag.md5[0])
}

#[test]
fn every_write_makes_a_version_and_a_deletion_a_marker_that_can_be_taken_away() {
    let (mut world, bucket) = versioned();
    let first = put(&mut world, bucket, "k", 1).expect("an id");
    let second = put(&mut world, bucket, "k", 2).expect("an id");
    assert!(first < second);
    assert_eq!(tag_of(read(&world, "k", Some(VersionName::Id(first)))), Some(1));
    let marker = deleted(&mut world, delete(bucket, &["k"])).expect("never refused");
    assert!(marker.is_marker && current(&world, bucket, "k").is_none());
    assert!(matches!(read(&world, "k", None), Some(Found::Marker(version)) if Some(version.name()) == marker.version));
    assert_eq!(world.view().bucket_usage(bucket).expect("memory"), Some(usage(3, 3)), "every version counts once");
    assert_eq!(world.refused(delete_bucket(bucket, "b")), Refusal::BucketNotEmpty);

    assert_eq!(deleted(&mut world, delete_version(bucket, "k", marker.version, false)), Ok(marker));
    assert_eq!(current(&world, bucket, "k"), Some(2), "the version below the marker is current again");
    let gone = deleted(&mut world, delete_version(bucket, "k", Some(VersionName::Id(second)), false)).expect("no lock");
    assert_eq!((gone.is_marker, current(&world, bucket, "k")), (false, Some(1)));
    let again = deleted(&mut world, delete_version(bucket, "k", Some(VersionName::Id(second)), false));
    assert_eq!(again, Ok(gone), "what is gone can be deleted again");
    assert!(deleted(&mut world, delete_version(bucket, "k", Some(VersionName::Id(first)), false)).is_ok());
    world.must(delete_bucket(bucket, "b"));
    audit::audit(&world.store);
}

#[test]
fn the_object_from_before_versioning_stays_readable_as_null() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    assert_eq!(put(&mut world, bucket, "k", 1), None);
    world.must(versioning(bucket, true));
    put(&mut world, bucket, "k", 2);
    assert_eq!(tag_of(read(&world, "k", Some(VersionName::Null))), Some(1));
    assert!(deleted(&mut world, delete_version(bucket, "k", Some(VersionName::Null), false)).is_ok());
    assert_eq!((read(&world, "k", Some(VersionName::Null)), current(&world, bucket, "k")), (None, Some(2)));
    audit::audit(&world.store);
}

#[test]
fn a_suspended_bucket_has_one_null_version_of_a_key_through_all_changes() {
    let (mut world, bucket) = versioned();
    let kept = put(&mut world, bucket, "k", 1);
    for (tag, null) in [(2, 3), (4, 5)] {
        world.must(versioning(bucket, false));
        assert_eq!(put(&mut world, bucket, "k", tag), None, "no version id while versioning is suspended");
        assert_eq!(put(&mut world, bucket, "k", null), None);
        world.must(versioning(bucket, true));
        put(&mut world, bucket, "k", 9);
        assert_eq!(tag_of(read(&world, "k", Some(VersionName::Null))), Some(null));
        audit::audit(&world.store);
    }
    assert_eq!(tag_of(read(&world, "k", kept.map(VersionName::Id))), Some(1));
    world.must(versioning(bucket, false));
    for _ in 0..2 {
        let marker = deleted(&mut world, delete(bucket, &["k"]));
        assert_eq!(marker, Ok(Deleted { version: Some(VersionName::Null), is_marker: true }));
    }
    let versions = world.view().bucket_usage(bucket).expect("memory").expect("it exists").objects;
    assert_eq!(versions, 4, "one marker took the place of the null version: with it the first one and two nines");
    audit::audit(&world.store);
}

#[test]
fn a_marker_is_made_for_a_key_that_never_existed_and_a_failed_condition_makes_none() {
    let (mut world, bucket) = versioned();
    let marker = deleted(&mut world, delete(bucket, &["never"])).expect("never refused");
    assert!(marker.is_marker && marker.version.is_some());
    put(&mut world, bucket, "k", 1);
    let before = world.store.clone();
    let if_match = Some(EtagMatch::OneOf(vec![etag(9)]));
    let condition = Condition { if_match, if_none_match: None };
    let object = DeleteObject { key: "k".into(), condition: condition.clone(), ..DeleteObject::default() };
    let refused = deleted(&mut world, Command::DeleteObjects { bucket, objects: vec![object], bypass: false });
    assert_eq!(refused, Err(Refusal::PreconditionFailed));
    let second = PutObject { condition, ..world.large(bucket, "k", 2, 100) };
    assert_eq!(world.refused(Command::PutObject(second)), Refusal::PreconditionFailed);
    assert_eq!(world.store, before, "a failed write changes nothing");
}

#[test]
fn a_write_that_fails_late_leaves_the_null_version_that_it_would_have_replaced() {
    let (mut world, bucket) = versioned();
    world.must(versioning(bucket, false));
    put(&mut world, bucket, "k", 1);
    let late = world.large(bucket, "k", 2, 100);
    world.reopen();
    let before = world.store.clone();
    assert!(matches!(world.refused(Command::PutObject(late)), Refusal::EpochClosed { .. }));
    assert_eq!(world.store, before);
}

#[test]
fn a_named_version_has_its_own_conditions() {
    let (mut world, bucket) = versioned();
    let old = put(&mut world, bucket, "k", 1).map(VersionName::Id);
    put(&mut world, bucket, "k", 2);
    for (len, expected) in [(2, Err(Refusal::PreconditionFailed)), (1, Ok(Deleted { version: old, is_marker: false }))]
    {
        let if_match = Some(EtagMatch::OneOf(vec![etag(1)]));
        let condition = Condition { if_match, if_none_match: None };
        let object =
            DeleteObject { key: "k".into(), version: old, condition, modified: Some(world.time), len: Some(len) };
        let command = Command::DeleteObjects { bucket, objects: vec![object], bypass: false };
        assert_eq!(deleted(&mut world, command), expected);
    }
}

#[test]
fn all_versions_of_a_key_go_in_one_command_whatever_their_order() {
    for newest_first in [true, false] {
        let (mut world, bucket) = versioned();
        let mut versions: Vec<_> = (1..5).map(|tag| put(&mut world, bucket, "k", tag).map(VersionName::Id)).collect();
        versions.push(deleted(&mut world, delete(bucket, &["k"])).expect("never refused").version);
        if newest_first {
            versions.reverse();
        }
        let object = |version| DeleteObject { key: "k".into(), version, ..Default::default() };
        let objects = versions.into_iter().map(object).collect();
        world.must(Command::DeleteObjects { bucket, objects, bypass: false });
        assert_eq!(world.view().bucket_usage(bucket).expect("memory"), Some(usage(0, 0)));
        assert!(world.store.is_empty(keys::versions::FAMILY) && world.store.is_empty(keys::objects::FAMILY));
    }
}

#[test]
fn a_full_account_can_delete_and_not_make_markers_of_nothing() {
    let (mut world, bucket) = versioned();
    let settings = Settings { objects: Some(1), version: 1, ..Settings::default() };
    world.must(Command::PutSettings { account: account(1), settings });
    put(&mut world, bucket, "k", 1);
    assert!(deleted(&mut world, delete(bucket, &["k"])).is_ok());
    let again = deleted(&mut world, delete(bucket, &["k"])).expect("the marker is there");
    assert!(again.is_marker);
    let full = Refusal::AccountFull { what: CapacityDimension::Objects, used: 2, max: 1 };
    assert_eq!(deleted(&mut world, delete(bucket, &["other"])), Err(full));
    assert_eq!(world.view().bucket_usage(bucket).expect("memory"), Some(usage(1, 2)));
}

fn lock(bucket: BucketId, default: Option<DefaultRetention>) -> Command {
    Command::ChangeBucket { bucket, change: BucketChange::ObjectLock { default } }
}

fn retain(bucket: BucketId, version: Option<VersionId>, retention: Option<Retention>, bypass: bool) -> Command {
    let change = ObjectChange::Retention { retention, bypass };
    Command::ChangeObject { bucket, key: "k".into(), version: version.map(VersionName::Id), change }
}

#[test]
fn a_locked_version_outlives_everything_but_its_date() {
    let (mut world, bucket) = versioned();
    world.must(lock(bucket, Some(DefaultRetention { mode: RetentionMode::Compliance, period: Period::Days(1) })));
    let version = put(&mut world, bucket, "k", 1);
    let until = Timestamp(START.0 + DAY);
    let locked = Err(Refusal::Locked { until: Some(until) });
    let name = version.map(VersionName::Id);
    assert!(deleted(&mut world, delete(bucket, &["k"])).is_ok(), "a marker hides it");
    assert!(put(&mut world, bucket, "k", 2).is_some(), "a new version may be put above it");
    assert_eq!(deleted(&mut world, delete_version(bucket, "k", name, true)), locked);
    assert_eq!(world.refused(versioning(bucket, false)), Refusal::BucketMode(ModeConflict::SuspendedUnderLock));
    assert_eq!(world.refused(retain(bucket, version, None, true)), Refusal::Locked { until: Some(until) });
    world.must(lock(bucket, None));
    // A proposer with an old clock does not set the time back, and one with the right clock ends the lock.
    world.time = Timestamp(until.0 - 1);
    assert_eq!(deleted(&mut world, delete_version(bucket, "k", name, false)), locked);
    world.time = until;
    assert!(deleted(&mut world, delete_version(bucket, "k", name, false)).is_ok());
    audit::audit(&world.store);
}

#[test]
fn locks_need_a_bucket_with_object_lock_and_that_needs_versioning() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    assert_eq!(world.refused(lock(bucket, None)), Refusal::BucketMode(ModeConflict::LockWithoutVersioning));
    let marks = Marks { legal_hold: true, ..Marks::default() };
    let object = world.small(bucket, "k", 1, 1);
    assert_eq!(world.refused(Command::PutObject(PutObject { marks: marks.clone(), ..object })), Refusal::NoObjectLock);
    put(&mut world, bucket, "k", 1);
    assert_eq!(world.refused(retain(bucket, None, None, false)), Refusal::NoObjectLock);
    world.must(versioning(bucket, true));
    world.must(lock(bucket, None));
    let object = world.small(bucket, "k", 2, 1);
    let held = world.must(Command::PutObject(PutObject { marks, ..object })).and_version().1;
    let refused = deleted(&mut world, delete_version(bucket, "k", held.map(VersionName::Id), true));
    assert_eq!(refused, Err(Refusal::Locked { until: None }));
    let release = ObjectChange::LegalHold(false);
    world.must(Command::ChangeObject { bucket, key: "k".into(), version: None, change: release });
    assert!(deleted(&mut world, delete_version(bucket, "k", held.map(VersionName::Id), false)).is_ok());
}

#[test]
fn tags_are_changed_on_the_version_that_is_named() {
    let (mut world, bucket) = versioned();
    let old = put(&mut world, bucket, "k", 1);
    put(&mut world, bucket, "k", 2);
    let tag = |version: Option<VersionId>, value: &str| {
        let change = ObjectChange::Tags(vec![("a".into(), value.into())]);
        Command::ChangeObject { bucket, key: "k".into(), version: version.map(VersionName::Id), change }
    };
    world.must(tag(old, "old"));
    world.must(tag(None, "new"));
    let tags = |version: Option<VersionId>| {
        let object = read(&world, "k", version.map(VersionName::Id)).and_then(Found::object).expect("it exists");
        object.marks.tags[0].1.clone()
    };
    assert_eq!((tags(old), tags(None)), ("old".to_owned(), "new".to_owned()));
    assert_eq!(world.refused(tag(Some(VersionId(5)), "x")), Refusal::NoSuchVersion);
    deleted(&mut world, delete(bucket, &["k"])).expect("never refused");
    assert!(matches!(world.refused(tag(None, "x")), Refusal::IsMarker { is_current: false, .. }));
    audit::audit(&world.store);
}

/// A rule that deletes current and noncurrent objects after a day.
fn one_rule(id: &str) -> Rule {
    Rule {
        id: id.into(),
        is_enabled: true,
        filter: Filter::default(),
        expiration: Some(Expiration::Days(1)),
        noncurrent: Some(NoncurrentExpiration { days: 1, keep: None }),
        abort_uploads_days: None,
        transitions: Vec::new(),
    }
}

fn rules(bucket: BucketId, count: usize) -> Command {
    let rule = |n: usize| one_rule(&n.to_string());
    let change = BucketChange::Lifecycle { rules: (0..count).map(rule).collect(), minimum: TransitionMinimum::All128K };
    Command::ChangeBucket { bucket, change }
}

fn expire(world: &mut World, bucket: BucketId, revision: u64, item: Expired) -> ExpiredItem {
    match world.must(Command::Expire { bucket, revision, items: vec![item] }) {
        Done::Expired(outcomes) => outcomes[0],
        other => panic!("an expiry says what it did, not {other:?}"),
    }
}

#[test]
fn a_rule_deletes_only_what_it_was_applied_to_and_nothing_once_it_is_withdrawn() {
    let (mut world, bucket) = versioned();
    world.must(rules(bucket, 1));
    let version = put(&mut world, bucket, "k", 1).expect("an id");
    let key = "k".to_owned();
    let other = VersionId(version.0 + 1);
    let current = |version| Expired::Current { key: key.clone(), version };
    assert_eq!(expire(&mut world, bucket, 1, current(other)), ExpiredItem::Changed);
    assert_eq!(expire(&mut world, bucket, 2, current(version)), ExpiredItem::Changed, "other rules");
    world.must(rules(bucket, 0));
    assert_eq!(expire(&mut world, bucket, 1, current(version)), ExpiredItem::Changed, "withdrawn");
    world.must(rules(bucket, 2));
    assert_eq!(expire(&mut world, bucket, 1, current(version)), ExpiredItem::Changed, "replaced");
    assert_eq!(expire(&mut world, bucket, 3, current(version)), ExpiredItem::Done { freed: 0 }, "by a marker");
    let noncurrent = Expired::Noncurrent { key: key.clone(), version };
    assert_eq!(expire(&mut world, bucket, 3, noncurrent), ExpiredItem::Done { freed: 1 });
    let Some(Found::Marker(marker)) = read(&world, "k", None) else { panic!("a marker is left") };
    let alone = Expired::Marker { key: key.clone(), version: marker.id };
    assert_eq!(expire(&mut world, bucket, 3, alone.clone()), ExpiredItem::Done { freed: 0 });
    assert_eq!(expire(&mut world, bucket, 3, alone), ExpiredItem::Changed);
    assert_eq!(world.view().bucket_usage(bucket).expect("memory"), Some(usage(0, 0)));
    audit::audit(&world.store);
}

#[test]
fn a_marker_above_versions_and_a_locked_version_do_not_expire() {
    let (mut world, bucket) = versioned();
    world.must(lock(bucket, Some(DefaultRetention { mode: RetentionMode::Governance, period: Period::Days(1) })));
    world.must(rules(bucket, 1));
    let version = put(&mut world, bucket, "k", 1).expect("an id");
    deleted(&mut world, delete(bucket, &["k"])).expect("never refused");
    let Some(Found::Marker(marker)) = read(&world, "k", None) else { panic!("a marker hides it") };
    let marker = Expired::Marker { key: "k".into(), version: marker.id };
    assert_eq!(expire(&mut world, bucket, 1, marker), ExpiredItem::Changed);
    let noncurrent = Expired::Noncurrent { key: "k".into(), version };
    assert_eq!(expire(&mut world, bucket, 1, noncurrent), ExpiredItem::Locked);
}

#[test]
fn a_client_that_deletes_page_by_page_sees_every_version() {
    let (mut world, bucket) = versioned();
    for tag in 1..=7 {
        put(&mut world, bucket, "k", tag);
    }
    let mut marker = None;
    let mut deletions = 0;
    loop {
        let query = VersionsQuery {
            key_marker: marker.is_some().then_some("k"),
            version_marker: marker,
            max_versions: 2,
            ..VersionsQuery::default()
        };
        let page = world.view().list_versions(bucket, &query).expect("memory");
        for (at, listed) in page.versions.iter().enumerate() {
            assert_eq!(listed.is_latest, at == 0, "the newest of what is left");
            deleted(&mut world, delete_version(bucket, "k", Some(listed.version.name()), false)).expect("no lock");
            deletions += 1;
        }
        let Some(next) = page.next else { break };
        marker = next.version.map(VersionName::Id);
    }
    assert_eq!(deletions, 7);
    world.must(delete_bucket(bucket, "b"));
}

#[test]
fn a_rule_that_no_longer_selects_an_object_does_not_delete_it() {
    let (mut world, bucket) = versioned();
    let tag = |value: &str| vec![("tmp".to_owned(), value.to_owned())];
    let filter = Filter { tags: tag("1"), ..Filter::default() };
    let rule = Rule { filter, ..one_rule("r") };
    let change = BucketChange::Lifecycle { rules: vec![rule], minimum: TransitionMinimum::All128K };
    world.must(Command::ChangeBucket { bucket, change });
    let object = world.small(bucket, "k", 1, 1);
    let marks = Marks { tags: tag("1"), ..Marks::default() };
    let version = world.must(Command::PutObject(PutObject { marks, ..object })).and_version().1.expect("an id");
    let change = ObjectChange::Tags(tag("0"));
    world.must(Command::ChangeObject { bucket, key: "k".into(), version: None, change });
    let item = Expired::Current { key: "k".into(), version };
    assert_eq!(expire(&mut world, bucket, 1, item), ExpiredItem::Changed);
    assert_eq!(current(&world, bucket, "k"), Some(1));
}

#[test]
fn a_listing_of_objects_never_meets_markers_or_old_versions() {
    let (mut world, bucket) = versioned();
    for n in 0..500 {
        let key = format!("gone/{n}");
        put(&mut world, bucket, &key, 1);
        deleted(&mut world, delete(bucket, &[&key])).expect("never refused");
    }
    put(&mut world, bucket, "z", 1);
    let page = world.view().list_objects(bucket, &ListQuery { max_keys: 10, ..ListQuery::default() }).expect("memory");
    assert_eq!((page.objects.len(), page.touched), (1, 2));
    let query = VersionsQuery { delimiter: Some("/"), max_versions: 10, ..VersionsQuery::default() };
    let page = world.view().list_versions(bucket, &query).expect("memory");
    assert_eq!((page.common_prefixes, page.versions.len(), page.touched), (vec!["gone/".to_owned()], 1, 3));
}
