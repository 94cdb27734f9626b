//! Tests bucket notifications: which changes emit events, and the leases of listeners. A listener is a client that
//! receives a bucket's events through a temporary queue for as long as it renews its lease.

use super::{
    bucket_id, change_account_config, create_versioned_bucket, index_with_bucket, index_with_undo_log_and_bucket,
    moves::{AccountCopier, change_presence_command, target_cell},
    put_inline,
    replicas::create_replicated_bucket,
    rewinds::{set_expiration_rules, try_expire},
    unsent::store_unsent_version,
};
use bulkhead_cell_index::{
    command::{BucketChange, Command, CommandEnvelope, Rejection},
    format,
    identity::AccountConfigChange,
    keys::{self, row_types::AccountRowType},
    notification::{
        ALL_BUCKETS, EventFilter, Kind, ListenerCommand, NotificationRule, NotificationRules, OriginalRule,
    },
    queue::{Message, MessageBody, MessageDestination, Queue, QueueId, command::QueueRejection, read},
    record::{AccountSettingsRecord, BucketId, Layout, Object},
    replication::{self, IncomingVersion, ReplicationCommand, ReplicationStatus, ReplicationStatusUpdate},
    version::{VersionAttributes, VersionId},
};
use bulkhead_cell_limits::notifications::{LISTENER_LEASE_DURATION, LISTENERS_PER_ACCOUNT_MAX};
use bulkhead_index_testing::{
    START_TIME, TestIndex, account, delete_bucket, delete_objects, put_settings,
    undo::{advance_time, run_rewind, whole_account_scope},
};
use bulkhead_model::{Epoch, blueprint::Capacity};
use bulkhead_raft_store::{Mutation, StateMachine as _};
use bulkhead_transfer::PresenceCommand;

fn all_events_filter() -> EventFilter {
    EventFilter { kinds: Kind::ALL.to_vec(), ..EventFilter::default() }
}

fn add_notification_rule(test_index: &mut TestIndex, bucket: BucketId) {
    let rule = NotificationRule {
        id: "r".into(),
        destination: MessageDestination::Queue("q".into()),
        filter: all_events_filter(),
        original_rule: OriginalRule::default(),
    };
    let change = BucketChange::Notifications { rules: NotificationRules(vec![rule]), sends_test_event: false };
    test_index.run_ok(Command::ChangeBucket { bucket, change });
}

/// Sends all events of a bucket to a new queue.
pub(super) fn send_events_to_new_queue(test_index: &mut TestIndex, bucket: BucketId) {
    let changes = vec![AccountConfigChange::Queue {
        name: "q".into(),
        queue: Some(Queue::new("q".into(), QueueId(1), START_TIME)),
    }];
    change_account_config(test_index, changes);
    add_notification_rule(test_index, bucket);
}

/// Returns the type and object key of each stored event. Panics unless their `sequencer` fields, with which S3 clients
/// order events, increase.
pub(super) fn stored_events(test_index: &TestIndex) -> Vec<String> {
    let mut events = Vec::new();
    let mut last_sequencer = 0;
    for (_, message) in
        read::scan_account_rows::<Message>(&test_index.store, &[AccountRowType::Message as u8], &[], usize::MAX)
            .expect("in-memory read")
    {
        let MessageBody::Event(event) = message.body else { panic!("the queue should contain only events") };
        assert!(std::mem::replace(&mut last_sequencer, event.sequencer) < event.sequencer);
        events.extend(event.object.map(|object| match object.storage_class {
            Some(class) => format!("{:?} {} {}", object.kind, object.key, class.name()),
            None => format!("{:?} {}", object.kind, object.key),
        }));
    }

    events
}

fn listener_command(id: u64, command: ListenerCommand) -> Command {
    Command::ChangeListener { account: account(1), bucket: "one".into(), id: QueueId(id), command }
}

#[test]
fn retried_and_rejected_commands_emit_no_events() {
    let mut test_index = TestIndex::with_capacity(Capacity::storage_only(1 << 30, 1_000, 100));
    let bucket = test_index.create_bucket("one", 1);
    send_events_to_new_queue(&mut test_index, bucket);

    let put = Command::PutObject(test_index.build_inline_put(bucket, "a", 1, 5));
    assert_eq!(test_index.run_with_request_id(7, put.clone()), test_index.run_with_request_id(7, put));
    let too_large = test_index.build_chunked_put(bucket, "b", 1, 2 << 30);
    test_index.run_rejected(Command::PutObject(too_large));
    test_index.run_ok(delete_objects(bucket, &["missing", "a", "a"]));
    assert_eq!(stored_events(&test_index), ["Put a", "Deleted a"]);
}

#[test]
fn lifecycle_rules_have_their_own_event_types() {
    for (is_versioned, expected) in [(false, "Expired a"), (true, "ExpiredByMarker a")] {
        let mut test_index = TestIndex::new();
        let bucket = if is_versioned {
            create_versioned_bucket(&mut test_index, "one", 1)
        } else {
            test_index.create_bucket("one", 1)
        };
        send_events_to_new_queue(&mut test_index, bucket);
        put_inline(&mut test_index, bucket, "a", 1, 5);
        set_expiration_rules(&mut test_index, bucket, &["a"]);
        assert!(try_expire(&mut test_index, "one", "a"));
        assert_eq!(stored_events(&test_index), ["Put a", expected]);
    }
}

#[test]
fn retried_replicas_restores_and_unsent_writes_emit_one_event_each() {
    let mut test_index = TestIndex::new();
    let bucket = create_replicated_bucket(&mut test_index);
    put_inline(&mut test_index, bucket, "a", 1, 5);
    send_events_to_new_queue(&mut test_index, bucket);

    let object = test_index.view().object(bucket, "a").expect("in-memory read").expect("it was written");
    let mut encoded_object_copy =
        || format::encode(&Object { layout: Layout::Segments(test_index.new_segments(5)), ..object.clone() }).into();
    let store_version_command = |key: &str, version| {
        Command::Replication(ReplicationCommand::StoreVersion { bucket, key: key.into(), version })
    };
    let version = object.version().id;
    let attributes_hash = replication::attributes_hash(&VersionAttributes::default());
    let status_updates = vec![ReplicationStatusUpdate {
        key: "a".into(),
        version,
        attributes_hash,
        status: Some(ReplicationStatus::Failed),
    }];

    let commands = [
        store_version_command("replica", IncomingVersion::Replica { object: encoded_object_copy(), body: None }),
        store_version_command("replica", IncomingVersion::DeleteMarker(VersionId::new(START_TIME, 9))),
        store_version_command(
            "restored",
            IncomingVersion::Restored { object: encoded_object_copy(), body: None, started_at: START_TIME },
        ),
        Command::Replication(ReplicationCommand::UpdateStatus { bucket, versions: status_updates }),
        store_unsent_version(&mut test_index, ("one", "merged"), &object, None),
    ];

    for command in commands {
        test_index.run_ok(command.clone());
        test_index.run_ok(command);
    }

    assert_eq!(
        stored_events(&test_index),
        ["Put replica", "MarkerCreated replica", "Put restored", "ReplicationFailed a", "Put merged"]
    );
}

#[test]
fn rewind_keeps_notification_rules_and_emits_events() {
    let (mut test_index, bucket) = index_with_undo_log_and_bucket("one");
    put_inline(&mut test_index, bucket, "a", 1, 5);

    let rewind_point = advance_time(&mut test_index);
    test_index.run_ok(delete_objects(bucket, &["a"]));
    put_inline(&mut test_index, bucket, "b", 1, 5);
    test_index.run_ok(Command::ChangeBucket { bucket, change: BucketChange::Tags(vec![("t".into(), "v".into())]) });
    send_events_to_new_queue(&mut test_index, bucket);
    run_rewind(&mut test_index, whole_account_scope(rewind_point));
    assert_eq!(stored_events(&test_index), ["Put a", "Deleted b"]);
}

#[test]
fn import_emits_no_events_and_later_events_without_queue_are_dropped() {
    for has_queue in [true, false] {
        let mut test_index = TestIndex::new();
        let mut target = target_cell();
        let bucket = test_index.create_bucket("one", 1);
        put_inline(&mut test_index, bucket, "old", 1, 5);
        if has_queue {
            send_events_to_new_queue(&mut test_index, bucket)
        } else {
            add_notification_rule(&mut test_index, bucket)
        }

        AccountCopier::start(&mut test_index, &mut target, 1, None).catch_up(&test_index, &mut target);
        target.run_ok(change_presence_command(PresenceCommand::Activate { start_epoch: Epoch(1), epoch: Epoch(2) }, 0));
        target.run_ok(delete_objects(bucket_id(&target, "one"), &["old"]));

        let activity =
            keys::queues::activity(account(1), "").get(&target.store).expect("in-memory read").unwrap_or_default();
        assert_eq!((stored_events(&target).len(), activity.dropped_count), if has_queue { (1, 0) } else { (0, 1) });
    }
}

#[test]
fn notification_rows_are_written_only_if_used() {
    for has_rules in [false, true] {
        let (mut test_index, bucket) = index_with_bucket("one");
        if has_rules {
            add_notification_rule(&mut test_index, bucket);
        }

        let envelope = CommandEnvelope::new(START_TIME, delete_bucket(bucket, "one"));

        let mutations = test_index
            .state_machine
            .apply(&test_index.store, &format::encode(&envelope))
            .expect("in-memory read")
            .mutations;
        let row = keys::buckets::notifications(bucket);
        assert_eq!(mutations.contains(&Mutation::Delete { family: row.family, key: row.key }), has_rules);
    }
}

#[test]
fn listeners_are_bounded_and_expire_with_their_leases() {
    let (mut test_index, bucket) = index_with_bucket("one");
    let open = |id| listener_command(id, ListenerCommand::Open(bucket, all_events_filter()));
    (0..LISTENERS_PER_ACCOUNT_MAX).for_each(|id| drop(test_index.run_ok(open(id))));
    assert_eq!(
        test_index.run_rejected(open(99)),
        Rejection::TooManyConsumersOrListeners { max: LISTENERS_PER_ACCOUNT_MAX }
    );
    test_index.time = START_TIME.plus(LISTENER_LEASE_DURATION);
    test_index.run_ok(listener_command(0, ListenerCommand::Renew));
    test_index.run_ok(Command::Tick { previous_tick: 0 });
    assert_eq!(
        test_index.run_rejected(listener_command(1, ListenerCommand::Renew)),
        Rejection::Queue(QueueRejection::NoSuchQueue)
    );
    put_inline(&mut test_index, bucket, "a", 1, 5);
    test_index.run_ok(listener_command(0, ListenerCommand::Close));
    put_inline(&mut test_index, bucket, "b", 1, 5);
    assert_eq!(stored_events(&test_index), ["Put a"]);
    assert_eq!(read::queues(&test_index.store, account(1)).expect("in-memory read"), []);
}

#[test]
fn lagging_listener_loses_lease_before_quota_is_exhausted() {
    let (mut test_index, bucket) = index_with_bucket("one");
    let settings = AccountSettingsRecord { version: 1, bytes_max: Some(20_000), ..AccountSettingsRecord::default() };
    test_index.run_ok(put_settings(1, settings));

    test_index.run_ok(listener_command(0, ListenerCommand::Open(bucket, all_events_filter())));
    put_inline(&mut test_index, bucket, &"k".repeat(1_000), 1, 5);
    assert!(matches!(
        test_index.run_rejected(listener_command(0, ListenerCommand::Renew)),
        Rejection::Queue(QueueRejection::AccountQuotaExceeded { .. })
    ));
}

#[test]
fn account_listener_gets_the_events_of_all_buckets_of_its_account_only() {
    let (mut test_index, older_bucket) = index_with_bucket("older");
    let account_command =
        |command| Command::ChangeListener { account: account(1), bucket: ALL_BUCKETS.into(), id: QueueId(0), command };

    test_index.run_ok(account_command(ListenerCommand::OpenForAccount(all_events_filter())));
    let newer_bucket = test_index.create_bucket("newer", 1);
    let foreign_bucket = test_index.create_bucket("foreign", 2);
    put_inline(&mut test_index, older_bucket, "a", 1, 5);
    put_inline(&mut test_index, foreign_bucket, "b", 1, 5);
    put_inline(&mut test_index, newer_bucket, "c", 1, 5);

    test_index.run_ok(account_command(ListenerCommand::Close));
    put_inline(&mut test_index, older_bucket, "d", 1, 5);
    assert_eq!(stored_events(&test_index), ["Put a", "Put c"]);
}
