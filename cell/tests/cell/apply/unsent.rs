//! Versions that a failover left behind: which are found, how long they are kept, and what a merge may replace.

use super::{
    locked_bucket,
    moves::{Copier, FOLLOWER, order, target},
    put_large,
};
use bulkhead_cell_admin::moves::rescue::search;
use bulkhead_cell_index::{
    command::{Command, DeleteObject, Done, Expired, ExpiredItem, ObjectChange, Refusal},
    format,
    history::{self, Found},
    holdings,
    lifecycle::{Day, Subject},
    record::{BucketId, Layout, Object, Settings},
    replication::{Received, ReplicationCommand},
    residence,
    restrictions::RestrictCommand,
    rewind,
    testing::{START, World, account, audit, delete, etag},
    unsent::{self, Kept, Origin},
    version::{Marks, Retention, RetentionMode, VersionName},
};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_moves::{Order, call, rescue::Search};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);
const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Writes an object a second after the last one.
fn write(world: &mut World, bucket: BucketId, key: &str, tag: u8) -> Object {
    world.time = world.time.plus(SECOND);
    put_large(world, bucket, key, tag, 9);
    current(world, bucket, key).expect("it was written")
}

fn current(world: &World, bucket: BucketId, key: &str) -> Option<Object> {
    world.view().object(bucket, key).expect("memory")
}

fn hidden(world: &World) -> Option<BucketId> {
    unsent::bucket(&world.store, account(1)).expect("memory").map(|bucket| bucket.id)
}

/// Keeps an object of another cell, twice. Returns the command that merges it.
pub(super) fn keep(
    world: &mut World,
    (bucket, key): (&str, &str),
    object: &Object,
    failed_over: Option<Timestamp>,
) -> Command {
    let version = object.version();
    let modified = object.modified;
    let origin = Origin { version, modified, failed_over, has_lost_key: false, replica: None };
    let id = Kept { bucket: bucket.into(), key: key.into(), origin }.id();
    for _ in 0..2 {
        world.must(Command::Replica(ReplicationCommand::OpenUnsent { account: account(1) }));
        let object = Object { layout: Layout::Segments(world.segments(object.len)), ..object.clone() };
        let version = Received::Unsent { object: format::encode(&object).into(), body: None };
        let bucket = hidden(world).expect("it was opened");
        world.must(Command::Replica(ReplicationCommand::Receive { bucket, key: id.clone(), version }));
    }
    Command::Replica(ReplicationCommand::MergeUnsent { bucket: hidden(world).expect("it was opened"), id })
}

fn compliance(until: Timestamp) -> Marks {
    Marks { retention: Some(Retention { mode: RetentionMode::Compliance, until }), ..Marks::default() }
}

/// The keys of the versions that `home` lacks.
fn lacking(old: &World, home: &World, from: Search) -> Vec<String> {
    let mut next = Some(from);
    let mut keys = Vec::new();
    while let Some(from) = next {
        let page = search::candidates(&old.view(), account(1), from, None).expect("it is fenced");
        let found = search::lacking(&home.view(), account(1), page.found).expect("it is served");
        keys.extend(found.iter().filter_map(|one| one.name.split(['/', ' ']).nth(1).map(String::from)));
        next = page.next;
    }
    keys.sort();
    keys.dedup();
    keys
}

#[test]
fn unsent_versions_and_locks_are_found_with_the_feed_and_without_it() {
    let mut old = World::new();
    let mut home = target();
    let bucket = locked_bucket(&mut old, "one", 1);
    for key in ["held", "removed", "sent"] {
        write(&mut old, bucket, key, 1);
    }
    home.time = old.time;
    Copier::begin(&mut old, &mut home, 1, None).catch_up(&old, &mut home);
    let position = call::encode(&residence::of(&home.store, account(1)).expect("memory").position);
    let mut expected: Vec<_> = (0..600).map(|n| format!("k{n:03}")).collect();
    expected.iter().for_each(|key| drop(write(&mut old, bucket, key, 2)));
    let change = ObjectChange::LegalHold(true);
    old.must(Command::ChangeObject { bucket, key: "held".into(), version: None, change });
    old.must(delete(bucket, &["removed"]));
    old.must(order(Order::Fence { epoch: Epoch(1) }, 0));

    home.must(order(Order::Activate { began: Epoch(1), epoch: Epoch(2) }, 0));
    let there = home.view().bucket("one").expect("memory").expect("it was copied").id;
    let version = current(&home, there, "removed").map(|object| object.version().name());
    let objects = vec![DeleteObject { key: "removed".into(), version, ..DeleteObject::default() }];
    home.must(Command::DeleteObjects { bucket: there, objects, bypass: false });

    expected.insert(0, "held".into());
    assert_eq!(lacking(&old, &home, Search::Feed(position.clone())), expected);
    // Without the feed, a version that was deleted since the failover looks like one that was never sent.
    expected.push("removed".into());
    assert_eq!(lacking(&old, &home, Search::ALL), expected);
    let follower = FOLLOWER.into();
    old.must(Command::Feed(bulkhead_cell_index::feed::FeedCommand::Unfollow { account: account(1), follower }));
    assert_eq!(lacking(&old, &home, Search::Feed(position)), expected);

    keep(&mut home, ("one", "k000"), &current(&old, bucket, "k000").expect("it was written"), None);
    expected.remove(1);
    assert_eq!(lacking(&old, &home, Search::ALL), expected);
}

#[test]
fn a_merged_version_takes_its_place_in_the_history_with_its_locks_whatever_the_quota() {
    let mut old = World::new();
    let mut home = World::new();
    let first = locked_bucket(&mut old, "one", 1);
    let bucket = locked_bucket(&mut home, "one", 1);
    let marks = Marks { legal_hold: true, tags: vec![("t".into(), "v".into())], ..compliance(START.plus(DAY)) };
    let [alone, older] = ["alone", "both"].map(|key| Object { marks: marks.clone(), ..write(&mut old, first, key, 1) });
    home.time = old.time;
    let newer = write(&mut home, bucket, "both", 2);
    let weak = write(&mut home, bucket, "weak", 3);
    let settings = Settings { bytes: Some(1), version: 1, ..Settings::default() };
    home.must(Command::PutSettings { account: account(1), settings });

    let strong = Object { marks: Marks { tags: Vec::new(), ..marks.clone() }, ..weak.clone() };
    let all = [("alone", &alone), ("both", &older), ("weak", &strong)];
    for merge in all.map(|(key, object)| keep(&mut home, ("one", key), object, None)) {
        home.must(merge.clone());
        home.must(merge);
        audit::audit(&home.store);
    }
    for (key, object) in all {
        let found = history::find(&home.store, bucket, key, VersionName::Id(object.version().id)).expect("memory");
        let found = found.and_then(Found::object).expect("it was merged");
        assert_eq!(Object { layout: object.layout.clone(), ..found }, *object);
    }
    assert_eq!(current(&home, bucket, "both"), Some(newer));
    let totals = home.view().account_totals(account(1)).expect("memory");
    assert_eq!((hidden(&home), totals.buckets, totals.usage.objects), (None, 1, 4));
}

#[test]
fn a_merge_replaces_only_an_object_from_before_the_failover_and_only_in_the_accounts_own_bucket() {
    let mut old = World::new();
    let mut home = World::new();
    let first = old.bucket("one", 1);
    let bucket = home.bucket("one", 1);
    home.bucket("taken", 2);
    write(&mut home, bucket, "before", 1);
    let failed_over = Some(home.time.plus(SECOND));
    write(&mut home, bucket, "after", 1);
    // The first cell was only cut off, and went on serving.
    old.time = home.time;
    let unsent = write(&mut old, first, "k", 2);
    let worm = locked_bucket(&mut old, "worm", 1);
    let versioned = write(&mut old, worm, "k", 2);
    home.time = old.time;
    for (place, object, failed_over, refusal) in [
        (("one", "after"), &unsent, failed_over, Refusal::PreconditionFailed),
        (("one", "before"), &unsent, None, Refusal::PreconditionFailed),
        (("one", "new"), &versioned, failed_over, Refusal::NoSuchVersion),
        (("taken", "k"), &unsent, failed_over, Refusal::NoSuchBucket),
        (("deleted", "k"), &unsent, failed_over, Refusal::NoSuchBucket),
    ] {
        let merge = keep(&mut home, place, object, failed_over);
        assert_eq!(home.refused(merge), refusal, "{place:?}");
    }
    for key in ["before", "absent"] {
        let merge = keep(&mut home, ("one", key), &unsent, failed_over);
        home.must(merge);
    }
    let tags = ["after", "before", "absent"].map(|key| current(&home, bucket, key).map(|object| object.etag));
    assert_eq!(tags, [1, 2, 2].map(|tag| Some(etag(tag))));
    let kept = home.view().bucket_state(hidden(&home).expect("five are left")).expect("memory");
    assert_eq!(kept.map(|state| state.usage.objects), Some(5));
    audit::audit(&home.store);
}

#[test]
fn a_kept_version_is_hidden_and_expires_once_confirmed_unless_it_is_locked() {
    let mut old = World::new();
    let mut home = World::new();
    let first = locked_bucket(&mut old, "one", 1);
    let object = write(&mut old, first, "k", 1);
    home.time = old.time.plus(100 * DAY);
    let kept_at = home.time;
    let held = Marks { legal_hold: true, ..Marks::default() };
    let ids = [("free", Marks::default()), ("locked", compliance(kept_at.plus(40 * DAY))), ("held", held)].map(
        |(key, marks)| match keep(&mut home, ("one", key), &Object { marks, ..object.clone() }, None) {
            Command::Replica(ReplicationCommand::MergeUnsent { id, .. }) => id,
            other => panic!("{other:?} is no merge"),
        },
    );
    let bucket = hidden(&home).expect("it was opened");
    let name = home.view().bucket_state(bucket).expect("memory").expect("it exists").name;
    assert_eq!(home.view().bucket(&name).expect("memory"), None);
    assert_eq!(holdings::buckets(&home.store, "", 10).expect("memory"), []);
    assert_eq!(rewind::next_bucket(&home.store, account(1), "").expect("memory"), None);

    for named in [None, Some(name)] {
        assert!(!home.view().lifecycle(bucket).expect("memory").expect("it has a rule").paused.is_empty());
        home.must(Command::Restrict(account(1), RestrictCommand::Confirm { bucket: named, restores_access: false }));
    }
    let rules = home.view().lifecycle(bucket).expect("memory").expect("it has a rule");
    let stored = current(&home, bucket, &ids[0]).expect("it is kept");
    let due = rules.expiry(&Subject { key: &ids[0], len: 9, tags: &[] }, stored.modified, Day::default());
    assert!(due.is_some_and(|(at, _)| (kept_at.plus(30 * DAY)..=kept_at.plus(31 * DAY)).contains(&at)));
    let freed = ExpiredItem::Done { freed: 9 };
    let gone = ExpiredItem::Changed;
    let locked = ExpiredItem::Locked;
    for (days, expected) in [(31, [freed, locked, locked]), (41, [gone, freed, locked])] {
        home.time = kept_at.plus(days * DAY);
        let items = ids.iter().map(|key| Expired::Current { key: key.clone(), version: stored.version().id }).collect();
        let done = home.must(Command::Expire { bucket, revision: rules.revision, items });
        assert_eq!(done, Done::Expired(expected.to_vec()));
    }
}
