//! Tests message queues: visibility, dead letters, retention, quotas, and how queues are copied with their account.

use super::{
    change_account_config,
    encryption::{account_key, create_key_command},
    moves::{AccountCopier, account_digests, change_presence_command, target_cell},
};
use bulkhead_cell_index::{
    command::{Command, CommandEnvelope, CommandResponse, Rejection},
    floor_hold::{self, Verdict},
    identity::AccountConfigChange,
    keys::{self, row_types::AccountRowType},
    move_state::UNSERVED_EPOCH,
    queue::{
        Message, MessageDestination, MessageId, Queue, QueueActivity, QueueId, RedrivePolicy, RedriveState,
        command::{NewMessage, QueueCommand, QueueRef, QueueRejection, QueueResponse, Receipt},
        read::{self, MessageCounts},
    },
    record::AccountSettingsRecord,
    rewind::RewindCommand,
};
use bulkhead_index_testing::{START_TIME, TestIndex, account, put_settings};
use bulkhead_model::{ClaimId, Epoch, Timestamp, blueprint::Capacity};
use bulkhead_raft_store::{Mutation, record::encode};
use bulkhead_transfer::{PresenceCommand, call::PresenceCommandParams};
use proptest::prelude::*;
use std::{collections::BTreeSet, time::Duration};

const DAY_SECONDS: u64 = 24 * 3600;

/// Returns an index in which account 1 has the queue `work`, whose messages move to the dead-letter queue `dead` after
/// two receives.
fn index_with_queues() -> TestIndex {
    let mut test_index = TestIndex::new();
    test_index.run_ok(create_key_command(1, account_key(1, "root")));
    create_work_queue(&mut test_index, 1);
    set_queue(&mut test_index, "dead", Some(Queue::new("dead".into(), QueueId(0), START_TIME)));
    test_index
}

fn create_work_queue(test_index: &mut TestIndex, id: u64) {
    let redrive_policy = Some(RedrivePolicy { dead_letter_queue: "dead".into(), receives_max: 2 });
    set_queue(test_index, "work", Some(Queue { redrive_policy, ..Queue::new("work".into(), QueueId(id), START_TIME) }));
}

fn set_queue(test_index: &mut TestIndex, name: &str, queue: Option<Queue>) {
    let changes = vec![AccountConfigChange::Queue { name: name.into(), queue }];
    change_account_config(test_index, changes);
}

fn queue_ref(name: &str) -> QueueRef {
    QueueRef { name: name.into(), created_at: START_TIME }
}

fn run_queue_command(test_index: &mut TestIndex, command: QueueCommand) -> CommandResponse {
    test_index.run_ok(Command::Queue(account(1), command))
}

fn send_command(id_byte: u8, delay_seconds: Option<u32>) -> Command {
    send_command_with_len(id_byte, delay_seconds, 100)
}

fn send_command_with_len(id_byte: u8, delay_seconds: Option<u32>, len: usize) -> Command {
    let messages =
        vec![NewMessage { id: MessageId([id_byte; 16]), delay_seconds, encrypted_body: vec![id_byte; len].into() }];
    let destination = MessageDestination::Queue("work".into());
    let account_key_id = account_key(1, "root").id;
    let send = QueueCommand::Send { destination, destination_created_at: START_TIME, account_key_id, messages };
    Command::Queue(account(1), send)
}

fn receive(test_index: &mut TestIndex, name: &str) -> Vec<Receipt> {
    match run_queue_command(
        test_index,
        QueueCommand::Receive { queue: queue_ref(name), messages_max: 10, visibility_seconds: None },
    ) {
        CommandResponse::Queue(QueueResponse::Received(messages)) => {
            messages.into_iter().map(|(receipt, _)| receipt).collect()
        }
        other => panic!("a receive returned {other:?}"),
    }
}

fn id_bytes(receipts: &[Receipt]) -> Vec<u8> {
    receipts.iter().map(|receipt| receipt.message_id.0[0]).collect()
}

fn advance_time(test_index: &mut TestIndex, seconds: u64) {
    test_index.time = test_index.time.plus(Duration::from_secs(seconds));
}

fn queue_activity(test_index: &TestIndex, name: &str) -> QueueActivity {
    keys::queues::activity(account(1), name).get(&test_index.store).expect("in-memory read").unwrap_or_default()
}

/// Removes expired and purged messages, as the background job does. Panics if that does not finish.
fn clean_up_messages(test_index: &mut TestIndex) {
    for _ in 0..100 {
        let mut backlogs_to_clean_up = read::backlogs(&test_index.store, None, 100).expect("in-memory read");
        backlogs_to_clean_up.retain(|(account, _, backlog)| {
            read::needs_message_cleanup(&test_index.store, *account, backlog, test_index.time).expect("in-memory read")
        });
        let Some((_, id, _)) = backlogs_to_clean_up.pop() else { return };
        run_queue_command(test_index, QueueCommand::CleanUpMessages { queue_id: id });
    }

    panic!("the cleanup of messages makes no progress");
}

/// Returns the first id byte of every stored message, which identifies it in these tests. Panics unless the delivery
/// schedule (the rows that order messages by the time at which they become visible) and the totals agree with the
/// stored messages.
fn stored_id_bytes(test_index: &TestIndex) -> Vec<u8> {
    let messages =
        read::scan_account_rows::<Message>(&test_index.store, &[AccountRowType::Message as u8], &[], usize::MAX)
            .expect("in-memory read");
    let schedule_key_of = |(key, message): &(Vec<u8>, Message)| {
        keys::queues::schedule_entry(
            account(1),
            message.placement,
            keys::queues::parse_numbered_key(key).expect("a key").1,
        )
        .key
    };

    let schedule = read::scan_account_rows::<()>(&test_index.store, &[AccountRowType::Schedule as u8], &[], usize::MAX)
        .expect("in-memory read");
    assert_eq!(
        messages.iter().map(schedule_key_of).collect::<BTreeSet<_>>(),
        schedule.into_iter().map(|(key, ())| key).collect()
    );

    let mut count = 0;
    let mut bytes = 0;
    for (account, id, backlog) in read::backlogs(&test_index.store, None, 100).expect("in-memory read") {
        let first_schedule_key = keys::queues::schedule_key(account, id, backlog.schedule_start);
        let scheduled_messages =
            messages.iter().filter(|row| row.1.placement.queue == id && schedule_key_of(row) >= first_schedule_key);
        assert_eq!(backlog.messages, scheduled_messages.count() as u64);
        count += backlog.messages;
        bytes += backlog.bytes;
    }

    let totals = keys::queues::totals(account(1)).get(&test_index.store).expect("in-memory read").unwrap_or_default();
    let cell_state = keys::meta::cell_state().get(&test_index.store).expect("in-memory read").expect("a state");
    assert_eq!(
        (totals.messages, messages.len() as u64, totals.bytes, cell_state.queues.bytes),
        (count, count, bytes, bytes)
    );
    messages.iter().map(|(_, message)| message.id.0[0]).collect()
}

#[test]
fn message_is_redelivered_until_deleted() {
    let mut test_index = index_with_queues();
    test_index.run_ok(send_command(1, None));
    test_index.run_ok(send_command(2, Some(40)));

    let first_receipts = receive(&mut test_index, "work");
    assert_eq!(id_bytes(&first_receipts), [1]);
    advance_time(&mut test_index, 29);
    assert_eq!(receive(&mut test_index, "work"), []);

    let counts =
        read::message_counts(&test_index.store, (account(1), QueueId(1)), test_index.time).expect("in-memory read");
    assert_eq!(counts, MessageCounts { visible: 0, in_flight: 1, delayed: 1 });
    advance_time(&mut test_index, 1);

    let second_receipts = receive(&mut test_index, "work");
    let changes = vec![(first_receipts[0], 0), (second_receipts[0], 0), (second_receipts[0], 9)];
    let results = vec![Err(QueueRejection::StaleReceipt), Ok(()), Err(QueueRejection::NotInFlight)];
    let response =
        run_queue_command(&mut test_index, QueueCommand::ChangeVisibility { queue: queue_ref("work"), changes });
    assert_eq!(response, CommandResponse::Queue(QueueResponse::VisibilityChanged(results)));
    run_queue_command(&mut test_index, QueueCommand::Delete { queue: queue_ref("dead"), receipts: second_receipts });
    assert_eq!(stored_id_bytes(&test_index), [1, 2], "a receipt is valid only for its own queue");
    run_queue_command(&mut test_index, QueueCommand::Delete { queue: queue_ref("work"), receipts: first_receipts });
    advance_time(&mut test_index, 100);
    assert_eq!(id_bytes(&receive(&mut test_index, "work")), [2]);
}

#[test]
fn dead_lettering_needs_queue_and_redrive_needs_permission() {
    let mut test_index = index_with_queues();
    test_index.run_ok(send_command(1, None));
    set_queue(&mut test_index, "dead", None);
    for _ in 0..3 {
        assert_eq!(id_bytes(&receive(&mut test_index, "work")), [1]);
        advance_time(&mut test_index, 30);
    }

    set_queue(&mut test_index, "dead", Some(Queue::new("dead".into(), QueueId(7), START_TIME)));
    let failed_state = RedriveState::Failed { destination: Some("work".into()) };
    for (allowed_queues, state) in [(vec![], failed_state), (vec!["work".into()], RedriveState::Completed)] {
        assert_eq!(receive(&mut test_index, "work"), []);
        run_queue_command(
            &mut test_index,
            QueueCommand::StartRedrive {
                queue: queue_ref("dead"),
                destination: None,
                allowed_queues,
                messages_per_second: None,
            },
        );

        run_queue_command(&mut test_index, QueueCommand::ContinueRedrive { queue: queue_ref("dead") });
        assert_eq!(queue_activity(&test_index, "dead").redrive.map(|redrive| redrive.state), Some(state));
    }

    assert_eq!(receive(&mut test_index, "work")[0].receive_count, 1);
}

#[test]
fn only_old_messages_expire_and_they_are_counted() {
    let mut test_index = index_with_queues();
    (0..600).for_each(|_| drop(test_index.run_ok(send_command(1, None))));
    advance_time(&mut test_index, 1);
    test_index.run_ok(send_command(2, None));
    advance_time(&mut test_index, 4 * DAY_SECONDS - 1);
    clean_up_messages(&mut test_index);
    assert_eq!((stored_id_bytes(&test_index), queue_activity(&test_index, "work").expired_count), (vec![2], 600));
}

#[test]
fn message_outlives_a_clock_jump() {
    let mut test_index = index_with_queues();
    test_index.run_ok(send_command(1, None));
    advance_time(&mut test_index, 100 * DAY_SECONDS);

    let receive = QueueCommand::Receive { queue: queue_ref("work"), messages_max: 10, visibility_seconds: None };
    for command in [QueueCommand::CleanUpMessages { queue_id: QueueId(1) }, receive] {
        let mut command = Command::Queue(account(1), command);
        let verdict = floor_hold::check(&test_index.store, &mut command, test_index.time, START_TIME);
        assert_eq!(verdict.expect("in-memory read"), Verdict::Postpone);

        let envelope =
            CommandEnvelope { expiry_time: Some(START_TIME), ..CommandEnvelope::new(test_index.time, command) };
        test_index.apply(&envelope).expect("the queue exists");
        assert_eq!(stored_id_bytes(&test_index), [1]);
    }
}

#[test]
fn message_sent_before_index_time_is_set_gets_full_retention() {
    for (sent_at, expected_kept) in [(START_TIME, 0), (Timestamp(0), 1)] {
        let mut test_index = index_with_queues();
        test_index.time = sent_at;
        test_index.run_ok(send_command(1, None));
        run_queue_command(&mut test_index, QueueCommand::CleanUpMessages { queue_id: QueueId(1) });
        test_index.time = START_TIME;

        for (seconds, remaining) in [(30 * DAY_SECONDS, expected_kept), (4 * DAY_SECONDS - 1, expected_kept), (1, 0)] {
            advance_time(&mut test_index, seconds);
            clean_up_messages(&mut test_index);
            assert_eq!(stored_id_bytes(&test_index).len(), remaining);
        }
    }
}

#[test]
fn send_at_quota_is_rejected_until_purged_messages_are_cleaned_up() {
    let mut test_index = index_with_queues();
    let settings = AccountSettingsRecord { bytes_max: Some(1_000), version: 1, ..AccountSettingsRecord::default() };
    test_index.run_ok(put_settings(1, settings));
    test_index.run_ok(send_command(1, Some(900)));
    assert!(matches!(
        test_index.run_rejected(send_command(2, None)),
        Rejection::Queue(QueueRejection::AccountQuotaExceeded { max: 100, .. })
    ));

    create_work_queue(&mut test_index, 2);
    clean_up_messages(&mut test_index);
    test_index.run_ok(send_command(3, None));
    assert_eq!(stored_id_bytes(&test_index), [3]);
}

#[test]
fn full_cell_accepts_each_accounts_guaranteed_share_of_messages() {
    // The cell allows 10,000 bytes of messages, so each of its 100 accounts is guaranteed 100 bytes.
    let mut test_index = TestIndex::with_capacity(Capacity::storage_only(100_000, 100, 100));
    test_index.run_ok(create_key_command(1, account_key(1, "root")));
    create_work_queue(&mut test_index, 1);

    let row = keys::meta::cell_state();
    let mut cell_state = row.get(&test_index.store).expect("in-memory read").expect("a state");
    cell_state.queues.bytes = 10_000;
    test_index.store.write(vec![Mutation::Put { family: row.family, key: row.key, value: encode(&cell_state) }]);
    test_index.run_ok(send_command(1, None));
    assert_eq!(test_index.run_rejected(send_command(2, None)), Rejection::Queue(QueueRejection::CellFull));
}

#[test]
fn new_copy_drops_messages_of_previous_copy() {
    let mut source = index_with_queues();
    let mut target = target_cell();
    source.run_ok(send_command(1, None));
    AccountCopier::start(&mut source, &mut target, 1, None).catch_up(&source, &mut target);
    assert_eq!(target.run_rejected(send_command(2, None)), Rejection::AccountMoved { current_epoch: UNSERVED_EPOCH });
    receive(&mut source, "work");
    assert!(
        account_digests(&mut source).first_difference(&account_digests(&mut target)).is_some(),
        "the account digest must cover messages"
    );

    assert_eq!(stored_id_bytes(&target), [1]);
    target
        .run_ok(change_presence_command(PresenceCommand::Prepare { start_epoch: Epoch(2), kept_copy_epoch: None }, 0));
    assert!(stored_id_bytes(&target).is_empty());
}

#[test]
fn messages_from_a_clock_that_was_ahead_keep_their_delays() {
    let mut test_index = index_with_queues();
    test_index.time = START_TIME.plus(super::dates::JUMP);
    test_index.run_ok(send_command(1, None));
    assert_eq!(id_bytes(&receive(&mut test_index, "work")), [1]);
    test_index.run_ok(send_command(2, None));
    test_index.run_ok(send_command(3, Some(20)));

    test_index.time = START_TIME;
    super::dates::correct_dates(&mut test_index);
    advance_time(&mut test_index, 1);

    for (seconds, expected) in [(0, 2), (19, 3), (10, 1)] {
        advance_time(&mut test_index, seconds);
        assert_eq!(id_bytes(&receive(&mut test_index, "work")), [expected]);
    }
    assert_eq!(stored_id_bytes(&test_index).len(), 3);
}

#[test]
fn restored_messages_get_full_retention_period() {
    let mut source = index_with_queues();
    let mut target = target_cell();
    source.run_ok(send_command(1, None));
    AccountCopier::start(&mut source, &mut target, 1, None).catch_up(&source, &mut target);
    advance_time(&mut target, 30 * DAY_SECONDS);

    let parameters =
        PresenceCommandParams { feed_consumer: String::new(), last_claim_id: ClaimId(0), first_feed_entry_as_owner: 0 };
    let account = account(1);
    let copy_start_epoch = Epoch(1);
    let epoch = Epoch(2);
    target.run_ok(Command::Rewind(RewindCommand::ActivateCopy {
        account,
        copy_epoch: copy_start_epoch,
        epoch,
        presence_params: parameters,
        day_length_ms: DAY_SECONDS * 1000,
    }));

    for (seconds, remaining) in [(4 * DAY_SECONDS - 1, 1), (1, 0)] {
        advance_time(&mut target, seconds);
        clean_up_messages(&mut target);
        assert_eq!(stored_id_bytes(&target).len(), remaining);
    }
}

#[test]
fn large_messages_are_copied_from_busy_queue() {
    let mut source = index_with_queues();
    let mut target = target_cell();
    for id_byte in 0..3 {
        source.run_ok(send_command_with_len(id_byte, None, 1 << 20));
    }

    let mut copier = AccountCopier::start(&mut source, &mut target, 1, None);
    assert!((0..10).any(|_| {
        (10..15).for_each(|id_byte| drop(source.run_ok(send_command(id_byte, None))));
        copier.copy_page(&source, &mut target)
    }));

    assert_eq!(id_bytes(&receive(&mut source, "work")), [0]);
    let feed = keys::feeds::feed(account(1)).get(&source.store).expect("in-memory read").expect("followed");
    assert!(feed.bytes < 10_000, "the feed must not contain message bodies");
}

#[test]
fn lagging_standby_has_queue_name_for_every_message() {
    let mut source = index_with_queues();
    let mut target = target_cell();
    let mut copier = AccountCopier::start(&mut source, &mut target, 1, None);
    copier.catch_up(&source, &mut target);
    source.run_ok(send_command(1, None));
    (0..600).for_each(|_| drop(source.run_ok(send_command(2, Some(900)))));
    set_queue(&mut source, "dead", Some(Queue::new("dead".into(), QueueId(7), START_TIME)));

    for _ in 0..3 {
        receive(&mut source, "work");
        advance_time(&mut source, 30);
        advance_time(&mut target, 30);
    }

    assert!(!copier.copy_page(&source, &mut target));
    let backlog = keys::queues::backlog(account(1), QueueId(7))
        .get(&target.store)
        .expect("in-memory read")
        .expect("the copy has a message in the dead-letter queue");
    assert_eq!((backlog.queue_name.as_deref(), backlog.messages), (Some("dead"), 1));
}

proptest! {
    #[test]
    fn queue_and_copy_contain_exactly_the_undeleted_messages(steps in prop::collection::vec((0..7_u8, 0..40_u32), 1..80)) {
        let mut test_index = index_with_queues();
        let mut target = target_cell();
        let mut expected = Vec::new();
        let mut copier = AccountCopier::start(&mut test_index, &mut target, 1, None);
        for (id_byte, (step, seconds)) in (0..).zip(steps) {
            let name = if seconds % 4 == 0 { "dead" } else { "work" };
            match step {
                0 | 1 => {
                    test_index.run_ok(send_command(id_byte, (step == 1).then_some(seconds)));
                    expected.push(id_byte);
                }
                2 | 3 => drop(receive(&mut test_index, name)),
                4 => {
                    let receipts = receive(&mut test_index, name);
                    expected.retain(|id_byte| !id_bytes(&receipts).contains(id_byte));
                    run_queue_command(&mut test_index, QueueCommand::Delete { queue: queue_ref(name), receipts });
                }
                5 => advance_time(&mut test_index, seconds.into()),
                _ => {
                    target.time = test_index.time;
                    copier.catch_up(&test_index, &mut target);
                    prop_assert_eq!(&stored_id_bytes(&target), &expected);
                    prop_assert_eq!(account_digests(&mut test_index).first_difference(&account_digests(&mut target)), None);
                }
            }
            clean_up_messages(&mut test_index);
            prop_assert_eq!(&stored_id_bytes(&test_index), &expected);
        }
    }
}
