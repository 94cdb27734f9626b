//! Bucket notifications: which changes have events, and the leases of listeners.

use super::{
    bucket_id,
    moves::{Copier, order, target},
    put_small,
    replicas::replicated,
    rewinds::{expires, set_rules},
    unsent::keep,
    versioned_bucket,
};
use bulkhead_cell_index::{
    command::{BucketChange, Command, Envelope, Refusal},
    feed::RowChange,
    format,
    identity::IdentityChange,
    keys::{self, tags::AccountTag},
    notification::{Filter, Kind, ListenCommand, Notifications, Rule, StatedRule},
    queue::{Body, Destination, Message, Queue, QueueId, command::QueueRefusal, read},
    record::{BucketId, Layout, Object, Settings},
    replication::{self, Received, ReplicationCommand, Settlement, Status},
    residence::Page,
    testing::{
        START, World, account, delete, delete_bucket,
        undo::{go_back, logged, moment, whole},
    },
    version::{Marks, VersionId},
};
use bulkhead_cell_limits::notifications::{LISTENER_LEASE, LISTENERS_PER_ACCOUNT_MAX};
use bulkhead_model::{Epoch, blueprint::Capacity};
use bulkhead_moves::Order;
use bulkhead_replica::{Machine as _, Mutation};

fn everything() -> Filter {
    Filter { kinds: Kind::ALL.to_vec(), ..Filter::default() }
}

fn add_rule(world: &mut World, bucket: BucketId) {
    let rule = Rule {
        id: "r".into(),
        destination: Destination::Queue("q".into()),
        filter: everything(),
        stated: StatedRule::default(),
    };
    let change = BucketChange::Notifications { rules: Notifications(vec![rule]), sends_test: false };
    world.must(Command::ChangeBucket { bucket, change });
}

/// Sends all events of a bucket to a new queue.
pub(super) fn subscribe(world: &mut World, bucket: BucketId) {
    let revision = world.view().identities_revision(account(1)).expect("memory");
    let changes =
        vec![IdentityChange::Queue { name: "q".into(), queue: Some(Queue::new("q".into(), QueueId(1), START)) }];
    world.must(Command::ChangeIdentities { account: account(1), revision, changes });
    add_rule(world, bucket);
}

/// The type and key of each stored event. Panics unless their sequencers increase.
pub(super) fn events(world: &World) -> Vec<String> {
    let mut events = Vec::new();
    let mut last = 0;
    for (_, message) in
        read::rows::<Message>(&world.store, &[AccountTag::Message as u8], &[], usize::MAX).expect("memory")
    {
        let Body::Event(event) = message.body else { panic!("nobody has sent a message") };
        assert!(std::mem::replace(&mut last, event.sequencer) < event.sequencer);
        events.extend(event.object.map(|object| format!("{:?} {}", object.kind, object.key)));
    }
    events
}

fn listen(id: u64, command: ListenCommand) -> Command {
    Command::Listen { account: account(1), bucket: "one".into(), id: QueueId(id), command }
}

#[test]
fn repeated_and_refused_commands_have_no_events() {
    let mut world = World::with(Capacity::holding(1 << 30, 1_000, 100));
    let bucket = world.bucket("one", 1);
    subscribe(&mut world, bucket);
    let put = Command::PutObject(world.small(bucket, "a", 1, 5));
    assert_eq!(world.run_as(7, put.clone()), world.run_as(7, put));
    let too_large = world.large(bucket, "b", 1, 2 << 30);
    world.refused(Command::PutObject(too_large));
    world.must(delete(bucket, &["missing", "a", "a"]));
    assert_eq!(events(&world), ["Put a", "Deleted a"]);
}

#[test]
fn lifecycle_rules_have_their_own_event_types() {
    for (is_versioned, expected) in [(false, "Expired a"), (true, "ExpiredByMarker a")] {
        let mut world = World::new();
        let bucket = if is_versioned { versioned_bucket(&mut world, "one", 1) } else { world.bucket("one", 1) };
        subscribe(&mut world, bucket);
        put_small(&mut world, bucket, "a", 1, 5);
        set_rules(&mut world, bucket, &["a"]);
        assert!(expires(&mut world, "one", "a"));
        assert_eq!(events(&world), ["Put a", expected]);
    }
}

#[test]
fn replicas_restores_merges_and_failures_have_one_event_however_often_they_are_retried() {
    let mut world = World::new();
    let bucket = replicated(&mut world);
    put_small(&mut world, bucket, "a", 1, 5);
    subscribe(&mut world, bucket);
    let object = world.view().object(bucket, "a").expect("memory").expect("it was written");
    let mut copy = || format::encode(&Object { layout: Layout::Segments(world.segments(5)), ..object.clone() }).into();
    let receive =
        |key: &str, version| Command::Replica(ReplicationCommand::Receive { bucket, key: key.into(), version });
    let version = object.version().id;
    let revision = replication::revision(&Marks::default());
    let versions = vec![Settlement { key: "a".into(), version, revision, status: Some(Status::Failed) }];
    let commands = [
        receive("replica", Received::Version { object: copy(), body: None }),
        receive("replica", Received::Marker(VersionId::new(START, 9))),
        receive("restored", Received::Restored { object: copy(), body: None, began: START }),
        Command::Replica(ReplicationCommand::Settle { bucket, versions }),
        keep(&mut world, ("one", "merged"), &object, None),
    ];
    for command in commands {
        world.must(command.clone());
        world.must(command);
    }
    assert_eq!(
        events(&world),
        ["Put replica", "MarkerCreated replica", "Put restored", "ReplicationFailed a", "Put merged"]
    );
}

#[test]
fn a_rewind_keeps_the_rules_and_has_events() {
    let mut world = logged(World::new());
    let bucket = world.bucket("one", 1);
    put_small(&mut world, bucket, "a", 1, 5);
    let then = moment(&mut world);
    world.must(delete(bucket, &["a"]));
    put_small(&mut world, bucket, "b", 1, 5);
    world.must(Command::ChangeBucket { bucket, change: BucketChange::Tags(vec![("t".into(), "v".into())]) });
    subscribe(&mut world, bucket);
    go_back(&mut world, whole(then));
    assert_eq!(events(&world), ["Put a", "Deleted b"]);
}

#[test]
fn an_import_has_no_events_and_its_rules_apply_even_without_their_queue() {
    for has_queue in [true, false] {
        let mut world = World::new();
        let mut other = target();
        let bucket = world.bucket("one", 1);
        put_small(&mut world, bucket, "old", 1, 5);
        if has_queue {
            subscribe(&mut world, bucket)
        } else {
            add_rule(&mut world, bucket)
        }
        Copier::begin(&mut world, &mut other, 1, None).catch_up(&world, &mut other);
        other.must(order(Order::Activate { began: Epoch(1), epoch: Epoch(2) }, 0));
        other.must(delete(bucket_id(&other, "one"), &["old"]));
        let lost = keys::queues::activity(account(1), "").get(&other.store).expect("memory").unwrap_or_default();
        assert_eq!((events(&other).len(), lost.dropped), if has_queue { (1, 0) } else { (0, 1) });
    }
}

#[test]
fn older_builds_never_meet_the_new_rows() {
    for has_rules in [false, true] {
        let mut world = World::new();
        let bucket = world.bucket("one", 1);
        if has_rules {
            add_rule(&mut world, bucket);
        }
        let envelope =
            Envelope { time: START, request: None, routed: None, cause: None, command: delete_bucket(bucket, "one") };
        let mutations = world.index.apply(&world.store, &format::encode(&envelope)).expect("memory").mutations;
        let row = keys::buckets::notifications(bucket);
        assert_eq!(mutations.contains(&Mutation::Delete { family: row.family, key: row.key }), has_rules);
    }
    let rules = keys::buckets::notifications(BucketId(1));
    let message = keys::queues::message(account(1), 1);
    for (family, key) in [(rules.family, rules.key), (message.family, message.key)] {
        let rows = vec![RowChange { family: family.index, key: key.into(), value: None }];
        assert_eq!(Page { rows, ..Page::default() }.formats().max(), Some(format::V14));
    }
}

#[test]
fn listeners_are_bounded_and_end_with_their_leases() {
    let mut world = World::new();
    let bucket = world.bucket("one", 1);
    let open = |id| listen(id, ListenCommand::Open(bucket, everything()));
    (0..LISTENERS_PER_ACCOUNT_MAX).for_each(|id| drop(world.must(open(id))));
    assert_eq!(world.refused(open(99)), Refusal::TooManyFollowers { max: LISTENERS_PER_ACCOUNT_MAX });
    world.time = START.plus(LISTENER_LEASE);
    world.must(listen(0, ListenCommand::Renew));
    world.must(Command::Tick { after: 0 });
    assert_eq!(world.refused(listen(1, ListenCommand::Renew)), Refusal::Queue(QueueRefusal::NoSuchQueue));
    put_small(&mut world, bucket, "a", 1, 5);
    world.must(listen(0, ListenCommand::Close));
    put_small(&mut world, bucket, "b", 1, 5);
    assert_eq!(events(&world), ["Put a"]);
    assert_eq!(read::queues(&world.store, account(1)).expect("memory"), []);
}

#[test]
fn a_lagging_listener_loses_its_lease_before_the_quota_is_used_up() {
    let mut world = World::new();
    let bucket = world.bucket("one", 1);
    world.must(Command::PutSettings {
        account: account(1),
        settings: Settings { version: 1, bytes: Some(20_000), ..Settings::default() },
    });
    world.must(listen(0, ListenCommand::Open(bucket, everything())));
    put_small(&mut world, bucket, &"k".repeat(1_000), 1, 5);
    assert!(matches!(world.refused(listen(0, ListenCommand::Renew)), Refusal::Queue(QueueRefusal::AccountFull { .. })));
}
