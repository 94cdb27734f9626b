//! Golden tests for the records, commands and keys of message queues, which format 14 added. The labels must match the
//! golden file, so some are former names of the types and commands.

use super::{GoldenLines, account};
use crate::{
    bookkeeping::CellState,
    command::{Command, CommandEnvelope, CommandResponse, Outcome, Rejection},
    digest::HashSum,
    encryption::AccountKeyId,
    identity::{AccountConfigChange, AccountConfigRevision},
    keys::queues,
    queue::{
        CellQueueState, Message, MessageBody, MessageDestination, MessageId, MessagePlacement, MessageTotals, Queue,
        QueueActivity, QueueBacklog, QueueId, Redrive, RedrivePolicy, RedriveState,
        command::{NewMessage, QueueCommand, QueueRef, QueueRejection, QueueResponse, Receipt},
        topic::{Subscription, Topic, TopicOrigin},
    },
};
use bulkhead_model::Timestamp;

const MESSAGE_ID: MessageId = MessageId([9; 16]);
const TIME: Timestamp = Timestamp(3);

fn add_command(lines: &mut GoldenLines, name: &str, command: Command) {
    lines.add(&format!("Command.{name}"), &CommandEnvelope::new(TIME, command));
}

fn add_queue_and_topic(lines: &mut GoldenLines) {
    let single_entry_list = |name: &str| vec![(name.to_owned(), "v".to_owned())];
    let redrive_policy = Some(RedrivePolicy { dead_letter_queue: "d".into(), receives_max: 5 });
    let queue = Queue {
        redrive_policy,
        attributes: single_entry_list("a"),
        tags: single_entry_list("t"),
        ..Queue::new("q".into(), QueueId(1), TIME)
    };
    let dead_letter_queue = Some("d".into());
    let attributes = single_entry_list("s");

    let subscriptions = vec![Subscription {
        id: MESSAGE_ID,
        queue: "q".into(),
        is_confirmed: true,
        is_raw_delivery: false,
        dead_letter_queue,
        attributes,
    }];

    let topic = Topic {
        name: "t".into(),
        created_at: TIME,
        subscriptions,
        attributes: single_entry_list("a"),
        tags: single_entry_list("t"),
    };
    let changes = vec![
        AccountConfigChange::Queue { name: "q".into(), queue: Some(queue) },
        AccountConfigChange::Topic { name: "t".into(), topic: Some(topic) },
    ];

    add_command(
        lines,
        "ChangeIdentities",
        Command::ChangeAccountConfig { account: account(), revision: AccountConfigRevision(1), changes },
    );
}

fn add_commands(lines: &mut GoldenLines) {
    let queue = || QueueRef { name: "q".into(), created_at: TIME };
    let receipt = Receipt { message_number: 1, message_id: MESSAGE_ID, receive_count: 2 };
    let messages = vec![NewMessage { id: MESSAGE_ID, delay_seconds: Some(4), encrypted_body: vec![5].into() }];
    let destination = Some("d".into());
    let allowed_queues = vec!["a".into()];

    for (name, command) in [
        (
            "Send",
            QueueCommand::Send {
                destination: MessageDestination::Topic("t".into()),
                destination_created_at: TIME,
                account_key_id: AccountKeyId([1; 8]),
                messages,
            },
        ),
        ("Receive", QueueCommand::Receive { queue: queue(), messages_max: 1, visibility_seconds: Some(2) }),
        ("Delete", QueueCommand::Delete { queue: queue(), receipts: vec![receipt] }),
        ("ChangeVisibility", QueueCommand::ChangeVisibility { queue: queue(), changes: vec![(receipt, 4)] }),
        ("Sweep", QueueCommand::CleanUpMessages { queue_id: QueueId(1) }),
        (
            "StartRedrive",
            QueueCommand::StartRedrive { queue: queue(), destination, allowed_queues, messages_per_second: Some(1) },
        ),
        ("ContinueRedrive", QueueCommand::ContinueRedrive { queue: queue() }),
        ("CancelRedrive", QueueCommand::CancelRedrive { queue: queue(), started_at: Timestamp(4) }),
    ] {
        add_command(lines, name, Command::Queue(account(), command));
    }

    lines.add(
        "Outcome.Changed",
        &Outcome::Ok(CommandResponse::Queue(QueueResponse::VisibilityChanged(vec![Err(QueueRejection::NotInFlight)]))),
    );

    lines.add(
        "Outcome.AccountFull",
        &Outcome::Err(Rejection::Queue(QueueRejection::AccountQuotaExceeded { used: 1, max: 2 })),
    );
    lines.add("Outcome.AccountHasMessages", &Outcome::Err(Rejection::Queue(QueueRejection::AccountHasMessages)));
}

pub(super) fn message() -> Message {
    Message {
        placement: MessagePlacement { queue: QueueId(1), visible_at: Timestamp(2), is_received: true },
        id: MESSAGE_ID,
        sent_at: TIME,
        enqueued_at: Timestamp(4),
        receive_count: 5,
        first_received_at: Some(Timestamp(6)),
        source_queue: Some("s".into()),
        topic_origin: Some(TopicOrigin {
            topic: "t".into(),
            subscription_id: MessageId([7; 16]),
            sns_message_id: MESSAGE_ID,
            is_raw_delivery: true,
        }),
        body: MessageBody::Encrypted(vec![8].into()),
    }
}

#[test]
fn queues_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    add_queue_and_topic(&mut lines);
    add_commands(&mut lines);

    let message = message();
    lines.add("Message", &message);
    let queue = QueueRef { name: "q".into(), created_at: TIME };
    let account_key_id = Some(AccountKeyId([1; 8]));
    let save_unsent = QueueCommand::SaveUnsentMessage {
        queue,
        account_key_id,
        message_number: 7,
        message: Box::new(message.clone()),
    };
    add_command(&mut lines, "Rescue", Command::Queue(account(), save_unsent));

    let allowed_queues = vec!["a".into()];
    let state = RedriveState::Failed { destination: Some("d".into()) };
    let redrive = Some(Redrive {
        started_at: TIME,
        destination: None,
        allowed_queues,
        messages_per_second: Some(4),
        total_count: 5,
        moved_count: 6,
        state,
    });

    lines.add(
        "Activity",
        &QueueActivity {
            dropped_count: 1,
            last_dropped_at: Some(TIME),
            expired_count: 2,
            last_expired_at: None,
            redrive,
        },
    );

    lines.add(
        "Backlog",
        &QueueBacklog { queue_name: Some("q".into()), messages: 1, bytes: 2, schedule_start: (TIME, 4) },
    );
    lines.add("MessageTotals", &MessageTotals { messages: 1, bytes: 2, checksum: HashSum([3, 4, 5, 6]) });
    lines.add(
        "CellState",
        &CellState {
            queues: CellQueueState { has_ever_been_used: true, bytes: 2, last_message_number: 3 },
            ..CellState::default()
        },
    );

    for key in [
        queues::queue(account(), "q").key,
        queues::message(account(), 7).key,
        queues::schedule_entry(account(), message.placement, 7).key,
    ] {
        lines.0.push(format!("key {}", hex::encode(key)));
    }

    lines.assert_matches(include_str!("v14_queues.txt"));
}
