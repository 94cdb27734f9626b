//! Golden tests for the records and commands of bucket notifications, which format 14 added.

use super::{GoldenLines, account, etag};
use crate::{
    command::{BucketChange, Command, Envelope},
    notification::{
        Cause, Event, Filter, Kind, ListenCommand, Listener, Listeners, Notifications, ObjectEvent, OriginalRule, Rule,
        Verb,
    },
    queue::{Body, Destination, QueueId},
    record::{BucketId, UploadId},
    version::ClientVersionId,
};
use bulkhead_model::Timestamp;
use bulkhead_raft_store::record::append;

#[test]
fn notifications_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let bucket = BucketId(1);
    let id = QueueId(2);
    let time = Timestamp(3);
    let filter = Filter { kinds: vec![Kind::Copy], prefix: "p".into(), suffix: "s".into() };
    let original = OriginalRule { arn: "a".into(), events: vec!["e".into()], filter: vec![("n".into(), "v".into())] };

    let rules = Notifications(vec![Rule {
        id: "r".into(),
        destination: Destination::Queue("q".into()),
        filter: filter.clone(),
        original,
    }]);

    lines.add("Notifications", &rules);
    lines.add("Listeners", &Listeners(vec![Listener { id, filter: filter.clone(), expires: time }]));
    let cause =
        |verb| Some(Cause { verb, principal: "u".into(), address: Some([127, 0, 0, 1].into()), request: [4; 16] });
    let listen = |command| Command::Listen { account: account(), bucket: "b".into(), id, command };

    for (name, cause, command) in [
        (
            "Notifications",
            None,
            Command::ChangeBucket { bucket, change: BucketChange::Notifications { rules, sends_test: true } },
        ),
        ("Open", None, listen(ListenCommand::Open(bucket, filter))),
        ("Renew", None, listen(ListenCommand::Renew)),
        ("Close", None, listen(ListenCommand::Close)),
        (
            "WithCause",
            cause(Verb::Plain),
            Command::DeleteObjects { bucket, objects: Vec::new(), bypass_governance: false },
        ),
    ] {
        lines.add(&format!("Command.{name}"), &Envelope { time, request: None, routed_epoch: None, cause, command });
    }

    let version = Some(ClientVersionId::Null);
    let content = Some((6, etag()));
    let object = Some(ObjectEvent {
        version,
        content,
        part: Some(8),
        ..ObjectEvent::for_upload(Kind::PartCopied, "k", UploadId(7))
    });

    let event = Event { time, sequencer: 5, bucket: "b".into(), rule: "r".into(), cause: cause(Verb::Copy), object };
    lines.0.push(format!("Body.Event {}", hex::encode(append(&Body::Event(event.into()), Vec::new()))));
    lines.0.extend(Kind::ALL.iter().map(|kind| format!("{} {}", kind.name(), hex::encode(append(kind, Vec::new())))));
    assert_eq!(lines.0, include_str!("v14_notifications.txt").lines().collect::<Vec<_>>());
}
