//! Golden tests for the records and commands of bucket notifications, which format 14 added.

use super::{GoldenLines, account, etag};
use crate::{
    command::{BucketChange, Command, CommandEnvelope},
    notification::{
        BucketEvent, EventCause, EventFilter, Kind, ListenCommand, Listener, Listeners, NotificationRule,
        NotificationRules, ObjectEvent, OriginalRule, RequestVerb,
    },
    queue::{MessageBody, MessageDestination, QueueId},
    record::{BucketId, UploadId},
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
    let original = OriginalRule { arn: "a".into(), events: vec!["e".into()], filter: vec![("n".into(), "v".into())] };

    let rules = NotificationRules(vec![NotificationRule {
        id: "r".into(),
        destination: MessageDestination::Queue("q".into()),
        filter: filter.clone(),
        original,
    }]);

    lines.add("Notifications", &rules);
    lines.add("Listeners", &Listeners(vec![Listener { id, filter: filter.clone(), expires_at: time }]));
    let cause = |verb| {
        Some(EventCause { verb, principal: "u".into(), source_ip: Some([127, 0, 0, 1].into()), request_id: [4; 16] })
    };
    let listen = |command| Command::Listen { account: account(), bucket: "b".into(), id, command };

    for (name, cause, command) in [
        (
            "Notifications",
            None,
            Command::ChangeBucket { bucket, change: BucketChange::Notifications { rules, sends_test_event: true } },
        ),
        ("Open", None, listen(ListenCommand::Open(bucket, filter))),
        ("Renew", None, listen(ListenCommand::Renew)),
        ("Close", None, listen(ListenCommand::Close)),
        (
            "WithCause",
            cause(RequestVerb::Plain),
            Command::DeleteObjects { bucket, objects: Vec::new(), bypass_governance: false },
        ),
    ] {
        lines.add(
            &format!("Command.{name}"),
            &CommandEnvelope {
                proposed_at: time,
                request_id: None,
                routed_epoch: None,
                request_details: cause,
                command,
            },
        );
    }

    let version = Some(ClientVersionId::Null);
    let content = Some((6, etag()));
    let object = Some(ObjectEvent {
        version,
        size_and_etag: content,
        part_number: Some(8),
        ..ObjectEvent::for_upload(Kind::PartCopied, "k", UploadId(7))
    });

    let event = BucketEvent {
        time,
        sequencer: 5,
        bucket: "b".into(),
        rule_id: "r".into(),
        cause: cause(RequestVerb::Copy),
        object,
    };
    lines
        .0
        .push(format!("Body.Event {}", hex::encode(append_unversioned(&MessageBody::Event(event.into()), Vec::new()))));
    lines.0.extend(
        Kind::ALL.iter().map(|kind| format!("{} {}", kind.name(), hex::encode(append_unversioned(kind, Vec::new())))),
    );
    assert_eq!(lines.0, include_str!("v14_notifications.txt").lines().collect::<Vec<_>>());
}
