//! Lifecycle transitions with locks, replication, rewinds, moves and erasure coding.

use super::{
    bucket_id,
    encryption::{by_key, create, key},
    events::{events, subscribe},
    locked_bucket,
    moves::{Copier, target},
    put_large,
    replicas::replicated,
};
use bulkhead_cell_admin::moves::standby::unsent;
use bulkhead_cell_index::{
    coding::Due,
    command::{BucketChange, Command, Done, ExpiredItem, ObjectChange, PutObject},
    keys,
    lifecycle::{Filter, Rule, TransitionMinimum},
    record::{BucketId, Layout, Object},
    residence,
    storage_class::StorageClass,
    testing::{
        World, account,
        audit::audit,
        undo::{go_back, logged, moment, size, whole},
    },
    transition::{DueTransition, Schedule, Transition},
};
use bulkhead_model::erasure::Erasure;

const LEN: u64 = 1 << 20;
const COLD: StorageClass = StorageClass::Glacier;

fn set_rule(world: &mut World, bucket: BucketId, filter: Filter) {
    let transitions = vec![Transition { schedule: Schedule::Days(0), class: COLD }];
    let rule = Rule {
        id: "cold".into(),
        is_enabled: true,
        filter,
        expiration: None,
        noncurrent: None,
        abort_uploads_days: None,
        transitions,
    };
    let change = BucketChange::Lifecycle { rules: vec![rule], minimum: TransitionMinimum::All128K };
    world.must(Command::ChangeBucket { bucket, change });
}

fn object(world: &World, key: &str) -> Object {
    world.view().object(bucket_id(world, "one"), key).expect("memory").expect("it exists")
}

fn change(world: &mut World, key: &str, change: ObjectChange) {
    world.must(Command::ChangeObject { bucket: bucket_id(world, "one"), key: key.into(), version: None, change });
}

/// Plans the transition of an object, and submits it after `meanwhile`. Returns whether it was applied.
fn transition(world: &mut World, key: &str, meanwhile: impl FnOnce(&mut World)) -> bool {
    let bucket = bucket_id(world, "one");
    let version = object(world, key).version().id;
    let revision = world.view().lifecycle(bucket).expect("memory").expect("it has rules").revision;
    let items = vec![DueTransition { key: key.into(), version, is_current: true, class: COLD, rule: 0 }];
    meanwhile(world);
    world.must(Command::Transition { bucket, revision, items }) != Done::Expired(vec![ExpiredItem::Changed])
}

#[test]
fn a_transition_changes_only_the_class_and_a_rewind_leaves_it_alone() {
    let mut world = logged(World::new());
    let bucket = locked_bucket(&mut world, "one", 1);
    put_large(&mut world, bucket, "k", 1, LEN);
    set_rule(&mut world, bucket, Filter::default());
    subscribe(&mut world, bucket);
    let then = moment(&mut world);
    change(&mut world, "k", ObjectChange::LegalHold(true));
    moment(&mut world);
    let before = object(&world, "k");
    let undo_log = size(&world, 1);
    assert!(transition(&mut world, "k", |_| {}));
    assert!(!transition(&mut world, "k", |_| {}), "a retry changes nothing");
    change(&mut world, "k", ObjectChange::Restore);
    assert_eq!(size(&world, 1), undo_log);
    go_back(&mut world, whole(then));
    assert_eq!(object(&world, "k"), Object { headers: before.headers.with_class(COLD), ..before });
    assert_eq!(events(&world), ["Transitioned k", "RestoreRequested k", "RestoreCompleted k"]);
    audit(&world.store);
}

#[test]
fn a_transition_skips_versions_that_changed_or_wait_for_replication() {
    let mut world = World::new();
    let bucket = replicated(&mut world);
    set_rule(&mut world, bucket, Filter::default());
    for key in ["a", "k"] {
        put_large(&mut world, bucket, key, 1, LEN);
    }
    assert!(!transition(&mut world, "a", |_| {}), "not replicated yet");
    assert!(!transition(&mut world, "k", |world| drop(put_large(world, bucket, "k", 2, LEN))), "overwritten");
    let tags = vec![("cold".to_owned(), "yes".to_owned())];
    change(&mut world, "k", ObjectChange::Tags(tags.clone()));
    let tagged = Filter { tags, ..Filter::default() };
    assert!(!transition(&mut world, "k", |world| set_rule(world, bucket, tagged)), "other rules");
    assert!(!transition(&mut world, "k", |world| change(world, "k", ObjectChange::Tags(Vec::new()))), "other tags");
    assert_eq!(object(&world, "k").headers.class(), StorageClass::Standard);
}

#[test]
fn a_transition_reaches_a_copy_without_its_data_and_is_no_unsent_write() {
    let mut from = World::new();
    let mut to = target();
    let bucket = from.bucket("one", 1);
    set_rule(&mut from, bucket, Filter::default());
    // Only an encrypted blob has an identity across cells.
    from.must(create(1, key(1, "root")));
    let put = PutObject { encryption: Some(by_key(1)), ..from.large(bucket, "k", 1, LEN) };
    from.must(Command::PutObject(put));
    subscribe(&mut from, bucket);
    let mut copier = Copier::begin(&mut from, &mut to, 2, None);
    copier.catch_up(&from, &mut to);
    let copied = object(&to, "k");
    let position = residence::of(&to.store, account(1)).expect("memory").position;
    assert!(transition(&mut from, "k", |_| {}));
    let changes = unsent(&from.store, account(1), position).expect("the feed is kept").changes;
    assert_eq!(changes.iter().map(|change| &change.what).collect::<Vec<_>>(), ["message written"], "only its event");
    copier.catch_up(&from, &mut to);
    assert_eq!(object(&to, "k"), Object { headers: copied.headers.with_class(COLD), ..copied });
}

#[test]
fn a_transition_makes_the_data_due_for_coding() {
    let mut world = World::coded(Erasure::default());
    let bucket = world.bucket("one", 1);
    set_rule(&mut world, bucket, Filter::default());
    put_large(&mut world, bucket, "k", 1, LEN);
    let Layout::Segments(segments) = object(&world, "k").layout else { panic!("the object is not inline") };
    let is_due = |world: &World| {
        let Due(due) = keys::coding::due(segments[0].blob).get(&world.store).expect("memory").expect("it is queued");
        due <= world.view().time().expect("memory")
    };
    assert!(!is_due(&world));
    assert!(transition(&mut world, "k", |_| {}));
    assert!(is_due(&world));
    audit(&world.store);
}
