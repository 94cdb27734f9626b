//! The records, commands and keys of message queues, in format 14.

use super::{Lines, account};
use crate::{
    bookkeeping::CellState,
    command::{Command, Done, Envelope, Outcome, Refusal},
    digest::Sum,
    encryption::AccountKeyId,
    identity::{IdentityChange, Revision},
    keys::queues,
    queue::{
        Activity, Backlog, Body, CellQueues, DeadLetters, Destination, Message, MessageId, MessageTotals, Place, Queue,
        QueueId, Redrive, RedriveState,
        command::{NewMessage, QueueCommand, QueueDone, QueueRef, QueueRefusal, Receipt},
        topic::{Published, Subscription, Topic},
    },
};
use bulkhead_model::Timestamp;

const ID: MessageId = MessageId([9; 16]);
const TIME: Timestamp = Timestamp(3);

fn add_command(lines: &mut Lines, name: &str, command: Command) {
    lines.add(&format!("Command.{name}"), &Envelope { time: TIME, request: None, routed: None, cause: None, command });
}

fn add_settings(lines: &mut Lines) {
    let pairs = |name: &str| vec![(name.to_owned(), "v".to_owned())];
    let dead_letters = Some(DeadLetters { queue: "d".into(), receives_max: 5 });
    let queue =
        Queue { dead_letters, attributes: pairs("a"), tags: pairs("t"), ..Queue::new("q".into(), QueueId(1), TIME) };
    let dead_letter_queue = Some("d".into());
    let attributes = pairs("s");
    let subscriptions = vec![Subscription {
        id: ID,
        queue: "q".into(),
        is_confirmed: true,
        is_raw: false,
        dead_letter_queue,
        attributes,
    }];
    let topic = Topic { name: "t".into(), created: TIME, subscriptions, attributes: pairs("a"), tags: pairs("t") };
    let changes = vec![
        IdentityChange::Queue { name: "q".into(), queue: Some(queue) },
        IdentityChange::Topic { name: "t".into(), topic: Some(topic) },
    ];
    add_command(
        lines,
        "ChangeIdentities",
        Command::ChangeIdentities { account: account(), revision: Revision(1), changes },
    );
}

fn add_commands(lines: &mut Lines) {
    let queue = || QueueRef { name: "q".into(), created: TIME };
    let receipt = Receipt { number: 1, id: ID, receives: 2 };
    let messages = vec![NewMessage { id: ID, delay_seconds: Some(4), sealed: vec![5].into() }];
    let destination = Some("d".into());
    let allowed = vec!["a".into()];
    for (name, command) in [
        (
            "Send",
            QueueCommand::Send {
                to: Destination::Topic("t".into()),
                created: TIME,
                key: AccountKeyId([1; 8]),
                messages,
            },
        ),
        ("Receive", QueueCommand::Receive { queue: queue(), max: 1, visibility_seconds: Some(2) }),
        ("Delete", QueueCommand::Delete { queue: queue(), receipts: vec![receipt] }),
        ("ChangeVisibility", QueueCommand::ChangeVisibility { queue: queue(), changes: vec![(receipt, 4)] }),
        ("Sweep", QueueCommand::Sweep { id: QueueId(1) }),
        ("StartRedrive", QueueCommand::StartRedrive { queue: queue(), destination, allowed, per_second: Some(1) }),
        ("ContinueRedrive", QueueCommand::ContinueRedrive { queue: queue() }),
        ("CancelRedrive", QueueCommand::CancelRedrive { queue: queue(), started: Timestamp(4) }),
    ] {
        add_command(lines, name, Command::Queue(account(), command));
    }
    lines.add("Outcome.Changed", &Outcome::Ok(Done::Queue(QueueDone::Changed(vec![Err(QueueRefusal::NotInFlight)]))));
    lines.add("Outcome.AccountFull", &Outcome::Err(Refusal::Queue(QueueRefusal::AccountFull { used: 1, max: 2 })));
    lines.add("Outcome.AccountHasMessages", &Outcome::Err(Refusal::Queue(QueueRefusal::AccountHasMessages)));
}

#[test]
fn queues_have_the_bytes_they_were_released_with() {
    let mut lines = Lines(Vec::new());
    add_settings(&mut lines);
    add_commands(&mut lines);
    let message = Message {
        place: Place { queue: QueueId(1), visible: Timestamp(2), is_received: true },
        id: ID,
        sent: TIME,
        entered: Timestamp(4),
        receives: 5,
        first_received: Some(Timestamp(6)),
        source: Some("s".into()),
        published: Some(Published { topic: "t".into(), subscription: MessageId([7; 16]), id: ID, is_raw: true }),
        body: Body::Sealed(vec![8].into()),
    };
    lines.add("Message", &message);
    let queue = QueueRef { name: "q".into(), created: TIME };
    let key = Some(AccountKeyId([1; 8]));
    let rescue = QueueCommand::Rescue { queue, key, number: 7, message: Box::new(message.clone()) };
    add_command(&mut lines, "Rescue", Command::Queue(account(), rescue));
    let allowed = vec!["a".into()];
    let state = RedriveState::Failed { destination: Some("d".into()) };
    let redrive =
        Some(Redrive { started: TIME, destination: None, allowed, per_second: Some(4), total: 5, moved: 6, state });
    lines.add("Activity", &Activity { dropped: 1, last_dropped: Some(TIME), expired: 2, last_expired: None, redrive });
    lines.add("Backlog", &Backlog { name: Some("q".into()), messages: 1, bytes: 2, head: (TIME, 4) });
    lines.add("MessageTotals", &MessageTotals { messages: 1, bytes: 2, sum: Sum([3, 4, 5, 6]) });
    lines.add(
        "CellState",
        &CellState { queues: CellQueues { is_used: true, bytes: 2, last_number: 3 }, ..CellState::default() },
    );
    for key in [
        queues::queue(account(), "q").key,
        queues::message(account(), 7).key,
        queues::scheduled(account(), message.place, 7).key,
    ] {
        lines.0.push(format!("key {}", hex::encode(key)));
    }
    assert_eq!(lines.0, include_str!("v14_queues.txt").lines().collect::<Vec<_>>());
}
