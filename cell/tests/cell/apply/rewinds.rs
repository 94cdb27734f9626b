//! Returning to an earlier state: lifecycle rules, key deletions, replication, and cancelling.

use super::{
    bucket_id,
    encryption::{by_key, create, key},
    moves::{Copier, order, proof, target},
    put_small,
    replicas::{replicated, waiting},
};
use bulkhead_cell_index::{
    command::{BucketChange, Command, Done, Expired, ExpiredItem, PutObject, Refusal},
    encryption::{Encryption, KeyKind, NamedKeyUse},
    identity::IdentityChange,
    keys,
    lifecycle::{Expiration, Filter, Rule, TransitionMinimum},
    named_key::{Deletion, KeyState, NamedKey},
    record::BucketId,
    residence,
    rewind::{self, RewindCommand},
    testing::{
        self, START, World, account, audit, delete_bucket, etag,
        replication::rules,
        undo::{DAY, begin, finish, go_back, last, logged, moment, whole},
    },
    undo::UndoCommand,
};
use bulkhead_model::{Epoch, Timestamp};
use bulkhead_moves::{Order, call::Terms};

const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

/// Gives the bucket one rule for each prefix, with the prefix as its id.
pub(super) fn set_rules(world: &mut World, bucket: BucketId, prefixes: &[&str]) {
    let rule = |prefix: &&str| Rule {
        id: (*prefix).into(),
        is_enabled: true,
        filter: Filter { prefix: Some((*prefix).into()), ..Filter::default() },
        expiration: Some(Expiration::Days(1)),
        noncurrent: None,
        abort_uploads_days: None,
        transitions: Vec::new(),
    };
    let rules = prefixes.iter().map(rule).collect();
    let minimum = TransitionMinimum::All128K;
    world.must(Command::ChangeBucket { bucket, change: BucketChange::Lifecycle { rules, minimum } });
}

fn paused(world: &World, name: &str) -> Vec<String> {
    world.view().lifecycle(bucket_id(world, name)).expect("memory").expect("it has rules").paused.into_iter().collect()
}

/// Whether the bucket's present rules delete this object when a pass finds it due.
pub(super) fn expires(world: &mut World, name: &str, key: &str) -> bool {
    let bucket = bucket_id(world, name);
    let view = world.view();
    let revision = view.lifecycle(bucket).expect("memory").expect("it has rules").revision;
    let version = view.object(bucket, key).expect("memory").expect("it exists").version().id;
    let items = vec![Expired::Current { key: key.into(), version }];
    world.must(Command::Expire { bucket, revision, items }) != Done::Expired(vec![ExpiredItem::Changed])
}

fn confirm(bucket: Option<&str>) -> Command {
    Command::Rewind(RewindCommand::ConfirmRules { account: account(1), bucket: bucket.map(Into::into) })
}

fn schedule_deletion(world: &mut World, n: u8, at: Timestamp) {
    let state = KeyState::PendingDeletion(Deletion { at, days: 7, locked_until: None });
    world.named_key(1, NamedKey { state, ..testing::named_keys::key(n) });
}

fn deletion_date(world: &World, n: u8) -> Timestamp {
    match world.view().named_key(account(1), testing::named_keys::key(n).id).expect("memory").map(|key| key.state) {
        Some(KeyState::PendingDeletion(deletion)) => deletion.due(),
        other => panic!("the key is not pending deletion: {other:?}"),
    }
}

#[test]
fn a_rule_that_a_rewind_brings_back_deletes_nothing_until_it_is_confirmed() {
    let mut world = logged(World::new());
    let bucket = world.bucket("one", 1);
    let deleted = world.bucket("deleted", 1);
    set_rules(&mut world, bucket, &["kept", "removed"]);
    set_rules(&mut world, deleted, &["all"]);
    for key in ["kept", "removed"] {
        put_small(&mut world, bucket, key, 1, 5);
    }
    let then = moment(&mut world);
    set_rules(&mut world, bucket, &["kept"]);
    world.must(delete_bucket(deleted, "deleted"));
    let planned = rewind::rule_changes(&world.store, account(1), "one", then).expect("memory").revived;
    go_back(&mut world, whole(then));
    assert_eq!(Vec::from_iter(planned), ["removed"]);
    assert_eq!([paused(&world, "one"), paused(&world, "deleted")], [["removed"], ["all"]]);
    assert!(expires(&mut world, "one", "kept") && !expires(&mut world, "one", "removed"));

    assert_eq!(world.refused(confirm(Some("unknown"))), Refusal::NoSuchBucket);
    world.must(confirm(Some("one")));
    assert!(expires(&mut world, "one", "removed"));
    assert_eq!(paused(&world, "deleted"), ["all"]);
    let again = bucket_id(&world, "deleted");
    set_rules(&mut world, again, &["all"]);
    assert!(paused(&world, "deleted").is_empty(), "a new configuration confirms its rules");
}

#[test]
fn a_rewind_restarts_key_deletions_and_makes_none_earlier() {
    let mut world = logged(World::new());
    let then = moment(&mut world);
    let soon = then.plus(DAY);
    let late = then.plus(30 * DAY);
    schedule_deletion(&mut world, 1, soon);
    schedule_deletion(&mut world, 2, late);
    let revision = world.view().identities_revision(account(1)).expect("memory");
    let began = go_back(&mut world, whole(then)).began;
    assert!(deletion_date(&world, 1) >= began.plus(7 * DAY));
    assert_eq!(deletion_date(&world, 2), late);
    let changes = vec![IdentityChange::NamedKey { id: testing::named_keys::key(1).id, key: None }];
    let destruction = Command::ChangeIdentities { account: account(1), revision, changes };
    assert_eq!(world.refused(destruction), Refusal::IdentitiesChanged);
}

/// A source and its complete copy, with a lifecycle rule and a key whose deletion is due by now.
fn source_and_copy() -> (World, World) {
    let mut world = World::new();
    let mut copy = target();
    let bucket = world.bucket("one", 1);
    set_rules(&mut world, bucket, &["k"]);
    put_small(&mut world, bucket, "k", 1, 5);
    schedule_deletion(&mut world, 1, START.plus(7 * DAY));
    Copier::begin(&mut world, &mut copy, 1, None).catch_up(&world, &mut copy);
    copy.time = START.plus(10 * DAY);
    (world, copy)
}

#[test]
fn an_outdated_copy_is_activated_with_paused_rules_and_restarted_key_deletions() {
    let (mut world, mut copy) = source_and_copy();
    let began = Epoch(1);
    let epoch = Epoch(2);
    let terms = Terms::default();
    let activate =
        Command::Rewind(RewindCommand::Activate { account: account(1), began, epoch, terms, day_ms: DAY_MS });
    copy.must(activate.clone());
    assert_eq!(deletion_date(&copy, 1), START.plus(17 * DAY));
    assert!(!expires(&mut copy, "one", "k"));

    // The first cell returns, and follows from where the copy was activated.
    let served_from = residence::of(&copy.store, account(1)).expect("memory").served_from;
    world.time = copy.time;
    world.must(order(Order::Fence { epoch: began }, 0));
    world.must(order(Order::Keep { epoch: began }, served_from));
    Copier::begin(&mut copy, &mut world, 2, Some(began)).catch_up(&copy, &mut world);
    assert_eq!(proof(&mut copy).difference(&proof(&mut world)), None);
    assert_eq!(paused(&world, "one"), ["k"]);
    assert!(matches!(world.refused(confirm(None)), Refusal::Moved { .. }), "a copy cannot be changed");

    copy.must(confirm(None));
    copy.time = START.plus(11 * DAY);
    copy.must(activate);
    assert_eq!(deletion_date(&copy, 1), START.plus(17 * DAY), "a repeated activation changes nothing");
    assert!(expires(&mut copy, "one", "k"));
}

#[test]
fn a_move_changes_neither_rules_nor_key_deletions() {
    let (_, mut copy) = source_and_copy();
    copy.must(order(Order::Activate { began: Epoch(1), epoch: Epoch(2) }, 0));
    assert_eq!(deletion_date(&copy, 1), START.plus(7 * DAY));
    assert!(expires(&mut copy, "one", "k"));
}

/// Rewinds a bucket to a moment before it had replication rules or objects. Returns whether it still has its rules, and the versions that wait.
fn rewind_replicated(is_guarded: bool) -> (bool, Vec<String>) {
    let mut world = logged(World::new());
    let bucket = replicated(&mut world);
    let change = |world: &mut World, change| world.must(Command::ChangeBucket { bucket, change });
    change(&mut world, BucketChange::Replication(None));
    let then = moment(&mut world);
    put_small(&mut world, bucket, "a", 1, 5);
    change(&mut world, BucketChange::Replication(Some(rules())));
    change(&mut world, BucketChange::Tags(vec![("t".into(), "v".into())]));
    if is_guarded {
        begin(&mut world, whole(then)).expect("within the window");
    } else {
        world.must(Command::Undo(UndoCommand::BeginRewind { account: account(1), id: 0, target: whole(then) }));
    }
    assert_eq!(finish(&mut world).counts.deleted, 1);
    assert_eq!(world.view().bucket_tags(bucket).expect("memory"), []);
    let [pending, _] = waiting(&world);
    (keys::buckets::replication(bucket).get(&world.store).expect("memory").is_some(), pending)
}

#[test]
fn a_rewind_keeps_replication_rules_and_replicates_its_deletions() {
    assert_eq!(rewind_replicated(true), (true, vec!["a".to_owned()]));
}

#[test]
fn a_rewind_of_format_12_keeps_its_meaning() {
    assert_eq!(rewind_replicated(false), (false, Vec::new()));
}

#[test]
fn a_rewind_skips_and_reports_an_object_whose_kms_key_is_destroyed() {
    let mut world = logged(World::new());
    world.must(create(1, key(1, "root")));
    let bucket = world.bucket("one", 1);
    world.named_key(1, testing::named_keys::key(2));
    // Neither the managed key nor a destroyed one has a row.
    let names = ["managed", "named", "destroyed"];
    for (name, n) in names.into_iter().zip(1..) {
        let named =
            NamedKeyUse { key: testing::named_keys::key(n).id, version: 0, context: [].into(), bucket_key: false };
        let encryption = Some(Encryption { kind: KeyKind::Named(Box::new(named)), ..by_key(1) });
        let put = PutObject { encryption, ..world.large(bucket, name, 1, 9) };
        world.must(Command::PutObject(put));
    }
    let then = moment(&mut world);
    for key in names {
        put_small(&mut world, bucket, key, 2, 5);
    }
    let rewind = go_back(&mut world, whole(then));
    assert_eq!(rewind.failures, [r#"object "destroyed" of bucket one: its KMS key has been destroyed"#]);
    let tag = |key| world.view().object(bucket, key).expect("memory").expect("it exists").etag.md5[0];
    assert_eq!((names.map(tag), rewind.counts.restored), ([1, 1, 2], 2));
}

#[test]
fn a_cancelled_rewind_stops_reports_what_it_changed_and_can_be_undone() {
    let mut world = logged(World::new());
    let bucket = world.bucket("one", 1);
    let keys: Vec<String> = (0..100).map(|n| format!("{n:03}")).collect();
    for key in &keys {
        put_small(&mut world, bucket, key, 1, 5);
    }
    let then = moment(&mut world);
    for key in &keys {
        put_small(&mut world, bucket, key, 2, 5);
    }
    let next_step = |world: &World| {
        let known = last(world).expect("it has begun");
        let page = rewind::plan(&world.store, account(1), &known.target, &known.position).expect("memory").page;
        Command::Undo(UndoCommand::Rewind { account: account(1), id: known.id, step: known.step, page })
    };
    let reverted = |world: &World| {
        let view = world.view();
        keys.iter().filter(|key| view.object(bucket, key).expect("memory").expect("it exists").etag == etag(1)).count()
    };
    let cancel = |id| Command::Rewind(RewindCommand::Cancel { account: account(1), id });
    begin(&mut world, whole(then)).expect("within the window");
    world.must(cancel(7));
    // Identities, the bucket's settings, and the first page of objects.
    for _ in 0..3 {
        world.must(next_step(&world));
    }
    let planned = next_step(&world);
    for command in [cancel(0), planned, cancel(0)] {
        world.must(command);
    }
    let cancelled = last(&world).expect("it has begun");
    assert!(cancelled.is_cancelled && cancelled.ended.is_some());
    assert_eq!((cancelled.counts.restored, cancelled.counts.failed, reverted(&world)), (64, 1, 64));
    assert_eq!(cancelled.failures, [r#"everything from key "064" of bucket one on: the restore was cancelled"#]);
    assert_eq!(keys::undo::rewinding(account(1)).get(&world.store).expect("memory"), None);

    let undone = go_back(&mut world, whole(cancelled.began));
    world.must(cancel(undone.id));
    assert_eq!((reverted(&world), last(&world)), (0, Some(undone)));
    audit::audit(&world.store);
}
