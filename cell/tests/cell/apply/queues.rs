//! Message queues: visibility, dead letters, retention and quotas, and what a copy of the account has of them.

use super::{
    encryption::{create, key},
    moves::{Copier, order, proof, target},
};
use bulkhead_cell_index::{
    command::{Command, Done, Refusal},
    identity::IdentityChange,
    keys::{self, tags::AccountTag},
    queue::{
        Activity, DeadLetters, Destination, Message, MessageId, Queue, QueueId, RedriveState,
        command::{NewMessage, QueueCommand, QueueDone, QueueRef, QueueRefusal, Receipt},
        read::{self, Counts},
    },
    record::Settings,
    residence::NOT_SERVED,
    rewind::RewindCommand,
    testing::{START, World, account},
};
use bulkhead_model::{ClaimId, Epoch, Timestamp, blueprint::Capacity};
use bulkhead_moves::{Order, call::Terms};
use bulkhead_replica::{Mutation, record::encode};
use proptest::prelude::*;
use std::{collections::BTreeSet, time::Duration};

const DAY: u64 = 24 * 3600;

/// Account 1 has the queue `work`, whose messages go to `dead` after two receives.
fn world() -> World {
    let mut world = World::new();
    world.must(create(1, key(1, "root")));
    set_work(&mut world, 1);
    set(&mut world, "dead", Some(Queue::new("dead".into(), QueueId(0), START)));
    world
}

fn set_work(world: &mut World, id: u64) {
    let dead_letters = Some(DeadLetters { queue: "dead".into(), receives_max: 2 });
    set(world, "work", Some(Queue { dead_letters, ..Queue::new("work".into(), QueueId(id), START) }));
}

fn set(world: &mut World, name: &str, queue: Option<Queue>) {
    let revision = world.view().identities_revision(account(1)).expect("memory");
    let changes = vec![IdentityChange::Queue { name: name.into(), queue }];
    world.must(Command::ChangeIdentities { account: account(1), revision, changes });
}

fn named(name: &str) -> QueueRef {
    QueueRef { name: name.into(), created: START }
}

fn run(world: &mut World, command: QueueCommand) -> Done {
    world.must(Command::Queue(account(1), command))
}

fn send(tag: u8, delay_seconds: Option<u32>) -> Command {
    let messages = vec![NewMessage { id: MessageId([tag; 16]), delay_seconds, sealed: vec![tag; 100].into() }];
    let to = Destination::Queue("work".into());
    let key = key(1, "root").id;
    Command::Queue(account(1), QueueCommand::Send { to, created: START, key, messages })
}

fn receive(world: &mut World, name: &str) -> Vec<Receipt> {
    match run(world, QueueCommand::Receive { queue: named(name), max: 10, visibility_seconds: None }) {
        Done::Queue(QueueDone::Received(all)) => all.into_iter().map(|(receipt, _)| receipt).collect(),
        other => panic!("a receive returned {other:?}"),
    }
}

fn tags(receipts: &[Receipt]) -> Vec<u8> {
    receipts.iter().map(|receipt| receipt.id.0[0]).collect()
}

fn pass(world: &mut World, seconds: u64) {
    world.time = world.time.plus(Duration::from_secs(seconds));
}

fn activity(world: &World, name: &str) -> Activity {
    keys::queues::activity(account(1), name).get(&world.store).expect("memory").unwrap_or_default()
}

/// Sweeps as the job does. Panics if that does not end.
fn sweep(world: &mut World) {
    for _ in 0..100 {
        let mut due = read::backlogs(&world.store, None, 100).expect("memory");
        due.retain(|(account, _, backlog)| {
            read::needs_sweep(&world.store, *account, backlog, world.time).expect("memory")
        });
        let Some((_, id, _)) = due.pop() else { return };
        run(world, QueueCommand::Sweep { id });
    }
    panic!("the sweep makes no progress");
}

/// The tags of all stored messages. Panics unless the schedule and the totals agree with them.
fn stored(world: &World) -> Vec<u8> {
    let messages = read::rows::<Message>(&world.store, &[AccountTag::Message as u8], &[], usize::MAX).expect("memory");
    let entry = |(key, message): &(Vec<u8>, Message)| {
        keys::queues::scheduled(account(1), message.place, keys::queues::of_numbered(key).expect("a key").1).key
    };
    let schedule = read::rows::<()>(&world.store, &[AccountTag::Schedule as u8], &[], usize::MAX).expect("memory");
    assert_eq!(
        messages.iter().map(entry).collect::<BTreeSet<_>>(),
        schedule.into_iter().map(|(key, ())| key).collect()
    );
    let mut count = 0;
    let mut bytes = 0;
    for (account, id, backlog) in read::backlogs(&world.store, None, 100).expect("memory") {
        let head = keys::queues::schedule_at(account, id, backlog.head);
        let reachable = messages.iter().filter(|row| row.1.place.queue == id && entry(row) >= head);
        assert_eq!(backlog.messages, reachable.count() as u64);
        count = count + backlog.messages;
        bytes = bytes + backlog.bytes;
    }
    let totals = keys::queues::totals(account(1)).get(&world.store).expect("memory").unwrap_or_default();
    let cell = keys::meta::cell().get(&world.store).expect("memory").expect("a state");
    assert_eq!((totals.messages, messages.len() as u64, totals.bytes, cell.queues.bytes), (count, count, bytes, bytes));
    messages.iter().map(|(_, message)| message.id.0[0]).collect()
}

#[test]
fn a_message_returns_until_it_is_deleted() {
    let mut world = world();
    world.must(send(1, None));
    world.must(send(2, Some(40)));
    let first = receive(&mut world, "work");
    assert_eq!(tags(&first), [1]);
    pass(&mut world, 29);
    assert_eq!(receive(&mut world, "work"), []);
    let counts = read::counts(&world.store, (account(1), QueueId(1)), world.time).expect("memory");
    assert_eq!(counts, Counts { visible: 0, in_flight: 1, delayed: 1 });
    pass(&mut world, 1);
    let second = receive(&mut world, "work");
    let changes = vec![(first[0], 0), (second[0], 0), (second[0], 9)];
    let results = vec![Err(QueueRefusal::StaleReceipt), Ok(()), Err(QueueRefusal::NotInFlight)];
    let done = run(&mut world, QueueCommand::ChangeVisibility { queue: named("work"), changes });
    assert_eq!(done, Done::Queue(QueueDone::Changed(results)));
    run(&mut world, QueueCommand::Delete { queue: named("dead"), receipts: second });
    assert_eq!(stored(&world), [1, 2], "a receipt is valid only for its own queue");
    run(&mut world, QueueCommand::Delete { queue: named("work"), receipts: first });
    pass(&mut world, 100);
    assert_eq!(tags(&receive(&mut world, "work")), [2]);
}

#[test]
fn a_dead_letter_waits_for_its_queue_and_returns_only_to_an_allowed_source() {
    let mut world = world();
    world.must(send(1, None));
    set(&mut world, "dead", None);
    for _ in 0..3 {
        assert_eq!(tags(&receive(&mut world, "work")), [1]);
        pass(&mut world, 30);
    }
    set(&mut world, "dead", Some(Queue::new("dead".into(), QueueId(7), START)));
    let failed = RedriveState::Failed { destination: Some("work".into()) };
    for (allowed, state) in [(vec![], failed), (vec!["work".into()], RedriveState::Completed)] {
        assert_eq!(receive(&mut world, "work"), []);
        run(
            &mut world,
            QueueCommand::StartRedrive { queue: named("dead"), destination: None, allowed, per_second: None },
        );
        run(&mut world, QueueCommand::ContinueRedrive { queue: named("dead") });
        assert_eq!(activity(&world, "dead").redrive.map(|redrive| redrive.state), Some(state));
    }
    assert_eq!(receive(&mut world, "work")[0].receives, 1);
}

#[test]
fn only_old_messages_expire_and_they_are_counted() {
    let mut world = world();
    (0..600).for_each(|_| drop(world.must(send(1, None))));
    pass(&mut world, 1);
    world.must(send(2, None));
    pass(&mut world, 4 * DAY - 1);
    sweep(&mut world);
    assert_eq!((stored(&world), activity(&world, "work").expired), (vec![2], 600));
}

#[test]
fn a_message_sent_while_the_time_is_unknown_gets_a_whole_retention_period() {
    for (sent, kept) in [(START, 0), (Timestamp(0), 1)] {
        let mut world = world();
        world.time = sent;
        world.must(send(1, None));
        run(&mut world, QueueCommand::Sweep { id: QueueId(1) });
        world.time = START;
        for (seconds, left) in [(30 * DAY, kept), (4 * DAY - 1, kept), (1, 0)] {
            pass(&mut world, seconds);
            sweep(&mut world);
            assert_eq!(stored(&world).len(), left);
        }
    }
}

#[test]
fn a_sender_is_refused_at_the_quota_until_a_purge_is_swept() {
    let mut world = world();
    let settings = Settings { bytes: Some(1_000), version: 1, ..Settings::default() };
    world.must(Command::PutSettings { account: account(1), settings });
    world.must(send(1, Some(900)));
    assert!(matches!(world.refused(send(2, None)), Refusal::Queue(QueueRefusal::AccountFull { max: 100, .. })));
    set_work(&mut world, 2);
    sweep(&mut world);
    world.must(send(3, None));
    assert_eq!(stored(&world), [3]);
}

#[test]
fn a_cell_that_others_have_filled_still_accepts_an_accounts_guaranteed_share() {
    // The cell has 10,000 bytes for the messages of 100 accounts.
    let mut world = World::with(Capacity::holding(100_000, 100, 100));
    world.must(create(1, key(1, "root")));
    set_work(&mut world, 1);
    let row = keys::meta::cell();
    let mut cell = row.get(&world.store).expect("memory").expect("a state");
    cell.queues.bytes = 10_000;
    world.store.write(vec![Mutation::Put { family: row.family, key: row.key, value: encode(&cell) }]);
    world.must(send(1, None));
    assert_eq!(world.refused(send(2, None)), Refusal::Queue(QueueRefusal::CellFull));
}

#[test]
fn a_new_copy_has_no_messages_of_the_one_that_it_replaces() {
    let mut world = world();
    let mut other = target();
    world.must(send(1, None));
    Copier::begin(&mut world, &mut other, 1, None).catch_up(&world, &mut other);
    assert_eq!(other.refused(send(2, None)), Refusal::Moved { current: NOT_SERVED });
    receive(&mut world, "work");
    assert!(proof(&mut world).difference(&proof(&mut other)).is_some(), "the proof covers messages");
    assert_eq!(stored(&other), [1]);
    other.must(order(Order::Prepare { began: Epoch(2), keeps: None }, 0));
    assert!(stored(&other).is_empty());
}

#[test]
fn restored_messages_get_a_whole_retention_period() {
    let mut world = world();
    let mut other = target();
    world.must(send(1, None));
    Copier::begin(&mut world, &mut other, 1, None).catch_up(&world, &mut other);
    pass(&mut other, 30 * DAY);
    let terms = Terms { follower: String::new(), claims: ClaimId(0), served_from: 0 };
    let account = account(1);
    let began = Epoch(1);
    let epoch = Epoch(2);
    other.must(Command::Rewind(RewindCommand::Activate { account, began, epoch, terms, day_ms: DAY * 1000 }));
    for (seconds, left) in [(4 * DAY - 1, 1), (1, 0)] {
        pass(&mut other, seconds);
        sweep(&mut other);
        assert_eq!(stored(&other).len(), left);
    }
}

#[test]
fn a_busy_queue_does_not_keep_large_messages_from_being_copied() {
    let mut world = world();
    let mut other = target();
    for tag in 0..3 {
        let sealed = vec![tag; 256 << 10].into();
        let messages = vec![NewMessage { id: MessageId([tag; 16]), delay_seconds: None, sealed }];
        let to = Destination::Queue("work".into());
        let key = key(1, "root").id;
        run(&mut world, QueueCommand::Send { to, created: START, key, messages });
    }
    let mut copier = Copier::begin(&mut world, &mut other, 1, None);
    assert!((0..10).any(|_| {
        (10..15).for_each(|tag| drop(world.must(send(tag, None))));
        copier.page(&world, &mut other)
    }));
    assert_eq!(tags(&receive(&mut world, "work")), [0]);
    let feed = keys::feeds::feed(account(1)).get(&world.store).expect("memory").expect("followed");
    assert!(feed.bytes < 10_000, "the feed has no bodies");
}

#[test]
fn a_standby_that_is_behind_has_the_queue_of_every_message() {
    let mut world = world();
    let mut other = target();
    let mut copier = Copier::begin(&mut world, &mut other, 1, None);
    copier.catch_up(&world, &mut other);
    world.must(send(1, None));
    (0..600).for_each(|_| drop(world.must(send(2, Some(900)))));
    set(&mut world, "dead", Some(Queue::new("dead".into(), QueueId(7), START)));
    for _ in 0..3 {
        receive(&mut world, "work");
        pass(&mut world, 30);
        pass(&mut other, 30);
    }
    assert!(!copier.page(&world, &mut other));
    let backlog = keys::queues::backlog(account(1), QueueId(7)).get(&other.store).expect("memory").expect("a message");
    assert_eq!((backlog.name.as_deref(), backlog.messages), (Some("dead"), 1));
}

proptest! {
    #[test]
    fn a_queue_and_its_copy_have_exactly_the_messages_that_were_not_deleted(steps in prop::collection::vec((0..7_u8, 0..40_u32), 1..80)) {
        let mut world = world();
        let mut other = target();
        let mut expected = Vec::new();
        let mut copier = Copier::begin(&mut world, &mut other, 1, None);
        for (tag, (step, seconds)) in (0..).zip(steps) {
            let name = if seconds % 4 == 0 { "dead" } else { "work" };
            match step {
                0 | 1 => {
                    world.must(send(tag, (step == 1).then_some(seconds)));
                    expected.push(tag);
                }
                2 | 3 => drop(receive(&mut world, name)),
                4 => {
                    let receipts = receive(&mut world, name);
                    expected.retain(|tag| !tags(&receipts).contains(tag));
                    run(&mut world, QueueCommand::Delete { queue: named(name), receipts });
                }
                5 => pass(&mut world, seconds.into()),
                _ => {
                    other.time = world.time;
                    copier.catch_up(&world, &mut other);
                    prop_assert_eq!(&stored(&other), &expected);
                    prop_assert_eq!(proof(&mut world).difference(&proof(&mut other)), None);
                }
            }
            sweep(&mut world);
            prop_assert_eq!(&stored(&world), &expected);
        }
    }
}
