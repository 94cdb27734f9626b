//! Golden tests for the records and commands of bucket notifications, which format 14 added. The labels must match the
//! golden file, so some are former names of the types and commands.

use super::{GoldenLines, account, etag};
use crate::{
    command::{BucketChange, Command, CommandEnvelope},
    format::{decode, encode},
    notification::{
        BucketEvent, EventFilter, Kind, Listener, ListenerCommand, Listeners, NotificationRule, NotificationRules,
        ObjectEvent, OriginalRule, RequestDetails, RequestVerb,
    },
    queue::{Message, MessageBody, MessageDestination, MessagePlacement, QueueId},
    record::{BucketId, UploadId},
    storage_class::StorageClass,
    version::ClientVersionId,
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::record::append_unversioned;

#[test]
fn notifications_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let bucket = BucketId(1);
    let id = QueueId(2);
    let time = Timestamp(3);
    let filter = EventFilter { kinds: vec![Kind::Copy], prefix: "p".into(), suffix: "s".into() };
    let original_rule =
        OriginalRule { arn: "a".into(), events: vec!["e".into()], filter: vec![("n".into(), "v".into())] };

    let rules = NotificationRules(vec![NotificationRule {
        id: "r".into(),
        destination: MessageDestination::Queue("q".into()),
        filter: filter.clone(),
        original_rule,
    }]);

    lines.add("Notifications", &rules);
    lines.add("Listeners", &Listeners(vec![Listener { id, filter: filter.clone(), expires_at: time }]));
    let listener_command = |command| Command::ChangeListener { account: account(), bucket: "b".into(), id, command };

    for (name, request_details, command) in [
        (
            "Notifications",
            None,
            Command::ChangeBucket { bucket, change: BucketChange::Notifications { rules, sends_test_event: true } },
        ),
        ("Open", None, listener_command(ListenerCommand::Open(bucket, filter))),
        ("Renew", None, listener_command(ListenerCommand::Renew)),
        ("Close", None, listener_command(ListenerCommand::Close)),
        (
            "WithCause",
            request_details(RequestVerb::Other),
            Command::DeleteObjects { bucket, objects: Vec::new(), bypass_governance: false },
        ),
    ] {
        lines.add(
            &format!("Command.{name}"),
            &CommandEnvelope { request_details, ..CommandEnvelope::new(time, command) },
        );
    }

    lines.0.push(event_line("Body.Event", part_event(None)));
    lines.0.extend(
        Kind::ALL.iter().map(|kind| format!("{} {}", kind.name(), hex::encode(append_unversioned(kind, Vec::new())))),
    );
    lines.assert_matches(include_str!("v14_notifications.txt"));
}

#[test]
fn event_that_the_old_form_cannot_hold_is_tagged_and_needs_format_16() {
    let event = || part_event(Some(StorageClass::StandardIa));
    GoldenLines(vec![event_line("Body.TaggedEvent", event())]).assert_matches(include_str!("v16_events.txt"));

    for (body, expected_format) in [(part_event(None), 14), (event(), 16)] {
        let message = Message { body, ..super::queues::message() };
        let bytes = encode(&message);
        assert_eq!(bytes[0], expected_format);
        assert_eq!(decode::<MessagePlacement>(&bytes), Ok(message.placement));
        assert_eq!(decode::<Message>(&bytes), Ok(message));
    }
}

fn event_line(name: &str, body: MessageBody) -> String {
    format!("{name} {}", hex::encode(append_unversioned(&body, Vec::new())))
}

fn request_details(verb: RequestVerb) -> Option<RequestDetails> {
    Some(RequestDetails { verb, principal: "u".into(), source_ip: Some([127, 0, 0, 1].into()), request_id: [4; 16] })
}

fn part_event(storage_class: Option<StorageClass>) -> MessageBody {
    let object = Some(ObjectEvent {
        version: Some(ClientVersionId::Null),
        size_and_etag: Some((6, etag())),
        part_number: Some(8),
        storage_class,
        ..ObjectEvent::for_upload(Kind::PartCopied, "k", UploadId(7))
    });

    MessageBody::Event(Box::new(BucketEvent {
        time: Timestamp(3),
        sequencer: 5,
        bucket: "b".into(),
        rule_id: "r".into(),
        request_details: request_details(RequestVerb::Copy),
        object,
    }))
}
