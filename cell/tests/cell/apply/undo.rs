//! Undo logs and rewinds: an account is seen, and comes back, as it was at any moment.

use super::{
    histories::{Model, step},
    imports::change_something,
    locked_bucket,
    moves::{Copier, proof, target},
    put_large, sweep, versioned_bucket,
};
use bulkhead_cell_index::{
    command::{Command, DeleteObject, Done, ObjectChange, Refusal},
    identity::{Identity, IdentityChange, IdentityKind, UserKey},
    list::ListQuery,
    past::PastBucket,
    record::{BucketId, Credential, Etag, Layout},
    restrictions::RestrictCommand,
    rewind::Target,
    testing::{
        MIB, START, World, account, delete,
        undo::{DAY, SECOND, begin, finish, forget, go_back, logged, moment, size, whole},
    },
    undo::{self, DiskShortage, UndoCommand, UndoSize},
    version::{Tags, VersionName},
    view::IndexView,
};
use bulkhead_model::{
    AccessKeyId,
    restrictions::{Restrictions, Subject},
};
use bulkhead_replica::MemoryStore;
use proptest::prelude::*;
use std::collections::BTreeMap;

type Objects = BTreeMap<String, (Etag, Layout, Tags)>;

fn objects(view: &IndexView<MemoryStore>, bucket: BucketId) -> Objects {
    let page = view.list_objects(bucket, &ListQuery { max_keys: 5_000, ..ListQuery::default() }).expect("memory");
    let read = |key: String| {
        let object = view.object(bucket, &key).expect("memory").expect("it is listed");
        (key, (object.etag, object.layout, object.marks.tags))
    };
    page.objects.into_iter().map(|listed| read(listed.key)).collect()
}

/// The objects, tags and policy of each bucket of account 1.
fn buckets(world: &World) -> BTreeMap<String, (Objects, Tags, Option<String>)> {
    let view = world.view();
    let all = bulkhead_cell_index::copy::buckets(&world.store, account(1)).expect("memory");
    let of = |id| {
        (objects(&view, id), view.bucket_tags(id).expect("memory"), view.bucket_access(id).expect("memory").policy)
    };
    all.into_iter().map(|(name, bucket)| (name, of(bucket.id))).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    #[test]
    fn an_account_is_seen_and_rewound_as_it_was_at_any_moment_and_then_moves(
        steps in prop::collection::vec((step(), prop::option::of((0..2_usize, 0..4_usize, 0..6_u8)), any::<bool>()), 1..60),
        wanted in prop::collection::vec(any::<prop::sample::Index>(), 1..4),
    ) {
        let mut world = logged(World::new());
        let mut model = Model::default();
        let mut moments = vec![(moment(&mut world), buckets(&world))];
        for (step, then, time_passes) in &steps {
            let (command, _) = model.take(&mut world, step);
            let outcome = world.run(command);
            model.learn(&mut world, step, &outcome);
            then.iter().for_each(|then| change_something(&mut world, *then));
            moments.extend(time_passes.then(|| (moment(&mut world), buckets(&world))));
        }
        for index in wanted {
            moments.push((moment(&mut world), buckets(&world)));
            for (name, bucket) in bulkhead_cell_index::copy::buckets(&world.store, account(1)).expect("memory") {
                for (at, then) in &moments {
                    let past = PastBucket { account: account(1), name: name.clone(), id: Some(bucket.id), at: *at };
                    let then = then.get(&name).map(|(objects, ..)| objects.clone()).unwrap_or_default();
                    prop_assert_eq!(objects(&world.view().with_past(past), bucket.id), then);
                }
            }
            let (at, mut then) = index.get(&moments).clone();
            let is_taken = |name: &str| world.view().bucket(name).expect("memory").is_some_and(|of| of.owner != account(1));
            let all = then.len();
            then.retain(|name, _| !is_taken(name));
            let rewind = go_back(&mut world, whole(at));
            prop_assert_eq!(rewind.failures.len(), all - then.len(), "{:?}", rewind.failures);
            let mut now = buckets(&world);
            now.retain(|name, (objects, ..)| then.contains_key(name) || !objects.is_empty());
            prop_assert_eq!(now, then);
            sweep(&mut world);
        }
        let mut other = target();
        other.time = moment(&mut world).plus(DAY);
        Copier::begin(&mut world, &mut other, 1, None).catch_up(&world, &mut other);
        sweep(&mut other);
        prop_assert_eq!(proof(&mut world).difference(&proof(&mut other)), None);
        let present = buckets(&world);
        world.time = world.time.plus(8 * DAY);
        forget(&mut world, None);
        sweep(&mut world);
        prop_assert_eq!((size(&world, 1), size(&world, 2), buckets(&world)), (UndoSize::default(), UndoSize::default(), present));
    }
}

fn etags(world: &World, bucket: BucketId) -> Vec<(String, u8)> {
    objects(&world.view(), bucket).into_iter().map(|(key, (etag, ..))| (key, etag.md5[0])).collect()
}

#[test]
fn a_rewind_of_a_prefix_takes_many_pages_leaves_newer_writes_and_can_be_undone() {
    let mut world = logged(World::new());
    let bucket = world.bucket("b", 1);
    let keys: Vec<String> = (0..1_200).map(|n| format!("p/{n:04}")).chain(["q".into()]).collect();
    for key in &keys {
        put_large(&mut world, bucket, key, 1, MIB);
    }
    assert_eq!(size(&world, 1), UndoSize { bytes: 0, records: 1 }, "only the bucket: new objects need no record");
    let good = moment(&mut world);
    for key in &keys {
        put_large(&mut world, bucket, key, 2, MIB);
    }
    assert_eq!(size(&world, 1).bytes, 1_201 * MIB);
    let target = |at| Target { at, bucket: Some("b".into()), prefix: Some("p/".into()) };
    begin(&mut world, target(good)).expect("within the window");
    assert_eq!(begin(&mut world, target(good)), Err(Refusal::RewindRuns));
    put_large(&mut world, bucket, "p/0700", 3, MIB);
    world.time = world.time.plus(8 * DAY);
    world.must(Command::Undo(UndoCommand::Forget { account: account(1), to: world.time, is_early: true }));
    let rewind = finish(&mut world);
    let others: Vec<_> = etags(&world, bucket).into_iter().filter(|(_, tag)| *tag != 1).collect();
    assert_eq!(
        (rewind.counts.restored, rewind.counts.compared, others),
        (1_199, 1_200, vec![("p/0700".into(), 3), ("q".into(), 2)])
    );
    world.must(Command::Undo(UndoCommand::SetDays { account: account(1), days: Some(30) }));
    go_back(&mut world, target(rewind.began));
    assert!(etags(&world, bucket).iter().all(|(_, tag)| *tag == 2));
}

#[test]
fn a_locked_version_stays_and_its_rewound_copy_is_not_locked() {
    let mut world = logged(World::new());
    let bucket = locked_bucket(&mut world, "b", 1);
    let held = |world: &mut World, key: &str, tag| {
        put_large(world, bucket, key, tag, MIB);
        world.must(Command::ChangeObject {
            bucket,
            key: key.into(),
            version: None,
            change: ObjectChange::LegalHold(true),
        });
        world.view().object(bucket, key).expect("memory").expect("just written")
    };
    let first = held(&mut world, "a", 1);
    let good = moment(&mut world);
    let later = [("a", first.clone()), ("a", held(&mut world, "a", 2)), ("new", held(&mut world, "new", 3))];
    assert_eq!(size(&world, 1).bytes, 0, "versions have all the bytes");
    go_back(&mut world, whole(good));
    let restored = world.view().object(bucket, "a").expect("memory").expect("restored");
    assert_eq!(
        (etags(&world, bucket), restored.layout, restored.marks.legal_hold),
        (vec![("a".into(), 1)], first.layout, false)
    );
    for (key, object) in later {
        let found = bulkhead_cell_index::history::find(&world.store, bucket, key, VersionName::Id(object.version().id));
        assert_eq!(found.expect("memory").and_then(|found| found.object()), Some(object));
    }
}

#[test]
fn an_object_that_was_below_a_delete_marker_is_not_seen_at_that_moment() {
    let mut world = logged(World::new());
    let bucket = versioned_bucket(&mut world, "b", 1);
    put_large(&mut world, bucket, "k", 1, MIB);
    let Done::VersionsDeleted(deleted) = world.must(delete(bucket, &["k"])) else { panic!("it has versions") };
    let hidden = moment(&mut world);
    let marker =
        DeleteObject { key: "k".into(), version: deleted[0].clone().expect("deleted").version, ..Default::default() };
    world.must(Command::DeleteObjects { bucket, objects: vec![marker], bypass: false });
    assert_eq!(etags(&world, bucket).len(), 1);
    go_back(&mut world, whole(hidden));
    assert_eq!(etags(&world, bucket), []);
}

#[test]
fn no_moment_is_offered_whose_records_are_gone_or_were_never_written() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    let theirs = world.bucket("theirs", 2);
    let before = moment(&mut world);
    let is_refused = |world: &mut World, at| begin(world, whole(at)) == Err(Refusal::OutsideUndoLog);
    assert!(is_refused(&mut world, before), "it is switched off");
    let mut world = logged(world);
    world.must(Command::Undo(UndoCommand::SetDefault { days: 0, settings: 1 }));
    let first = moment(&mut world);
    let soon = world.time.plus(SECOND);
    assert!(is_refused(&mut world, before) && is_refused(&mut world, soon));
    for (bucket, times) in [(bucket, 4), (theirs, 2)] {
        for tag in 0..times {
            put_large(&mut world, bucket, "k", tag, MIB);
            moment(&mut world);
        }
    }
    assert_eq!(
        undo::refuses(&world.store, account(1), first, world.time).expect("memory"),
        None,
        "stale settings change nothing"
    );
    forget(&mut world, Some(UndoSize { bytes: 3 * MIB, records: u64::MAX }));
    assert_eq!((size(&world, 1).bytes, size(&world, 2).bytes), (2 * MIB, MIB), "a full cell shortens the largest log");
    assert!(is_refused(&mut world, first));
    let last = moment(&mut world);
    for days in [Some(0), None] {
        world.must(Command::Undo(UndoCommand::SetDays { account: account(1), days }));
    }
    assert!(is_refused(&mut world, last), "it was switched off since");
}

#[test]
fn full_disks_take_what_they_lack_from_the_largest_log_and_then_wait_for_the_space() {
    let mut world = logged(World::new());
    let bucket = world.bucket("b", 1);
    let theirs = world.bucket("theirs", 2);
    for (bucket, times) in [(theirs, 1), (bucket, 30)] {
        for tag in 0..=times {
            put_large(&mut world, bucket, "k", tag, MIB);
            moment(&mut world);
        }
    }
    // Ten steps of the job, during which no space returns.
    let shortage = |world: &mut World, bytes| {
        let shortage = DiskShortage { bytes, delay: DAY };
        let mut limit = None;
        for _ in 0..10 {
            limit = undo::disk_limit(&world.store, world.time, shortage, limit).expect("memory");
            forget(world, limit.map(|bytes| UndoSize { bytes, records: u64::MAX }));
            moment(world);
        }
        (size(world, 1).bytes / MIB, size(world, 2).bytes / MIB)
    };
    assert_eq!(shortage(&mut world, 32 * MIB), (30, 1), "all logs together cannot end this shortage");
    assert_eq!(shortage(&mut world, MIB + 1), (28, 1));
    assert_eq!(shortage(&mut world, MIB + 1), (28, 1), "a new leader waits too");
    world.time = world.time.plus(DAY);
    assert_eq!(shortage(&mut world, MIB), (27, 1), "the space has not been enough");
    sweep(&mut world);
}

#[test]
fn users_come_back_without_their_keys_and_newer_ones_go_with_theirs() {
    let mut world = logged(World::new());
    let change = |world: &mut World, name: &str, id: Option<&str>, key: u8| {
        let identity = id.map(|id| Identity {
            name: name.into(),
            id: id.into(),
            path: "/".into(),
            created: START,
            tags: Vec::new(),
            policies: Vec::new(),
            attached: Vec::new(),
            groups: Vec::new(),
            role: None,
        });
        let value = id.map(|_| {
            let credential = Credential { account: account(1), sealed_secret: Vec::new() };
            (credential, UserKey { user: name.into(), created: START, is_active: true, expires: None })
        });
        let changes = vec![
            IdentityChange::Identity { kind: IdentityKind::User, name: name.into(), identity },
            IdentityChange::Key { key: AccessKeyId::of_user(account(1), key.into()), value },
        ];
        let revision = world.view().identities_revision(account(1)).expect("memory");
        world.must(Command::ChangeIdentities { account: account(1), revision, changes });
    };
    change(&mut world, "Ada", Some("first"), 1);
    change(&mut world, "Bob", Some("stays"), 2);
    let good = moment(&mut world);
    change(&mut world, "Ada", None, 1);
    change(&mut world, "Ada", Some("second"), 3);
    change(&mut world, "Eve", Some("new"), 4);
    assert_eq!(go_back(&mut world, whole(good)).counts.identities, 2);
    let users = world.view().identities(account(1), IdentityKind::User).expect("memory");
    assert_eq!(users.into_iter().map(|user| user.id).collect::<Vec<_>>(), ["first", "stays"]);
    let keys = bulkhead_cell_index::copy::access_keys(&world.store, account(1), &[], 10).expect("memory");
    assert_eq!(keys, [AccessKeyId::of_user(account(1), 2)]);
}

#[test]
fn undo_log_does_not_expire_while_its_account_is_suspended() {
    let mut world = logged(World::new());
    let bucket = world.bucket("b", 1);
    put_large(&mut world, bucket, "k", 1, MIB);
    let before = moment(&mut world);
    put_large(&mut world, bucket, "k", 2, MIB);
    let mut restrictions = Restrictions::default();
    restrictions.impose(Subject::Suspension, world.time);
    world.must(Command::Restrict(account(1), RestrictCommand::Merge(restrictions)));

    world.time = world.time.plus(DAY * 400);
    forget(&mut world, None);

    assert_eq!(size(&world, 1).bytes, MIB);
    assert!(begin(&mut world, whole(before)).is_ok());
}
